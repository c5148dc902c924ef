//! The life of the process between start and end: what signals and the stats port ask for.
//! Owns: the order of the steps of a restart and of a stop. `handover` passes the sockets, `reload` reads the configuration.

use crate::daemon::signals::ProcessRequests;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use dynomite_base::log::Log;
use dynomite_base::{Clock, always};
use dynomite_ring::NodeState;
use dynomite_state::Control;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::sync::mpsc;

use super::handover::predecessors::PredecessorLinks;
use super::handover::replaced::Replaced;
use super::handover::{ListenerRole, Starting, Successor, switches};
use super::kernel::Kernel;
use super::notify::Notifier;
use super::reload::Reloader;
use super::signals::{ProcessRequest, Signals};
use super::workers::Workers;
use crate::admin::Service as _;

/// Orders that wait for the control thread.
const ORDERS_MAX: usize = 16;
/// While a replaced process waits for its clients to leave.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// Why the node ends.
pub enum ExitCause {
    Stopped,
    /// Another process serves now.
    Replaced(Successor),
}

pub struct Process {
    pub signals: Signals,
    pub orders: mpsc::Receiver<ProcessRequest>,
    pub log: Log,
    pub control: Arc<Control>,
    pub clock: Clock,
    pub notifier: Arc<Notifier>,
    /// `None`: the configuration stays as it is.
    pub service: Option<Arc<Reloader>>,
    /// Copies of the control thread's listeners.
    pub control_sockets: Vec<OwnedFd>,
    /// Its data would be lost.
    pub has_embedded_datastore: bool,
    pub predecessors: Arc<PredecessorLinks>,
    /// A supervisor takes the end of this process for the end of the node: see `handover::parent`.
    pub is_watched: bool,
    pub kernel: Arc<Kernel>,
    /// An `Order::Stop` has come. The next one is an insistent one.
    pub is_stopping: bool,
}

pub fn orders() -> (ProcessRequests, mpsc::Receiver<ProcessRequest>) {
    mpsc::channel(ORDERS_MAX)
}

impl Process {
    async fn next(&mut self) -> ProcessRequest {
        tokio::select! {
            order = self.signals.next(&self.log) => order,
            Some(order) = self.orders.recv() => order,
        }
    }

    /// Handles signals and operator requests until the node must stop.
    pub async fn until_end(&mut self, running: &Workers) -> ExitCause {
        loop {
            match self.next().await {
                ProcessRequest::Stop => {
                    self.is_stopping = true;
                    return ExitCause::Stopped;
                }
                ProcessRequest::Drain => return ExitCause::Stopped,
                ProcessRequest::Reload => self.reload(),
                ProcessRequest::Restart(answer) => {
                    let versions = self.control.requests.versions();
                    // Writes through the new process are not seen here.
                    versions.iter().for_each(|versions| versions.begin_rest());
                    let (replaced, is_stopped) = self.restart(running).await;
                    if let Err(why) = &replaced {
                        versions.iter().for_each(|versions| versions.end_rest());
                        tracing::error!("the node cannot be restarted and keeps serving: {why}");
                    }
                    // The operator may have left meanwhile.
                    let said = replaced.as_ref().map(|successor| successor.pid.cast_unsigned()).map_err(String::clone);
                    answer.map(|answer| answer.send(said));
                    match replaced {
                        Ok(successor) => {
                            if is_stopped {
                                let _ = kill(Pid::from_raw(successor.pid), Signal::SIGTERM);
                            }
                            return ExitCause::Replaced(successor);
                        }
                        Err(_) if is_stopped => return ExitCause::Stopped,
                        Err(_) => {}
                    }
                }
            }
        }
    }

    fn reload(&self) {
        let Some(service) = self.service.clone() else { return };
        let notifier = self.notifier.clone();
        tokio::task::spawn_blocking(move || {
            notifier.reloading();
            // It logs what comes of it.
            let _ = service.reload();
            notifier.ready();
        });
    }

