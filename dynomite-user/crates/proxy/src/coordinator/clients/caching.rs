//! Client-side caching (CLIENT TRACKING): which clients of this worker have read which keys, and their invalidations.
//!
//! Every write of a key ends at its owner in this rack, whose datastore reports it (`dynomite_state::caching`). Three rules keep a
//! client from caching a value for ever:
//!
//! - An invalidation follows the replies to the client's earlier reads, which may have the old value.
//! - With the log, the writer executes these reads, at a replica that has all entries of that owner. If the owner has
//!   evicted a key, its writer reports that key (`cached_reads` in `dynomite_log`).
//! - When the reports of a node end or begin, all clients forget all keys. In between, each read of its keys is invalidated at once.

use std::collections::{BTreeMap, HashMap};

use dynomite_base::{HostPort, Moment, Stat};
use dynomite_protocol::resp::encode::Version;
use dynomite_protocol::resp::session::Session;
use dynomite_protocol::resp::{tracking, transaction};
use dynomite_protocol::{Flags, Key, Kind, Request, Routing, Stateful};
use dynomite_ring::{PeerId, Topology, snitch};
use dynomite_state::caching::{CacheNews, ChangedKeys, Listener, ReportScope, Reporter};
use smallvec::SmallVec;

use crate::coordinator::clients::own_writes::{Action, OwnWrites};
use crate::coordinator::clients::{ClientPhase, Requester, client_mut};
use crate::coordinator::dispatch::logged::probes::ProbedCall;
use crate::coordinator::run::in_flight::Ticket;
use crate::coordinator::{Admission, ClientId, Coordinator, Effects};

/// Beyond this memory for the keys that clients have read, they must forget an eighth of them.
const BYTES_MAX: usize = 64 << 20;
/// The memory of one reader of a key apart from the key, roughly.
const READER_BYTES: usize = 64;

#[derive(Default)]
pub(crate) struct ClientCaches {
    /// The clients that have CLIENT TRACKING on or wait for it, by their ids.
    clients: BTreeMap<u64, CachingClient>,
    /// The ids of the clients that have read each key since its last change, in rising order.
    readers: HashMap<Key, SmallVec<u64, 2>>,
    bytes: usize,
    /// The epoch of the ring in which they were read.
    epoch: u64,
    /// Whether the reports of each node are complete. A node is missing until it has been asked.
    reports: HashMap<Reporter, bool>,
    /// All clients by their ids, since REDIRECT may name any of them.
    receivers: HashMap<u64, ClientId>,
    pub probed_calls: HashMap<Ticket, ProbedCall>,
}

struct CachingClient {
    client: ClientId,
    listener: Listener,
    /// The position behind its last read.
    reads_until: u64,
    /// Its CLIENT TRACKING waits until the nodes have been asked for their reports.
    is_waiting: bool,
    own_writes: OwnWrites,
}

impl ClientCaches {
    #[inline]
    pub fn is_used(&self) -> bool {
        !self.clients.is_empty()
    }

    pub fn connect(&mut self, id: u64, client: ClientId) {
        self.receivers.insert(id, client);
    }

    pub fn disconnect(&mut self, id: u64) {
        self.receivers.remove(&id);
        self.end_tracking(id);
    }

    /// Returns true if the client hears of the key's next change.
    pub fn tracks(&self, session: &Session, key: &[u8]) -> bool {
        match session.tracking() {
            Some(tracking) if tracking.is_broadcast => tracking.has_prefix_of(key),
            _ => self.readers.get(key).is_some_and(|readers| readers.binary_search(&session.id()).is_ok()),
        }
    }

    pub fn own_writes(&mut self, id: u64) -> Option<&mut OwnWrites> {
        self.clients.get_mut(&id).map(|caching| &mut caching.own_writes)
    }

    fn end_tracking(&mut self, id: u64) {
        if self.clients.remove(&id).is_some() && self.clients.is_empty() {
            (self.readers, self.bytes) = Default::default();
        }
    }

    fn add_reader(&mut self, key: &[u8], id: u64) {
        let readers = self.readers.entry(key.into()).or_default();
        let before = readers.len();
        // Clients that have disconnected must not pile up under a key that never changes.
        if before.is_power_of_two() {
            readers.retain(|id| self.clients.contains_key(id));
        }
        if let Err(at) = readers.binary_search(&id) {
            readers.insert(at, id);
        }
        self.bytes = self.bytes + size_of_readers(key, readers.len()) - size_of_readers(key, before);
    }

