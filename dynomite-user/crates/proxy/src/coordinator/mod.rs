//! Handles requests from the plan to the reply. Pure: no sockets, no clock; effects go to an `Effects`.
//! The steps are `admit` (with `clients`), `classify`, `dispatch` (with `split`), `plan`, `run`. `plain` adds to them without the log.
//! `on_request` shows the steps of a request, `on_reply` those of a reply.

mod admit;
mod classify;
pub mod clients;
mod context;
mod dispatch;
pub(crate) mod effects;
mod plain;
pub mod plan;
mod run;
mod split;
#[cfg(test)]
mod testing;

use std::cell::OnceCell;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::{Histogram, Moment, Stat, Stats};
use dynomite_protocol::Databases;
use dynomite_protocol::resp::script_digest::Sha;
use dynomite_protocol::{Fault, Flags, Kind, Protocol, Reply, Request};
use dynomite_ring::{Partitioner, PeerId, ReadLevels, Shards, Token, Topology};
use dynomite_state::{Control, HotCache, PauseScope};

use crate::coordinator::run::Flight;
use classify::Route;
pub use clients::Requester;
use clients::caching::ClientCaches;
use clients::private::Private;
use clients::reply_queue::BufferPool;
use clients::request_info::Sampler;
use clients::turns::Turns;
use clients::{ClientState, client_mut};
use dispatch::lanes::Lanes;
use dispatch::led_items::LedItems;
use dispatch::logged::deferred_messages::MessageGroup;
pub use effects::{Ask, ClientId, Dialect, Effects, Leg, Outgoing, SendError};
use plain::clocks::Clocks;
use plan::route::RouteSettings;
use run::in_flight::Ticket;
use run::local_datastore::LocalDatastore;
use run::{ReplyTransform, Work};

#[derive(Clone, Debug)]
pub struct CoordinatorSettings {
    pub protocol: Protocol,
    pub partitioner: Partitioner,
    /// Clients of Redis Cluster are sent to the owner of their keys.
    pub redirects: bool,
    pub databases: Databases,
    /// The port of `listen`. Clients at another one use TLS.
    pub client_port: u16,
    /// `advertise_clients` says where clients reach this node. Otherwise it is the address at which they asked.
    pub names_clients: bool,
    /// Time limit of the datastore for one request.
    pub timeout: Duration,
    /// Maximum number of requests in progress per worker. Further requests are refused.
    pub outstanding_max: usize,
    /// The most reads of one client that are in progress in a cluster, however short its replies have been.
    pub window_max: usize,
    /// The limit of `MemoryUse::vote_bytes`.
    pub vote_bytes_max: usize,
    /// The size of the commands between one MULTI and its EXEC.
    pub transaction_bytes_max: usize,
    pub route: RouteSettings,
    /// Those of new connections. `None`: no prefix has a level of its own.
    pub read_levels: Option<Arc<ReadLevels>>,
    /// Times to live are converted to times of expiry if the datastores' clocks agree, so the datastores are asked for
    /// their time.
    pub compares_clocks: bool,
}

impl CoordinatorSettings {
    fn token(&self, key: &[u8]) -> Token {
        self.partitioner.token(key)
    }
}

/// Result of passing a request to the coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    Accepted,
    /// The request was accepted. Pass no further one until `Effects::resume`.
    Hold,
    /// The request was not accepted. Pass it again after `Effects::resume`.
    RetryLater,
}

pub struct Coordinator {
    settings: CoordinatorSettings,
    control: Arc<Control>,
    topology: Arc<Topology>,
    stats: Arc<Stats>,
    clients: Vec<Option<ClientState>>,
    flight: Flight,
    /// Whether scripts with these digests only read.
    digests_read: HashMap<Sha, bool>,
    clocks: Clocks,
    led_items: LedItems,
    /// Writes of some clients wait until then, at the latest.
    paused_until: Option<Moment>,
    /// The version of the write pauses for which they wait.
    pause_version: u64,
    /// The newest pause of writes, by its number, and which writes wait.
    pause_scope: (u64, PauseScope),
    buffers: BufferPool,
    scratch: Vec<u8>,
    sampler: Sampler,
    hot_cache: HotCache,
    caches: ClientCaches,
    /// The clients that have sent MONITOR.
    monitors: Vec<ClientId>,
    lanes: Lanes,
    turns: Turns,
    message_groups: Vec<MessageGroup>,
    /// Those of the topology, once a request of the log has needed them.
    shards: OnceCell<Shards>,
    /// For so many logs this worker has reported at their end that it has no request there.
    logs_left: u64,
}

