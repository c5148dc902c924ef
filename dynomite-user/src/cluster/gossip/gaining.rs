//! Peers whose range has grown, and that may not know it yet.
//!
//! A node that learns that it owns more keys becomes RESUMING until it has copied them. Another node may learn of the change first:
//!
//! 1. A moves, so that the key `k` belongs to B. C learns that from A.
//! 2. C asks B for `k`. B is still NORMAL, and answers that there is no such key.
//!
//! So C takes B for RESUMING from the moment in which it uses the new topology until B itself sends a table with the same tokens for
//! its rack. B changes its state before it sends such a table.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dynomite_common::token::Token;

use super::text::GossipEntry;
use crate::control::NodeState;
use crate::moment::Moment;
use crate::ring::{PeerId, Topology};

/// A peer that still disagrees after this time has another configuration.
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct Gaining(BTreeMap<PeerId, Moment>);

impl Gaining {
    pub fn add(&mut self, peers: &BTreeSet<PeerId>, now: Moment) {
        self.0.extend(peers.iter().filter(|peer| **peer != PeerId::SELF).map(|peer| (*peer, now + TIMEOUT)));
    }

    /// Returns the peers that have not confirmed the change.
    pub fn unconfirmed(&mut self, now: Moment) -> Vec<PeerId> {
        self.0.retain(|_, until| now < *until);
        self.0.keys().copied().collect()
    }

    /// Takes the table that a peer has sent itself.
    pub fn on_table(&mut self, peer: PeerId, table: &[GossipEntry], topology: &Topology) {
        let Some(node) = topology.node(peer).filter(|_| self.0.contains_key(&peer)) else { return };
        let rack = (&node.datacenter, &node.rack);
        let theirs = table.iter().filter(|entry| (&entry.datacenter, &entry.rack) == rack && entry.is_member());
        let ours = topology.nodes().filter(|(_, other)| (&other.datacenter, &other.rack) == rack);
        let theirs: BTreeSet<&Token> = theirs.flat_map(|entry| &entry.tokens).collect();
        if theirs == ours.flat_map(|(_, other)| &other.tokens).collect() {
            self.0.remove(&peer);
        }
    }

    /// Returns the state by which requests are routed to a peer.
    pub fn state(&self, peer: PeerId, announced: NodeState) -> NodeState {
        if announced.is_complete() && self.0.contains_key(&peer) { NodeState::Resuming } else { announced }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::membership::entry;
    use crate::ring::topology::sketch;

    #[test]
    fn a_peer_is_read_again_when_it_knows_of_its_new_keys() {
        let (before, peer) = (sketch("a/r:100 a/r:200 a/s:1"), PeerId(1));
        let after = before.with_tokens(PeerId::SELF, vec![Token(50)]).unwrap();
        let table = |topology: &Topology| topology.nodes().map(|(_, node)| entry(node)).collect::<Vec<_>>();
        let mut gaining = Gaining::default();
        gaining.add(&after.gaining_since(&before), Moment(0));
        assert_eq!(gaining.unconfirmed(Moment(1)), [peer]);
        gaining.on_table(peer, &table(&before), &after);
        assert_eq!(gaining.state(peer, NodeState::Normal), NodeState::Resuming);
        gaining.on_table(peer, &table(&after), &after);
        assert_eq!(gaining.state(peer, NodeState::Normal), NodeState::Normal);

        gaining.add(&after.gaining_since(&before), Moment(0));
        assert_eq!(gaining.unconfirmed(Moment(0) + TIMEOUT), []);
    }
}
