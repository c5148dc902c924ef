//! The shards of a ring. A shard is the tokens that have the same owner in every rack.

use std::collections::{BTreeMap, BTreeSet};

use crate::{PeerId, Token, TokenSet, Topology};

#[derive(Clone, Debug)]
pub struct Shards {
    sets: Vec<TokenSet>,
    is_own: Vec<bool>,
    /// The last token of each range in ascending order, with its shard.
    ring: Vec<(Token, u32)>,
}

/// Returns the ranges that end at these ascending tokens, each with its end. The tokens above the last one belong to the first.
fn ranges<T: Copy>(ends: &[(Token, T)]) -> impl Iterator<Item = ((u32, u32), T)> + '_ {
    let firsts = [Some(0)].into_iter().chain(ends.iter().map(|(end, _)| end.0.checked_add(1)));
    let lasts = ends.iter().copied().chain(ends.first().map(|(_, owner)| (Token(u32::MAX), *owner)));
    firsts.zip(lasts).filter_map(|(first, (last, owner))| Some(((first?, last.0), owner)))
}

impl Shards {
    pub fn of(topology: &Topology) -> Shards {
        let ends: BTreeSet<Token> = topology.nodes().flat_map(|(_, node)| node.tokens.iter().copied()).collect();
        let (mut numbers, mut is_own) = (BTreeMap::new(), Vec::new());
        let shard = |end: Token| {
            let owners: Vec<PeerId> = topology.owners(end).map(|(.., owner)| owner).collect();
            let number = *numbers.entry(owners).or_insert_with_key(|owners| {
                is_own.push(owners.contains(&PeerId::SELF));
                is_own.len() as u32 - 1
            });
            (end, number)
        };
        let ring: Vec<(Token, u32)> = ends.into_iter().map(shard).collect();
        let mut sets = vec![Vec::new(); is_own.len()];
        ranges(&ring).for_each(|(range, shard)| sets[shard as usize].push(range));
        Shards { sets: sets.into_iter().map(TokenSet::new).collect(), is_own, ring }
    }

    pub fn count(&self) -> u32 {
        self.sets.len() as u32
    }

    #[inline]
    pub fn of_token(&self, token: Token) -> u32 {
        self.ring.get(self.ring.partition_point(|(end, _)| *end < token)).unwrap_or(&self.ring[0]).1
    }

    #[inline]
    pub fn tokens(&self, shard: u32) -> &TokenSet {
        &self.sets[shard as usize]
    }

    #[inline]
    pub fn is_own(&self, shard: u32) -> bool {
        self.is_own[shard as usize]
    }

    /// Returns one of this node's shards.
    pub fn first_own(&self) -> u32 {
        self.is_own.iter().position(|is_own| *is_own).unwrap_or_default() as u32
    }
}

impl Topology {
    /// Returns the tokens that each node owns in its rack. `is_member` is false once this node has left the cluster.
    pub fn owned_tokens(&self, is_member: bool) -> BTreeMap<PeerId, TokenSet> {
        let mut owned: BTreeMap<PeerId, Vec<(u32, u32)>> = BTreeMap::new();
        for rack in self.datacenters().iter().flat_map(|datacenter| &datacenter.racks) {
            let ends: Vec<_> =
                rack.continuum.entries().filter(|(_, owner)| is_member || *owner != PeerId::SELF).collect();
            ranges(&ends).for_each(|(range, owner)| owned.entry(owner).or_default().push(range));
        }
        owned.into_iter().map(|(owner, ranges)| (owner, TokenSet::new(ranges))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::sketch;

    #[test]
    fn equal_racks_have_one_shard_for_each_node() {
        let shards = Shards::of(&sketch("a/r1:20 a/r1:10 a/r2:10 a/r2:20 b/r3:20"));
        assert_eq!([0, 10, 11, 20, 21].map(|token| shards.of_token(Token(token))), [0, 0, 1, 1, 0]);
        assert_eq!((shards.count(), shards.first_own(), shards.is_own(0)), (2, 1, false));
        assert_eq!(shards.tokens(0).ranges(), [(0, 10), (21, u32::MAX)]);
        assert_eq!(*Shards::of(&sketch("a/r1:20 a/r2:4294967295")).tokens(0), TokenSet::all());
    }

    #[test]
    fn unequal_racks_give_a_node_several_shards() {
        let topology = sketch("a/r1:20 a/r1:10 a/r2:15 a/r2:30");
        let shards = Shards::of(&topology);
        let own: Vec<_> = (0..shards.count()).filter(|shard| shards.is_own(*shard)).collect();
        assert_eq!(
            own.iter().map(|shard| shards.tokens(*shard).ranges()).collect::<Vec<_>>(),
            [[(11, 15)], [(16, 20)]]
        );
        assert_eq!((shards.count(), topology.owned_tokens(true)[&PeerId::SELF].ranges()), (4, &[(11, 20)][..]));
    }
}
