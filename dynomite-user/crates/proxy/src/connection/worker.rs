//! A worker: reads available data, processes every complete request, appends to the output buffers, and flushes each once.
//! Owns: the order of steps in a wake-up: `begin_wakeup`, `on_ready` for each event, `finish_wakeup`. `perform::Io` owns the connections.

mod clients;
mod half_closed;
mod handshakes;
mod host;
mod settings;
mod shortage;

use std::sync::Arc;
use std::time::Duration;

use dynomite_base::{Moment, Stat, Stats};
use dynomite_ring::Topology;
use dynomite_state::{Control, DatastoreFault, GossipInbox, PauseScope, Reported};

use super::perform::{self, Io};
use super::transport::{PollToken, Readiness};
use super::unproven::Unproven;
use crate::connection::client::WorkList;
use crate::connection::peer_server::Role;
use crate::coordinator::{ClientId, Coordinator, Effects as _};
use handshakes::Handshakes;
pub use host::{HandledRead, Host};
pub use settings::WorkerSettings;
use shortage::Shortage;

pub struct Worker<H: Host> {
    pub host: H,
    pub settings: WorkerSettings,
    pub listeners: H::Listeners,
    pub control: Arc<Control>,
    pub stats: Arc<Stats>,
    pub coordinator: Coordinator,
    pub io: Io<H>,
    /// For gossip.
    pub inbox: Option<Arc<GossipInbox>>,
    pub fast_path: Option<H::FastPath>,
    /// Number of connections from peers.
    pub peers_in: usize,
    pub unproven_clients: Unproven,
    pub unproven_peers: Unproven,
    /// Connections from addresses of members that have sent nothing yet.
    pub silent_members: Unproven,
    pub handshakes: Handshakes,
    /// Clients are read into this buffer first. Only an incomplete request needs a buffer of its own.
    pub scratch: Vec<u8>,
    /// Clients whose requests are not read until they read their replies.
    unread: Vec<usize>,
    /// The connections to the datastore whose bytes wait for a commit.
    pub(super) held: Vec<usize>,
    shortage: Shortage,
    /// Clients that sent their end while they were blocked, and that the datastore is to unblock.
    unblocking: Vec<usize>,
    /// Clients that may not have received their last reply.
    unreceived: Vec<usize>,
    /// When to accept again after there were too many open files.
    pub accept_at: Option<Moment>,
    pub drain_until: Option<Moment>,
    /// Topologies that are in use, while the kernel still answers clients that it must not answer by them.
    pub unconfirmed: Vec<H::Unconfirmed>,
    reported_writes: Arc<Reported>,
    /// The fault of the datastore that this worker has reported last.
    pub(super) datastore_fault: Option<DatastoreFault>,
}

const SCRATCH_BYTES: usize = 128 << 10;
/// Maximum number of reads from one client per wake-up.
pub const READS_PER_WAKEUP: usize = 4;
/// Interval for calling `Worker::housekeeping`.
pub const HOUSEKEEPING: Duration = Duration::from_millis(100);

impl<H: Host> Worker<H> {
    pub fn new(
        host: H,
        listeners: H::Listeners,
        settings: WorkerSettings,
        mut io: Io<H>,
        topology: Arc<Topology>,
        control: Arc<Control>,
        inbox: Option<Arc<GossipInbox>>,
    ) -> Worker<H> {
        let stats = io.stats.clone();
        io.peers.set_topology(&topology, &stats);
        io.set_control(control.clone());
        let reported_writes = control.replication.write_pause.add_worker();
        let coordinator = Coordinator::new(settings.coordinator.clone(), topology, control.clone(), stats.clone());
        Worker {
            host,
            settings,
            listeners,
            control,
            stats,
            coordinator,
            io,
            inbox,
            fast_path: None,
            peers_in: 0,
            unproven_clients: Unproven::default(),
            unproven_peers: Unproven::default(),
            silent_members: Unproven::default(),
            handshakes: Handshakes::default(),
            scratch: vec![0; SCRATCH_BYTES],
            unread: Vec::new(),
            held: Vec::new(),
            shortage: Shortage::default(),
            unblocking: Vec::new(),
            unreceived: Vec::new(),
            accept_at: None,
            drain_until: None,
            unconfirmed: Vec::new(),
            reported_writes,
            datastore_fault: None,
        }
    }

