//! The event loop of a worker: waits for sockets and for the control thread, and passes their events to `connection::worker`.
//! It joins the sockets of `net`, the decisions of `connection` and the flows of `kernel`.
//! Owns: the poll, the listeners and the clock.

use crate::event_loop::accept::Accept as _;
use crate::event_loop::adoption::Adopt as _;
use crate::event_loop::adoption::checks::FlowChecks as _;
use crate::event_loop::adoption::local::LocalRoute as _;
use crate::event_loop::adoption::shortcuts::ClientShortcuts as _;
use crate::event_loop::messages::Messages as _;
use crate::event_loop::shutdown::Shutdown as _;
mod accept;
mod adoption;
mod host;
mod messages;
mod peer_port;
mod shutdown;
mod transport;

use std::io;
use std::sync::atomic::AtomicUsize;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynomite_base::{Clock, Moment, Stat, Stats, lock};
use dynomite_cluster::PeerRegistry;
use dynomite_fastpath::FastPath;
use dynomite_log::call::Outcome;
use dynomite_protocol::{Decoder, write_error};
use dynomite_proxy::connection;
use dynomite_proxy::connection::descriptors::Descriptors;
use dynomite_proxy::connection::peer_server::Role;
use dynomite_proxy::connection::transport::PollToken;
pub use dynomite_proxy::connection::worker::WorkerSettings;
use dynomite_proxy::connection::worker::{HOUSEKEEPING, READS_PER_WAKEUP};
use dynomite_proxy::coordinator::{ClientId, Coordinator, Requester};
use dynomite_ring::Topology;
use dynomite_state::{Control, GossipInbox, RateLimitedLog};
use dynomite_tls::ClientTls;
use easy_ext::ext;
use mio::event::Event;
use mio::{Events, Poll, Waker};

use crate::event_loop::transport::{mio_token, poll_token, readiness};
use crate::log_writer::Inbox;
use crate::net::listener::ListenSocket;
use crate::net::stream::Stream;
pub use adoption::ClientAdoption;
use adoption::WorkerFastPath;
use messages::fast_path_handle;
pub use messages::{ControlMessage, Handle, Mailbox, PendingConfirmation, PreparedWorker};
use shutdown::{Farewell, is_served};

/// Values that all workers share.
#[derive(Clone)]
pub struct WorkerShared {
    pub clock: Clock,
    pub control: Arc<Control>,
    pub topology: Arc<Topology>,
    pub peer_registry: Arc<PeerRegistry>,
    /// `None`: gossip is disabled.
    pub inbox: Option<Arc<GossipInbox>>,
    pub limited_log: Arc<RateLimitedLog>,
    pub descriptors: Arc<Descriptors>,
    /// How many there are.
    pub workers: usize,
    /// The fast path, if it is available.
    pub kernel: Option<Arc<FastPath>>,
    /// `None`: the node does not replicate by log.
    pub log: Option<Inbox>,
}

/// The listening sockets of a worker.
pub struct Listeners {
    /// With the certificate for those whose clients use TLS.
    pub clients: Vec<(ListenSocket, Option<Arc<ClientTls>>)>,
    pub peers: Vec<ListenSocket>,
}

/// Opens everything that worker `number` needs from the system. It serves once its thread is started.
pub fn build(
    number: usize,
    settings: WorkerSettings,
    mut listeners: Listeners,
    shared: WorkerShared,
    stats: Arc<Stats>,
) -> io::Result<PreparedWorker> {
    let poll = Poll::new()?;
    let waker = Arc::new(Waker::new(poll.registry(), mio_token(PollToken::Waker))?);
    let (messages, receiver) = std::sync::mpsc::channel();
    let handle = shared.kernel.as_ref().map(|path| fast_path_handle(path, &waker));
    for (index, listener) in listeners.peers.iter_mut().enumerate() {
        listener.register(poll.registry(), mio_token(PollToken::PeerListener(index)))?;
    }
    let WorkerShared { clock, control, topology, peer_registry, inbox, limited_log, descriptors, workers, log, .. } =
        shared;
    let registry = poll.registry().try_clone()?;
    let io = Io::new(settings.io.clone(), peer_registry, limited_log, descriptors, registry, stats, (number, workers));
    let host = EventLoop {
        messages: receiver,
        queued: Arc::default(),
        clock,
        housekeeping_at: Moment(0),
        sleeps_until: None,
        log,
        farewell: None,
    };
    let mut worker = Worker::new(host, listeners, settings, io, topology, control, inbox);
    if let Some(handle) = handle {
        worker.set_fast_path(handle);
    }
    Ok(PreparedWorker { number, worker, poll, messages, waker })
}

/// A worker on sockets.
pub type Worker = connection::worker::Worker<EventLoop>;
type Io = connection::perform::Io<EventLoop>;
type Client = connection::client::Client<EventLoop>;

