//! Peers whose range has grown, and that may not know it yet.
//!
//! A node that learns that it owns more keys becomes RESUMING until it has copied them. Another node may learn of the change first:
//!
//! 1. A moves, so that the key `k` belongs to B. C learns that from A.
//! 2. C asks B for `k`. B is still NORMAL, and answers that there is no such key.
//!
//! So C takes B for RESUMING from the moment in which it uses the new topology until B itself sends a table with the same tokens for
//! its rack. B changes its state before it sends such a table.
//!
//! If B is down at that time, or is killed while it copies, it starts with the new ring and notices no change. So every member watches B
//! until it is complete with these tokens. If B is away before that, the member keeps a hint for all of its keys.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_ring::{NodeState, PeerId, Token, Topology};

use super::discovery::RingKnowledge;
use super::text::GossipEntry;

/// A peer that still disagrees after this time has another configuration.
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct Gaining {
    /// Peers that may not know it, and until when they are not read.
    unaware: BTreeMap<PeerId, Moment>,
    /// Peers that have neither their keys nor a hint.
    incomplete: BTreeSet<PeerId>,
}

impl Gaining {
    pub fn add(&mut self, peers: &BTreeSet<PeerId>, now: Moment) {
        for peer in peers.iter().filter(|peer| **peer != PeerId::SELF) {
            self.unaware.insert(*peer, now + TIMEOUT);
            self.incomplete.insert(*peer);
        }
    }

    /// Returns the peers that need a hint, once. The time in which a peer is away does not count for `TIMEOUT`.
    pub fn take_away(&mut self, is_away: impl Fn(PeerId) -> bool, now: Moment) -> Vec<PeerId> {
        self.unaware.iter_mut().filter(|(peer, _)| is_away(**peer)).for_each(|(_, until)| *until = now + TIMEOUT);
        let away: Vec<PeerId> = self.incomplete.iter().copied().filter(|peer| is_away(*peer)).collect();
        self.incomplete.retain(|peer| !away.contains(peer));
        self.unaware.extend(away.iter().map(|peer| (*peer, now + TIMEOUT)));
        away
    }

    /// Returns the peers that have not confirmed the change.
    pub fn unconfirmed(&mut self, now: Moment) -> Vec<PeerId> {
        self.unaware.retain(|_, until| now < *until);
        self.unaware.keys().copied().collect()
    }

    /// Takes the table that a peer has sent itself.
    pub fn on_table(&mut self, peer: PeerId, table: &[GossipEntry], topology: &Topology) {
        // It has not decided yet whether it may be read.
        if table.first().is_some_and(|own| own.knowledge == RingKnowledge::Starting) {
            return;
        }
        let is_watched = self.unaware.contains_key(&peer) || self.incomplete.contains(&peer);
        let Some(node) = topology.node(peer).filter(|_| is_watched) else { return };
        let rack = (&node.datacenter, &node.rack);
        let theirs = table.iter().filter(|entry| (&entry.datacenter, &entry.rack) == rack && entry.is_member());
        let ours = topology.nodes().filter(|(_, other)| (&other.datacenter, &other.rack) == rack);
        let theirs: BTreeSet<&Token> = theirs.flat_map(|entry| &entry.tokens).collect();
        if theirs == ours.flat_map(|(_, other)| &other.tokens).collect() {
            self.unaware.remove(&peer);
            if table.first().is_some_and(|own| own.state.is_complete()) {
                self.incomplete.remove(&peer);
            }
        }
    }

    /// Returns the state by which requests are routed to a peer.
    pub fn state(&self, peer: PeerId, announced: NodeState) -> NodeState {
        if announced.is_complete() && self.unaware.contains_key(&peer) { NodeState::Resuming } else { announced }
    }
}

#[cfg(test)]
mod tests {
    use dynomite_ring::topology::sketch;

    use super::*;
    use crate::membership::entry;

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

    #[test]
    fn a_peer_that_is_away_before_it_has_its_keys_needs_a_hint() {
        let (topology, peer) = (sketch("a/r:1 a/s:1"), PeerId(1));
        for (state, needs_hint) in [(None, true), (Some(NodeState::Resuming), true), (Some(NodeState::Normal), false)] {
            let mut gaining = Gaining::default();
            gaining.add(&[peer].into(), Moment(0));
            if let Some(state) = state {
                gaining.on_table(peer, &[GossipEntry { state, ..entry(topology.node(peer).unwrap()) }], &topology);
            }
            let later = Moment(0) + TIMEOUT;
            let hinted = [false, true, true].map(|is_away| gaining.take_away(|_| is_away, later) == [peer]);
            assert_eq!(hinted, [false, needs_hint, false], "{state:?}");
            assert_eq!(gaining.unconfirmed(later) == [peer], needs_hint);
        }
    }
}
