//! Messages from the control thread to a worker, and their delivery.

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Sender, TryRecvError};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use dynomite_fastpath::{FastPath, FastPathHandle};
use dynomite_log::call::Outcome;
use dynomite_proxy::connection::transport::UnixSocket;
use dynomite_ring::Topology;
use dynomite_state::PeerVerb;
use dynomite_state::caching::CacheNews;
use easy_ext::ext;
use mio::{Poll, Waker};

use super::{Worker, WorkerSettings};
use crate::event_loop::accept::Accept as _;
use crate::event_loop::adoption::Adopt as _;
use crate::event_loop::adoption::checks::FlowChecks as _;
use crate::event_loop::shutdown::Shutdown as _;
use crate::event_loop::{Run as _, run};
use crate::net::listener::ListenerRole;

/// A message from the control thread to a worker.
#[derive(Debug)]
pub enum ControlMessage {
    /// Start to serve clients: some may already be waiting.
    Accept,
    /// Send copies of the listening sockets.
    Sockets(tokio::sync::mpsc::UnboundedSender<(ListenerRole, OwnedFd)>),
    /// Another process accepts all connections from now on. The worker drops `PendingConfirmation` when peers use that one.
    StopAccepting(PendingConfirmation),
    /// Drop this value, which shows that the worker runs.
    Answer(PendingConfirmation),
    /// Take no more clients, finish what is asked, then stop; at the latest after this long.
    Drain(Duration),
    /// Close the clients that wait for nothing, and take no further request of the others.
    DismissClients,
    /// The node's state has changed: what waited for that goes on.
    State,
    /// Close the clients with these numbers that belong to this worker.
    Close(Arc<[u64]>),
    /// An order of the operator for one peer; `None`: for all.
    Peer {
        verb: PeerVerb,
        name: Option<String>,
    },
    /// The datastore is at another address now.
    Datastore(SocketAddr),
    /// The datastore has this unix socket, too.
    UnixSocket(Arc<UnixSocket>),
    /// Other settings, of which connections that exist keep what they were made with.
    Settings(Box<WorkerSettings>),
    /// Another topology. The worker drops `PendingConfirmation` when the kernel may answer clients by it.
    Topology(Arc<Topology>, PendingConfirmation),
    /// The log's writer has answered the calls with these numbers.
    Answers(Vec<(u64, Outcome)>),
    /// Writes that the datastore has executed are committed, or rolled back.
    Settled {
        has_rollback: bool,
    },
    /// A line for the clients that have sent MONITOR.
    Monitored(Arc<[u8]>),
    Cache(CacheNews),
    /// A fast path that was unavailable at the start.
    Kernel(FastPathHandle),
}

/// Held by a worker until it has confirmed a message. The sender sees when all copies are dropped.
pub type PendingConfirmation = tokio::sync::mpsc::Sender<()>;

/// Sends messages to a worker, from any thread.
#[derive(Clone)]
pub struct Mailbox {
    messages: Sender<ControlMessage>,
    waker: Arc<Waker>,
    /// The number of messages that the worker has not taken. No answer may overtake them.
    queued: Arc<AtomicUsize>,
    /// The worker's thread leaves this unlocked only while it waits for events.
    worker: Weak<Mutex<Worker>>,
}

impl Mailbox {
    pub fn send(&self, message: ControlMessage) {
        self.queued.fetch_add(1, Ordering::Relaxed);
        if self.messages.send(message).is_ok() {
            let _ = self.waker.wake();
        }
    }

    /// Passes answers of the log. If the worker is idle, the caller's thread writes the replies, which saves a wake-up.
    pub fn deliver(&self, answers: impl Iterator<Item = (u64, Outcome)>) {
        if let Some(shared) = self.worker.upgrade()
            && let Ok(mut worker) = shared.try_lock()
            && self.queued.load(Ordering::Relaxed) == 0
            && worker.is_idle()
        {
            let must_wake = worker.deliver_for_writer(answers);
            drop(worker);
            if must_wake {
                let _ = self.waker.wake();
            }
        } else {
            self.send(ControlMessage::Answers(answers.collect()));
        }
    }

    /// Gives this worker access to the fast path.
    pub fn join(&self, path: &Arc<FastPath>) {
        self.send(ControlMessage::Kernel(fast_path_handle(path, &self.waker)));
    }
}

pub(super) fn fast_path_handle(path: &Arc<FastPath>, waker: &Arc<Waker>) -> FastPathHandle {
    let waker = Arc::clone(waker);
    path.join(Box::new(move || _ = waker.wake()))
}