    /// The flag is true if the node was asked to stop meanwhile.
    async fn restart(&mut self, running: &Workers) -> (Result<Successor, String>, bool) {
        let state = self.control.node.state();
        if self.has_embedded_datastore {
            return (Err("the data of the embedded datastore would be lost".to_owned()), false);
        }
        if state != NodeState::Normal {
            return (Err(format!("its state is {state}, and a new process would begin in the state NORMAL")), false);
        }
        if self.control.clients.client_pause().is_on() {
            return (Err("clients are paused (CLIENT PAUSE)".to_owned()), false);
        }
        if self.control.fence.has_transfer() {
            return (Err("keys are being moved between nodes".to_owned()), false);
        }
        if let Some(job) = self.control.replication.jobs.unfinished() {
            return (Err(format!("job {} ({}) would be lost: wait, or cancel it", job.id, job.name)), false);
        }
        always!("restarting: another process takes over the listening sockets");
        let mut sockets = running.sockets().await;
        let copies: Result<Vec<_>, _> = self.control_sockets.iter().map(OwnedFd::try_clone).collect();
        let started = copies.map_err(|error| error.to_string()).and_then(|copies| {
            sockets.extend(copies.into_iter().map(|socket| (ListenerRole::Stats, socket)));
            let guard_links = self.kernel.guard().map_or_else(|| Ok(Vec::new()), |guard| guard.links());
            let guard_links = guard_links.map_err(|error| error.to_string())?;
            let starting = Starting::begin(self.is_watched, &self.switches())?;
            let cancel = starting.canceller()?;
            Ok((starting, cancel, guard_links))
        });
        let (starting, cancel, guard_links) = match started {
            Ok(started) => started,
            Err(why) => return (Err(why), false),
        };
        let (predecessors, guard) = (self.predecessors.clone(), self.kernel.guard().cloned());
        let mut handing_over = tokio::task::spawn_blocking(move || {
            let mut links = predecessors.lock();
            let passed: Vec<_> = links.iter().map(|link| &link.socket).collect();
            let successor = starting.wait(&sockets, &passed, &guard_links)?;
            guard.iter().for_each(|guard| guard.release());
            // They are asked by the new process now.
            links.clear();
            Ok(successor)
        });
        let mut cancel = Some(cancel);
        loop {
            tokio::select! {
                done = &mut handing_over => {
                    let done = done.map_err(|error| error.to_string()).and_then(|done| done);
                    if let Ok(successor) = &done && !self.is_watched {
                        self.notifier.replace(successor.pid);
                    }
                    return (done, cancel.is_none());
                }
                order = self.next() => match order {
                    // The order also ends a handover to a new process.
                    ProcessRequest::Stop | ProcessRequest::Drain => if let Some(cancel) = cancel.take() {
                        cancel();
                    },
                    ProcessRequest::Reload => self.reload(),
                    ProcessRequest::Restart(answer) => {
                        _ = answer.map(|answer| answer.send(Err("it is being restarted already".to_owned())));
                    }
                },
            }
        }
    }

    /// Returns the operator's switches, for the next process.
    fn switches(&self) -> String {
        let Some(service) = &self.service else { return String::new() };
        switches::text(&service.config(), &self.control.switches, &self.log, self.kernel.is_switched_off())
    }

    /// Serves on for a while after the first order to stop: load balancers notice only after some time that a node should get no
    /// more clients. A second order ends this.
    pub async fn linger(&mut self) {
        let drain_time = self.service.as_ref().map_or(Duration::ZERO, |service| service.config().drain_time);
        self.control.node.announce_stop();
        self.notifier.send("STOPPING=1");
        if !drain_time.is_zero() {
            always!("serving on for {} s", drain_time.as_secs());
            let _ = tokio::time::timeout(drain_time, self.until_insisted()).await;
        }
    }

    /// Another process accepts all connections now. Serves the clients of this one until they leave.
    pub async fn finish(
        &mut self,
        Successor { pid, link }: Successor,
        saver: Option<JoinHandle<()>>,
    ) -> std::io::Result<Arc<Replaced>> {
        let handover_time = self.service.as_ref().map_or(Duration::ZERO, |service| service.config().handover_time);
        let (clients, seconds) = (self.control.clients.count(), handover_time.as_secs());
        always!(
            "process {pid} has taken over; this one serves its {clients} clients until they leave, for {seconds} s at most"
        );
        let traffic = self.predecessors.traffic.clone();
        let replaced = Replaced::start(link, pid, self.is_watched, saver, self.control.clone(), traffic, self.clock)?;
        if self.is_watched {
            self.signals.pass_on(replaced.successor());
        }
        let control = self.control.clone();
        let have_left = async {
            while control.clients.count() > 0 {
                tokio::time::sleep(LOOK_AGAIN).await;
            }
        };
        let stops = async {
            while !matches!(self.next().await, ProcessRequest::Stop | ProcessRequest::Drain) {}
            self.linger().await;
        };
        tokio::select! {
            () = have_left => {}
            () = tokio::time::sleep(handover_time) => {}
            () = replaced.dismissed() => {}
            () = stops => {}
        }
        Ok(replaced)
    }

    /// The node stops: only another `Order::Stop` matters.
    pub async fn until_insisted(&mut self) {
        loop {
            if matches!(self.next().await, ProcessRequest::Stop) && std::mem::replace(&mut self.is_stopping, true) {
                return;
            }
        }
    }
}
