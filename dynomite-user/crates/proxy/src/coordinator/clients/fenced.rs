//! Requests that are not routed because their keys have no owner that could take them: see `state::fence`.

use dynomite_base::Moment;
use dynomite_protocol::{Kind, Request, Routing, Stateful};
use dynomite_ring::{NodeState, PeerId, RingChange, Token, snitch};

use crate::coordinator::clients::{ClientPhase, Requester, client_mut};
use crate::coordinator::effects::{ClientId, Effects};
use crate::coordinator::{Admission, Coordinator};

use crate::coordinator::dispatch::logged::changes_data;

impl Coordinator {
    pub(super) fn state_of(&self, peer: PeerId, effects: &impl Effects) -> NodeState {
        if peer == PeerId::SELF { self.control.node.state() } else { effects.state_of(peer) }
    }

    /// Lets a request wait, or refuses it. `None`: it goes on.
    #[cold]
    pub(crate) fn on_fence(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) -> Option<Admission> {
        let is_exec = request.command.routing == Routing::Stateful(Stateful::Exec);
        let is_changing = self.control.fence.state().mode_since.is_some();
        let needs_owner = match request.command.routing {
            Routing::Node | Routing::Operator | Routing::Refused(_) => false,
            _ if is_changing && (self.has_log() || changes_data(request)) => true,
            Routing::EveryOwner => true,
            _ => is_exec || request.key.is_some() || request.command.runs_script(),
        };
        // A script may use keys that it does not name.
        let moves = |change: &RingChange| {
            request.key.is_none()
                || request.command.runs_script()
                || request.keys().any(|key| change.owners(self.token(key)).is_some())
        };
        let (until, why) =
            self.control.fence.state().obstacle(self.control.node.state(), moves).filter(|_| needs_owner)?;
        let state = client_mut(&mut self.clients, client).filter(|state| match state.requester {
            Requester::Client => state.session.is_authenticated(),
            requester => requester == Requester::Delegated && is_changing,
        })?;
        if now < until {
            state.phase = ClientPhase::Paused;
            self.paused_until.get_or_insert(until);
            return Some(Admission::RetryLater);
        }
        // EXEC discards the transaction then.
        state.begun.on_refused(why.as_bytes());
        (!is_exec).then(|| self.refuse(client, request, &format!("Dynomite: {why}"), effects))
    }

    /// Returns true if all replicas but one are being filled, or have left. They do not count toward a quorum, so that one is enough.
    pub(crate) fn fills_second_rack(&self, token: Token, kind: Kind, effects: &impl Effects) -> bool {
        let is_filled = |peer| match self.state_of(peer, effects) {
            NodeState::Joining | NodeState::WritesOnly => true,
            NodeState::Left => peer != PeerId::SELF,
            NodeState::Resuming => kind == Kind::Read,
            _ => false,
        };
        match self.topology.own_datacenter().racks.len() {
            1 => false,
            2 => snitch::near(&self.topology, token).any(is_filled),
            _ => self.topology.has_one_copy_without(|peer| self.state_of(peer, effects) == NodeState::Joining),
        }
    }

    /// Returns true for a write that only other datacenters would execute, because all replicas in this one are being filled. Its client
    /// would get an error all the same, and repeat it.
    pub(crate) fn awaits_fill(&self, request: &Request<'_>, effects: &impl Effects) -> bool {
        let is_filled = |peer| {
            let state = self.state_of(peer, effects);
            matches!(state, NodeState::Joining | NodeState::WritesOnly)
        };
        request.command.kind == Kind::Write
            && self.topology.datacenters().len() > 1
            && self.topology.own_datacenter().racks.iter().all(|rack| rack.nodes.iter().copied().any(is_filled))
            && request.keys().any(|key| snitch::near(&self.topology, self.token(key)).all(is_filled))
    }
}

#[cfg(test)]
mod tests {
    use dynomite_ring::ConsistencyLevel::DcOne;

    use super::*;
    use crate::coordinator::testing::Dialogue;

    #[test]
    fn a_write_that_this_datacenter_cannot_acknowledge_is_sent_nowhere() {
        for (topology, is_sent) in [("a/r:0 b/r:0", false), ("a/r:0 a/s:0 b/r:0", true)] {
            for line in ["incr k", "mset k 1 l 2", "lpop k"] {
                let mut client = Dialogue::new(topology, DcOne);
                client.coordinator.control.node.set_state(NodeState::Joining);
                let said = client.ask(line);
                assert_eq!(client.coordinator.in_flight() > 0, is_sent, "{topology}: {line}: {said}");
            }
        }
    }
}
