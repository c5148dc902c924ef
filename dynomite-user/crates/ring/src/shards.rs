//! The shards of a ring whose racks have the same tokens. A shard is the keys of one node, and so of one node in every rack.

use std::collections::BTreeSet;

use crate::{HashKind, Token, Topology};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shards {
    /// The tokens of each shard, in ascending order.
    tokens: Vec<Vec<Token>>,
    /// All tokens in ascending order, each with its shard.
    ring: Vec<(Token, u32)>,
    pub own: u32,
}

fn sorted(tokens: &[Token]) -> Vec<Token> {
    let mut tokens = tokens.to_vec();
    tokens.sort_unstable();
    tokens
}

impl Shards {
    /// Returns one shard for each distinct set of tokens. They are a partition of the ring only if `fit` says so.
    pub fn of(topology: &Topology) -> Shards {
        let tokens: BTreeSet<Vec<Token>> = topology.nodes().map(|(_, node)| sorted(&node.tokens)).collect();

        let tokens: Vec<Vec<Token>> = tokens.into_iter().collect();
        let mut ring: Vec<_> =
            tokens.iter().zip(0..).flat_map(|(all, shard)| all.iter().map(move |one| (*one, shard))).collect();
        ring.sort_unstable();
        let mut shards = Shards { tokens, ring, own: 0 };
        shards.own = shards.of_node(&topology.own().tokens).unwrap_or_default();
        shards
    }

    /// Returns true if every node has one of the shards, and one rack has a node for each. Other racks may lack nodes.
    pub fn fit(&self, topology: &Topology) -> bool {
        let mut racks = topology.datacenters().iter().flat_map(|datacenter| &datacenter.racks);
        racks.any(|rack| rack.nodes.len() == self.tokens.len())
            && topology.nodes().all(|(_, node)| self.of_node(&node.tokens).is_some())
            && self.of_node(&topology.own().tokens) == Some(self.own)
    }

    pub fn count(&self) -> u32 {
        self.tokens.len() as u32
    }

    #[inline]
    pub fn of_token(&self, token: Token) -> u32 {
        self.ring.get(self.ring.partition_point(|(end, _)| *end < token)).unwrap_or(&self.ring[0]).1
    }

    pub fn of_node(&self, tokens: &[Token]) -> Option<u32> {
        self.tokens.binary_search(&sorted(tokens)).ok().map(|shard| shard as u32)
    }

    /// Returns true if the ring gives this node no keys beyond its shard. It does if its rack lacks a node.
    pub fn fit_own_rack(&self, topology: &Topology) -> bool {
        let own = topology.own();
        let is_other = |(token, shard): &&(Token, u32)| {
            let owner = topology
                .owners(*token)
                .find(|(datacenter, rack, _)| *datacenter.name == *own.datacenter && rack.name == own.rack);
            *shard != self.own && owner.is_some_and(|(_, _, owner)| owner == crate::PeerId::SELF)
        };
        !self.ring.iter().any(|entry| is_other(&entry))
    }

    /// Returns a text that is equal at nodes with the same shards.
    pub fn fingerprint(&self) -> String {
        let all: Vec<Vec<u32>> =
            self.tokens.iter().map(|tokens| tokens.iter().map(|token| token.0).collect()).collect();
        format!("{} shards, tokens {:08x}", self.count(), HashKind::Murmur.token(format!("{all:?}").as_bytes()).0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::sketch;

    #[test]
    fn a_shard_is_the_range_of_a_node_in_a_complete_rack() {
        let topology = sketch("a/r1:20 a/r1:10 a/r2:10 a/r2:20 b/r3:20");
        let shards = Shards::of(&topology);
        assert_eq!([0, 10, 11, 20, 21].map(|token| shards.of_token(Token(token))), [0, 0, 1, 1, 0]);
        assert_eq!((shards.own, shards.of_node(&[Token(15)])), (1, None));
        assert!(shards.fit_own_rack(&topology));
        let partial = sketch("b/r3:20 a/r1:20 a/r1:10");
        assert_eq!(Shards::of(&partial).fingerprint(), shards.fingerprint());
        assert!(!shards.fit_own_rack(&partial));
        assert!(shards.fit(&topology) && shards.fit(&partial));
        let (unequal, grown) = (sketch("a/r1:20 a/r2:10"), sketch("a/r1:20 a/r1:10 a/r1:15 a/r2:10 a/r2:20"));
        assert!(!Shards::of(&unequal).fit(&unequal) && !shards.fit(&grown));
    }
}
