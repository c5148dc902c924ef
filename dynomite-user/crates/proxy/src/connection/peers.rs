//! All other nodes, and the links to them.
//! Owns: which link a request takes, and which links exist. `peer` handles the events of one link.
//!
//! One worker keeps a permanent link to each peer, which shows whether the peer is available. The other workers connect
//! when they have requests, and close their link after a long idle time. So the number of descriptors grows with
//! traffic, not with workers and peers.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::{MissedWrite, Moment, PeerStat, PeerStats, Stat, Stats};
use dynomite_protocol::codec::PING;
use dynomite_protocol::peer::Message;
use dynomite_protocol::peer::encode::write as write_message;
use dynomite_protocol::{Fault, Protocol};
use dynomite_ring::{Node, NodeState, PeerId, Topology};
use dynomite_state::{PeerAccess, PeerDirectory, PeerStatus, PeerVerb, Verifier, Voter};
use dynomite_tls::{Connector, MemberNames, ToMember};
use slab::Slab;

use super::lifecycle::LinkEnd;
use super::link::Link;
use super::peer::{PeerLink, PeerSettings, SendContext};
use super::transport::{PollToken, Transport};
use crate::coordinator::{Ask, Dialect, Leg, Outgoing, SendError};

struct Peer {
    /// Indices in `Peers::links`. A lane always uses the same one.
    links: Vec<usize>,
    /// Disabled by an operator.
    is_disabled: bool,
    names: [String; 3],
    peer_status: Arc<PeerStatus>,
    counts: Arc<PeerStats>,
    /// `None`: plaintext.
    tls: Option<Arc<dyn Connector>>,
}

/// Returns the names that the node's certificate may have.
pub fn member(node: &Node) -> MemberNames {
    MemberNames::new(&node.host, &node.datacenter, &node.rack, node.tokens.iter().map(|token| token.0))
}

/// All other nodes and our connections to them.
pub struct Peers<T: Transport> {
    pub settings: PeerSettings,
    pub links: Slab<PeerLink<T>>,
    pub dirty: Vec<usize>,
    /// When connections that had to wait may be written again.
    pub release_at: Option<Moment>,
    pub peer_registry: Arc<T::Directory>,
    /// The last `Verifier::redials` to which this worker has reacted.
    pub redials: u32,
    protocol: Protocol,
    /// The number of this worker, and how many there are.
    worker: usize,
    workers: usize,
    by_id: Vec<Option<Peer>>,
    /// Of this node's own datastore.
    own_counts: Arc<PeerStats>,
}

impl<T: Transport> Peers<T> {
    pub fn new(
        settings: PeerSettings,
        protocol: Protocol,
        peer_registry: Arc<T::Directory>,
        (worker, workers): (usize, usize),
        stats: &Stats,
    ) -> Peers<T> {
        let (links, dirty, by_id) = (Slab::new(), Vec::new(), Vec::new());
        let own_counts = peer_registry.open_own_counts(stats);
        Peers {
            settings,
            links,
            dirty,
            release_at: None,
            peer_registry,
            redials: 0,
            protocol,
            worker,
            workers,
            by_id,
            own_counts,
        }
    }

