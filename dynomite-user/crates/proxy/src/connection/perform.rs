//! The connections on which `effects` performs the coordinator's effects.
//! Owns: all connections of one worker. Makes no decisions about requests.

mod effects;

use std::collections::VecDeque;
use std::fmt::Display;
use std::sync::Arc;

use dynomite_base::stats::spans::Traced;
use dynomite_base::{Address, Moment, Stat, Stats};
use dynomite_protocol::{Databases, Fault, Protocol, ReplyScanner, write_error};
use dynomite_ring::{PeerId, Place, Topology};
use dynomite_state::{Control, MemoryUse, MissedWrites, RateLimitedLog, WriteTracker};
use dynomite_tls::Connector;
use slab::Slab;

use super::budget::{REPLY_REFUSED, Shares, UNIT_BYTES};
use super::buffer::Pool;
use super::client::Client;
use super::datastore::{Datastore, SentToDatastore};
use super::descriptors::{DescriptorUse, Descriptors};
use super::lifecycle::{self, LinkEnd};
use super::link::Link;
use super::peer::{self, SendContext};
use super::peer_server::Role;
use super::peers::Peers;
use super::transport::{PollToken, Transport, UnixSocket};
use crate::connection::client::WorkList;
use crate::coordinator::{ClientId, Leg, SendError};

const CLIENT_ID: &[u8] = b"*2\r\n$6\r\nCLIENT\r\n$2\r\nID\r\n";
pub const HELLO_3: &[u8] = b"*2\r\n$5\r\nHELLO\r\n$1\r\n3\r\n";

#[derive(Clone, Debug)]
pub struct IoSettings {
    pub protocol: Protocol,
    pub datastore: Address,
    pub databases: Databases,
    /// `None`: plaintext.
    pub datastore_tls: Option<Arc<dyn Connector>>,
    pub datastore_life: lifecycle::RetrySettings,
    /// Number of shared connections to the datastore.
    pub datastore_connections: usize,
    /// Commands at the start of every datastore connection (AUTH). Each has one reply.
    pub greeting: Vec<Vec<u8>>,
    /// Maximum number of private datastore connections.
    pub private_max: usize,
    /// Maximum number of bytes queued for one client. Beyond it the client is disconnected.
    pub client_output_max: usize,
    /// The same when a message is pushed to a subscriber.
    pub subscriber_output_max: usize,
    /// Maximum number of bytes queued on one datastore connection. Beyond it requests are refused.
    pub datastore_queue_max: usize,
    pub shares: Shares,
    pub peers: peer::PeerSettings,
}

pub struct Io<T: Transport> {
    pub settings: IoSettings,
    pub registry: T::Registry,
    pub stats: Arc<Stats>,
    pub limited_log: Arc<RateLimitedLog>,
    pub descriptors: Arc<Descriptors>,
    pub pool: Pool,
    pub(crate) memory: Arc<MemoryUse>,
    /// This worker's part of `MemoryUse::link_bytes`.
    pub(super) link_bytes: usize,
    pub now: Moment,
    pub clients: Slab<Client<T>>,
    /// Shared connections first (see `shared_datastores`), then clients' own.
    pub datastores: Slab<Datastore<T>>,
    pub peers: Peers<T>,
    /// The datastore's unix socket, for shared connections.
    pub unix_socket: Option<Arc<UnixSocket>>,
    pub dirty_clients: Vec<usize>,
    pub dirty_datastores: Vec<usize>,
    /// Clients to check again without an event.
    pub queued_clients: Vec<usize>,
    /// Clients to disconnect because they do not read their replies.
    pub overflowed: Vec<usize>,
    /// Connections of peers on which their datastores replicate this node's, or, with the flag, their writers speak.
    pub replicating: Vec<(usize, bool)>,
    /// The number of this worker.
    pub worker: u32,
    /// Writes that replicas have missed in this wake-up.
    pub missed: MissedWrites,
    /// Requests on links that were reset. They get no reply.
    pub withdrawn: Vec<(Leg, Fault)>,
    privates: usize,
    /// Has the scripts that a datastore must know.
    pub control: Option<Arc<Control>>,
    /// The datastore has refused MULTI.
    pub refuses_transactions: bool,
    /// Buffer for the header of a message to a peer.
    head: Vec<u8>,
    /// The request that is being handled is traced.
    pub trace: Option<Traced>,
}