    fn take_readers(&mut self, key: &[u8]) -> SmallVec<u64, 2> {
        let readers = self.readers.remove(key).unwrap_or_default();
        self.bytes -= size_of_readers(key, readers.len());
        readers
    }
}

fn size_of_readers(key: &[u8], count: usize) -> usize {
    if count == 0 { 0 } else { key.len() + count * READER_BYTES }
}

fn reporter_of(topology: &Topology, peer: PeerId) -> Reporter {
    topology
        .node(peer)
        .filter(|_| peer != PeerId::SELF)
        .map(|node| HostPort { host: node.host.clone(), port: node.port })
}

impl Coordinator {
    /// Lets CLIENT TRACKING wait until the node knows which reports it gets. `None`: the command goes on.
    pub(super) fn await_reports(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        effects: &mut impl Effects,
    ) -> Option<Admission> {
        let state = client_mut(&mut self.clients, client)?;
        request.argument(2).filter(|word| word.eq_ignore_ascii_case(b"on"))?;
        let scope = if state.requester == Requester::Client { ReportScope::Rack } else { ReportScope::Own };
        let new = || CachingClient {
            client,
            listener: self.control.caching.listen(scope),
            reads_until: 0,
            is_waiting: false,
            own_writes: OwnWrites::default(),
        };
        let caching = self.caches.clients.entry(state.session.id()).or_insert_with(new);
        let rack = self.topology.own_rack().filter(|peer| scope == ReportScope::Rack || *peer == PeerId::SELF);
        caching.is_waiting =
            rack.map(|peer| reporter_of(&self.topology, peer)).any(|one| !self.caches.reports.contains_key(&one));
        if caching.is_waiting {
            state.phase = ClientPhase::Paused;
            return Some(Admission::RetryLater);
        }
        let is_refused = scope == ReportScope::Own && !self.caches.reports[&None];
        is_refused.then(|| self.refuse(client, request, "Dynomite: the datastore does not report its changes", effects))
    }

    /// Handles a request while any client of this worker caches.
    pub(crate) fn on_request_beside_caches(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) -> Admission {
        let Some(state) = client_mut(&mut self.clients, client) else { return Admission::Accepted };
        let (id, is_permitted) = (state.session.id(), state.session.refusal(request).is_none());
        let is_cached = state.session.tracking().map(tracking::Tracking::caches_next);
        let executed = match state.begun.transaction_mut().filter(|_| is_cached.is_some()) {
            Some(open) if request.command.routing == Routing::Stateful(Stateful::Exec) => Some(open.frames().to_vec()),
            Some(_) => Some(Vec::new()),
            None => None,
        };
        let admission = self.route_request(client, request, now, effects);
        if admission == Admission::RetryLater {
            return admission;
        }
        if let Some(is_cached) = is_cached.filter(|_| is_permitted) {
            match executed {
                Some(frames) => {
                    transaction::each(&frames, |request| {
                        // No probes show which keys a script in a transaction changes.
                        if request.command.kind == Kind::Write && request.command.runs_script() {
                            self.invalidate_own_write(client, request, effects);
                        }
                    });
                    transaction::each(&frames, |request| self.note_for_cache(client, request, is_cached, effects));
                }
                None => self.note_for_cache(client, request, is_cached, effects),
            }
        }
        let Some(state) = client_mut(&mut self.clients, client) else { return admission };
        let is_inside = state.begun.summary().queued.is_some() || request.command.name.starts_with("client ");
        match state.session.tracking_mut() {
            Some(tracking) => tracking.is_excepted &= is_inside,
            None => self.caches.end_tracking(id),
        }
        admission
    }

    /// The report of a write may come after its reply, and the client would read the old value from its cache until then.
    fn invalidate_own_write(&mut self, client: ClientId, request: &Request<'_>, effects: &mut impl Effects) {
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        let Some(tracking) = state.session.tracking().filter(|tracking| !tracking.is_no_loop) else { return };
        let id = state.session.id();
        if request.command.has(Flags::WRITES_ALL_KEYS) {
            return self.invalidate(id, None, effects);
        }
        let mut keys: Vec<&[u8]> = request.keys().collect();
        if !tracking.is_broadcast {
            return self.invalidate_readers(&keys, effects);
        }
        keys.retain(|key| tracking.has_prefix_of(key));
        if !keys.is_empty() {
            self.invalidate(id, Some(&keys), effects);
        }
    }

