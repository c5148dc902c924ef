//! Notices writes that a later one may have overtaken on their way to another datacenter.
//! Owns: when the nodes that forward writes there were replaced.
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
//! So G stays the forwarder until it has answered all its writes (`plan::failovers`). A forwarder that fails is replaced
//! at once. The replicas there then get a hint for each of its writes, and copy those keys (`healing`).

use std::collections::HashMap;

use dynomite_base::{Moment, Stat};
use dynomite_ring::PeerId;

use crate::coordinator::context::Context;
use crate::coordinator::effects::{Ask, Effects};
use crate::coordinator::plan::failovers::Failovers;
use crate::coordinator::plan::route::{Plan, Target};
use crate::coordinator::run::fan_out::FanOut;
use crate::coordinator::run::in_flight::Ticket;

#[derive(Default)]
pub(crate) struct Forwarders {
    pub failovers: Failovers,
    replaced_at: HashMap<PeerId, Moment>,
}

impl Forwarders {
    /// A request was sent to this target of its plan.
    #[inline]
    pub(crate) fn on_sent(&mut self, plan: &Plan, target: Target, ticket: Ticket, now: Moment) {
        if let Some(previous) = self.failovers.on_sent(plan, target, ticket) {
            self.replaced_at.insert(previous, now);
        }
    }

    /// The target with this number has answered a write that began at `started`.
    #[inline]
    pub fn on_reply(
        &self,
        (plan, frame): (&Plan, &[u8]),
        number: u8,
        started: Moment,
        cx: &mut Context<'_, impl Effects>,
    ) {
        if let Some(target) = plan.targets.get(usize::from(number))
            && target.ask == Ask::Forward
            && self.replaced_at.get(&target.peer).is_some_and(|at| *at >= started)
        {
            cx.stats.bump(Stat::orders_in_doubt);
            plan.in_datacenter(target.datacenter).for_each(|replica| cx.effects.in_doubt(replica.peer, frame));
        }
    }
}

/// A write has failed, so its client may write again through another node. A forwarder replies before all replicas of its
/// datacenter have, and does not withdraw the write from the others. They may get it after the next one.
pub(crate) fn on_failed_write(fan: &FanOut, cx: &mut Context<'_, impl Effects>) {
    let (plan, frame) = fan.written();
    // The datacenter of a forwarder that has not replied has its hints already.
    for forwarder in fan.gather.replied().filter(|target| target.ask == Ask::Forward) {
        let others = || plan.in_datacenter(forwarder.datacenter).filter(|replica| replica.peer != forwarder.peer);
        cx.stats.add(Stat::orders_in_doubt, others().next().is_some().into());
        for replica in others() {
            cx.effects.in_doubt(replica.peer, frame);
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
}
