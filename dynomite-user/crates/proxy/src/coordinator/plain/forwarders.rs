//! Keeps the order of writes on their way to another datacenter, or notices that a later one may have overtaken them.
//! Owns: which node forwards the writes of each range there, and when that has changed.
//!
//! One node of the other datacenter, the forwarder, gets a write and sends it to the replicas there. Writes keep their order only while
//! they have the same forwarder. F is the usual one, G that of another rack:
//!
//! | | here | there |
//! |---|---|---|
//! | F is away, so `SET k 1` is sent to G. That link is slow | 1 | |
//! | F is back, and forwards `SET k 2` | 2 | 2 |
//! | G forwards `SET k 1`. No write has failed | 2 | **1** |
//!
//! So G stays the forwarder until it has answered all its writes. If a forwarder fails while it has a write, it is replaced at
//! once. The replicas there then get a hint for that write, and copy its keys (`healing`).

use std::collections::HashMap;

use dynomite_base::{Moment, Stat};
use dynomite_ring::PeerId;
use smallvec::SmallVec;

use crate::coordinator::context::Context;
use crate::coordinator::effects::{Ask, Effects};
use crate::coordinator::plan::route::{Plan, Target, TargetRole};
use crate::coordinator::run::in_flight::Ticket;

/// The replicas of a range in another datacenter, sorted.
type Replicas = SmallVec<[PeerId; 4]>;

#[derive(Default)]
pub(crate) struct Forwarders {
    /// The forwarder for these replicas, unless it is the usual one.
    failovers: HashMap<Replicas, Failover>,
    replaced_at: HashMap<PeerId, Moment>,
}

struct Failover {
    peer: PeerId,
    /// The last write that the peer was sent, until it has answered that one.
    unanswered: Option<Ticket>,
}

fn replicas_of(plan: &Plan, datacenter: u8) -> Replicas {
    let mut replicas: Replicas = plan.in_datacenter(datacenter).map(|replica| replica.peer).collect();
    replicas.sort_unstable();
    replicas
}

impl Forwarders {
    /// Puts each healthy forwarder that still has writes before the one that the plan has chosen.
    #[inline]
    pub(crate) fn keep_busy(&self, plan: &mut Plan, health: &dyn Fn(PeerId) -> bool) {
        if self.failovers.is_empty() {
            return;
        }
        for chosen in 0..plan.targets.len() {
            let Target { ask: Ask::Forward, role: TargetRole::Copy, datacenter, .. } = plan.targets[chosen] else {
                continue;
            };
            if let Some(Failover { peer, unanswered: Some(_) }) = self.failovers.get(&replicas_of(plan, datacenter))
                && health(*peer)
                && let Some(busy) = plan.targets.iter().position(|target| target.peer == *peer)
            {
                plan.targets[chosen].role = TargetRole::Standby;
                plan.targets[busy].role = TargetRole::Copy;
                plan.targets[chosen..=busy].rotate_right(1);
            }
        }
    }

    /// A request was sent to this target of its plan.
    #[inline]
    pub(crate) fn on_sent(&mut self, plan: &Plan, target: Target, ticket: Ticket, now: Moment) {
        if target.ask != Ask::Forward || !target.is_failover && self.failovers.is_empty() {
            return;
        }
        let replicas = replicas_of(plan, target.datacenter);
        let usual = plan.in_datacenter(target.datacenter).find(|replica| !replica.is_failover);
        let failover = match target.is_failover {
            true => self.failovers.insert(replicas, Failover { peer: target.peer, unanswered: Some(ticket) }),
            false => self.failovers.remove(&replicas),
        };
        let previous = failover.map(|failover| failover.peer).or(usual.map(|usual| usual.peer));
        if let Some(previous) = previous.filter(|peer| *peer != target.peer) {
            self.replaced_at.insert(previous, now);
        }
    }

    /// The target with this number has answered a write that began at `started`.
    #[inline]
    pub fn on_reply(
        &mut self,
        (plan, frame): (&Plan, &[u8]),
        (ticket, number): (Ticket, u8),
        started: Moment,
        cx: &mut Context<'_, impl Effects>,
    ) {
        let Some(target) = plan.targets.get(usize::from(number)).filter(|one| one.ask == Ask::Forward) else { return };
        if target.is_failover
            && let Some(failover) = self.failovers.get_mut(&replicas_of(plan, target.datacenter))
            && failover.unanswered == Some(ticket)
        {
            failover.unanswered = None;
        }
        if self.replaced_at.get(&target.peer).is_some_and(|at| *at >= started) {
            cx.stats.bump(Stat::orders_in_doubt);
            plan.in_datacenter(target.datacenter).for_each(|replica| cx.effects.in_doubt(replica.peer, frame));
        }
    }
}

#[cfg(test)]
mod tests {
    use dynomite_ring::ConsistencyLevel::DcOne;

    use crate::coordinator::testing::Dialogue;

    #[test]
    fn a_write_gets_hints_if_its_forwarder_is_replaced_before_it_answers() {
        let mut client = Dialogue::new("a/r1:0 b/x:0 b/y:0", DcOne);
        // Each write is answered after the next one was sent.
        let steps = [(false, 0), (false, 0), (true, 2), (true, 0), (false, 0), (false, 0)];
        for (step, (is_away, hints)) in steps.into_iter().enumerate() {
            client.at(step as u64);
            client.recorder.down = if is_away { vec![1] } else { Vec::new() };
            client.ask("set k v");
            client.answer(2 * step, "+OK");
            if step > 0 {
                client.answer(2 * step - 1, "+OK");
            }
            let counted = std::mem::take(&mut client.recorder.counted);
            assert_eq!(counted.iter().filter(|line| line.ends_with("in doubt")).count(), hints, "step {step}");
        }
    }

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
        for leg in [5, 7] {
            client.answer(leg, "+OK");
        }
        assert_eq!(client.ask("set k v"), usual);
    }
}
