//! The two hooks of read repair. `prepare_repair` returns `None` while it is off, and `observe` is called only for requests for which it
//! returned a script.

use dynomite_base::Stat;
use dynomite_protocol::resp::repair::{Rewrite, TimedValue};
use dynomite_protocol::{Fault, Kind, Protocol, Reply, Request, write_error};
use dynomite_ring::ConsistencyLevel;
use smallvec::SmallVec;

use super::{Repair, ScriptCall, TRIES_MAX, Tokens};
use crate::coordinator::Coordinator;
use crate::coordinator::context::Context;
use crate::coordinator::effects::Effects;
use crate::coordinator::plan::route;
use crate::coordinator::run::fan_out::FanOut;
use crate::coordinator::run::gather::Outcome;
use crate::coordinator::run::in_flight::Ticket;
use crate::coordinator::run::{Delivery, Flight, ReplyTo, RequestState, Step, Work};

/// An event of a request that has a script.
pub(crate) enum RepairEvent<'a, 'r> {
    /// The script is about to be sent in place of the request.
    Opened(&'a Repair),
    /// The request itself was sent. The script follows it, and only records the time.
    SentUnchanged {
        repair: Box<Repair>,
        plan: &'a route::Plan,
        lane: u32,
    },
    Reply {
        ticket: Ticket,
        number: u8,
        reply: Reply<'r>,
    },
    /// The request is decided, or a straggler has replied.
    Outcome {
        ticket: Ticket,
        outcome: Outcome,
        current: Option<Reply<'r>>,
    },
    Closed(Box<Repair>, &'a FanOut),
}

impl Coordinator {
    /// The first hook: returns the script for a request, if read repair is on and the key has several replicas.
    /// `form` says which script a request gets.
    pub(crate) fn prepare_repair(
        &mut self,
        form: fn(&Request<'_>) -> Option<Rewrite>,
        request: &Request<'_>,
        plan: &route::Plan,
        level: ConsistencyLevel,
        effects: &impl Effects,
    ) -> Option<Box<Repair>> {
        if !self.control.switches.repairs_reads() || plan.targets.len() < 2 {
            return None;
        }
        let rewrite = form(request)?;
        // A single answer cannot be compared.
        if rewrite.is_read() && level == ConsistencyLevel::DcOne {
            return None;
        }
        let clock = effects.epoch_micros() / 1000;
        let settings = &self.settings;
        let token = |key| settings.token(key).0;
        let tokens: Tokens = request.keys().map(token).collect();
        let time = if rewrite.is_read() { clock } else { self.flight.repair_state.times.next(&tokens, clock) };
        let call = rewrite.call(request, time, self.buffers.empty());
        Some(Box::new(Repair {
            rewrite,
            script_call: ScriptCall::new(call),
            tokens,
            first: time,
            tries: 1,
            is_recheck: false,
            repaired: SmallVec::new(),
        }))
    }
}

impl Flight {
    /// The second hook. Only a reply or an outcome can lead to an answer.
    pub fn observe<'r>(&mut self, event: RepairEvent<'_, 'r>, cx: &mut Context<'_, impl Effects>) -> Step<'r> {
        match event {
            RepairEvent::Opened(repair) if repair.rewrite.is_read() => {}
            RepairEvent::Opened(repair) => self.repair_state.writing.begin(repair),
            RepairEvent::SentUnchanged { repair, plan, lane } => self.record_times(*repair, plan, lane, cx),
            RepairEvent::Reply { ticket, number, reply } => {
                return self.on_script_reply(ticket, number, reply, cx).unwrap_or(Step::Waiting);
            }
            RepairEvent::Outcome { ticket, outcome, current } => {
                let step = match outcome {
                    Outcome::Won { agreed, .. } => self
                        .retry_overtaken(ticket, outcome, current, cx)
                        .or_else(|| self.answer_newest(ticket, agreed, current, cx)),
                    Outcome::Lost => {
                        self.retry_overtaken(ticket, outcome, current, cx).or_else(|| Some(self.lose(ticket, cx)))
                    }
                    _ => None,
                };
                self.repair_replicas(ticket, cx);
                return step.unwrap_or(Step::Waiting);
            }
            RepairEvent::Closed(repair, fan) => {
                self.end_rewritten(&repair, fan, cx);
                cx.buffers.keep(repair.script_call.call.into_buffer());
            }
        }
        Step::Waiting
    }

    /// Counts a reply, or sends the text of the script to a replica that does not have it.
    fn on_script_reply<'r>(
        &mut self,
        ticket: Ticket,
        number: u8,
        reply: Reply<'r>,
        cx: &mut Context<'_, impl Effects>,
    ) -> Option<Step<'r>> {
        let RequestState { work: Work::FanOut(fan), kind, .. } = self.tickets.get_mut(ticket)? else { return None };
        let fan = &mut **fan;
        let (outcome, current) = if let Some(target) = fan.gather.plan().targets.get(usize::from(number))
            && fan.repair.as_mut()?.needs_script_text(number, *target, reply, &mut self.repair_state.known)
        {
            (self.ask(ticket, number, cx).err()?, None)
        } else if *kind == Kind::Write
            && let Some(outcome) = fan.on_write_answered(number, reply, cx)
        {
            (outcome, None)
        } else {
            let (outcome, reply) = Repair::on_reply(fan, number, reply, &self.repair_state);
            (outcome, Some(reply))
        };
        Some(self.on_outcome(ticket, outcome, current, cx))
    }

    /// Answers with the newest reply, without its time.
    fn answer_newest(
        &mut self,
        ticket: Ticket,
        agreed: bool,
        current: Option<Reply<'_>>,
        cx: &mut Context<'_, impl Effects>,
    ) -> Option<Step<'static>> {
        let entry = self.tickets.get_mut(ticket)?;
        let is_write = entry.kind == Kind::Write;
        let (delivery, fan) = entry.count_win(agreed, cx)?;
        let repair = fan.repair.as_ref()?;
        if is_write {
            self.repair_state.writing.delivered(repair);
        }
        let reply = fan.gather.winner().or(current)?;
        let mut scratch = cx.buffers.empty();
        let frame = cx.buffers.copy_of(repair.plain(repair.newest(&fan.gather, reply), &mut scratch));
        cx.buffers.keep(scratch);
        Some(Step::Answer { delivery, frame: frame.into(), is_error: reply.is_error })
    }

    /// Repeats a write with a later time if replicas skipped it; otherwise returns `None`. Of a read, only the times are
    /// remembered.
    fn retry_overtaken(
        &mut self,
        ticket: Ticket,
        outcome: Outcome,
        current: Option<Reply<'_>>,
        cx: &mut Context<'_, impl Effects>,
    ) -> Option<Step<'static>> {
        let entry = self.tickets.get_mut(ticket)?;
        let Work::FanOut(fan) = &mut entry.work else { return None };
        let fan = &mut **fan;
        let Some(repair) = &mut fan.repair else { return None };
        let clock = cx.effects.epoch_micros() / 1000;
        let winner = fan.gather.winner().or(current).map(|reply| reply.frame);
        let answers = || fan.gather.answers().map(|(_, reply)| reply.frame).chain(winner);
        if repair.rewrite.is_read() {
            let times = answers().filter_map(|frame| Some(TimedValue::of(frame)?.time));
            // Our next write will be later than these anyway.
            if let Some(time) = times.max().filter(|time| *time >= clock) {
                self.repair_state.times.see(&repair.tokens, time);
            }
            return None;
        }
        let late = |frame| repair.rewrite.too_late(frame);
        let passed_by = self.repair_state.writing.passed_by(repair);
        let newer = answers().filter_map(late).chain(passed_by).max()?;
        self.repair_state.times.see(&repair.tokens, newer);
        let is_agreed = matches!(outcome, Outcome::Won { agreed: true, .. });
        let is_done = is_agreed && passed_by.is_none() && winner.is_some_and(|frame| late(frame).is_none());
        if is_done || !entry.reply_to.is_awaited() {
            return None;
        }
        let reply_to = std::mem::replace(&mut entry.reply_to, ReplyTo::Nobody);
        let (delivery, kind) = (Delivery { reply_to, transform: entry.transform, started: entry.started }, entry.kind);
        if repair.tries == TRIES_MAX || !self.repair_state.writing.may_come_again(repair) {
            let mut error = cx.buffers.empty();
            write_error(Protocol::Resp, &format!("{}: newer writes of the key", Fault::NoQuorum.text()), &mut error);
            cx.stats.bump(Stat::quorum_lost);
            cx.stats.bump(Stat::forward_error);
            return Some(Step::Answer { delivery, frame: error.into(), is_error: true });
        }
        let mut call = repair.script_call.call.clone();
        call.set_time(self.repair_state.times.next(&repair.tokens, clock).max(newer + 1));
        let again = Repair {
            rewrite: repair.rewrite,
            script_call: ScriptCall::new(call),
            tokens: repair.tokens.clone(),
            first: repair.first,
            tries: repair.tries + 1,
            is_recheck: false,
            repaired: SmallVec::new(),
        };
        let fan = fan.again(again, cx.buffers.empty());
        cx.stats.bump(Stat::write_retries);
        Some(self.open_fan(fan, delivery, kind, cx))
    }
}
