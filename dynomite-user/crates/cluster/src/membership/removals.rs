//! Keeps the nodes that an operator has removed out of the ring. `state::identity` has their list, and refuses their links.

use std::sync::Arc;

use dynomite_ring::{Node, PeerId};

use super::{Membership, Observed};

impl Membership {
    /// Takes the seeds that were left out of the first ring because they are removed. They may connect to become new members.
    pub fn add_removed_seeds(&mut self, seeds: Vec<Node>) {
        // With a stamp of 0 a returning node would not see that others have had its range.
        seeds.iter().for_each(|node| self.note_left(node.clone(), 1));
        self.seeds.extend(seeds);
    }

    /// Takes the seeds that were left out of the first ring because they have left it or were replaced. The list of seeds does
    /// not bring them back, but they may connect.
    pub fn add_former_seeds(&mut self, seeds: Vec<Node>) {
        self.seeds.extend(seeds);
    }

    /// Takes the removed members out of the ring, also if they work. Returns them.
    pub fn drop_removed(&mut self, observed: &impl Observed) -> Vec<Node> {
        let peers = self.topology.nodes().skip(1).filter(|(_, node)| observed.is_removed(node));
        let removed: Vec<(PeerId, Node)> = peers.map(|(id, node)| (id, node.clone())).collect();
        for (id, node) in &removed {
            if let Ok(next) = self.topology.with_removed(*id) {
                self.topology = Arc::new(next);
                self.note_left(node.clone(), self.record(*id).stamp + 1);
                self.records.remove(id);
            }
        }
        removed.into_iter().map(|(_, node)| node).collect()
    }
}
