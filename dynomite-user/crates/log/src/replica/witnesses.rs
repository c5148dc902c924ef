//! A shard that seems new. If its owner has changed in every rack at once, only the previous owners know that it has keys
//! and a leader. So each node of this rack must report that it has no replica, or else become a known holder.
//!
//! Until then the replica takes part in no election, seals no marker, and keeps its entries. It may serve `dc_one`, because
//! those entries can be merged with the keys of a holder. The rule needs no record, so it also holds after a loss of the log.

use super::Replica;
use crate::context::Context;
use crate::position::{GENERATION, NodeId};
use crate::rules::Rule;

/// Returns the nodes of this rack that may have a replica of which this node knows nothing.
pub(super) fn unheard_neighbours(cx: &Context) -> impl Iterator<Item = NodeId> {
    let is_unheard = |id: &NodeId| !cx.members.is_replica(*id) && !cx.peers.is_gone(*id) && Rule::Witnesses.holds();
    cx.ring.rack().iter().copied().filter(is_unheard)
}

impl Replica {
    /// A sealed marker and a change from plain replication each show that the keys are not those of a new shard.
    fn has_past(&self) -> bool {
        self.was_sealed || self.store.floor().get(GENERATION) > 0
    }

    fn seems_new(&self) -> bool {
        !self.election.knows_a_term() && !self.has_past()
    }

    pub(super) fn awaited_witnesses<'a>(&self, cx: &'a Context) -> impl Iterator<Item = NodeId> + use<'a> {
        self.seems_new().then(|| unheard_neighbours(cx)).into_iter().flatten()
    }

    pub fn awaits_witnesses(&self, cx: &Context) -> bool {
        self.seems_new() && unheard_neighbours(cx).next().is_some()
    }

    /// The grant of a replica without voters counts only in a unanimous election, so the candidate must know every holder.
    /// Its own witness may have lost the shard with its disk.
    pub(super) fn may_grant(&self, candidate: NodeId, cx: &Context) -> bool {
        let knows_holders = || cx.members.near().all(|one| one.is_owner || cx.peers.lists(candidate, one.id));
        !self.awaits_witnesses(cx) && (!self.election.voters().is_empty() || knows_holders())
    }

    /// Returns true if the keys of a holder may yet replace this replica's. Its log is then the only source of its writes.
    /// A replica learns the voters only when it has all decisions.
    pub(super) fn may_be_replaced(&self, cx: &Context) -> bool {
        let has_holder = || cx.others().any(|member| !member.is_owner);
        let may_have_holder = || !self.has_past() && unheard_neighbours(cx).next().is_some();
        self.election.voters().is_empty() && (has_holder() || may_have_holder())
    }
}
