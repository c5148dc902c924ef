//! Keeps the writes for another datacenter on one route while earlier ones are in progress, so that they stay in order.
//! Owns: the nodes that forward writes there instead of the usual ones.

use std::collections::HashMap;

use dynomite_ring::PeerId;
use smallvec::SmallVec;

use super::route::{Plan, Target, TargetRole};
use crate::coordinator::effects::Ask;
use crate::coordinator::run::in_flight::Ticket;

/// The replicas of a range in another datacenter, sorted.
type Replicas = SmallVec<PeerId, 4>;

#[derive(Default)]
pub(crate) struct Failovers(HashMap<Replicas, Failover>);

struct Failover {
    peer: PeerId,
    /// The last write that the peer was sent.
    last: Ticket,
}

fn replicas_of(plan: &Plan, datacenter: u8) -> Replicas {
    let mut replicas: Replicas = plan.in_datacenter(datacenter).map(|replica| replica.peer).collect();
    replicas.sort_unstable();
    replicas
}

impl Failovers {
    /// Puts each healthy forwarder that still has writes before the one that the plan has chosen.
    #[inline]
    pub(crate) fn keep_busy(
        &self,
        plan: &mut Plan,
        is_in_progress: impl Fn(Ticket) -> bool,
        health: &dyn Fn(PeerId) -> bool,
    ) {
        if self.0.is_empty() {
            return;
        }
        for chosen in 0..plan.targets.len() {
            let Target { ask: Ask::Forward, role: TargetRole::Copy, datacenter, .. } = plan.targets[chosen] else {
                continue;
            };
            if let Some(Failover { peer, last }) = self.0.get(&replicas_of(plan, datacenter))
                && is_in_progress(*last)
                && health(*peer)
                && let Some(busy) = plan.targets.iter().position(|target| target.peer == *peer)
            {
                plan.targets[chosen].role = TargetRole::Standby;
                plan.targets[busy].role = TargetRole::Copy;
                plan.targets[chosen..=busy].rotate_right(1);
            }
        }
    }

    /// A request was sent to this target of its plan. Returns the forwarder that the target has replaced.
    #[inline]
    pub(crate) fn on_sent(&mut self, plan: &Plan, target: Target, ticket: Ticket) -> Option<PeerId> {
        if target.ask != Ask::Forward || !target.is_failover && self.0.is_empty() {
            return None;
        }
        let replicas = replicas_of(plan, target.datacenter);
        let usual = plan.in_datacenter(target.datacenter).find(|replica| !replica.is_failover);
        let failover = if target.is_failover {
            self.0.insert(replicas, Failover { peer: target.peer, last: ticket })
        } else {
            self.0.remove(&replicas)
        };
        let previous = failover.map(|failover| failover.peer).or(usual.map(|usual| usual.peer));
        previous.filter(|peer| *peer != target.peer)
    }
}

#[cfg(test)]
mod tests {
    use dynomite_ring::ConsistencyLevel::DcOne;

    use crate::coordinator::testing::Dialogue;

    #[test]
    fn the_usual_forwarder_returns_only_when_its_replacement_has_answered_all_writes() {
        let mut client = Dialogue::new("a/r1:0 b/x:0 b/y:0", DcOne);
        let usual = client.ask("set k v");
        client.recorder.down = vec![1];
        let replaced = client.ask("set k v");
        assert_ne!(replaced, usual);
        client.recorder.down.clear();
        assert_eq!(client.ask("set k v"), replaced);
        client.answer(3, "+OK");
        assert_eq!(client.ask("set k v"), replaced);
        for leg in [4, 5, 6, 7] {
            client.answer(leg, "+OK");
        }
        assert_eq!(client.ask("set k v"), usual);
    }
}
