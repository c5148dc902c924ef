//! Waits for data on the sockets of a trial.

use std::io::{self, ErrorKind, Read};
use std::net::TcpStream;
use std::os::fd::{AsFd, AsRawFd};
use std::time::{Duration, Instant};

use super::{TIMEOUT, TrialError, TrialResult, hold};

/// Reads from a blocking socket that is in a sockmap. There, the kernel ends a read with EAGAIN at any wake-up without data.
/// Datastores and the daemon never block, so only the self-test's ends meet that.
pub struct Blocking<'a>(pub &'a TcpStream);

impl Read for Blocking<'_> {
    fn read(&mut self, space: &mut [u8]) -> io::Result<usize> {
        let give_up_at = Instant::now() + TIMEOUT;
        loop {
            match self.0.read(space) {
                Err(error) if error.kind() == ErrorKind::WouldBlock && Instant::now() < give_up_at => {}
                result => return result,
            }
        }
    }
}

pub fn wait_readable(socket: &impl AsFd) -> TrialResult {
    hold!(is_readable(socket, TIMEOUT)?, "nothing woke the daemon");
    Ok(())
}

/// Returns true if data arrives within this time.
pub fn is_readable(socket: &impl AsFd, patience: Duration) -> Result<bool, TrialError> {
    let mut poll = mio::Poll::new()?;
    let fd = socket.as_fd().as_raw_fd();
    poll.registry().register(&mut mio::unix::SourceFd(&fd), mio::Token(0), mio::Interest::READABLE)?;
    let mut events = mio::Events::with_capacity(1);
    poll.poll(&mut events, Some(patience))?;
    Ok(!events.is_empty())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::super::Rig;
    use super::*;

    #[test]
    fn a_blocking_read_outlasts_a_wake_up_without_data() {
        let (reader, mut writer) = Rig::pair().expect("a connection");
        // A short timeout ends a read with the same error as such a wake-up.
        reader.set_read_timeout(Some(Duration::from_millis(1))).expect("a timeout");
        std::thread::scope(|scope| {
            scope.spawn(|| {
                std::thread::sleep(Duration::from_millis(50));
                writer.write_all(b"late").expect("written");
            });
            assert_eq!(Blocking(&reader).read(&mut [0; 8]).ok(), Some(4));
        });
    }
}