    /// Creates connections to new nodes. Returns those of removed nodes, which the caller must close.
    pub fn set_topology(&mut self, topology: &Topology, stats: &Stats) -> Vec<usize> {
        if let Some(tls) = &self.settings.tls {
            tls.set_members(topology.nodes().map(|(_, node)| member(node)));
        }
        self.by_id.resize_with(topology.ids(), || None);
        let mut gone = Vec::new();
        for (number, place) in self.by_id.iter_mut().enumerate().skip(1) {
            let id = PeerId(number as u32);
            match (topology.node(id), &place) {
                (None, Some(peer)) => {
                    gone.extend_from_slice(&peer.links);
                    *place = None;
                }
                (Some(node), None) => {
                    let is_near = topology.is_near(id);
                    let peer_status = self.peer_registry.status_of(node);
                    let counts = peer_status.open_counts(stats);
                    let names = [node.name.clone(), node.host.clone(), format!("{}:{}", node.host, node.port)];
                    let tls = self.settings.tls.as_ref().filter(|tls| node.secured && tls.connects());
                    let tls = tls.map(|tls| Arc::new(ToMember { tls: tls.clone(), member: member(node) }) as _);
                    let mut peer = Peer { links: Vec::new(), is_disabled: false, names, peer_status, counts, tls };
                    let count = match (self.settings.dials, is_near) {
                        (false, _) => 0,
                        (true, true) => self.settings.near_connections,
                        (true, false) => self.settings.far_connections,
                    };
                    for place in 0..count {
                        // The first link, for one of the workers.
                        let is_kept = place == 0 && number % self.workers == self.worker;
                        let entry = self.links.vacant_entry();
                        let mut link = Link::to_node(None, self.settings.life.clone(), PollToken::Peer(entry.key()));
                        if let Some(tls) = &peer.tls {
                            link.set_tls(tls.clone());
                        }
                        if let Some(settings) = self.settings.c_encryption.as_ref().filter(|_| node.secured) {
                            link.set_c_encryption(settings.clone());
                        }
                        let (peer_status, counts) = (peer.peer_status.clone(), peer.counts.clone());
                        peer.links.push(entry.key());
                        entry.insert(PeerLink::new(
                            link,
                            is_near,
                            is_kept,
                            self.protocol,
                            &self.settings,
                            peer_status,
                            counts,
                        ));
                    }
                    if count > 0 {
                        peer.peer_status.await_first_try();
                    }
                    *place = Some(peer);
                }
                _ => {}
            }
        }
        gone
    }

    /// Creates a connection to a peer for a single client. It is not connected yet.
    pub(crate) fn link_for_client(&self, peer: PeerId, token: PollToken) -> Option<Link<T>> {
        let peer = self.peer(peer).filter(|peer| !peer.is_disabled)?;
        let mut link = Link::to_node(Some(peer.peer_status.address()?), self.settings.life.clone(), token);
        if let Some(tls) = &peer.tls {
            link.set_tls(tls.clone());
        }
        link.set_plain(peer.peer_status.is_plain());
        Some(link)
    }

    /// Returns the messages that begin such a connection. Their reply is that to PING.
    pub(crate) fn delegation_frame(&self, peer: PeerId, verifier: Option<&Verifier>) -> Vec<u8> {
        let hello =
            self.peer(peer).zip(verifier).map(|(peer, verifier)| verifier.further_hello(&peer.peer_status.id()));
        let mut frame = hello.unwrap_or_default();
        write_message(Message::Delegation, 0, true, PING, &mut frame);
        frame
    }

    pub fn send(
        &mut self,
        (peer, ask, lane): (PeerId, Ask, u32),
        outgoing: Outgoing<'_>,
        out: &mut SendContext<'_, T>,
    ) -> Result<(), SendError> {
        // A node in any state forwards requests in its datacenter.
        let access = match (ask, self.peer(peer)) {
            (Ask::Execute, Some(peer)) => peer.peer_status.access(outgoing.is_write),
            _ => PeerAccess::Serves,
        };
        let sent = match access {
            PeerAccess::Refuses => Err(SendError::Forbidden),
            PeerAccess::Serves | PeerAccess::Stores => {
                self.link_of(peer, lane).ok_or(SendError::Down).and_then(|index| {
                    if self.links[index].lacks_descriptor(out.descriptors) {
                        self.close_idlest(out);
                    }
                    self.links[index].send(ask, outgoing, access == PeerAccess::Serves, out)?;
                    self.mark(index);
                    // The request does not wait for this replica, which gets the write nevertheless.
                    if access == PeerAccess::Serves { Ok(()) } else { Err(SendError::Forbidden) }
                })
            }
        };
        self.count(peer, PeerStat::requests);
        if sent.is_err() {
            self.count(peer, PeerStat::errors);
        }
        sent
    }

    /// Closes the link that has been idle for the longest time, for another one that needs its descriptor.
    fn close_idlest(&mut self, out: &mut SendContext<'_, T>) {
        let idle = self.links.iter().filter_map(|(index, link)| link.idle_since().map(|since| (since, index)));
        if let Some((_, index)) = idle.min() {
            // Nothing is outstanding on it.
            let _ = self.links[index].lose(LinkEnd::Idle, &self.peer_registry, out.registry, out.now, out.stats);
        }
    }

