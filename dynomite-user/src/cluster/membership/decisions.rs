//! Changes of the members that an operator has asked this node for. Other nodes learn of them by gossip.

use std::sync::Arc;

use dynomite_common::token::Token;

use super::{Announcement, CONFIGURED, ClaimRefusal, Membership, Observed, PeerRecord};
use crate::control::NodeState;
use crate::ring::PeerId;
use crate::ring::topology::Node;

pub enum OperatorDecision {
    /// This node has these tokens.
    Move(Vec<Token>),
    /// A member that is away has left.
    Remove(Node),
    /// The same, and this node has its tokens.
    Replace(Node),
}

impl Membership {
    pub fn decide(
        &mut self,
        decision: OperatorDecision,
        now: u64,
        observed: &impl Observed,
    ) -> Result<(), ClaimRefusal> {
        let (gone, tokens) = match decision {
            OperatorDecision::Move(tokens) => (None, Some(tokens)),
            OperatorDecision::Remove(node) => (Some(node), None),
            OperatorDecision::Replace(node) => (Some(node.clone()), Some(node.tokens)),
        };
        if let Some(node) = gone {
            let last = self.topology.find(&node.host, node.port).map_or(0, |id| self.record(id).stamp);
            let (state, stamp) = (NodeState::Left, now.max(last) + 1);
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