impl Coordinator {
    pub fn new(
        settings: CoordinatorSettings,
        topology: Arc<Topology>,
        control: Arc<Control>,
        stats: Arc<Stats>,
    ) -> Coordinator {
        Coordinator {
            clocks: Clocks::new(settings.compares_clocks && !topology.is_alone(), control.requests.clocks.clone()),
            settings,
            flight: Flight::new(LocalDatastore::new(control.clone(), stats.clone())),
            hot_cache: HotCache::new(control.requests.hot_cache().cloned()),
            caches: ClientCaches::default(),
            monitors: Vec::new(),
            lanes: Lanes::default(),
            turns: Turns::default(),
            message_groups: Vec::new(),
            shards: OnceCell::new(),
            logs_left: 0,
            control,
            topology,
            stats,
            clients: Vec::new(),

            led_items: LedItems::default(),
            paused_until: None,
            pause_version: 0,
            pause_scope: Default::default(),
            digests_read: HashMap::new(),
            buffers: BufferPool::default(),
            scratch: Vec::new(),
            sampler: Sampler::default(),
        }
    }

    /// Requests that are under way; probes of replicas are not.
    pub fn in_flight(&self) -> usize {
        self.flight.len() - self.flight.suspects.len()
    }

    #[inline]
    fn has_log(&self) -> bool {
        self.control.replication.mode.has_log()
    }

    pub fn topology(&self) -> &Arc<Topology> {
        &self.topology
    }

    pub fn set_settings(&mut self, settings: CoordinatorSettings) {
        self.settings = settings;
    }

    /// Uses another topology from now on. Requests in progress keep their plan.
    pub fn set_topology(&mut self, topology: Arc<Topology>) {
        if topology.epoch() == self.topology.epoch() {
            return;
        }
        // The clocks of new nodes are unknown.
        self.clocks =
            Clocks::new(self.settings.compares_clocks && !topology.is_alone(), self.control.requests.clocks.clone());
        (self.topology, self.shards) = (topology, OnceCell::new());
        // Other keys may belong to this node now.
        self.hot_cache.forget();
        self.stats.bump(Stat::topology_changes);
    }

    #[inline]
    pub fn on_request(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) -> Admission {
        let queue = self.queue_of(client, request);
        if let Some(queue) = queue
            && let Some(admission) = self.await_turn(client, request, queue, now, effects)
        {
            return admission;
        }
        let admission = self.take_request(client, request, now, effects);
        if let Some(queue) = queue
            && admission != Admission::RetryLater
        {
            self.begin_turn(client, queue);
        }
        if self.control.clients.has_monitors() && admission != Admission::RetryLater {
            self.show_to_monitors(client, request, effects);
        }
        if request.command.has(Flags::WRITES_ALL_KEYS) && admission != Admission::RetryLater {
            self.report_flush(client, request, effects);
        }
        admission
    }

    #[inline]
    fn take_request(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) -> Admission {
        match self.caches.is_used() {
            true => self.on_request_beside_caches(client, request, now, effects),
            false => self.route_request(client, request, now, effects),
        }
    }

