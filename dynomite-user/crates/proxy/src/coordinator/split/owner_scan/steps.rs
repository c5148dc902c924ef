//! The requests for one share. With the log and a quorum level, the read lies between two barriers.
//!
//! The first barrier brings the owner up to date. A SCAN needs it only at the start of each share, because a SCAN promises
//! only the keys that exist all the time. The second barrier shows whether the read may have seen a void write of a
//! leader. The read is repeated then.

use std::time::Duration;

use dynomite_base::Moment;
use dynomite_log::call::Barrier;
use dynomite_protocol::{Fault, Protocol, Reply, Request};
use dynomite_ring::ConsistencyLevel;

use super::scan_mut;
use crate::coordinator::Coordinator;
use crate::coordinator::effects::{ClientId, Effects};
use crate::coordinator::plan::route;
use crate::coordinator::run::ReplyTo;
use crate::coordinator::run::in_flight::Ticket;
use crate::coordinator::split::fragments::{Join, fragments_mut};

/// The reply that a share waits for. The moment is that of its read.
#[derive(Clone, Copy)]
pub(super) enum Step {
    Opening,
    Reading(Moment),
    Closing(Moment),
}

/// Returns the time in a barrier's reply. `None`: the reply is an error.
fn untainted_for(reply: &Reply<'_>) -> Option<Duration> {
    let digits = str::from_utf8(reply.frame.strip_prefix(b":")?).ok()?;
    digits.trim_end().parse().ok().map(Duration::from_micros)
}

impl Coordinator {
    pub(super) fn begin_share(&mut self, parent: Ticket, number: u32, now: Moment, effects: &mut impl Effects) {
        let Some(scan) = scan_mut(&mut self.flight.tickets, parent) else { return };
        let is_start = scan.cursor().is_none_or(|cursor| cursor.inner == 0);
        let step = if scan.needs_barriers && is_start && self.has_log() { Step::Opening } else { Step::Reading(now) };
        self.take_step(parent, number, step, now, effects);
    }

    fn take_step(&mut self, parent: Ticket, number: u32, step: Step, now: Moment, effects: &mut impl Effects) {
        let Some(scan) = scan_mut(&mut self.flight.tickets, parent) else { return };
        let Some(fragment) = number.checked_sub(scan.first).map(|fragment| fragment as usize) else { return };
        let Some(target) = scan.target(fragment) else { return };
        scan.shares[fragment].step = step;
        let client = ClientId(scan.lane);
        if let Step::Opening | Step::Closing(_) = step {
            // A long read makes its owner unable for a moment, and would do the same to the next one.
            let barrier = Barrier { peer: target.peer, is_patient: matches!(step, Step::Closing(_)) };
            return self.log_barrier(client, barrier, ReplyTo::Fragment { parent, number }, now);
        }
        let (whole, cursor) = (scan.frame.clone(), scan.cursor());
        let request = Request {
            frame: &whole,
            verbatim: true,
            command: scan.command,
            args: scan.args,
            key: None,
            quiet: false,
            protocol: Protocol::Resp,
        };
        let context = self.fragment_context(Some(parent), number as usize, client, ConsistencyLevel::DcOne);
        let plan = route::Plan::of(target);
        let Some(cursor) = cursor else { return self.dispatch(&request, plan, context, now, effects) };
        let mut frame = self.buffers.empty();
        cursor.frame(&request, &mut frame);
        self.dispatch(&Request { frame: &frame, ..request }, plan, context, now, effects);
        self.buffers.keep(frame);
    }

    pub(in crate::coordinator::split) fn on_share_reply(
        &mut self,
        parent: Ticket,
        number: u32,
        reply: Reply<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let has_log = self.has_log();
        let Some(fragments) = fragments_mut(&mut self.flight.tickets, parent) else { return };
        let Join::OwnerScan(scan) = &fragments.join else { return };
        let Some(fragment) = number.checked_sub(scan.first).map(|fragment| fragment as usize) else { return };
        if let Some(fault) = Fault::of_reply(&reply) {
            return self.continue_scan(parent, number, (fault, reply), now, effects);
        }
        let (Some(share), Some(slot)) = (scan.shares.get(fragment), fragments.replies.get_mut(fragment)) else {
            return;
        };
        let next = match (share.step, untainted_for(&reply)) {
            (Step::Closing(read_at), Some(time)) if time >= now.since(read_at) => None,
            (Step::Opening | Step::Closing(_), Some(_)) => Some(Step::Reading(now)),
            (step, _) => {
                *slot = self.buffers.copy_of(reply.frame);
                scan.drop_foreign_keys(fragment, slot, |key| self.settings.token(key));
                let needs_barrier = scan.needs_barriers && has_log && !reply.is_error;
                if let (Step::Reading(at), true) = (step, needs_barrier) { Some(Step::Closing(at)) } else { None }
            }
        };
        match next {
            Some(step) => self.take_step(parent, number, step, now, effects),
            None => self.count_fragment(parent, now, effects),
        }
    }
}
