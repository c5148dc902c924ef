//! Orders the owners of a token by distance, nearest first.
//! Owns: the order. Knows nothing of: which nodes are up; the caller checks that.

use dynomite_common::token::Token;

use super::PeerId;
use super::topology::{Datacenter, Topology};

/// Returns the token's owners in our datacenter: the one in our rack first, then the other racks by name, starting
/// after ours. So when a rack fails, the requests of its neighbours are spread over several racks.
#[inline]
pub fn near(topology: &Topology, token: Token) -> impl Iterator<Item = PeerId> + '_ {
    owners(topology.own_datacenter(), token)
}

/// Returns the token's owners in every other datacenter: one iterator for each, starting with its preselected rack.
#[inline]
pub fn far(topology: &Topology, token: Token) -> impl Iterator<Item = impl Iterator<Item = PeerId> + '_> + '_ {
    topology.datacenters()[1..].iter().map(move |datacenter| owners(datacenter, token))
}

/// Sorts the token's replicas of our datacenter in the order in which they lead in plain replication. That order is the same at
/// every node, and for all tokens with the same owners.
pub fn sort_leaders<T>(topology: &Topology, token: Token, replicas: &mut [T], peer_of: impl Fn(&T) -> PeerId) {
    replicas.sort_by_key(|replica| topology.node(peer_of(replica)).map(|node| &node.rack));
    // The racks are sorted by name, and all nodes know the first token of a node.
    let owner = topology.own_datacenter().racks.first().and_then(|rack| rack.continuum.owner(token));
    let first = owner.and_then(|owner| topology.node(owner)?.tokens.first()).map_or(0, |token| token.0 as usize);
    replicas.rotate_left(first % replicas.len().max(1));
}

#[inline]
fn owners(datacenter: &Datacenter, token: Token) -> impl Iterator<Item = PeerId> + '_ {
    datacenter.racks_from_nearest().filter_map(move |rack| rack.continuum.owner(token))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::sketch;

    fn check(topology: &str, expected: &str) {
        let topology = sketch(topology);
        let ids =
            |owners: &mut dyn Iterator<Item = PeerId>| owners.map(|id| id.0.to_string()).collect::<Vec<_>>().join(" ");
        let mut lines = vec![ids(&mut near(&topology, Token(5)))];
        lines.extend(far(&topology, Token(5)).map(|mut owners| ids(&mut owners)));
        assert_eq!(lines.join(" | "), expected);
    }

    #[test]
    fn the_local_rack_comes_first_and_then_the_following_ones() {
        check("a/r2:9 a/r1:9 a/r3:9 a/r4:9", "0 2 3 1");
        check("a/r1:9 a/r1:1", "0");
        check("a/r1:1 a/r1:9", "1");
    }

    #[test]
    fn other_datacenters_in_turn_each_from_its_preselected_rack() {
        check("a/r2:9 a/r1:9 b/x:9 b/y:9 b/z:9 c/w:9", "0 1 | 3 4 2 | 5");
    }
}
