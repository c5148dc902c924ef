//! The rest of a replaced process whose end another process waits for: a container runtime, a supervisor, a shell. They take the
//! end of the process that they have started for the end of the node. In a container it is process 1, and everything ends with it.
//! Owns: passing signals on to the process that serves, and returning how that one ended.

use std::ffi::CString;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::net::UnixStream;
use std::process::ExitCode;

use nix::errno::Errno;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, dup2_stdin, execve};
use rustix::event::{PollFd, PollFlags, poll};

use super::message::{HandoverRequest, PredecessorReport, receive, send};

/// The environment variable that tells a process that it is only the parent of this one.
const VARIABLE: &str = "DYNOMITE_PARENT_OF";
/// An operator may send them to the process that he knows.
const PASSED_ON: [Signal; 8] = [
    Signal::SIGINT,
    Signal::SIGTERM,
    Signal::SIGQUIT,
    Signal::SIGHUP,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
    Signal::SIGTTIN,
    Signal::SIGTTOU,
];

pub struct Parent {
    link: UnixStream,
    /// The process that serves now.
    successor: Pid,
    /// How that one has ended.
    ended: Option<ExitCode>,
}

impl Parent {
    pub(super) fn new(link: UnixStream, successor: i32) -> Parent {
        Parent { link, successor: Pid::from_raw(successor), ended: None }
    }

    /// `None`: this process is more than that.
    pub fn of_environment() -> Option<Parent> {
        let successor = std::env::var(VARIABLE).ok()?.parse().ok()?;
        let link = io::stdin().as_fd().try_clone_to_owned().ok()?;
        Some(Parent::new(link.into(), successor))
    }

    /// Becomes a new, small process with the same id, which has none of the memory and files of this one.
    pub fn begin(self) -> ExitCode {
        // Signals that come meanwhile wait.
        let _ = signals().thread_block();
        let Err(error) = self.execute();
        tracing::warn!("this process keeps its memory until the node ends: {error}");
        self.stay()
    }

    fn execute(&self) -> io::Result<!> {
        let text = |text: std::ffi::OsString| CString::new(text.into_vec()).map_err(io::Error::from);
        let arguments = std::env::args_os().map(text).collect::<io::Result<Vec<_>>>()?;
        let mut variables = vec![CString::new(format!("{VARIABLE}={}", self.successor))?];
        for (name, value) in std::env::vars_os().filter(|(name, _)| name != VARIABLE) {
            variables.push(text([name, value].join("=".as_ref()))?);
        }
        dup2_stdin(&self.link)?;
        // This very program, whatever is at its path now.
        execve(c"/proc/self/exe", &arguments, &variables).map_err(io::Error::from)
    }

    /// Returns the exit code of the node when it has ended.
    pub fn stay(mut self) -> ExitCode {
        match self.until_ended() {
            Ok(code) => code,
            Err(error) => {
                tracing::error!("the process that serves cannot be watched any more: {error}");
                ExitCode::FAILURE
            }
        }
    }

    fn until_ended(&mut self) -> io::Result<ExitCode> {
        let signals = signals();
        signals.thread_block()?;
        let arrived = SignalFd::with_flags(&signals, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
        // After `execve` it would be `exe`.
        let _ = rustix::thread::set_name(c"dynomite");
        loop {
            let mut ready = [PollFd::new(&self.link, PollFlags::IN), PollFd::new(&arrived, PollFlags::IN)];
            match poll(&mut ready, None) {
                Err(rustix::io::Errno::INTR) => continue,
                polled => polled?,
            };
            // First: it says which process is meant by the end of one.
            if !ready[0].revents().is_empty() && self.answer().is_err() {
                return self.end();
            }
            while let Some(signal) = arrived.read_signal()? {
                match Signal::try_from(signal.ssi_signo as i32) {
                    Ok(Signal::SIGCHLD) => while self.reap(WaitPidFlag::WNOHANG)? {},
                    // If it has ended, that is noticed next.
                    Ok(signal) => _ = kill(self.successor, signal),
                    Err(_) => {}
                }
            }
        }
    }

    fn answer(&mut self) -> io::Result<()> {
        let question = HandoverRequest::parse(&receive(&self.link)?);
        let report = PredecessorReport { is_parent: true, leaves_file: true, ..PredecessorReport::default() };
        let answer = match question {
            Some(HandoverRequest::Serves(pid)) => {
                self.successor = Pid::from_raw(pid);
                report.bytes()
            }
            Some(HandoverRequest::Report) => report.bytes(),
            _ => Vec::new(),
        };
        send(&self.link, &answer)
    }

    /// Takes note of the end of a child. Processes whose own parent has ended are children, too. Returns false if there is none.
    fn reap(&mut self, flags: WaitPidFlag) -> io::Result<bool> {
        let code = match waitpid(None, Some(flags)) {
            Ok(WaitStatus::StillAlive) | Err(Errno::ECHILD) => return Ok(false),
            Ok(WaitStatus::Exited(pid, code)) => (pid, ExitCode::from(code as u8)),
            // As a shell has it.
            Ok(WaitStatus::Signaled(pid, signal, _)) => (pid, ExitCode::from(128 + signal as u8)),
            Ok(_) | Err(Errno::EINTR) => return Ok(true),
            Err(error) => return Err(error.into()),
        };
        if code.0 == self.successor {
            self.ended = Some(code.1);
        }
        Ok(true)
    }

    /// The node has ended, or is about to.
    fn end(&mut self) -> io::Result<ExitCode> {
        while self.ended.is_none() && self.reap(WaitPidFlag::empty())? {}
        Ok(self.ended.unwrap_or(ExitCode::FAILURE))
    }
}

fn signals() -> SigSet {
    PASSED_ON.into_iter().chain([Signal::SIGCHLD]).collect()
}
