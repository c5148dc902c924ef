//! Keeps nodes from serving ranges that are not theirs, or whose keys they lack: after a start, and when ranges grow.

use std::sync::Arc;
use std::time::Duration;

use dynomite_base::lock;
use dynomite_cluster::seeds::list;
use dynomite_cluster::{MemberList, Membership, OperatorDecision, RingKnowledge};
use dynomite_replication::healing::absence::others_serve;
use dynomite_replication::{ClusterEnvironment as _, ranges};
use dynomite_ring::{NodeState, Topology, fingerprint};
use dynomite_state::{MissingData, Phase};

use super::{Cluster, epoch_seconds};
use crate::daemon::cluster::gossip::Gossip;
use crate::daemon::ring_file::{self, RingRole};
use crate::log_writer::Command;

/// A change of the ring waits so long for the requests of replaced processes.
const DISMISSAL_TIMEOUT: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(2);

impl Cluster {
    /// Lets the clients of replaced processes leave before ranges change, because those processes keep the ring that they had.
    pub(super) async fn dismiss_predecessors(&self, next: &Topology) {
        if self.control.fence.knows_ring() && fingerprint(&self.shown(), true) != fingerprint(next, true) {
            let predecessors = self.predecessors.clone();
            let ended = tokio::task::spawn_blocking(move || predecessors.end(DISMISSAL_TIMEOUT));
            let _ = tokio::time::timeout(DISMISSAL_TIMEOUT, ended).await;
        }
    }

    /// Returns true if the node has the log, and that has got the next ring. A provisional log may end meanwhile.
    pub(super) async fn keeps_log(&self, next: &Arc<Topology>) -> bool {
        let mode = &self.control.replication.mode;
        // The datastore must not be read for new tokens before the writer has their keys.
        if let Some(log) = self.log.as_ref().filter(|_| mode.phase() == Phase::Log) {
            let (done, mut is_done) = tokio::sync::oneshot::channel();
            log.send(Command::Ring(next.clone(), done));
            while tokio::time::timeout(POLL, &mut is_done).await.is_err()
                && mode.phase() == Phase::Log
                && !self.control.node.is_draining()
            {}
        }
        while mode.phase() == Phase::Ending && !self.control.node.is_draining() {
            tokio::time::sleep(POLL).await;
        }
        mode.has_log()
    }

    /// Lets clients in, because the ring is known and in use. `first`: the topology at the start.
    pub(super) fn end_discovery(&self, gossip: &mut Gossip, membership: &Membership, first: &Topology) {
        let (topology, control) = (membership.topology(), &self.control);
        // The seeds did not show that other racks can answer while this node copies what it has missed.
        if self.settings.has_redis
            && self.was_away
            && !others_serve(first, |_| true)
            && others_serve(topology, |_| true)
        {
            control.replication.lack(MissingData::Writes);
            control.replication.offer_hints();
        }
        if let Some(file) = &self.members_file {
            file.save(topology, &lock(&self.former));
        }
        gossip.knowledge = RingKnowledge::Known;
        self.note_ring(topology);
        gossip.announce_to_all(membership);
        control.fence.change(|fence| fence.unknown_since = None);
    }

    /// Takes the place that the members of the only rack remember for this node, because the keys are where that ring has them.
    pub(super) fn keep_place(&self, membership: &mut Membership) {
        if !membership.had_other_range() || !self.can_transfer(membership.topology()) {
            return;
        }
        let Some(tokens) = membership.remembered_tokens() else { return self.stay_outside() };
        if membership.decide(OperatorDecision::Move(tokens), epoch_seconds(), self).is_ok() {
            self.warn_of_tokens(membership.topology());
        }
    }

    /// Takes the ring that the only rack had before the start, if it was saved. Returns how far it can be trusted.
    pub(super) fn restore_ring(&self, membership: &mut Membership) -> Option<MemberList> {
        let saved = match self.can_transfer(membership.topology()).then(|| ring_file::load(&self.config))? {
            Ok(saved) => saved?,
            Err(why) => {
                tracing::warn!("{why}: this node waits for the ring of the other members");
                return Some(MemberList::InDoubt);
            }
        };
        let is_same = membership.restore(&saved.tokens, &saved.peers);
        self.warn_of_tokens(membership.topology());
        match saved.role {
            RingRole::Member => membership.trust_own_tokens(),
            RingRole::Left => self.stay_outside(),
            RingRole::InTransfer => {}
        }
        Some(if is_same && saved.role != RingRole::InTransfer { MemberList::Loaded } else { MemberList::InDoubt })
    }

    fn save_ring(&self, topology: &Topology) {
        let role = match self.control.node.state() {
            _ if !self.can_transfer(topology) => None,
            NodeState::Joining => return,
            NodeState::Left => Some(RingRole::Left),
            _ if self.control.fence.has_transfer() || !self.control.fence.knows_ring() => Some(RingRole::InTransfer),
            _ => Some(RingRole::Member),
        };
        let version = (topology.epoch(), role);
        if lock(&self.news.saved_ring).replace(version) != Some(version) {
            ring_file::save(&self.config, topology, role);
        }
    }

    fn stay_outside(&self) {
        let mut had_left = lock(&self.news.had_left);
        if !std::mem::replace(&mut *had_left, true) {
            tracing::warn!(
                "this node had left the only rack, and has no range: `dynomite admin join` gives it one with the current keys"
            );
            self.control.node.change_state(NodeState::Normal, NodeState::Left);
        }
    }

    fn warn_of_tokens(&self, topology: &Topology) {
        if topology.own().tokens != self.config.tokens {
            let text = list::tokens(topology.own());
            tracing::warn!(
                "this node keeps the tokens whose keys it has: write `tokens: '{text}'` into its configuration, or use `dynomite admin move`"
            );
        }
    }

    /// Saves the ring by which all workers route now, and tells it to transfers.
    pub(super) fn note_ring(&self, topology: &Topology) {
        self.save_ring(topology);
        ranges::note_ring(self, topology);
    }
}
