//! Acts on the members' view of this node's place: the node becomes its holder, or stops as a duplicate.

use dynomite_cluster::{Membership, RingKnowledge};
use dynomite_state::Phase;

use super::Cluster;
use super::gossip::Gossip;
use crate::daemon::{duplicate_file, log};

impl Cluster {
    /// Returns true if the node must stop, and records why.
    pub(super) fn gives_up_place(&self, membership: &Membership) -> bool {
        let reason = match membership.own_refusal() {
            Some(refusal) => refusal.to_string(),
            None if self.control.members.verifier.is_replaced() => {
                "another node has taken its rack and token".to_owned()
            }
            None => return false,
        };
        tracing::error!("this node is a duplicate and stops: {reason}");
        // A new node has no log, and may take the place once that is free.
        if log::has_files(&self.config) {
            duplicate_file::save(&self.config, &reason);
        }
        true
    }

    /// Makes the members refuse earlier holders of the place, once they list this node there.
    pub(super) fn hold_place(&self, membership: &Membership, gossip: &mut Gossip) {
        if gossip.knowledge == RingKnowledge::Known
            && membership.is_undisputed()
            && !self.control.fence.is_excluded()
            && self.control.replication.mode.phase() == Phase::Log
            && self.control.members.verifier.hold_place(membership.topology().own())
        {
            gossip.announce_to_all(membership);
        }
    }
}
