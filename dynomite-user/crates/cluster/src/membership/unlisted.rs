//! Nodes that an operator has removed from the configuration of a running node.

use std::sync::Arc;

use dynomite_ring::Node;

use super::{MemberOrigin, Membership};

impl Membership {
    /// Removes members that only the configuration had named, and returns them. Gossip about a member counts more: it has to leave
    /// the whole cluster.
    pub fn unlist(&mut self, nodes: &[Node]) -> Vec<Node> {
        let mut removed = Vec::new();
        for node in nodes {
            let Some(id) = self.topology.find(&node.host, node.port) else { continue };
            if self.record(id).source == MemberOrigin::Gossip {
                continue;
            }
            if let Ok(next) = self.topology.with_removed(id) {
                self.topology = Arc::new(next);
                self.records.remove(&id);
                removed.push(node.clone());
            }
        }
        let is_unlisted = |node: &Node| nodes.iter().any(|one| (&one.host, one.port) == (&node.host, node.port));
        self.waiting.retain(|node| !is_unlisted(node));
        removed
    }
}

#[cfg(test)]
mod tests {
    use dynomite_ring::topology::sketch;
    use dynomite_ring::{NodeState, PeerId};

    use super::*;

    #[test]
    fn a_node_that_only_the_configuration_had_is_removed() {
        let mut membership = Membership::new(Arc::new(sketch("a/r:1 a/s:1 a/t:1")), ("127.0.0.1".to_owned(), 8101));
        let nodes: Vec<Node> = membership.topology().nodes().skip(1).map(|(_, node)| node.clone()).collect();
        let announced = super::super::PeerRecord {
            source: MemberOrigin::Gossip,
            state: NodeState::Normal,
            stamp: 1,
            release: None,
        };
        membership.records.insert(PeerId(2), announced);
        assert_eq!(membership.unlist(&nodes), nodes[..1]);
        assert_eq!((membership.topology().nodes().count(), membership.unlist(&nodes)), (2, Vec::new()));
    }
}