impl<T: Transport> Io<T> {
    /// Returns how many writes may still be executed although no request waits for them: by the datastore, and by the node at this place,
    /// for which writes are paused. In another datacenter every node may pass them on to it. `counts`: whether a request of this leg is to be
    /// counted.
    pub(crate) fn queued_writes(&self, topology: &Topology, place: &Place, counts: impl Fn(Leg) -> bool) -> usize {
        let frames = self.datastores.iter().flat_map(|(_, datastore)| &datastore.sent);
        let awaited = topology.holder(&place.datacenter, &place.rack, place.token);
        let sent: usize = match awaited {
            Some(peer) if topology.is_near(peer) => self.peers.outstanding(peer, &counts),
            Some(_) => {
                let nodes = topology.nodes().filter(|(_, node)| node.datacenter == place.datacenter);
                nodes.map(|(peer, _)| self.peers.outstanding(peer, &counts)).sum()
            }
            None => 0,
        };
        frames.filter(|sent| sent.is_write && sent.leg.is_some_and(&counts)).count() + sent
    }

    pub fn new(
        settings: IoSettings,
        peer_registry: Arc<T::Directory>,
        limited_log: Arc<RateLimitedLog>,
        descriptors: Arc<Descriptors>,
        registry: T::Registry,
        stats: Arc<Stats>,
        worker: (usize, usize),
    ) -> Io<T> {
        let mut io = Io {
            peers: Peers::new(settings.peers.clone(), settings.protocol, peer_registry, worker, &stats),
            settings,
            registry,
            stats,
            limited_log,
            descriptors,
            pool: Pool::default(),
            memory: Arc::default(),
            link_bytes: 0,
            now: Moment(0),
            unix_socket: None,
            clients: Slab::new(),
            datastores: Slab::new(),
            dirty_clients: Vec::new(),
            dirty_datastores: Vec::new(),
            queued_clients: Vec::new(),
            overflowed: Vec::new(),
            replicating: Vec::new(),
            worker: worker.0 as u32,
            missed: MissedWrites::default(),
            withdrawn: Vec::new(),
            privates: 0,
            control: None,
            refuses_transactions: false,
            head: Vec::new(),
            trace: None,
        };
        // The last one is that of `tracking`.
        for _ in 0..=io.all_shared() {
            io.add_datastore(None, None);
        }
        io
    }

    pub(crate) fn set_control(&mut self, control: Arc<Control>) {
        self.datastores
            .iter_mut()
            .for_each(|(_, datastore)| datastore.writes = WriteTracker::new(control.requests.versions()));
        self.memory = control.memory.clone();
        self.control = Some(control);
    }

    /// The links to peers, and the parts of the worker that they use.
    pub fn peers(&mut self) -> (&mut Peers<T>, SendContext<'_, T>) {
        let Io { peers, registry, descriptors, now, pool, head, stats, trace, .. } = self;
        let trace = trace.map(|traced| traced.context);
        (peers, SendContext { registry, descriptors, now: *now, pool, head, stats, trace })
    }

    /// `link`: to the datastore of another node.
    fn add_datastore(&mut self, owner: Option<ClientId>, link: Option<Link<T>>) -> usize {
        let scanner = self.scanner();
        let entry = self.datastores.vacant_entry();
        let index = entry.key();
        let IoSettings { datastore, datastore_life, .. } = &self.settings;
        let token = PollToken::Datastore(index);
        // Another node has the numbers of clients.
        let databases = if link.is_some() { Databases::default() } else { self.settings.databases };
        let link = link.unwrap_or_else(|| {
            let mut link = Link::new(Some(datastore.clone()), datastore_life.clone(), token);
            if let Some(tls) = &self.settings.datastore_tls {
                link.set_tls(tls.clone());
            }
            link
        });
        let mut datastore = Datastore::new(link, scanner, owner);
        datastore.databases = databases;
        datastore.writes_seen = self.control.as_ref().map_or_default(|control| control.open_writes.seen());
        datastore.writes = WriteTracker::new(self.control.as_ref().and_then(|control| control.requests.versions()));
        entry.insert(datastore);
        index
    }

    pub fn scanner(&self) -> ReplyScanner {
        ReplyScanner::new(self.settings.protocol)
    }

    /// Returns true while our datastore has not answered everything that a client asked on shared connections. The client itself
    /// may have its answers, if other replicas were faster.
    pub fn is_behind(&self, client: usize) -> bool {
        let Some(client) = self.clients.get(client) else { return false };
        client.last_frames.iter().any(|&(index, frames)| !self.datastores[index].has_answered(frames))
    }