    pub fn count(&self, peer: PeerId, stat: PeerStat) {
        if let Some(peer) = self.peer(peer) {
            peer.counts.bump(stat);
        }
    }

    /// A replica has confirmed a write after its client had been answered.
    pub(crate) fn count_lag(&self, peer: PeerId, by: Duration) {
        let counts = self.peer(peer).map_or(&self.own_counts, |peer| &peer.counts);
        counts.bump(PeerStat::late_writes);
        counts.add(PeerStat::replication_lag_micros, by.as_micros() as u64);
    }

    /// Counts a write that this peer, or else the node's own datastore, has not applied.
    pub(crate) fn count_missed(&self, peer: PeerId, why: MissedWrite) {
        let counts = self.peer(peer).map_or(&self.own_counts, |peer| &peer.counts);
        counts.bump(PeerStat::missed_writes);
        counts.add_missed(why, 1);
    }

    /// Resets the link of this lane, so that the peer does not get what it has not received yet. The link is dialled again
    /// at once, since other requests need it. Returns the requests that will not be answered.
    pub(crate) fn withdraw(&mut self, peer: PeerId, lane: u32, out: &mut SendContext<'_, T>) -> Vec<(Leg, Fault)> {
        let links = self.peer(peer).map_or(&[][..], |peer| &peer.links);
        let Some(index) = (lane as usize).checked_rem(links.len()).map(|at| links[at]) else { return Vec::new() };
        let Some(link) = self.links.get_mut(index).filter(|link| link.codec.outstanding() > 0) else {
            return Vec::new();
        };
        out.stats.bump(Stat::links_reset);
        let lost = link.lose(LinkEnd::Idle, &self.peer_registry, out.registry, out.now, out.stats);
        self.keep_connected(index, out);
        lost
    }

    /// Connects permanent links, and repeats the greeting if the state of a link is uncertain.
    pub(crate) fn keep_connected(&mut self, index: usize, out: &mut SendContext<'_, T>) {
        let link = &mut self.links[index];
        link.keep_connected(out);
        if link.wants_proof(out.now) || link.awaits_peer() {
            link.greet(out);
            self.mark(index);
        }
    }

    /// Writes the queued data of one connection.
    pub fn flush(&mut self, index: usize, out: &mut SendContext<'_, T>) -> io::Result<()> {
        let Some(link) = self.links.get_mut(index) else { return Ok(()) };
        link.dirty = false;
        if let Some(at) = link.flush(out)? {
            self.release_at = Some(self.release_at.map_or(at, |before| before.min(at)));
        }
        Ok(())
    }

    /// Continues writing on connections that had to wait.
    pub fn release(&mut self, now: Moment) {
        if self.release_at.is_some_and(|at| at <= now) {
            self.release_at = None;
            let waiting: Vec<usize> =
                self.links.iter().filter(|(_, link)| link.is_throttled()).map(|(index, _)| index).collect();
            waiting.into_iter().for_each(|index| self.mark(index));
        }
    }

    pub fn mark(&mut self, index: usize) {
        let Some(link) = self.links.get_mut(index) else { return };
        if !link.dirty {
            link.dirty = true;
            self.dirty.push(index);
        }
    }

    /// Returns true if requests can be sent to this peer.
    pub fn is_up(&self, peer: PeerId, now: Moment) -> bool {
        let Some(peer) = self.peer(peer).filter(|peer| !peer.is_disabled) else { return false };
        if peer.peer_status.access(false) != PeerAccess::Serves {
            return false;
        }
        peer.links.iter().any(|index| self.links[*index].is_usable(now))
    }

    /// Returns true if a link to this peer is open.
    pub(crate) fn has_link(&self, peer: PeerId) -> bool {
        self.peer(peer).is_some_and(|peer| peer.links.iter().any(|index| self.links[*index].is_up()))
    }

    /// The same for the links of all workers.
    pub fn reaches(&self, peer: PeerId) -> bool {
        self.peer(peer).is_some_and(|peer| peer.peer_status.is_up())
    }

