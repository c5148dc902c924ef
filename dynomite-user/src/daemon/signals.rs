//! Signals, and the requests to the process that they share with the stats port: reload, restart, stop.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

use dynomite_base::always;
use dynomite_base::log::Log;
use nix::sys::signal::{Signal as Number, kill};
use nix::unistd::Pid;
use tokio::signal::unix::{Signal, SignalKind, signal};

use tokio::sync::{mpsc, oneshot};

/// An operator's request to the process.
pub enum ProcessRequest {
    Reload,
    /// A second one ends the wait for clients.
    Stop,
    /// The same, but a repetition changes nothing, and the `Stop` of a service manager that follows only waits.
    Drain,
    /// The answer is the id of the process that serves now, or why there is none. `None`: only the log says it.
    Restart(Option<ProcessReply>),
}

pub type ProcessReply = oneshot::Sender<Result<u32, String>>;
pub type ProcessRequests = mpsc::Sender<ProcessRequest>;

/// Signals are caught from the creation of this value on, and handled in `next`.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    quit: Signal,
    hang_up: Signal,
    terminal_in: Signal,
    terminal_out: Signal,
    user1: Signal,
    user2: Signal,
    /// The process that gets them as well.
    successor: Option<Arc<AtomicI32>>,
}

impl Signals {
    /// Must be called inside a tokio runtime. SIGPIPE is already ignored.
    pub fn install() -> io::Result<Signals> {
        let of = |number: i32| signal(SignalKind::from_raw(number));
        Ok(Signals {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            quit: signal(SignalKind::quit())?,
            hang_up: signal(SignalKind::hangup())?,
            terminal_in: of(libc::SIGTTIN)?,
            terminal_out: of(libc::SIGTTOU)?,
            user1: signal(SignalKind::user_defined1())?,
            user2: signal(SignalKind::user_defined2())?,
            successor: None,
        })
    }

    /// From now on they are meant for the process with this id, which may change. None of them is an order for this process any more.
    pub fn pass_on(&mut self, successor: Arc<AtomicI32>) {
        self.successor = Some(successor);
    }

    /// Handles signals until one of them is an order.
    pub async fn next(&mut self, log: &Log) -> ProcessRequest {
        loop {
            let (number, name, action) = tokio::select! {
                _ = self.interrupt.recv() => (libc::SIGINT, "SIGINT", SignalAction::Stop),
                _ = self.terminate.recv() => (libc::SIGTERM, "SIGTERM", SignalAction::Stop),
                _ = self.quit.recv() => (libc::SIGQUIT, "SIGQUIT", SignalAction::Stop),
                _ = self.hang_up.recv() => (libc::SIGHUP, "SIGHUP", SignalAction::Reload),
                _ = self.terminal_in.recv() => (libc::SIGTTIN, "SIGTTIN", SignalAction::LevelUp),
                _ = self.terminal_out.recv() => (libc::SIGTTOU, "SIGTTOU", SignalAction::LevelDown),
                _ = self.user1.recv() => (libc::SIGUSR1, "SIGUSR1", SignalAction::Nothing),
                _ = self.user2.recv() => (libc::SIGUSR2, "SIGUSR2", SignalAction::Restart),
            };
            if let (Some(successor), Ok(signal)) = (&self.successor, Number::try_from(number)) {
                let _ = kill(Pid::from_raw(successor.load(Ordering::Relaxed)), signal);
                if let SignalAction::Reload = action {
                    // This process still writes to it.
                    let _ = log.reopen();
                }
                continue;
            }
            always!("signal {number} ({name}) received{}", action.suffix());
            match action {
                SignalAction::Stop => return ProcessRequest::Stop,
                SignalAction::Restart => return ProcessRequest::Restart(None),
                SignalAction::Nothing => {}
                SignalAction::LevelUp => drop(log.level_up()),
                SignalAction::LevelDown => drop(log.level_down()),
                SignalAction::Reload => {
                    if let Err(error) = log.reopen() {
                        tracing::error!("reopening log file failed, the old one stays: {error}");
                    }
                    return ProcessRequest::Reload;
                }
            }
        }
    }
}

enum SignalAction {
    Stop,
    Nothing,
    LevelUp,
    LevelDown,
    Reload,
    Restart,
}

impl SignalAction {
    fn suffix(&self) -> &'static str {
        match self {
            SignalAction::Stop => ", exiting",
            SignalAction::Nothing => "",
            SignalAction::LevelUp => ", up logging level",
            SignalAction::LevelDown => ", down logging level",
            SignalAction::Restart => ", restarting",
            SignalAction::Reload => ", reopening log file and reading the configuration again",
        }
    }
}