    /// Counts and logs a failed attempt to connect, if there was one.
    pub(crate) fn note_failure(&mut self, index: usize) {
        if let Some(error) = self.datastores.get_mut(index).and_then(|datastore| datastore.link.take_failure()) {
            self.stats.bump(Stat::datastore_connects_failed);
            if let Some((address, _)) = self.shared(index) {
                self.limited_log.lost(address, true, &error, self.now);
            }
        }
    }

    /// Reports why a shared connection is lost. `log_datastore_recovered` reports that one works again.
    pub(crate) fn log_datastore_lost(&self, index: usize, why: &dyn Display) {
        if let Some((address, datastore)) = self.shared(index) {
            let was_good = datastore.link.life().is_up();
            match &datastore.refusal {
                Some(words) => {
                    let why = format_args!("it replied '{words}' and closed the connection");
                    self.limited_log.lost(address, was_good, &why, self.now);
                }
                None => self.limited_log.lost(address, was_good, why, self.now),
            }
        }
    }

    /// Call this after the first good reply on a connection.
    pub(crate) fn log_datastore_recovered(&self, index: usize) {
        if let Some((address, _)) = self.shared(index) {
            self.limited_log.found(address);
        }
    }

    /// Returns the connection if it is shared. Private connections say little about the state of the datastore.
    fn shared(&self, index: usize) -> Option<(&Address, &Datastore<T>)> {
        let datastore = self.datastores.get(index).filter(|datastore| datastore.owner.is_none())?;
        Some((&self.settings.datastore, datastore))
    }

    pub fn queue_client(&mut self, index: usize) {
        if let Some(client) = self.clients.get_mut(index)
            && client.lists.insert(WorkList::Serve)
        {
            self.queued_clients.push(index);
        }
    }

    pub fn mark_client(&mut self, index: usize) {
        if let Some(client) = self.clients.get_mut(index)
            && client.lists.insert(WorkList::Flush)
        {
            self.dirty_clients.push(index);
        }
    }

    pub(crate) fn mark_datastore(&mut self, index: usize) {
        let datastore = &mut self.datastores[index];
        if !datastore.dirty {
            datastore.dirty = true;
            self.dirty_datastores.push(index);
        }
    }

    /// Returns the client's private datastore connection, and creates it if necessary.
    fn private_of(&mut self, client: ClientId) -> Result<usize, SendError> {
        let number = client.0 as usize;
        if let Some(index) = self.clients.get(number).ok_or(SendError::Down)?.private {
            return Ok(index);
        }
        let index = self.open_own(client, None)?;
        self.clients[number].private = Some(index);
        Ok(index)
    }

    /// Creates a connection for a single client.
    fn open_own(&mut self, client: ClientId, link: Option<Link<T>>) -> Result<usize, SendError> {
        if self.privates >= self.settings.private_max {
            return Err(SendError::Full);
        }
        let lease = self.descriptors.take(DescriptorUse::Other).ok_or(SendError::Full)?;
        let index = self.add_datastore(Some(client), link);
        self.datastores[index].lease = Some(lease);
        self.privates += 1;
        self.stats.bump(Stat::datastore_own_connections);
        Ok(index)
    }

    /// Returns the client's connection to this replica, and creates it if necessary.
    fn replica_connection(&mut self, client: ClientId, at: PeerId) -> Result<usize, SendError> {
        let number = client.0 as usize;
        match self.clients.get(number).ok_or(SendError::Down)?.replica {
            Some((peer, index)) if peer == at => return Ok(index),
            // Nothing is outstanding there.
            Some(_) => _ = self.close_replica(number),
            None => {}
        }
        let token = PollToken::Datastore(self.datastores.vacant_key());
        let link = match at {
            PeerId::SELF => None,
            peer => Some(self.peers.link_for_client(peer, token).ok_or(SendError::Down)?),
        };
        let index = self.open_own(client, link)?;
        self.clients[number].replica = Some((at, index));
        Ok(index)
    }

