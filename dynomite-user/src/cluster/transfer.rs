//! A transfer: ranges change their owners in a cluster with one rack, where no replica has their keys.
//! Owns: which keys move, and when a member may end its fence. Pure; `daemon::fill::transfer` acts on it.
//!
//! The node that joins, moves or leaves is the **driver**. It needs all members, and each of them takes part in one transfer at a time.
//!
//! 1. **Copy.** The old owners serve. Their datastores report every key that changes (`CLIENT TRACKING`), whoever changes it. The driver
//!    deletes what the new owners have in these ranges, copies all keys, and copies the changed ones again until few are left.
//! 2. **Fence.** Every member holds the requests for these ranges (`control::fence`); its fast path is off since step 1. A write pause
//!    shows when no write is under way any more. The driver copies the last changes. Both copies are equal now.
//! 3. **Switch.** The driver checks that all fences still stand, and changes its own entry in gossip.
//! 4. **Open.** When *all* members route by the new ring, the fences end. The driver deletes the old copies.
//!
//! **Why it is exact.** States of keys are copied, not commands, so nothing is executed twice. A write before the fence reaches only the old
//! owner, and is copied afterwards. A write after the fence reaches only the new owner, because no fence ends while two members have
//! different rings. A write pause alone would not do: it expires, and a member that has not learned of the switch would write to the old owner.
//!
//! **When something fails.** Before step 3 the old owners have everything, and the driver begins again. From step 3 until the first fence
//! ends both copies are equal, so either ring is right if all use the same. A member that has lost the driver therefore asks the others,
//! and ends its fence when all agree and the driver cannot switch any more (`may_open`). Until then these ranges are not served.
//!
//! A node that restarts has no fence. It serves no key until it has the table of a member without one (`gossip::discovery`). It also keeps
//! the ring that it has saved, or else the place that the members remember, whatever its configuration says, because the keys are where that ring has them.

use std::collections::BTreeSet;

use dynomite_common::token::Token;

use crate::ring::continuum::Continuum;
use crate::ring::hash::HashKind;
use crate::ring::{PeerId, Topology};

/// The owners before and after a transfer.
#[derive(Clone, Debug)]
pub struct RingChange {
    before: Continuum,
    after: Continuum,
}

impl RingChange {
    /// The driver has the tokens `new` instead of `old`. It need not be a member.
    pub fn new(topology: &Topology, driver: PeerId, old: &[Token], new: &[Token]) -> RingChange {
        let ring = |own: &[Token]| {
            let others = topology.nodes().filter(|(peer, _)| *peer != driver);
            let others = others.flat_map(|(peer, node)| node.tokens.iter().map(move |token| (*token, peer)));
            Continuum::new(others.chain(own.iter().map(|token| (*token, driver))).collect())
        };
        RingChange { before: ring(old), after: ring(new) }
    }

    /// Returns the old and the new owner, if they differ.
    pub fn owners(&self, token: Token) -> Option<(PeerId, PeerId)> {
        self.before.owner(token).zip(self.after.owner(token)).filter(|(old, new)| old != new)
    }

    /// Returns the nodes that lose keys, and those that gain some.
    pub fn sources_and_targets(&self) -> (BTreeSet<PeerId>, BTreeSet<PeerId>) {
        // Owners change only at the tokens.
        self.before.entries().chain(self.after.entries()).filter_map(|(token, _)| self.owners(token)).unzip()
    }
}

/// Returns a number that is equal at nodes with the same ring, and not 0. `is_member`: this node has a range.
pub fn fingerprint(topology: &Topology, is_member: bool) -> u64 {
    let of_node = topology.nodes().skip(usize::from(!is_member)).map(|(_, node)| {
        let tokens: BTreeSet<u32> = node.tokens.iter().map(|token| token.0).collect();
        let mut bytes = format!("{}${}$", node.datacenter, node.rack).into_bytes();
        bytes.extend(tokens.into_iter().flat_map(u32::to_le_bytes));
        u64::from(HashKind::Murmur.token(&bytes).0)
    });
    1 + of_node.sum::<u64>()
}

/// The answer of a driver to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DriverStatus {
    Drives,
    /// It has given the transfer up or was restarted, and has this ring.
    Ended(u64),
    Unreachable,
    /// An operator says that it will not come back.
    Removed,
}

/// Returns true if a member may end its fence by itself. `before`: the ring at the begin. `rings`: those of all members but the driver.
pub fn may_open(before: u64, rings: &[u64], driver: DriverStatus) -> bool {
    let agreed = rings.first().filter(|first| **first != 0 && rings.iter().all(|ring| ring == *first));
    agreed.is_some_and(|ring| match driver {
        DriverStatus::Drives => false,
        DriverStatus::Ended(own) => own == *ring,
        // With the old ring it may have switched, and tell the members later.
        DriverStatus::Unreachable => *ring != before,
        DriverStatus::Removed => true,
    })
}

#[cfg(test)]
mod simulation;

#[cfg(test)]
mod tests {
    use super::DriverStatus::{Drives, Ended, Removed, Unreachable};
    use super::*;
    use crate::ring::topology::sketch;

    #[test]
    fn keys_move_between_the_driver_and_its_neighbours() {
        let check = |old: &[Token], new: &[Token], sources: &[u32], targets: &[u32]| {
            let change = RingChange::new(&sketch("a/r:15 a/r:10 a/r:20 a/r:30"), PeerId::SELF, old, new);
            let ids = |ids: &[u32]| ids.iter().copied().map(PeerId).collect();
            assert_eq!(change.sources_and_targets(), (ids(sources), ids(targets)));
        };
        check(&[], &[Token(15), Token(99)], &[1, 2], &[0]);
        check(&[Token(15)], &[], &[0], &[2]);
        check(&[Token(15)], &[Token(25)], &[0, 3], &[0, 2]);
    }

    #[test]
    fn a_node_without_a_range_has_the_ring_of_the_members() {
        let (joining, member) = (sketch("a/r:3 a/r:1 a/r:2"), fingerprint(&sketch("a/r:2 a/r:1"), true));
        assert_eq!([false, true].map(|is_member| fingerprint(&joining, is_member) == member), [true, false]);
    }

    #[test]
    fn a_fence_ends_when_all_agree_and_the_ring_is_final() {
        let opens = |rings: [u64; 2]| {
            [Drives, Ended(1), Ended(2), Unreachable, Removed].map(|driver| may_open(1, &rings, driver))
        };
        assert_eq!(opens([1, 1]), [false, true, false, false, true]);
        assert_eq!(opens([2, 2]), [false, false, true, true, true]);
        assert_eq!([opens([1, 2]), opens([0, 0])], [[false; 5]; 2]);
    }
}
