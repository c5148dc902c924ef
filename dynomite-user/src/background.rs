//! `-d`: the node continues in the background, and the command returns when the node serves or has failed to start.
//! Owns: the pipe between the two. The node writes `SERVES` or an error message, and closes it.

use std::io::{self, PipeWriter, Read as _, Write as _};
use std::sync::{Arc, Mutex};

use dynomite_base::lock;
use fork::Fork;
use nix::sys::stat::{Mode, umask};

const SERVES: &str = "\0";

/// The two processes that return from `detach`.
pub enum Detached {
    /// The process that the user started, with the result of the start.
    Command(Result<(), String>),
    Daemon(StartReport),
}

/// Sends the result of the start to the command, once. The default has no command that waits.
#[derive(Clone, Default)]
pub struct StartReport(Arc<Mutex<Option<PipeWriter>>>);

/// Continues in the background, without a terminal, in the same directory. No other thread may exist yet.
pub fn detach() -> io::Result<Detached> {
    let (mut reader, writer) = io::pipe()?;
    if let Fork::Parent(child) = fork::fork()? {
        drop(writer);
        // The child ends at once. Waiting fails only if SIGCHLD is ignored, and then there is nothing to reap.
        let _ = fork::waitpid(child);
        let mut report = String::new();
        reader.read_to_string(&mut report)?;
        return Ok(Detached::Command(match report.as_str() {
            SERVES => Ok(()),
            "" => Err("the node ended before it served clients: its log (-o) says why".to_owned()),
            _ => Err(report),
        }));
    }
    fork::daemon(true, false)?;
    umask(Mode::empty());
    Ok(Detached::Daemon(StartReport(Arc::new(Mutex::new(Some(writer))))))
}

impl StartReport {
    pub fn serves(&self) {
        self.send(SERVES);
    }

    pub fn failed(&self, error: &anyhow::Error) {
        self.send(&format!("{error:#}"));
    }

    fn send(&self, text: &str) {
        if let Some(mut pipe) = lock(&self.0).take() {
            // The user may have interrupted the command.
            let _ = pipe.write_all(text.as_bytes());
        }
    }
}
