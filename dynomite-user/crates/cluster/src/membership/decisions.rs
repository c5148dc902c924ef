//! Changes of the members that an operator has asked this node for. Other nodes learn of them by gossip.

use std::sync::Arc;

use dynomite_ring::{Node, NodeState, PeerId, Token};

use super::{
    Announcement, CONFIGURED, ClaimRefusal, Membership, Observed, PeerRecord, SKEW_MAX, address, shares_place,
};

pub enum OperatorDecision {
    /// This node has these tokens.
    Move(Vec<Token>),
    /// A member that is away has left.
    Remove(Node),
    /// The same, and this node has its tokens.
    Replace(Node),
    /// This node may connect, and becomes a member when it confirms its place.
    Introduce(Node),
}

impl Membership {
    /// Replaces the ring of the configuration by the one before the start. A node that it lacks gets a range when it announces itself.
    /// Returns false if the ring is not the same now.
    pub fn restore(&mut self, tokens: &[Token], peers: &[Node]) -> bool {
        let (first, mut wanted) = (self.topology.clone(), vec![(PeerId::SELF, tokens)]);
        // If the configuration has only tokens of the saved ring, it is not outdated. Its addresses are the newer ones
        // then, also where members have got each other's.
        let with_tokens_of = |node: &Node| peers.iter().find(|saved| saved.tokens == node.tokens);
        let has_saved_tokens =
            first.own().tokens == tokens && first.nodes().skip(1).all(|(_, node)| with_tokens_of(node).is_some());
        for (id, node) in first.nodes().skip(1) {
            // A node may have another address now.
            let is_renamed = |saved: &&Node| {
                shares_place(saved, node) && first.find(&saved.host, saved.port).is_none_or(|id| id == PeerId::SELF)
            };
            let same = match has_saved_tokens {
                true => with_tokens_of(node),
                false => peers.iter().find(|saved| (&saved.host, saved.port) == (&node.host, node.port)),
            };
            if let Some(saved) = same.or_else(|| peers.iter().find(is_renamed)) {
                wanted.push((id, &saved.tokens));
            } else if let Ok(next) = self.topology.with_removed(id) {
                self.topology = Arc::new(next);
                self.left.push((node.clone(), 0));
            }
        }
        let is_missing = |saved: &&Node| wanted.iter().all(|(_, tokens)| saved.tokens != *tokens);
        let (missing, mut is_same): (Vec<Node>, _) = (peers.iter().filter(is_missing).cloned().collect(), true);
        wanted.retain(|(id, tokens)| first.node(*id).is_some_and(|node| node.tokens != *tokens));
        for (id, tokens) in wanted {
            match self.topology.with_tokens(id, tokens.to_vec()) {
                Ok(next) => self.topology = Arc::new(next),
                Err(_) => is_same = false,
            }
            // Neither a configuration, which has no stamp, nor the seed provider must bring the old tokens back.
            self.records.insert(id, PeerRecord { stamp: 1, ..CONFIGURED });
            self.seeds.extend(first.node(id).cloned());
        }
        if !missing.is_empty() {
            is_same &= self.topology.with_all(missing).map(|next| self.topology = Arc::new(next)).is_ok();
        }
        is_same
    }

    /// Another node may have a later stamp of a removed member than this one had, if the member's clock was ahead. That
    /// node would never accept the removal, so the removal gets a still later stamp.
    pub(super) fn renew_removals(&mut self, table: &[Announcement]) {
        self.removed.retain(|(node, _)| self.topology.find(&node.host, node.port).is_none());
        for announced in table.iter().filter(|announced| announced.state == NodeState::Down) {
            let is_meant = |node: &Node| address(node) == address(&announced.node);
            if self.removed.iter().any(|(node, highest)| announced.stamp <= *highest && is_meant(node))
                && let Some((_, stamp)) = self.left.iter_mut().find(|(node, _)| is_meant(node))
            {
                *stamp = (announced.stamp + 1).max(*stamp);
            }
        }
    }

    pub fn decide(
        &mut self,
        decision: OperatorDecision,
        now: u64,
        observed: &impl Observed,
    ) -> Result<(), ClaimRefusal> {
        let (gone, tokens) = match decision {
            OperatorDecision::Introduce(node) => {
                self.introduce(node, now, observed);
                (None, None)
            }
            OperatorDecision::Move(tokens) => (None, Some(tokens)),
            OperatorDecision::Remove(node) => (Some(node), None),
            OperatorDecision::Replace(node) => (Some(node.clone()), Some(node.tokens)),
        };
        if let Some(node) = gone {
            let last = self.topology.find(&node.host, node.port).map_or(0, |id| self.record(id).stamp);
            let (state, stamp) = (NodeState::Left, now.max(last) + 1);
            self.removed.push((node.clone(), stamp + SKEW_MAX));
            let left = Announcement { node, is_complete: true, state, stamp, is_own: false, release: None };
            self.on_leaving_announced(left, now, observed);
        }
        match tokens.map(|tokens| self.topology.with_tokens(PeerId::SELF, tokens)) {
            Some(Ok(next)) => {
                self.topology = Arc::new(next);
                // Older entries of this node do not count any more.
                self.records.insert(PeerId::SELF, PeerRecord { stamp: now, ..CONFIGURED });
                Ok(())
            }
            Some(Err(problems)) => problems.into_iter().next().map(ClaimRefusal::Invalid).map_or(Ok(()), Err),
            None => Ok(()),
        }
    }
}