    fn route_request(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) -> Admission {
        if let Some(admission) = self.admit(client, request, now, effects) {
            return admission;
        }
        if self.answers_from_memory(client, request, now, effects) {
            self.count(request);
            return Admission::Accepted;
        }
        let Some(Some(state)) = self.clients.get(client.0 as usize) else { return Admission::Accepted };
        let route = self.classify(client, state, request, effects);
        if !matches!(
            route,
            Route::Node | Route::Operator | Route::Refused(_) | Route::Redirect(_) | Route::AfterReplies
        ) {
            self.count(request);
        }
        if !matches!(route, Route::Refused(_) | Route::Redirect(_) | Route::Unsplittable(_) | Route::Unavailable) {
            self.record_deletion(client, request, false, effects);
        }
        if matches!(route, Route::OnlyReplica(..) | Route::Split(_) | Route::Replicas)
            && self.control.replication.reads.is_wanted()
            && request.command.kind == Kind::Read
        {
            request.keys().for_each(|key| self.control.replication.reads.note(key));
        }
        match route {
            Route::Node => return self.on_node_command(client, request, now, effects),
            Route::Operator => return self.on_operator_command(client, request, now, effects),
            Route::Refused(why) => {
                self.stats.bump(Stat::client_refused_commands);
                return self.refuse(client, request, &format!("'{}' {why}", request.command.name), effects);
            }
            Route::Unsplittable(why) => {
                self.stats.bump(Stat::client_refused_commands);
                self.refuse(client, request, &why, effects);
            }
            Route::AfterReplies => {
                client_mut(&mut self.clients, client).into_iter().for_each(|state| state.phase.await_replies());
                return Admission::RetryLater;
            }
            Route::Logged => self.on_logged(client, request, now, effects),
            Route::DeferredMessage => self.defer_message(client, request),
            Route::Unavailable => _ = self.refuse(client, request, Fault::State.text(), effects),
            Route::Redirect(moved) => self.redirect(client, &moved, effects),
            Route::Datastore => self.ask_datastore(client, request, now, effects),
            Route::EveryNode => self.ask_every_node(client, request, now, effects),
            Route::OwnerScan => self.on_owner_scan(client, request, now, effects),
            Route::ElementScan(cursor) => self.on_element_scan(client, request, cursor, now, effects),
            Route::Flush => self.on_flush(client, request, now, effects),
            Route::OnlyReplica(token, owner) => self.ask_only_replica(client, request, (token, owner), now, effects),
            Route::Split(groups) => self.on_split(client, request, groups, now, effects),
            Route::KeylessScript => self.on_keyless_script(client, request, now, effects),
            Route::Replicas => self.ask_replicas_exactly(client, request, now, effects),
        }
        Admission::Accepted
    }

    /// Handles the reply of one target. A late reply, whose ticket is closed, is dropped.
    pub fn on_reply(&mut self, leg: Leg, reply: Reply<'_>, now: Moment, effects: &mut impl Effects) {
        let (ticket, replica) = Ticket::of_leg(leg);
        if reply.is_error {
            self.note_timeout_at_peer(leg, reply, now);
        }
        match self.flight.tickets.get(ticket).map(|entry| &entry.work) {
            None | Some(Work::Fragments(_) | Work::Early(_) | Work::Logged) => self.stats.bump(Stat::late_replies),
            Some(Work::Single { .. }) => self.close(ticket, reply, now, effects),
            Some(Work::Series { .. }) => self.answer_in_series(ticket, replica, reply, now, effects),
            Some(Work::Probe(peer)) => {
                let peer = *peer;
                self.on_probe_answered(ticket, peer, reply, now);
            }
            Some(Work::Transaction(_) | Work::Unblocked(_) | Work::Private(_)) => {
                self.on_stateful_reply(ticket, reply, now, effects);
            }
            Some(Work::FanOut(_)) => self.run(now, effects, |flight, cx| flight.on_reply(ticket, replica, reply, cx)),
        }
    }

    /// The next reply is already in RESP3, like its client. It needs no conversion.
    pub(crate) fn expect_resp3(&mut self, leg: Leg) {
        if let Some(entry) = self.flight.tickets.get_mut(Ticket::of_leg(leg).0) {
            if !matches!(entry.transform, ReplyTransform::Info { .. }) {
                entry.transform = ReplyTransform::AsIs;
            }
            if let Work::Transaction(shapes) | Work::Private(Private::Transaction(shapes)) = &mut entry.work {
                shapes.clear();
            }
        }
    }