    /// Signals to the datastore that no more data will be sent on a client's own connections. This is written at once: an element
    /// that another client adds a moment later must not reach the blocked one.
    pub(crate) fn end_private(&mut self, client: usize) {
        let Some(client) = self.clients.get(client) else { return };
        for index in client.private.into_iter().chain(client.replica.map(|(_, index)| index)) {
            let datastore = &mut self.datastores[index];
            datastore.end(self.now);
            let flushed = datastore.flush(&self.registry, self.now, &mut self.pool, &self.stats);
            if flushed.is_err() || !datastore.link.outbox.is_empty() {
                // The end of the wake-up handles the loss.
                self.mark_datastore(index);
            }
        }
    }

    /// Closes a client's private datastore connection, if there is one. Returns the unanswered requests.
    #[must_use]
    pub(crate) fn close_private(&mut self, client: usize) -> VecDeque<SentToDatastore> {
        let private = self.clients.get_mut(client).and_then(|client| client.private.take());
        private.map_or_default(|index| self.close_own(index))
    }

    /// The same for the connection to a single replica.
    #[must_use]
    pub(crate) fn close_replica(&mut self, client: usize) -> VecDeque<SentToDatastore> {
        let replica = self.clients.get_mut(client).and_then(|client| client.replica.take());
        replica.map_or_default(|(_, index)| self.close_own(index))
    }

    /// Returns the replica if this is a client's connection to a single one.
    pub(crate) fn replica_of(&self, index: usize) -> Option<PeerId> {
        let owner = self.datastores.get(index).and_then(|datastore| datastore.owner)?;
        let (peer, at) = self.clients.get(owner.0 as usize)?.replica?;
        (at == index).then_some(peer)
    }

    /// Returns true for a client's connection to a peer that is lost. The end of its connections may never arrive.
    pub(crate) fn is_at_lost_peer(&self, index: usize) -> bool {
        self.replica_of(index).is_some_and(|peer| peer != PeerId::SELF && !self.peers.is_up(peer, self.now))
    }

    fn close_own(&mut self, index: usize) -> VecDeque<SentToDatastore> {
        let mut datastore = self.datastores.remove(index);
        if datastore.link.life().is_connected() {
            self.stats.sub(Stat::datastore_connections, 1);
        }
        datastore.link.lose(LinkEnd::Failed, &self.registry, self.now);
        self.privates -= 1;
        self.stats.sub(Stat::datastore_own_connections, 1);
        datastore.forget(self.scanner(), &self.stats)
    }

    /// Queues data for a client and counts it.
    fn queue_reply(&mut self, client: ClientId, reply: &[u8], stat: Stat) {
        let number = client.0 as usize;
        let Some(connection) = self.clients.get_mut(number) else { return };
        // The limit may be exceeded by a single reply. Otherwise a reply of that size could never be sent.
        let output_max = match connection.role {
            Role::Client if stat == Stat::client_pushes => {
                self.settings.client_output_max.min(self.settings.subscriber_output_max)
            }
            Role::Client => self.settings.client_output_max,
            Role::Peer(_) => self.settings.peers.queue_max,
        };
        // A link serves many clients, so errors replace its long replies before it would be closed.
        let fills_link = matches!(connection.role, Role::Peer(_))
            && stat != Stat::client_pushes
            && reply.len() >= UNIT_BYTES
            && connection.outbox.len() > output_max / 4 * 3;
        let has_room = !fills_link
            && connection.account.try_add_replies(
                connection.outbox.held(),
                reply.len(),
                &self.settings.shares,
                &self.memory,
            );
        // No error can stand for a message.
        if connection.outbox.len() > output_max || !has_room && stat == Stat::client_pushes {
            if let (Role::Client, Stat::client_replies) = (&connection.role, stat) {
                self.stats.bump(Stat::client_dropped_requests);
            }
            if !connection.state.ignores_input() {
                connection.state.ignore_input();
                self.overflowed.push(number);
            }
            return;
        }
        let mut error = Vec::new();
        if !has_room {
            self.stats.bump(Stat::client_memory_errors);
            write_error(self.settings.protocol, REPLY_REFUSED, &mut error);
        }
        let reply = if has_room { reply } else { &error };
        if let Role::Peer(peer) = &mut connection.role
            && !peer.is_delegated
        {
            if !peer.answer(reply, &mut self.head, &self.stats) {
                return;
            }
            connection.push(&self.head, &mut self.pool);
        } else {
            self.stats.bump(stat);
        }
        connection.push(reply, &mut self.pool);
        if connection.lists.insert(WorkList::Flush) {
            self.dirty_clients.push(number);
        }
    }
}
