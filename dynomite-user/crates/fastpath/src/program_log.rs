//! Writes messages of the kernel programs to the daemon's log.
//! Owns: the map that contains the messages. Knows nothing of: their content.

use std::net::Ipv6Addr;
use std::os::fd::AsRawFd;
use std::{io, thread};

use aya::Ebpf;
use aya_log::EbpfLogger;
use log::{Level, Log, Metadata, Record};
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};

use crate::object::LoadError;

/// Name of the constant in the kernel object that sets the log level, and its values.
pub(crate) const LEVEL: &str = aya_log::LEVEL;
pub(crate) const SILENT: u8 = 0;
pub(crate) const LOUD: u8 = Level::Warn as u8;

/// Size of the buffer for messages: about a hundred lines.
pub const MAP: &str = "AYA_LOGS";
pub const BYTES: u32 = 16 * 1024;

/// Loads programs with log messages, or without them if the verifier rejects the messages.
pub(crate) fn if_possible<T>(load: impl Fn(u8) -> Result<T, LoadError>) -> Result<T, LoadError> {
    match load(LOUD) {
        Err(LoadError::Refused { program, words }) => {
            let silent = load(SILENT)?;
            tracing::warn!("messages of the kernel program {program} cannot be logged: {words}");
            Ok(silent)
        }
        other => other,
    }
}

pub struct ProgramLog(EbpfLogger<ToTracing>);

impl ProgramLog {
    /// Call this after the programs are loaded.
    pub fn of(object: &mut Ebpf) -> Option<ProgramLog> {
        EbpfLogger::init_with_logger(object, ToTracing).ok().map(ProgramLog)
    }

    /// Copies messages to the log, in a separate thread, until the process ends.
    pub fn follow(mut self) -> io::Result<()> {
        let mut poll = Poll::new()?;
        poll.registry().register(&mut SourceFd(&self.0.as_raw_fd()), Token(0), Interest::READABLE)?;
        let run = move || {
            let mut events = Events::with_capacity(1);
            loop {
                self.0.flush();
                if let Err(error) = poll.poll(&mut events, None)
                    && error.kind() != io::ErrorKind::Interrupted
                {
                    tracing::error!("the log of the kernel's programs cannot be read any more: {error}");
                    return;
                }
            }
        };
        thread::Builder::new().name("words".into()).spawn(run).map(drop)
    }
}

struct ToTracing;

impl Log for ToTracing {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        let line = readable(&record.args().to_string());
        match record.level() {
            Level::Error => tracing::error!("kernel: {line}"),
            Level::Warn => tracing::warn!("kernel: {line}"),
            _ => tracing::info!("kernel: {line}"),
        }
    }

    fn flush(&self) {}
}

/// The programs print IPv4 addresses as IPv4-mapped IPv6. This converts them back.
fn readable(line: &str) -> String {
    let word = |word: &str| match word.parse::<Ipv6Addr>() {
        Ok(address) => address.to_canonical().to_string(),
        Err(_) => word.to_owned(),
    };
    line.split(' ').map(word).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::readable;

    #[test]
    fn addresses_are_shown_as_people_know_them() {
        let check = |line, expected| assert_eq!(readable(line), expected);
        check("guard: ::ffff:10.0.0.1 is no member", "guard: 10.0.0.1 is no member");
        check("guard: fd00::ffff:1 is no member", "guard: fd00::ffff:1 is no member");
        check("two  spaces: 7", "two  spaces: 7");
    }
}