    /// `is_cached`: the client may cache the reply.
    fn note_for_cache(&mut self, client: ClientId, request: &Request<'_>, is_cached: bool, effects: &mut impl Effects) {
        let (command, Some(state)) = (request.command, client_mut(&mut self.clients, client)) else { return };
        let (id, end, Some(tracking)) = (state.session.id(), state.reply_queue.end(), state.session.tracking()) else {
            return;
        };
        let is_broadcast = tracking.is_broadcast;
        if command.kind == Kind::Write && !command.runs_script() {
            return self.invalidate_own_write(client, request, effects);
        }
        // A blocked client would hold up its invalidations.
        if !is_cached || request.key.is_none() || matches!(command.routing, Routing::Stateful(_)) {
            return;
        }
        self.caches.clients.get_mut(&id).into_iter().for_each(|caching| caching.reads_until = end);
        for key in request.keys() {
            let owner =
                snitch::near(&self.topology, self.token(key)).next().map(|peer| reporter_of(&self.topology, peer));
            if owner.is_none_or(|owner| self.caches.reports.get(&owner) != Some(&true)) {
                self.stats.bump(Stat::cache_reads_uncovered);
                self.invalidate(id, Some(&[key]), effects);
            } else if !is_broadcast {
                self.caches.add_reader(key, id);
            }
        }
        if self.caches.bytes > BYTES_MAX {
            let keys: Vec<Key> =
                self.caches.readers.keys().take(self.caches.readers.len().div_ceil(8)).cloned().collect();
            self.invalidate_readers(&keys.iter().map(|key| &**key).collect::<Vec<_>>(), effects);
        }
    }

    pub fn on_cache_news(&mut self, news: &CacheNews, now: Moment, effects: &mut impl Effects) {
        match news {
            CacheNews::Reports(reporter, are_complete) => {
                let before = match are_complete {
                    Some(are_complete) => self.caches.reports.insert(reporter.clone(), *are_complete),
                    None => self.caches.reports.remove(reporter),
                };
                self.on_reports(reporter, before == Some(true) || *are_complete == Some(true), effects);
            }
            CacheNews::Changed(reporter, keys) => self.on_changed(reporter, keys, now, effects),
            CacheNews::Redirected(id, keys) => {
                let Some(&client) = self.caches.receivers.get(id) else { return };
                let Some(state) = client_mut(&mut self.clients, client) else { return };
                if state.session.version() == Version::Resp3 || state.begun.summary().is_subscribed() {
                    effects.push(client, &tracking::invalidation(borrowed(keys).as_deref(), state.session.version()));
                }
            }
        }
    }

    /// `has_gap`: changes were not reported before, or are not from now on.
    fn on_reports(&mut self, reporter: &Reporter, has_gap: bool, effects: &mut impl Effects) {
        if has_gap {
            self.forget_cached_keys(effects);
        }
        for caching in self.caches.clients.values_mut() {
            let Some(state) = client_mut(&mut self.clients, caching.client) else { continue };
            if std::mem::take(&mut caching.is_waiting) {
                state.phase = ClientPhase::Reading;
                effects.resume(caching.client);
            } else if has_gap && reporter.is_none() && caching.listener.scope() == ReportScope::Own {
                state.reply_queue.close(caching.client, effects);
            }
        }
    }

    /// Keys may have other owners in a new ring. A client that waits for a node that has left goes on.
    pub fn follow_ring_with_caches(&mut self, effects: &mut impl Effects) {
        if std::mem::replace(&mut self.caches.epoch, self.topology.epoch()) != self.topology.epoch() {
            self.forget_cached_keys(effects);
            self.on_reports(&None, false, effects);
        }
    }

    /// Tells all clients of this node to forget all keys.
    fn forget_cached_keys(&mut self, effects: &mut impl Effects) {
        (self.caches.readers, self.caches.bytes) = Default::default();
        for id in self.listeners(false) {
            self.invalidate(id, None, effects);
        }
    }

