//! The answers of removed nodes. A node of this release gives none, because its handshake is refused.

use super::{Gossip, GossipTarget, MemberTable, is_at, is_of};

impl Gossip {
    /// Returns true if the answer must not be used. A node of C Dynomite cannot lift its removal, so
    /// its answer adds it again. `was_removed`: the handshake of this exchange has known of the removal.
    pub(super) fn stays_removed(&self, contact: &GossipTarget, answer: &MemberTable, was_removed: bool) -> bool {
        let (node, verifier) = (self.node_of(contact), &self.cluster.control.members.verifier);
        let has_confirmed = match (answer, contact) {
            (Some(table), _) => table.first().is_some_and(|own| is_of(own, &node)),
            (None, GossipTarget::Introduced(entry, sender)) => entry.port.is_none() && is_at(entry, *sender),
            (None, _) => false,
        };
        if was_removed && has_confirmed && verifier.is_removed(&node) {
            verifier.readmit(&node);
        }
        verifier.is_removed(&node)
    }
}