    /// Handles a target that will not reply.
    pub fn on_lost(&mut self, leg: Leg, fault: Fault, now: Moment, effects: &mut impl Effects) {
        let (ticket, replica) = Ticket::of_leg(leg);
        match self.flight.tickets.get(ticket).map(|entry| &entry.work) {
            None | Some(Work::Fragments(_) | Work::Early(_) | Work::Logged) => {}
            Some(Work::Single { .. } | Work::Transaction(_) | Work::Unblocked(_) | Work::Private(_)) => {
                self.fail(ticket, fault, now, effects);
            }
            Some(Work::Series { frames: Some(_), .. }) => _ = self.ask_again(ticket, replica, now, effects),
            Some(Work::Series { .. }) => {
                let mut error = Vec::new();
                self.write_fault(fault, &mut error);
                self.stats.bump(Stat::forward_error);
                self.answer_in_series(ticket, replica, Reply { frame: &error, is_error: true }, now, effects);
            }
            Some(Work::Probe(peer)) => self.flight.suspects.lose_probe(*peer),
            Some(Work::FanOut(_)) => self.run(now, effects, |flight, cx| flight.on_lost(ticket, replica, fault, cx)),
        }
    }

    /// Fails all requests whose deadline has passed.
    pub(crate) fn on_wake(&mut self, now: Moment, effects: &mut impl Effects) {
        self.end_pause(now, effects);
        self.ask_clocks(now, effects);
        while let Some(ticket) = self.flight.tickets.expired(now) {
            let Some(entry) = self.flight.tickets.get_mut(ticket) else { return };
            match &mut entry.work {
                &mut Work::Series { frames: Some(_), peer, .. } => self.on_series_stalled(ticket, peer, now, effects),
                Work::Single { .. } | Work::Series { .. } => {
                    // A series stays expired until each of its requests has failed.
                    let leg = ticket.leg(self.unanswered(ticket).next().unwrap_or(0));
                    if let Some(fault) =
                        self.with_flight(now, effects, |flight, cx| flight.on_single_deadline(ticket, cx))
                    {
                        self.on_lost(leg, fault, now, effects);
                    }
                }
                Work::Early(_) => self.send_again(ticket, now, effects),
                Work::Transaction(_) | Work::Unblocked(_) => {
                    let fault = self.with_flight(now, effects, |_, cx| cx.count_timeout(PeerId::SELF));
                    self.fail(ticket, fault, now, effects);
                }
                Work::Private(_) => self.on_private_deadline(ticket, now, effects),
                Work::Fragments(_) | Work::Logged => self.fail(ticket, Fault::DatastoreUnavailable, now, effects),
                Work::FanOut(_) => self.run(now, effects, |flight, cx| flight.on_fan_timer(ticket, cx)),
                Work::Probe(peer) => {
                    let peer = *peer;
                    self.on_probe_due(ticket, peer, now, effects);
                }
            }
        }
        self.call_waiting_clients(now, effects);
    }

    /// Call this when the node's state has changed or the datastore is back.
    pub fn on_state(&mut self, now: Moment, effects: &mut impl Effects) {
        self.flight.local_datastore.release(effects);
        // The datastore may have got other data in between.
        self.hot_cache.clear();
        self.end_pause(now, effects);
    }

    /// Returns true if writes are waiting for `on_state`.
    pub fn is_parking(&self) -> bool {
        self.flight.local_datastore.is_parking()
    }

    pub fn wakes_at(&self) -> Option<Moment> {
        let clients = self.paused_until.into_iter().chain(self.turns.wakes_at());
        self.flight.tickets.next_deadline().into_iter().chain(self.clocks.wakes_at()).chain(clients).min()
    }

    #[inline]
    fn count(&self, request: &Request<'_>) {
        if request.protocol == Protocol::Resp {
            self.stats.bump(request.command.tally.stat());
        }
        match request.command.kind {
            Kind::Read => self.stats.bump(Stat::client_read_requests),
            Kind::Write => {
                self.stats.bump(Stat::client_write_requests);
                self.stats.record(Histogram::payload_size, request.frame.len() as u64);
            }
        }
    }
}
