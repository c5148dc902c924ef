//! A process that another one has replaced: it serves its clients until they leave, as the node that they belong to.
//! Owns: the answers to the process that serves now.

use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use dynomite_base::{Clock, epoch_millis, lock};
use dynomite_state::Control;
use rustix::event::{PollFd, PollFlags, poll};
use tokio::sync::Notify;

use super::message::{HandoverRequest, PredecessorReport, Switches, receive, send};
use super::parent::Parent;
use super::traffic::Traffic;

/// How long the other process may take to fetch the last hints.
const HINTS_TIMEOUT: Duration = Duration::from_secs(2);
const LOOK_AGAIN: Duration = Duration::from_millis(5);

pub struct Replaced {
    link: UnixStream,
    /// Held while a question is answered.
    turn: Mutex<()>,
    successor: Arc<AtomicI32>,
    control: Arc<Control>,
    traffic: Arc<Mutex<Traffic>>,
    clock: Clock,
    /// The thread that writes the file of hints.
    saver: Option<JoinHandle<()>>,
    is_parent: bool,
    /// The other process knows `is_parent`, so it ends if this one is killed.
    has_reported: AtomicBool,
    has_ended: AtomicBool,
    leave: Notify,
}

impl Replaced {
    /// `link`: leads to the process that serves now, which has this id. `is_parent`: a supervisor waits for the end of this one.
    pub fn start(
        link: UnixStream,
        successor: i32,
        is_parent: bool,
        saver: Option<JoinHandle<()>>,
        control: Arc<Control>,
        traffic: Arc<Mutex<Traffic>>,
        clock: Clock,
    ) -> std::io::Result<Arc<Replaced>> {
        control.node.set_replaced();
        // The other process counts from its start.
        lock(&traffic).take();
        let replaced = Arc::new(Replaced {
            link,
            turn: Mutex::default(),
            successor: Arc::new(AtomicI32::new(successor)),
            control,
            traffic,
            clock,
            saver,
            is_parent,
            has_reported: AtomicBool::new(false),
            has_ended: AtomicBool::new(false),
            leave: Notify::new(),
        });
        let running = replaced.clone();
        std::thread::Builder::new().name("replaced".to_owned()).spawn(move || running.run())?;
        Ok(replaced)
    }

    /// The id of the process that serves now.
    pub fn successor(&self) -> Arc<AtomicI32> {
        self.successor.clone()
    }

    /// Returns when the clients of this process are to leave, because the node ends or has ended.
    pub async fn dismissed(&self) {
        self.leave.notified().await;
    }

    fn run(&self) {
        while self.answer_next().is_ok() {}
        self.has_ended.store(true, Ordering::Relaxed);
        self.leave.notify_one();
    }

    fn answer_next(&self) -> std::io::Result<()> {
        poll(&mut [PollFd::new(&self.link, PollFlags::IN)], None)?;
        let _turn = lock(&self.turn);
        let question = HandoverRequest::parse(&receive(&self.link)?);
        send(&self.link, &question.map_or_default(|question| self.answer(question)))
    }

    fn answer(&self, question: HandoverRequest) -> Vec<u8> {
        let control = &self.control;
        match question {
            HandoverRequest::Serves(pid) => {
                self.successor.store(pid, Ordering::Relaxed);
                self.has_reported.store(true, Ordering::Relaxed);
                return self.report().bytes();
            }
            HandoverRequest::Report => return self.report().bytes(),
            HandoverRequest::Traffic => return lock(&self.traffic).take(),
            HandoverRequest::Switches(Switches { state, timeout_factor, client_pause, pauses_reads }) => {
                control.node.set_state(state);
                control.switches.set_timeout_factor(timeout_factor.into());
                control.clients.unpause_clients();
                if !client_pause.is_zero() {
                    control.clients.pause_clients(self.clock.now() + client_pause, pauses_reads);
                }
            }
            HandoverRequest::PauseWrites(call, step) => {
                return control.replication.pause_writes(&call, step, self.clock.now()).text().into_bytes();
            }
            HandoverRequest::Users => {
                if let Err(why) = control.accounts.reload_users() {
                    tracing::error!("acl_file: {why}; the users of this process stay as they were");
                }
            }
            HandoverRequest::Leave => self.leave.notify_one(),
        }
        Vec::new()
    }

    fn report(&self) -> PredecessorReport {
        // Until then the hints are in the file, which the other process reads after this.
        let leaves_file = self.saver.as_ref().is_none_or(JoinHandle::is_finished);
        let hints = if leaves_file { self.control.replication.hints.hand_over() } else { Vec::new() };
        PredecessorReport {
            clients: self.control.clients.count(),
            serves: true,
            is_parent: self.is_parent,
            leaves_file,
            hints,
        }
    }

    /// Waits until the other process has a report and the last hints. To be called when all clients have left.
    pub fn settle(&self) {
        let until = self.clock.now() + HINTS_TIMEOUT;
        let is_settled = || {
            self.has_ended.load(Ordering::Relaxed)
                || self.has_reported.load(Ordering::Relaxed)
                    && self.control.replication.hints.places(epoch_millis()).is_empty()
        };
        while !is_settled() && self.clock.now() < until {
            std::thread::sleep(LOOK_AGAIN);
        }
    }

    /// Returns what remains of this process until the node ends, if anything.
    pub fn parent(&self) -> Option<Parent> {
        if !self.is_parent {
            return None;
        }
        // Questions that come from now on are answered by the parent.
        std::mem::forget(lock(&self.turn));
        Some(Parent::new(self.link.try_clone().ok()?, self.successor.load(Ordering::Relaxed)))
    }
}
