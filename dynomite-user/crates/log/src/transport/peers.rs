//! The reports of the other nodes, and the way on which a message reaches each of them.
//!
//! A message for a replica that is not heard, or that does not hear this node, goes through a third replica that hears it, or else
//! through a node whose clients use the shard. So one dead link stops neither the entries, nor the leader, nor the calls.

use std::time::Duration;

use dynomite_base::Moment;

use crate::base::sorted_map::SortedMap;
use crate::model::fault::{Fault, LASTING};
use crate::model::position::NodeId;
use crate::transport::message::{Fitness, ReplicaReport, Report};
use crate::transport::outbox::Load;
use crate::transport::patience::Patience;

pub const REPORT_PERIOD: Duration = Duration::from_millis(100);
/// A node counts as reachable for this long after its last message.
pub const HEARD_FOR: Duration = Duration::from_millis(450);

#[derive(Clone, Default)]
struct Peer {
    linked_at: Option<Moment>,
    /// Its last report says that nothing of this node arrives on the link.
    is_deaf: bool,
    /// This node's backlog on the link, and when a piece of the other node's has last come.
    load: Load,
    piece_at: Option<Moment>,
    heard_directly: Option<Moment>,
    heard: Option<Moment>,
    report: Report,
    reported: Option<Moment>,
    called_at: Option<Moment>,
    /// When its host has last refused a connection, so that no process was running there.
    refused_at: Option<Moment>,
}

#[derive(Clone, Default)]
pub struct Peers {
    peers: SortedMap<NodeId, Peer>,
    pub patience: Patience,
}

impl Peers {
    fn is_recent(&self, at: Option<Moment>, now: Moment) -> bool {
        at.is_some_and(|at| now.since(at) < HEARD_FOR + self.patience.extension(now))
    }

    fn is_lasting(&self, at: Option<Moment>, now: Moment) -> bool {
        at.is_some_and(|at| now.since(at) < LASTING + self.patience.extension(now))
    }

    pub fn link(&mut self, id: NodeId, now: Moment) {
        let peer = self.peers.get_or_default(id);
        (peer.linked_at, peer.is_deaf, peer.load, peer.piece_at) = (Some(now), false, Load::Free, None);
        peer.refused_at = None;
    }