    /// Returns the ids of the caching clients, and of the other nodes if `with_nodes`.
    fn listeners(&self, with_nodes: bool) -> Vec<u64> {
        let clients = self.caches.clients.iter();
        clients
            .filter(|(_, caching)| with_nodes || caching.listener.scope() == ReportScope::Rack)
            .map(|(id, _)| *id)
            .collect()
    }

    fn on_changed(&mut self, reporter: &Reporter, keys: &ChangedKeys, now: Moment, effects: &mut impl Effects) {
        let listeners = self.listeners(reporter.is_none());
        let Some(keys) = borrowed(keys) else {
            (self.caches.readers, self.caches.bytes) = Default::default();
            return listeners.into_iter().for_each(|id| self.invalidate(id, None, effects));
        };
        for key in &keys {
            for id in self.caches.take_readers(key) {
                match self.take_report(id, key, now) {
                    Action::Invalidate => self.invalidate(id, Some(&[key]), effects),
                    _ => self.caches.add_reader(key, id),
                }
            }
        }
        for id in listeners {
            let Some(state) = client_mut(&mut self.clients, self.caches.clients[&id].client) else { continue };
            let Some(tracking) = state.session.tracking().filter(|tracking| tracking.is_broadcast) else { continue };
            let mut heard: Vec<&[u8]> = keys
                .iter()
                .copied()
                .filter(|key| tracking.has_prefix_of(key) && state.session.user().may_know_of(key))
                .collect();
            if tracking.is_no_loop {
                heard.retain(|key| self.take_report(id, key, now) == Action::Invalidate);
            }
            if !heard.is_empty() {
                self.invalidate(id, Some(&heard), effects);
            }
        }
    }

    fn take_report(&mut self, id: u64, key: &[u8], now: Moment) -> Action {
        let action = self.caches.own_writes(id).map_or(Action::Invalidate, |writes| writes.on_report(key, now));
        self.start_check(id, key, action, now)
    }

    /// Starts the check that `action` asks for, if any. Returns the action that is left to the caller.
    pub(crate) fn start_check(&mut self, id: u64, key: &[u8], action: Action, now: Moment) -> Action {
        let (&Action::Check(number), Some(caching)) = (&action, self.caches.clients.get(&id)) else { return action };
        if self.check_version(caching.client, key, number, now) { Action::Nothing } else { Action::Invalidate }
    }

    fn invalidate_readers(&mut self, keys: &[&[u8]], effects: &mut impl Effects) {
        for key in keys {
            self.caches.take_readers(key).into_iter().for_each(|id| self.invalidate(id, Some(&[key]), effects));
        }
    }

    /// Tells a client to forget these keys. `None` stands for all keys.
    pub(crate) fn invalidate(&mut self, id: u64, keys: Option<&[&[u8]]>, effects: &mut impl Effects) {
        self.invalidate_before(u64::MAX, id, keys, effects);
    }

    /// The same, but no later than just before the reply at this position.
    pub(crate) fn invalidate_before(
        &mut self,
        position: u64,
        id: u64,
        keys: Option<&[&[u8]]>,
        effects: &mut impl Effects,
    ) {
        let Some(&CachingClient { client, reads_until, .. }) = self.caches.clients.get(&id) else { return };
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        let (version, Some(tracking)) = (state.session.version(), state.session.tracking()) else { return };
        let message = match tracking.redirect {
            Some(receiver) if self.control.clients.roster().contains_key(&receiver) => {
                self.stats.bump(Stat::cache_invalidations);
                let keys = keys.map(|keys| keys.iter().map(|key| Key::from(*key)).collect());
                return self.control.caching.tell(CacheNews::Redirected(receiver, keys));
            }
            Some(receiver) => tracking::broken_redirect(receiver),
            None => tracking::invalidation(keys, version),
        };
        // A client that speaks RESP2 would take the message for a reply. Another node expects it.
        if version == Version::Resp3 || state.requester != Requester::Client {
            self.stats.add(Stat::cache_invalidations, u64::from(state.requester == Requester::Client));
            state.reply_queue.push_behind(reads_until.min(position), client, message, effects);
        }
    }
}

fn borrowed(keys: &ChangedKeys) -> Option<Vec<&[u8]>> {
    keys.as_ref().map(|keys| keys.iter().map(|key| &**key).collect())
}