/// The part of a worker that waits for the operating system and for the control thread.
pub struct EventLoop {
    messages: Receiver<ControlMessage>,
    /// See `Mailbox`.
    queued: Arc<AtomicUsize>,
    clock: Clock,
    housekeeping_at: Moment,
    /// `Some`: the worker's thread waits for events, at most until this time.
    sleeps_until: Option<Moment>,
    log: Option<Inbox>,
    /// Peers are about to close their connections.
    farewell: Option<Farewell>,
}

const EVENTS: usize = 1024;

/// The longest sleep of a worker.
const IDLE: Duration = Duration::from_secs(1);

/// Runs a worker until it has drained. The worker is unlocked while it waits, so that `Mailbox::deliver` can use it.
fn run(shared: &Mutex<Worker>, mut poll: Poll) {
    let mut events = Events::with_capacity(EVENTS);
    let mut worker = lock(shared);
    while let Some(timeout) = worker.begin_to_wait() {
        drop(worker);
        let polled = poll.poll(&mut events, Some(timeout));
        worker = lock(shared);
        worker.host.sleeps_until = None;
        match polled {
            Ok(()) => worker.on_events(&events),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return tracing::error!(%error, "poll failed"),
        }
    }
    worker.close_connections(&mut poll);
}

#[ext(Run)]
impl Worker {
    /// Returns for how long the thread may wait for events. `None`: the worker has drained.
    fn begin_to_wait(&mut self) -> Option<Duration> {
        let now = self.host.clock.now();
        self.io.now = now;
        if self.host.housekeeping_at <= now {
            self.retry_accepting();
            self.housekeeping();
            self.host.housekeeping_at = now + HOUSEKEEPING;
        }
        if self.is_drained(now) {
            return None;
        }
        if !self.io.queued_clients.is_empty() {
            return Some(Duration::ZERO);
        }
        let until = self.next_task(now + IDLE);
        self.host.sleeps_until = Some(until);
        // epoll counts milliseconds. Rounded up, so that the task is due when the worker wakes.
        Some(until.since(now) + Duration::from_micros(999))
    }

    fn on_events(&mut self, events: &Events) {
        self.begin_wakeup(self.host.clock.now());
        self.count_busy();
        for event in events {
            self.on_event(event);
        }
        self.retry_waiting_output();
        self.finish_wakeup();
    }

    fn is_idle(&self) -> bool {
        self.host.sleeps_until.is_some() && self.drain_until.is_none()
    }

    /// Makes a wake-up for these answers on the writer's thread. Returns true if that leaves work for the worker's own.
    fn deliver_for_writer(&mut self, answers: impl Iterator<Item = (u64, Outcome)>) -> bool {
        self.io.now = self.host.clock.now();
        self.on_answers(answers);
        self.finish_wakeup();
        !self.io.queued_clients.is_empty() || self.host.sleeps_until.is_some_and(|until| self.next_task(until) < until)
    }

    fn on_answers(&mut self, answers: impl Iterator<Item = (u64, Outcome)>) {
        for (number, outcome) in answers {
            self.coordinator.on_call_answered(
                number,
                outcome,
                self.settings.reply_bytes_max,
                self.io.now,
                &mut self.io,
            );
        }
    }

    /// Returns the time of the next task, or `latest` if that is earlier.
    fn next_task(&self, latest: Moment) -> Moment {
        let tasks = [
            self.wakes_at(),
            self.fast_path.as_ref().and_then(WorkerFastPath::wakes_at),
            self.needs_housekeeping().then_some(self.host.housekeeping_at),
        ];
        tasks.into_iter().flatten().fold(latest, Moment::min)
    }

    fn needs_housekeeping(&self) -> bool {
        self.host.farewell.is_some()
            || self.fast_path.as_ref().is_some_and(WorkerFastPath::has_flows)
            || self.accept_at.is_some()
            || self.has_unproven()
            || self.has_connections_to_check()
    }

    fn on_event(&mut self, event: &Event) {
        match poll_token(event.token()) {
            PollToken::Waker => {
                self.handle_control_messages();
                self.take_kernel_events();
                self.refresh_client_shortcuts();
            }
            PollToken::Listener(index) => self.accept(index),
            PollToken::PeerListener(index) => self.accept_peers(index),
            token @ (PollToken::Client(_) | PollToken::Datastore(_) | PollToken::Peer(_)) => {
                self.on_ready(token, readiness(event));
            }
            PollToken::Kernel(index) => self.on_flow(index),
        }
    }

    fn is_drained(&mut self, now: Moment) -> bool {
        let peers_have_left = self.peers_have_left(now);
        let Some(until) = self.drain_until else { return false };
        self.close_idle_clients();
        let is_quiet = self.coordinator.in_flight() == 0 && self.io.clients.iter().all(|(_, client)| is_served(client));
        let is_quiet = is_quiet && self.flows_are_quiet();
        is_quiet && peers_have_left || until <= now
    }

    fn retry_accepting(&mut self) {
        if self.accept_at.is_some_and(|at| at <= self.io.now) {
            self.accept_at = None;
            (0..self.listeners.clients.len()).for_each(|index| self.accept(index));
            (0..self.listeners.peers.len()).for_each(|index| self.accept_peers(index));
        }
    }
}