    pub fn on_refused(&mut self, id: NodeId, now: Moment) {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.refused_at = Some(now);
        }
    }

    /// The last link to the node is lost. Its last report stays, because the log is kept for it.
    pub fn unlink(&mut self, id: NodeId, is_member: bool) {
        match self.peers.get_mut(&id) {
            Some(peer) if is_member => (peer.linked_at, peer.heard_directly, peer.heard) = (None, None, None),
            _ => _ = self.peers.remove(&id),
        }
    }

    /// The link is lost, and the node is still heard through a relay.
    pub fn unlink_only(&mut self, id: NodeId) {
        self.peers.get_or_default(id).linked_at = None;
    }

    pub fn hear(&mut self, id: NodeId, is_direct: bool, now: Moment) {
        let peer = self.peers.get_or_default(id);
        peer.heard = Some(now);
        if is_direct {
            peer.heard_directly = Some(now);
        }
    }

    /// Bytes for any shard have come on the link. They do not make the report of an earlier link count again.
    pub fn hear_bytes(&mut self, id: NodeId, now: Moment) {
        if let Some(peer) = self.peers.get_mut(&id).filter(|peer| peer.heard_directly.is_some()) {
            (peer.heard, peer.heard_directly) = (Some(now), Some(now));
        }
    }

    pub fn hear_piece(&mut self, id: NodeId, now: Moment) {
        self.peers.get_or_default(id).piece_at = Some(now);
    }

    pub fn on_call(&mut self, id: NodeId, now: Moment) {
        self.peers.get_or_default(id).called_at = Some(now);
    }

    /// Returns true if the clients of a node use this replica.
    pub fn has_called(&self, id: NodeId, now: Moment) -> bool {
        self.peers.get(&id).is_some_and(|peer| self.is_recent(peer.called_at, now))
    }

    pub fn set_load(&mut self, id: NodeId, load: Load) {
        self.peers.get_or_default(id).load = load;
    }

    /// Returns the load of the link on which a message for this node leaves. A link that is dead holds up nothing.
    pub fn load(&self, to: NodeId, now: Moment) -> Load {
        self.next_hop(to, now).map_or(Load::Free, |hop| self.peers[&hop].load)
    }

    /// Returns true if a question for this node, or its answer, may wait in a backlog.
    pub fn is_delayed(&self, to: NodeId, now: Moment) -> bool {
        let hop = self.next_hop(to, now).map(|hop| &self.peers[&hop]);
        hop.is_some_and(|hop| hop.load != Load::Free || self.is_recent(hop.piece_at, now))
    }

    /// Returns true if a link has lately had a backlog for this node. A congested link loses packets, and so falls silent at times.
    pub fn has_had_backlog(&self, from: NodeId, now: Moment) -> bool {
        self.peers.get(&from).is_some_and(|peer| peer.linked_at.is_some() && self.is_lasting(peer.piece_at, now))
    }

    /// Returns the last reports of the replicas that have a backlog for this node. Entries behind those reports may be in it.
    pub fn behind_backlog(&self, now: Moment) -> impl Iterator<Item = &ReplicaReport> {
        self.peers
            .values()
            .filter(move |peer| self.is_recent(peer.piece_at, now))
            .filter_map(|peer| peer.report.replica.as_ref())
    }

    pub fn has_newer_report(&self, id: NodeId, report: &Report) -> bool {
        self.peers
            .get(&id)
            .is_some_and(|peer| peer.report.process == report.process && peer.report.number > report.number)
    }

    /// Returns the previous report, and whether both say the same about the replicas. `own` is this node.
    pub fn set_report(&mut self, id: NodeId, report: Report, own: NodeId, now: Moment) -> (Report, bool) {
        // The first reports on a link cross each other.
        let is_new = self.peers.get(&id).is_some_and(|peer| self.is_recent(peer.linked_at, now));
        let peer = self.peers.get_or_default(id);
        peer.is_deaf = report.members.contains(&own) && !report.hears.contains(&own) && !is_new;
        let is_same = (peer.report.is_gone, &peer.report.members) == (report.is_gone, &report.members);
        peer.reported = Some(now);
        (std::mem::replace(&mut peer.report, report), is_same)
    }

    /// Returns the nodes that have ever sent a report.
    pub fn reporting(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.peers.iter().filter(|(_, peer)| peer.reported.is_some()).map(|(id, _)| *id)
    }

    pub fn has_reported_since(&self, id: NodeId, since: Moment) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.reported >= Some(since))
    }

    pub fn has_recent_report(&self, id: NodeId, now: Moment) -> bool {
        self.peers.get(&id).is_some_and(|peer| self.is_recent(peer.reported, now))
    }

    /// Returns the nodes that want this one's reports.
    pub fn asking(&self, now: Moment) -> impl Iterator<Item = NodeId> + '_ {
        self.peers
            .iter()
            .filter(move |(_, peer)| peer.report.asks && self.is_recent(peer.reported, now))
            .map(|(id, _)| *id)
    }

    /// Returns the nodes that reachable replicas count as replicas.
    pub fn listed(&self, now: Moment) -> impl Iterator<Item = NodeId> + '_ {
        let reachable = self.peers.values().filter(move |peer| self.is_recent(peer.heard, now));
        reachable.flat_map(|peer| peer.report.members.iter().copied())
    }

    pub fn lists(&self, id: NodeId, replica: NodeId) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.report.members.contains(&replica))
    }

    /// Returns true if a node of this one's rack is down that may have keys of any shard.
    pub fn knows_absent_neighbour(&self, id: NodeId) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.report.misses_neighbour)
    }

    pub fn is_gone(&self, id: NodeId) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.report.is_gone)
    }

    pub fn is_unwatched(&self, id: NodeId) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.report.is_unwatched)
    }

    pub fn is_deaf(&self, id: NodeId) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.is_deaf)
    }

    pub fn is_linked(&self, id: NodeId) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.linked_at.is_some())
    }

    pub fn hears_directly(&self, id: NodeId, now: Moment) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.linked_at.is_some() && self.is_recent(peer.heard_directly, now))
    }

    pub fn is_reachable(&self, id: NodeId, now: Moment) -> bool {
        self.peers.get(&id).is_some_and(|peer| self.is_recent(peer.heard, now))
    }

    pub fn heard_at(&self, id: NodeId) -> Option<Moment> {
        self.peers.get(&id)?.heard
    }

    /// Returns the node to whose link a message for `to` is written.
    pub fn next_hop(&self, to: NodeId, now: Moment) -> Option<NodeId> {
        let direct =
            self.peers.get(&to).filter(|peer| peer.linked_at.is_some() && self.is_recent(peer.heard_directly, now));
        if direct.is_some_and(|peer| !peer.is_deaf) {
            return Some(to);
        }
        // A node without a replica reports only while its clients use the shard.
        let is_current = |peer: &Peer| peer.report.replica.is_some() || self.is_recent(peer.reported, now);
        let relays = |(id, peer): &(&NodeId, &Peer)| {
            peer.report.hears.contains(&to) && is_current(peer) && self.hears_directly(**id, now)
        };
        let relay =
            self.peers.iter().filter(relays).min_by_key(|(_, peer)| (peer.is_deaf, peer.report.replica.is_none()));
        relay.filter(|(_, peer)| !peer.is_deaf || direct.is_none()).map(|(id, _)| *id).or(direct.map(|_| to))
    }

    pub fn fitness(&self, id: NodeId, now: Moment) -> Fitness {
        self.peers
            .get(&id)
            .filter(|peer| self.is_recent(peer.heard, now))
            .map_or(Fitness::Unable, |peer| peer.report.fitness)
    }

    /// Returns true if a replica's datastore takes new entries, so that it can answer a question that depends on them.
    pub fn follows_log(&self, id: NodeId, now: Moment) -> bool {
        self.fitness(id, now) >= Fitness::Behind
    }

    pub fn process(&self, id: NodeId) -> u64 {
        self.peers.get(&id).map_or(0, |peer| peer.report.process)
    }

    pub fn set_unable(&mut self, id: NodeId) {
        self.peers.get_or_default(id).report.fitness = Fitness::Unable;
    }

    /// Returns the last report of a node that probably runs. It outlasts a break of the link.
    pub fn lasting_report(&self, id: NodeId, now: Moment) -> Option<&Report> {
        let peer = self.peers.get(&id)?;
        let is_current =
            self.is_lasting(peer.reported, now) || peer.reported.is_some() && self.is_recent(peer.heard, now);
        (is_current && (peer.refused_at < peer.reported || peer.heard.is_some())).then_some(&peer.report)
    }

    pub fn fault(&self, id: NodeId, now: Moment) -> Option<Fault> {
        self.lasting_report(id, now)?.fault
    }

    /// Returns true if a node has reported to this process, and may now run behind a partition.
    pub fn is_silent(&self, id: NodeId, now: Moment) -> bool {
        let may_run = |peer: &Peer| peer.reported.is_some() && !self.is_lasting(peer.refused_at, now);
        self.peers.get(&id).is_some_and(may_run) && self.lasting_report(id, now).is_none()
    }

    /// Returns true if a node is not heard now, has reported within this time, and may still run.
    pub fn may_return(&self, id: NodeId, time: Duration, now: Moment) -> bool {
        let has_reported =
            |peer: &Peer| peer.reported.is_some_and(|at| now.since(at) < time + self.patience.extension(now));
        !self.is_reachable(id, now)
            && self.peers.get(&id).is_some_and(|peer| has_reported(peer) && peer.refused_at < peer.reported)
    }

    /// Returns the last report of a replica, however old it is.
    pub fn last_report(&self, id: NodeId) -> Option<&ReplicaReport> {
        self.peers.get(&id)?.report.replica.as_ref()
    }

    /// Returns the report of a replica that is reachable.
    pub fn report(&self, id: NodeId, now: Moment) -> Option<&ReplicaReport> {
        self.last_report(id).filter(|_| self.is_reachable(id, now))
    }
}