    pub fn begin_wakeup(&mut self, now: Moment) {
        self.io.now = now;
        self.handshakes.refill();
        self.stats.bump(Stat::client_wakeups);
    }

    /// Handles an event of a connection.
    pub fn on_ready(&mut self, token: PollToken, event: Readiness) {
        match token {
            PollToken::Client(index) => self.on_client(index, event),
            PollToken::Datastore(index) => self.on_datastore(index, event),
            PollToken::Peer(index) => self.on_peer(index, event),
            // The host handles these.
            PollToken::Waker | PollToken::Listener(_) | PollToken::PeerListener(_) | PollToken::Kernel(_) => {}
        }
    }

    /// Handles deadlines that have passed, and writes everything that was queued.
    pub fn finish_wakeup(&mut self) {
        self.continue_clients();
        self.hand_over_replicating();
        self.io.peers.release(self.io.now);
        if self.coordinator.wakes_at().is_some_and(|deadline| deadline <= self.io.now) {
            self.coordinator.on_wake(self.io.now, &mut self.io);
        }
        self.report_writes();
        self.flush();
        self.admit_waiting();
        self.report_writes();
        self.stats.set(Stat::alloc_msgs, self.coordinator.in_flight() as u64);
    }

    /// Returns the next deadline, not counting `housekeeping`.
    pub fn wakes_at(&self) -> Option<Moment> {
        self.coordinator
            .wakes_at()
            .into_iter()
            .chain(self.io.peers.release_at)
            .chain(self.shortage.wakes_at(self.io.now))
            .min()
    }

    /// Writes all queued data, requests first, then replies, and again if lost connections have queued more.
    fn flush(&mut self) {
        loop {
            self.coordinator.publish_due_messages(self.io.now, &mut self.io);
            while let Some(index) = self.io.dirty_datastores.pop() {
                let Some(datastore) = self.io.datastores.get_mut(index) else { continue };
                datastore.dirty = false;
                if let Err(error) = datastore.flush(&self.io.registry, self.io.now, &mut self.io.pool, &self.stats) {
                    self.io.log_datastore_lost(index, &error);
                    self.lose_datastore(index, Stat::server_err);
                }
            }
            self.submit_calls();
            if self.flush_peers() {
                continue;
            }
            self.keep_hints();
            self.report_health();
            H::before_replies(self);
            while let Some(index) = self.io.dirty_clients.pop() {
                self.flush_client(index);
            }
            while let Some(index) = self.io.overflowed.pop() {
                self.stats.bump(Stat::client_output_overflow);
                self.io.limited_log.client_overflowed(self.io.now);
                self.drop_client(index, Stat::client_err);
            }
            self.submit_calls();
            let io = &self.io;
            let is_written = io.dirty_datastores.is_empty() && io.peers.dirty.is_empty() && io.dirty_clients.is_empty();
            if is_written && !self.coordinator.has_due_messages() {
                return;
            }
        }
    }

    #[inline]
    fn submit_calls(&mut self) {
        if let Some(submissions) = self.coordinator.take_submissions(self.io.worker, self.io.now) {
            H::submit(self, submissions);
        }
    }

    /// Returns true if `housekeeping` may have something to do.
    pub fn has_connections_to_check(&self) -> bool {
        self.drain_until.is_some()
            || !self.unread.is_empty()
            || !self.unreceived.is_empty()
            || !self.unblocking.is_empty()
            || self.coordinator.is_parking()
            || !self.io.peers.links.is_empty()
            || self.io.datastores.iter().any(|(_, datastore)| datastore.needs_housekeeping())
    }

