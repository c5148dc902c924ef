//! Passes the replies and failures of a fan-out to `gather`, and acts on the outcome: asks a standby, answers, or waits.

use dynomite_base::Stat;
use dynomite_protocol::{Fault, Kind, Reply, write_error};
use dynomite_state::{REPLY_REFUSED, UNIT_BYTES};

use crate::coordinator::clients::client_mut;
use crate::coordinator::context::Context;
use crate::coordinator::effects::Effects;
use crate::coordinator::plain::forwarders;
use crate::coordinator::plan::route::{self, TargetRole};
use crate::coordinator::plan::suspects::Standing;
use crate::coordinator::run::fan_out::FanOut;
use crate::coordinator::run::gather::{Outcome, WinningReply};
use crate::coordinator::run::in_flight::Ticket;
use crate::coordinator::run::{Delivery, Flight, ReplyTo, RequestState, Step, Work};

impl Flight {
    /// Handles the reply of the target with this number.
    pub fn on_reply<'a>(
        &mut self,
        ticket: Ticket,
        number: u8,
        reply: Reply<'a>,
        cx: &mut Context<'_, impl Effects>,
    ) -> Step<'a> {
        let Some(RequestState { work: Work::FanOut(fan), kind, started, .. }) = self.tickets.get_mut(ticket) else {
            return Step::Waiting;
        };
        let reply = fan.unwrap_reply(number, reply);
        // The nearest replica may answer all reads before the next one answers the first.
        let is_long_vote = reply.frame.len() >= UNIT_BYTES && fan.gather.plan().need != route::Need::One;
        if is_long_vote && *kind == Kind::Read && fan.held.is_none() {
            fan.held = cx.control.memory.hold_vote(reply.frame.len(), cx.settings.vote_bytes_max);
            if fan.held.is_none() {
                return self.refuse_reply(ticket, reply.frame.len(), cx);
            }
        }
        let unanswering = fan.unanswering(number, reply);
        let step = if *kind == Kind::Write
            && let Some(outcome) = fan.on_write_answered(number, reply, cx)
        {
            self.on_outcome(ticket, outcome, None, cx)
        } else {
            self.forwarders.on_reply(fan.written(), number, *started, cx);
            let outcome = fan.gather.on_reply(number, reply);
            self.on_outcome(ticket, outcome, Some(reply), cx)
        };
        if let Some(peer) = unanswering {
            self.suspect(peer, Standing::Stalled, cx);
        }
        step
    }

    /// Handles a target that will not reply.
    pub fn on_lost(
        &mut self,
        ticket: Ticket,
        number: u8,
        fault: Fault,
        cx: &mut Context<'_, impl Effects>,
    ) -> Step<'static> {
        let Some((fan, kind)) = self.fan(ticket) else { return Step::Waiting };
        let outcome = fan.on_fault(number, fault, kind, cx.stats, cx.effects);
        self.on_outcome(ticket, outcome, None, cx)
    }

    /// Acts on an outcome. `current` is the reply that caused it.
    pub(crate) fn on_outcome<'a>(
        &mut self,
        ticket: Ticket,
        mut outcome: Outcome,
        current: Option<Reply<'a>>,
        cx: &mut Context<'_, impl Effects>,
    ) -> Step<'a> {
        while let Outcome::Ask(number) = outcome {
            outcome = self.ask_standby(ticket, number, cx);
        }
        match outcome {
            Outcome::Pending => return Step::Waiting,
            Outcome::Straggler { differs } => {
                cx.stats.bump(Stat::stragglers);
                if differs {
                    cx.stats.bump(Stat::quorum_mismatches);
                }
            }
            _ => {}
        }
        if self.fan(ticket).is_none() {
            return Step::Waiting;
        }
        let step = match outcome {
            Outcome::Won { answer, agreed } => self.win(ticket, answer, agreed, current, cx).unwrap_or(Step::Waiting),
            Outcome::Lost => self.repeat(ticket, cx).unwrap_or_else(|| self.lose(ticket, cx)),
            _ => Step::Waiting,
        };
        if self.fan(ticket).is_some_and(|(fan, _)| !fan.gather.is_waiting()) {
            self.drop_fan(ticket, cx);
        } else {
            self.track_lag(ticket, cx);
        }
        step
    }

    fn ask_standby(&mut self, ticket: Ticket, number: u8, cx: &mut Context<'_, impl Effects>) -> Outcome {
        if let Err(outcome) = self.ask(ticket, number, cx) {
            return outcome;
        }
        let Some((fan, _)) = self.fan(ticket) else { return Outcome::Pending };
        let plan = fan.gather.plan();
        let target = plan.targets[usize::from(number)];
        match plan.role_of(usize::from(number)) {
            TargetRole::Copy => cx.stats.add(Stat::remote_peer_failover_requests, target.is_failover.into()),
            _ if target.datacenter != 0 => {
                cx.stats.bump(Stat::reads_failed_over);
                cx.stats.bump(Stat::reads_failed_over_dc);
            }
            _ if plan.need != route::Need::One => cx.stats.bump(Stat::quorum_reads_widened),
            _ => cx.stats.bump(Stat::reads_failed_over),
        }
        fan.gather.continue_asking()
    }

    fn win<'a>(
        &mut self,
        ticket: Ticket,
        winner: WinningReply,
        agreed: bool,
        current: Option<Reply<'a>>,
        cx: &mut Context<'_, impl Effects>,
    ) -> Option<Step<'a>> {
        let (delivery, fan) = self.tickets.get_mut(ticket)?.count_win(agreed, cx)?;
        if let (WinningReply::Current, Some(Reply { frame, is_error })) = (winner, current) {
            return Some(Step::Answer { delivery, frame: frame.into(), is_error });
        }
        // The reply is stored in `gather`, and the ticket may be closed before it is delivered.
        let Reply { frame, is_error } = fan.gather.winner().or(current)?;
        Some(Step::Answer { delivery, frame: cx.buffers.copy_of(frame).into(), is_error })
    }

    /// Answers with an error that says why the consistency level was not met.
    fn lose(&mut self, ticket: Ticket, cx: &mut Context<'_, impl Effects>) -> Step<'static> {
        let Some(entry) = self.tickets.get_mut(ticket) else { return Step::Waiting };
        let Work::FanOut(fan) = &entry.work else { return Step::Waiting };
        if entry.kind == Kind::Write {
            forwarders::on_failed_write(fan, cx);
        }
        let mut error = cx.buffers.empty();
        fan.gather.explain(fan.level, cx.topology, cx.settings.protocol, &mut error);
        cx.stats.bump(Stat::quorum_lost);
        cx.stats.bump(Stat::forward_error);
        Step::Answer { delivery: entry.take_delivery(), frame: error.into(), is_error: true }
    }

    /// Ends a read for whose reply the node has no room.
    #[cold]
    fn refuse_reply(&mut self, ticket: Ticket, bytes: usize, cx: &mut Context<'_, impl Effects>) -> Step<'static> {
        let Some(delivery) = self.tickets.get_mut(ticket).map(RequestState::take_delivery) else {
            return Step::Waiting;
        };
        self.drop_fan(ticket, cx);
        // The client would otherwise repeat its read without waiting for a turn.
        if let ReplyTo::Client(position) = delivery.reply_to
            && let Some(client) = client_mut(cx.clients, position.client)
        {
            client.reply_queue.window.on_replies(1, bytes);
        }
        let mut error = cx.buffers.empty();
        write_error(cx.settings.protocol, REPLY_REFUSED, &mut error);
        cx.stats.add(Stat::client_memory_errors, delivery.reply_to.is_awaited().into());
        Step::Answer { delivery, frame: error.into(), is_error: true }
    }

    /// Closes the ticket. Later replies are dropped.
    pub(crate) fn drop_fan(&mut self, ticket: Ticket, cx: &mut Context<'_, impl Effects>) {
        let Some(RequestState { work: Work::FanOut(mut fan), .. }) = self.tickets.close(ticket) else { return };
        self.send_again_later(std::mem::take(&mut fan.finds), &fan.frame, fan.lane, cx);
        cx.buffers.keep(fan.gather.take_buffer());
        cx.buffers.keep(std::mem::take(&mut fan.frame));
        self.spare_fans.keep(fan);
    }
}

impl RequestState {
    /// Counts a fan-out that has met its consistency level, and takes its receiver.
    fn count_win(&mut self, agreed: bool, cx: &Context<'_, impl Effects>) -> Option<(Delivery, &FanOut)> {
        let delivery = self.take_delivery();
        let Work::FanOut(fan) = &mut self.work else { return None };
        if agreed {
            cx.stats.add(Stat::quorum_agreed, u64::from(fan.gather.plan().need != route::Need::One));
        } else {
            cx.stats.bump(Stat::quorum_mismatches);
            cx.stats.bump(match self.kind {
                Kind::Read => Stat::client_non_quorum_r_responses,
                Kind::Write => Stat::client_non_quorum_w_responses,
            });
        }
        fan.answered = Some(cx.now);
        Some((delivery, fan))
    }
}

#[cfg(test)]
mod tests {
    use dynomite_ring::ConsistencyLevel;

    use super::*;
    use crate::coordinator::testing::Dialogue;

    #[test]
    fn long_replies_that_wait_for_a_quorum_stay_within_their_share() {
        let mut node = Dialogue::new("a/r1:0 a/r2:0", ConsistencyLevel::DcQuorum);
        node.coordinator.settings.vote_bytes_max = UNIT_BYTES;
        let long = format!("+{}", "v".repeat(UNIT_BYTES));
        for _ in 0..3 {
            node.ask("get k");
        }
        let replies = [&long[..], &long, "+short"];
        for (request, reply) in replies.iter().enumerate() {
            node.answer(2 * request, reply);
        }
        assert_eq!(node.coordinator.control.memory.vote_bytes.get(), long.len() + 2);
        let answers: String = (0..3).map(|request| node.answer(2 * request + 1, replies[request])).collect();
        assert_eq!([&long[..], REPLY_REFUSED, "+short"].map(|reply| answers.matches(reply).count()), [1; 3]);
        assert_eq!(node.coordinator.control.memory.vote_bytes.get(), 0);
    }
}