/// A worker with all its resources but without a thread.
pub struct PreparedWorker {
    pub(super) number: usize,
    pub(super) worker: Worker,
    pub(super) poll: Poll,
    pub(super) messages: Sender<ControlMessage>,
    pub(super) waker: Arc<Waker>,
}

impl PreparedWorker {
    pub fn start(self) -> io::Result<Handle> {
        let PreparedWorker { number, worker, poll, messages, waker } = self;
        let queued = worker.host.queued.clone();
        let worker = Arc::new(Mutex::new(worker));
        let mailbox = Mailbox { messages, waker, queued, worker: Arc::downgrade(&worker) };
        let thread = std::thread::Builder::new().name(format!("worker-{number}")).spawn(move || run(&worker, poll))?;
        Ok(Handle { mailbox, thread })
    }
}

/// The control thread's end of a worker.
pub struct Handle {
    pub mailbox: Mailbox,
    thread: std::thread::JoinHandle<()>,
}

impl Handle {
    pub fn join(self) -> std::thread::Result<()> {
        self.thread.join()
    }
}

#[ext(Messages)]
pub(super) impl Worker {
    fn handle_control_messages(&mut self) {
        loop {
            let message = self.host.messages.try_recv();
            if message.is_ok() {
                self.host.queued.fetch_sub(1, Ordering::Relaxed);
            }
            match message {
                Ok(ControlMessage::Drain(time_limit)) => {
                    self.accept_waiting();
                    self.stop_accepting();
                    self.start_draining(time_limit);
                    self.ask_peers_to_leave(None);
                }
                Ok(ControlMessage::Sockets(to)) => self.send_sockets(&to),
                Ok(ControlMessage::StopAccepting(unconfirmed)) => {
                    self.stop_accepting();
                    self.coordinator.close_monitors(&mut self.io);
                    self.ask_peers_to_leave(Some(unconfirmed));
                }
                Ok(ControlMessage::Answer(unconfirmed)) => drop(unconfirmed),
                Ok(ControlMessage::Accept) => self.open_to_clients(),
                Ok(ControlMessage::DismissClients) => self.dismiss_clients(),
                Ok(ControlMessage::State) => self.on_state(),
                Ok(ControlMessage::Close(ids)) => self.close_clients(&ids),
                Ok(ControlMessage::Peer { verb, name }) => {
                    let reset = self.io.peers.command(verb, name.as_deref(), self.io.now);
                    self.renew_peer_links(reset);
                }
                Ok(ControlMessage::Datastore(address)) => self.move_datastore(address),
                Ok(ControlMessage::UnixSocket(socket)) => self.io.unix_socket = Some(socket),
                Ok(ControlMessage::Topology(topology, unconfirmed)) => {
                    self.end_links_of_ousted(&topology);
                    let gone = self.io.peers.set_topology(&topology, &self.stats);
                    self.coordinator.set_topology(topology);
                    self.coordinator.follow_ring_with_caches(&mut self.io);
                    self.drop_peer_links(gone, true);
                    // Clients that wait for a key follow it before its previous owner deletes it.
                    self.on_state();
                    self.unconfirmed.push(unconfirmed);
                    self.confirm_topology();
                }
                Ok(ControlMessage::Settings(settings)) => self.set_settings(*settings),
                Ok(ControlMessage::Answers(answers)) => self.on_answers(answers.into_iter()),
                Ok(ControlMessage::Settled { has_rollback }) => self.on_writes_settled(has_rollback),
                Ok(ControlMessage::Monitored(line)) => self.coordinator.on_monitored(&line, &mut self.io),
                Ok(ControlMessage::Cache(news)) => self.coordinator.on_cache_news(&news, self.io.now, &mut self.io),
                Ok(ControlMessage::Kernel(handle)) => self.set_fast_path(handle),
                Err(TryRecvError::Empty) => return,
                Err(TryRecvError::Disconnected) => {
                    self.drain_until.get_or_insert(self.io.now);
                    return;
                }
            }
        }
    }

    fn send_sockets(&self, to: &tokio::sync::mpsc::UnboundedSender<(ListenerRole, OwnedFd)>) {
        let clients = self.listeners.clients.iter();
        let clients = clients.map(|(listener, tls)| {
            (if tls.is_some() { ListenerRole::TlsClients } else { ListenerRole::Clients }, listener)
        });
        for (port, listener) in
            clients.chain(self.listeners.peers.iter().map(|listener| (ListenerRole::Peers, listener)))
        {
            match listener.share() {
                // The control thread waits for it.
                Ok(socket) => _ = to.send((port, socket)),
                Err(error) => tracing::error!("a listening socket cannot be handed over: {error}"),
            }
        }
    }
}