    /// Returns the peers that decide whether the cluster refuses this node.
    pub(crate) fn voters(&self) -> impl Iterator<Item = Voter> {
        let peers = self.by_id.iter().flatten().filter(|peer| !peer.is_disabled).map(|peer| &peer.peer_status);
        peers.map(|peer| Voter {
            address: peer.id(),
            has_links: peer.has_links(),
            is_untried: peer.awaits_first_try(),
            disowns: peer.disowns(),
        })
    }

    pub fn state_of(&self, peer: PeerId) -> NodeState {
        let Some(peer) = self.peer(peer) else { return NodeState::Unknown };
        match peer.peer_status.state() {
            // Gossip may be faster than the first link to a new node, which takes no write until then.
            NodeState::Resuming if !peer.peer_status.has_been_tried() => NodeState::Joining,
            state => state,
        }
    }

    /// Queues reads behind one that `send` has just accepted. It leaves them in `frames` if the link is not ready for that.
    pub fn append<'a>(
        &mut self,
        peer: PeerId,
        lane: u32,
        frames: &mut impl Iterator<Item = Outgoing<'a>>,
        out: &mut SendContext<'_, T>,
    ) {
        self.link_of(peer, lane).into_iter().for_each(|index| self.links[index].append(frames, out));
    }

    /// Returns the size of the requests on the link of this lane.
    pub(crate) fn unanswered_bytes(&self, peer: PeerId, lane: u32) -> usize {
        let Some(index) = self.link_of(peer, lane) else { return 0 };
        self.links[index].codec.requests().map(|sent| sent.bytes as usize).sum()
    }

    pub fn dialect(&self, peer: PeerId, lane: u32) -> Dialect {
        self.link_of(peer, lane).map_or(Dialect::Native, |index| self.links[index].dialect())
    }

    /// Returns true if the member at this address has lost all its links, and has not refused new ones.
    pub fn is_unreachable(&self, address: &str) -> bool {
        let is_lost = |status: &PeerStatus| status.was_lost() && !status.has_links() && !status.rejects();
        let mut peers = self.by_id.iter().flatten().filter(|peer| !peer.is_disabled);
        peers.any(|peer| is_lost(&peer.peer_status) && peer.peer_status.id() == address)
    }

    /// Handles a command of an operator for one peer or all. Returns the connections to close and reopen.
    pub fn command(&mut self, verb: PeerVerb, name: Option<&str>, now: Moment) -> Vec<usize> {
        let mut reset = Vec::new();
        let is_meant = |peer: &Peer| name.is_none_or(|name| peer.names.iter().any(|known| known == name));
        for peer in self.by_id.iter_mut().flatten().filter(|peer| is_meant(peer)) {
            match verb {
                PeerVerb::Down | PeerVerb::Up => {
                    peer.is_disabled = verb == PeerVerb::Down;
                    peer.peer_status.disable(peer.is_disabled);
                }
                PeerVerb::Reset => {
                    // The peer may have been given TLS by a hot restart, through which its links stayed in plaintext.
                    if peer.peer_status.is_ours() {
                        peer.peer_status.set_plain(false);
                    }
                    reset.extend_from_slice(&peer.links);
                }
            }
            if verb == PeerVerb::Up {
                peer.links.iter().for_each(|index| self.links[*index].link.retry_now(now));
            }
        }
        reset
    }

    /// Returns how many requests a peer has not answered, even if nothing waits for the answers. `counts`: whether a request of this leg is
    /// to be counted.
    pub fn outstanding(&self, peer: PeerId, counts: impl Fn(Leg) -> bool) -> usize {
        let links = self.peer(peer).map_or(&[][..], |peer| &peer.links);
        let requests = links.iter().filter_map(|index| self.links.get(*index)).flat_map(|link| link.codec.requests());
        requests.filter(|sent| sent.leg.is_some_and(&counts)).count()
    }

    fn peer(&self, peer: PeerId) -> Option<&Peer> {
        self.by_id.get(peer.0 as usize)?.as_ref()
    }

    fn link_of(&self, peer: PeerId, lane: u32) -> Option<usize> {
        let peer = self.peer(peer).filter(|peer| !peer.is_disabled)?;
        match peer.links[..] {
            [index] => Some(index),
            ref links => links.get((lane as usize).checked_rem(links.len())?).copied(),
        }
    }
}
