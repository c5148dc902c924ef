//! Reports of other nodes and of seed providers about a member that works. They are only a reason to ask that member, so a node that lies can
//! neither take it out of service nor give it another range.

use dynomite_ring::{Node, NodeState, PeerId};

use super::{Announcement, Membership, Observed, PeerRecord, is_in_rack_of};

impl Membership {
    /// Returns the nodes that are to be asked now.
    pub fn take_to_ask(&mut self) -> Vec<Node> {
        std::mem::take(&mut self.to_ask)
    }

    /// Returns true if the announcement must not be followed.
    pub(super) fn is_second_hand(&mut self, announced: &Announcement, observed: &impl Observed) -> bool {
        let (node, holder) = (&announced.node, self.holder(&announced.node));
        let is_meant = |known: &Node| {
            (known.port == node.port || !announced.is_complete)
                && (known.host == node.host || observed.is_same_host(&known.host, &node.host))
        };
        let id = holder.filter(|id| self.topology.node(*id).is_some_and(is_meant));
        let id = id.or_else(|| self.topology.find(&node.host, node.port)).filter(|id| *id != PeerId::SELF);
        let Some((id, known)) = id.and_then(|id| Some((id, self.topology.node(id)?))) else { return false };
        if announced.is_own || !observed.can_be_asked(known) {
            return false;
        }
        let record = self.record(id);
        let differs = holder != Some(id)
            || ![record.state, NodeState::Down].contains(&announced.state)
            || announced.is_complete && node.tokens != known.tokens
            || node.clients.is_some() && node.clients != known.clients
            || announced.release.zip(record.release).is_some_and(|(announced, known)| announced != known);
        if differs && announced.stamp > record.stamp && !self.to_ask.contains(known) {
            self.to_ask.push(known.clone());
        }
        if record.release.is_none() && announced.release.is_some() {
            self.records.insert(id, PeerRecord { release: announced.release, ..record });
        }
        true
    }

    /// Returns true if the seed has the address of a member that announces its place by gossip. If its links do not
    /// work, a node of another cluster may have told the seed provider that place.
    pub(super) fn announces_itself(&mut self, seed: &Node, observed: &impl Observed) -> bool {
        let id = self.topology.find(&seed.host, seed.port).filter(|id| self.record(*id).release.is_some());
        let may_answer = |known: &&Node| observed.can_be_asked(known) || !observed.is_up(known);
        let Some(known) = id.and_then(|id| self.topology.node(id)).filter(may_answer) else { return false };
        if !is_in_rack_of(known, seed) || known.tokens != seed.tokens {
            self.to_ask.push(known.clone());
        }
        true
    }
}
