//! Decides whether a node may remove a member on its own authority.
//!
//! A node cannot tell a dead member from a partition. If it reaches a quorum of a key's replicas, the other side has none, and the
//! quorum has every acknowledged write. Half of the replicas are too few, or one removal after the other would remove a majority.

use dynomite_ring::{Node, Topology};

/// Returns true if the reached members are a quorum in the datacenter of `removed`, for each of its keys.
pub fn stays(topology: &Topology, removed: &Node, is_reached: impl Fn(&Node) -> bool) -> bool {
    let near = || topology.nodes().map(|(_, node)| node).filter(|node| node.datacenter == removed.datacenter);
    // Each range of equal owners ends at some node's token.
    near().flat_map(|node| &node.tokens).all(|token| {
        let owners = topology.owners(*token).filter_map(|(.., id)| topology.node(id));
        let replicas: Vec<&Node> = owners.filter(|node| node.datacenter == removed.datacenter).collect();
        !replicas.contains(&removed) || 2 * replicas.iter().filter(|node| is_reached(node)).count() > replicas.len()
    })
}

#[cfg(test)]
mod tests {
    use dynomite_ring::PeerId;
    use dynomite_ring::topology::sketch;

    use super::*;

    #[test]
    fn a_removal_needs_a_quorum_of_each_key_of_that_member() {
        for (ring, removed, away, expected) in [
            ("d/a:1 d/b:1 d/c:1", 1, "n1", true),
            ("d/a:1 d/b:1 d/c:1", 1, "n1 n2", false),
            ("d/a:1 d/b:1", 1, "n1", false),
            ("d/a:1 d/a:2", 1, "n1", false),
            ("d/a:10 d/a:20 d/b:10 d/b:20 d/c:10 d/c:20", 2, "n2 n5", true),
            ("d/a:10 d/a:20 d/b:10 d/b:20 d/c:5 d/c:20", 2, "n2 n5", false),
            ("d/a:1 d/b:1 d/c:1 e/a:1", 1, "n1 n3", true),
            ("d/a:1 d/b:1 d/c:1 e/a:1", 3, "n3", false),
            ("d/a:1 e/a:1 e/b:1 e/c:1", 3, "n3", true),
        ] {
            let topology = sketch(ring);
            let is_reached = |node: &Node| away.split(' ').all(|name| name != node.name);
            assert_eq!(
                stays(&topology, topology.node(PeerId(removed)).unwrap(), is_reached),
                expected,
                "{ring}, {away}"
            );
        }
    }
}
