//! Compares rings: the keys that change their owner, and a number that tells whether two nodes have the same ring.

use std::collections::BTreeSet;

use dynomite_common::token::Token;

use crate::continuum::Continuum;
use crate::hash::HashKind;
use crate::{PeerId, Topology};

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
    fingerprint_of(topology.nodes().skip(usize::from(!is_member)).map(|(_, node)| node))
}

/// Returns that number for a part of the ring.
pub fn fingerprint_of<'a>(nodes: impl Iterator<Item = &'a crate::Node>) -> u64 {
    let of_node = nodes.map(|node| {
        let tokens: BTreeSet<u32> = node.tokens.iter().map(|token| token.0).collect();
        let mut bytes = format!("{}${}$", node.datacenter, node.rack).into_bytes();
        bytes.extend(tokens.into_iter().flat_map(u32::to_le_bytes));
        u64::from(HashKind::Murmur.token(&bytes).0)
    });
    1 + of_node.sum::<u64>()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::sketch;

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
}