    /// Dials connections that are due, and closes those that do not answer.
    pub fn housekeeping(&mut self) {
        // After a failure the node is not ready without a connection, so no client may come that would cause one.
        let has_failed = self.stats.get(Stat::datastore_connects_failed) + self.stats.get(Stat::server_ejects) > 0;
        if self.settings.preconnect || has_failed || self.io.verifies_datastore() {
            self.io.dial_datastores();
        }
        if self.coordinator.is_parking() {
            self.coordinator.on_state(self.io.now, &mut self.io);
        }
        for index in std::mem::take(&mut self.unread) {
            if let Some(client) = self.io.clients.get_mut(index) {
                // Its socket may be writable again before an event reports it.
                client.lists.remove(WorkList::UnreadReplies);
                self.io.mark_client(index);
                self.io.queue_client(index);
            }
        }
        std::mem::take(&mut self.unblocking).into_iter().for_each(|index| self.end_blocked(index));
        self.drop_received();
        self.review_memory();
        self.check_peers();
        H::on_housekeeping(self);
        self.check_datastores();
        self.flush();
        self.io.pool.trim(self.io.now);
    }

    /// The node's state or a pause of writes has changed.
    pub fn on_state(&mut self) {
        self.coordinator.on_state(self.io.now, &mut self.io);
        self.follow_leaders();
    }

    /// Reads no more requests of clients, because the worker stops within `patience`.
    pub fn start_draining(&mut self, patience: Duration) {
        self.drain_until = Some(self.io.now + patience);
        // Peers finish what they have sent.
        for (_, client) in self.io.clients.iter_mut().filter(|(_, client)| !client.role.knows_farewell()) {
            client.state.ignore_input();
        }
        (0..self.io.clients.capacity()).for_each(|index| self.end_blocked(index));
    }

    /// Reads no more requests of the present clients, and closes those that have all their replies. A later call closes the others.
    pub fn dismiss_clients(&mut self) {
        for index in 0..self.io.clients.capacity() {
            let id = ClientId(index as u32);
            let Some(client) = self.io.clients.get_mut(index).filter(|client| matches!(client.role, Role::Client))
            else {
                continue;
            };
            client.state.ignore_input();
            if self.coordinator.is_blocked(id) {
                self.coordinator.unblock_logged(id);
            } else if self.coordinator.outstanding(id) == 0 {
                self.io.close(id);
            }
        }
    }

    /// To be called before clients get their replies.
    fn keep_hints(&mut self) {
        if !self.io.missed.is_empty() {
            let missed = self.io.missed.take(self.coordinator.topology());
            self.control.replication.hints.add(missed, self.io.epoch_micros() / 1000);
        }
    }

    /// For a pause of writes. To be called before replies are written: a node that gets one may take it for the end of the write.
    fn report_writes(&mut self) {
        // A write that is not counted any more must have its hints.
        self.keep_hints();
        let (coordinator, io, shared) = (&mut self.coordinator, &mut self.io, &self.control.replication);
        shared.write_pause.report(&self.reported_writes, |place, scope| {
            let waiters = if shared.withdraws_waiters() { coordinator.withdraw_waiters(io.now, io) } else { 0 };
            // If other writes go on, the coordinator knows which of its requests count.
            let counts = |leg| *scope == PauseScope::All || !coordinator.awaits(leg);
            io.queued_writes(coordinator.topology(), place, counts) + coordinator.writes_under_way(scope) + waiters
        });
    }

    pub fn set_settings(&mut self, settings: WorkerSettings) {
        // The datastore may be at another address than at the start.
        let datastore = self.io.settings.datastore.clone();
        self.io.settings = perform::IoSettings { datastore, ..settings.io.clone() };
        self.io.peers.settings = settings.io.peers.clone();
        self.coordinator.set_settings(settings.coordinator.clone());
        self.settings = settings;
    }
}
