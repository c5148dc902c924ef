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
use dynomite_protocol::resp::{tracking, transaction};
use dynomite_protocol::{Flags, Key, Kind, Request, Routing, Stateful};
use dynomite_ring::{PeerId, Topology, snitch};
use dynomite_state::caching::{CacheNews, ChangedKeys, Listener, ReportScope, Reporter};
use smallvec::SmallVec;

use crate::coordinator::clients::{ClientPhase, Requester, client_mut};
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
    readers: HashMap<Key, SmallVec<[u64; 2]>>,
    bytes: usize,
    /// The epoch of the ring in which they were read.
    epoch: u64,
    /// Whether the reports of each node are complete. A node is missing until it has been asked.
    reports: HashMap<Reporter, bool>,
    /// All clients by their ids, since REDIRECT may name any of them.
    receivers: HashMap<u64, ClientId>,
}

struct CachingClient {
    client: ClientId,
    listener: Listener,
    /// The position behind its last read.
    reads_until: u64,
    /// Its CLIENT TRACKING waits until the nodes have been asked for their reports.
    is_waiting: bool,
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

    fn take_readers(&mut self, key: &[u8]) -> SmallVec<[u64; 2]> {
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

    /// `is_cached`: the client may cache the reply.
    fn note_for_cache(&mut self, client: ClientId, request: &Request<'_>, is_cached: bool, effects: &mut impl Effects) {
        let (command, Some(state)) = (request.command, client_mut(&mut self.clients, client)) else { return };
        let (id, end, Some(tracking)) = (state.session.id(), state.reply_queue.end(), state.session.tracking()) else {
            return;
        };
        let (is_broadcast, is_no_loop) = (tracking.is_broadcast, tracking.is_no_loop);
        if command.kind == Kind::Write && !command.runs_script() {
            // The report would come behind the reply, and the client would not read its own write.
            if !is_broadcast && !is_no_loop {
                match command.has(Flags::WRITES_ALL_KEYS) {
                    true => self.invalidate(id, None, effects),
                    false => self.invalidate_readers(&request.keys().collect::<Vec<_>>(), effects),
                }
            }
            return;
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

    pub fn on_cache_news(&mut self, news: &CacheNews, effects: &mut impl Effects) {
        match news {
            CacheNews::Reports(reporter, are_complete) => {
                let before = match are_complete {
                    Some(are_complete) => self.caches.reports.insert(reporter.clone(), *are_complete),
                    None => self.caches.reports.remove(reporter),
                };
                self.on_reports(reporter, before == Some(true) || *are_complete == Some(true), effects);
            }
            CacheNews::Changed(reporter, keys) => self.on_changed(reporter, keys, effects),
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

    fn on_changed(&mut self, reporter: &Reporter, keys: &ChangedKeys, effects: &mut impl Effects) {
        let listeners = self.listeners(reporter.is_none());
        let Some(keys) = borrowed(keys) else {
            (self.caches.readers, self.caches.bytes) = Default::default();
            return listeners.into_iter().for_each(|id| self.invalidate(id, None, effects));
        };
        self.invalidate_readers(&keys, effects);
        for id in listeners {
            let Some(state) = client_mut(&mut self.clients, self.caches.clients[&id].client) else { continue };
            let Some(tracking) = state.session.tracking().filter(|tracking| tracking.is_broadcast) else { continue };
            let heard: Vec<&[u8]> = keys
                .iter()
                .copied()
                .filter(|key| tracking.has_prefix_of(key) && state.session.user().may_know_of(key))
                .collect();
            if !heard.is_empty() {
                self.invalidate(id, Some(&heard), effects);
            }
        }
    }

    fn invalidate_readers(&mut self, keys: &[&[u8]], effects: &mut impl Effects) {
        for key in keys {
            self.caches.take_readers(key).into_iter().for_each(|id| self.invalidate(id, Some(&[key]), effects));
        }
    }

    /// Tells a client to forget these keys. `None` stands for all keys.
    fn invalidate(&mut self, id: u64, keys: Option<&[&[u8]]>, effects: &mut impl Effects) {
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
            state.reply_queue.push_behind(reads_until, client, message, effects);
        }
    }
}

fn borrowed(keys: &ChangedKeys) -> Option<Vec<&[u8]>> {
    keys.as_ref().map(|keys| keys.iter().map(|key| &**key).collect())
}
