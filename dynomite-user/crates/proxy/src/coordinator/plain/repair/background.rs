//! Requests that read repair sends on its own account: repairs, second reads, and records of times. They have tickets of their own.

use std::time::Duration;

use dynomite_base::Stat;
use dynomite_protocol::resp::repair::{self as wire, Call, TimedValue};
use dynomite_protocol::{Expect, Kind, Reply};
use dynomite_ring::PeerId;
use smallvec::SmallVec;

use super::compare::{Lagging, StaleReplicas, behind};
use super::{BACKGROUND_TASKS_MAX, BackgroundTask, DeferredWork, LATER_MAX, Repair, ScriptCall, TaskPurpose};
use crate::coordinator::context::Context;
use crate::coordinator::effects::{Ask, Effects, Outgoing};
use crate::coordinator::plan::route::{self, TargetRole};
use crate::coordinator::run::deadlines::timeout_for;
use crate::coordinator::run::fan_out::FanOut;
use crate::coordinator::run::in_flight::Ticket;
use crate::coordinator::run::{self, Delivery, Flight, ReplyTo, ReplyTransform, RequestState, Work, dialect_of};

impl Flight {
    /// Records the time of a write that was sent unchanged: directly behind it, on the same targets.
    pub(super) fn record_times(
        &mut self,
        repair: Repair,
        plan: &route::Plan,
        lane: u32,
        cx: &mut Context<'_, impl Effects>,
    ) {
        let asked = plan.targets.iter().filter(|target| target.role != TargetRole::Standby);
        let targets = asked.map(|target| (target.peer, target.ask)).collect();
        self.start_background(
            BackgroundTask {
                script_call: repair.script_call,
                purpose: TaskPurpose::RecordTimes,
                targets,
                lane,
                missing: 0,
            },
            cx,
        );
    }

    /// Sends the newest answer to the replicas that are behind.
    pub(super) fn repair_replicas(&mut self, ticket: Ticket, cx: &mut Context<'_, impl Effects>) {
        let Some((fan, _)) = self.fan(ticket) else { return };
        match needed_repair(fan) {
            Some(NeededRepair::Repair(background)) => self.start_background(background, cx),
            Some(NeededRepair::Recheck(recheck)) => {
                self.repair_state.recheck_later(cx.now + settled_after(cx), recheck);
            }
            None => {}
        }
    }

    /// Every replica has replied or failed. The record of a removal is deleted later if no replica needs it any more.
    ///
    /// A replica without a record is assumed to have missed the write, and gets the value from others. So the record
    /// must exist as long as any replica may still have the value: all of them must have confirmed the removal.
    ///
    /// A datacenter that gets only a copy keeps its records for a day, so this one does, too. Otherwise it would acknowledge a write
    /// of a node whose clock is behind, which that datacenter skips, and the removal would come back from there.
    pub(super) fn end_rewritten(&mut self, repair: &Repair, fan: &FanOut, cx: &mut Context<'_, impl Effects>) {
        if !repair.rewrite.is_read() {
            self.repair_state.writing.end(repair);
            debug_assert!(
                !self.tickets.is_empty() || self.repair_state.writing.keys.is_empty(),
                "a write is pending without a ticket"
            );
        }
        if !repair.rewrite.is_removal() || self.repair_state.later.len() >= LATER_MAX {
            return;
        }
        let targets = || fan.gather.plan().targets.iter();
        let voters = targets().filter(|target| target.role == TargetRole::Vote);
        let confirmed = fan.gather.answers().filter(|(_, reply)| repair.is_confirmed_by(reply)).count();
        if confirmed < voters.clone().count() || targets().any(|target| target.role == TargetRole::Copy) {
            return;
        }
        let script_call = ScriptCall::new(repair.script_call.call.cleanup());
        let targets = voters.map(|target| (target.peer, target.ask)).collect();
        let background =
            BackgroundTask { script_call, purpose: TaskPurpose::RecordTimes, targets, lane: fan.lane, missing: 0 };
        // An older write that arrives after the removal must still find its record.
        self.repair_state.later.push_back((cx.now + settled_after(cx), DeferredWork::Cleanup(background)));
    }

    /// Runs the delayed work that is due.
    pub(crate) fn run_deferred(&mut self, cx: &mut Context<'_, impl Effects>) {
        while self.repair_state.wakes_at().is_some_and(|at| at <= cx.now) {
            match self.repair_state.later.pop_front() {
                Some((_, DeferredWork::Cleanup(background))) => self.start_background(background, cx),
                Some((_, DeferredWork::Recheck(recheck))) => {
                    if let Some(token) = recheck.repair.as_ref().and_then(|repair| repair.tokens.first()) {
                        self.repair_state.rechecks.remove(token);
                    }
                    let delivery =
                        Delivery { reply_to: ReplyTo::Nobody, transform: ReplyTransform::AsIs, started: cx.now };
                    _ = self.open_fan(*recheck, delivery, Kind::Read, cx);
                }
                None => return,
            }
        }
    }

    fn start_background(&mut self, mut background: BackgroundTask, cx: &mut Context<'_, impl Effects>) {
        if self.repair_state.background_tasks >= BACKGROUND_TASKS_MAX
            && !matches!(background.purpose, TaskPurpose::RecordTimes)
        {
            cx.stats.add(Stat::read_repairs_failed, background.replicas() as u64);
            return;
        }
        background.missing = background.targets.len();
        let is_far = background.targets.iter().any(|(peer, _)| *peer != PeerId::SELF && !cx.topology.is_near(*peer));
        let (class, time_limit) = timeout_for(cx.settings, cx.control, Kind::Write, is_far, true);
        let count = background.targets.len();
        let entry = RequestState {
            reply_to: ReplyTo::Nobody,
            transform: ReplyTransform::AsIs,
            kind: Kind::Write,
            started: cx.now,
            work: Work::Background(Box::new(background)),
        };
        let ticket = self.tickets.open(entry, class, cx.now + time_limit);
        self.repair_state.background_tasks += 1;
        for number in 0..count {
            self.send_background(ticket, number as u8, cx);
        }
    }

    fn send_background(&mut self, ticket: Ticket, number: u8, cx: &mut Context<'_, impl Effects>) {
        let Some(RequestState { work: Work::Background(background), .. }) = self.tickets.get_mut(ticket) else {
            return;
        };
        let Some((peer, ask)) = background.targets.get(usize::from(number)).copied() else { return };
        let dialect = dialect_of(peer, background.lane, cx.effects);
        let is_write = !matches!(background.purpose, TaskPurpose::Fetch { .. });
        let lane = background.lane;
        let frame = background.script_call.frame(number, peer, dialect, ask, &self.repair_state.known);
        let outgoing = Outgoing { leg: ticket.leg(number), frame, expect: Expect::Resp, is_write, has_copies: false };
        if run::send(&mut self.local_datastore, (peer, ask), lane, outgoing, cx.effects).is_err() {
            self.on_background(ticket, number, None, cx);
        }
    }

    /// Handles the reply to a background request; `None` if there will be none.
    pub(crate) fn on_background(
        &mut self,
        ticket: Ticket,
        number: u8,
        reply: Option<Reply<'_>>,
        cx: &mut Context<'_, impl Effects>,
    ) {
        let Some(RequestState { work: Work::Background(background), .. }) = self.tickets.get_mut(ticket) else {
            return;
        };
        if let (Some(reply), Some((peer, Ask::Execute))) = (reply, background.targets.get(usize::from(number)).copied())
            && background.script_call.needs_script_text(number, peer, reply, &mut self.repair_state.known)
        {
            return self.send_background(ticket, number, cx);
        }
        background.missing = background.missing.saturating_sub(1);
        let good = reply.filter(|reply| !reply.is_error);
        match &mut background.purpose {
            TaskPurpose::RecordTimes => {}
            TaskPurpose::Repair => match good {
                // The replica has a newer value by now.
                Some(reply) if wire::too_late(reply.frame).is_some() => {}
                Some(_) => cx.stats.bump(Stat::read_repairs),
                None => cx.stats.bump(Stat::read_repairs_failed),
            },
            TaskPurpose::Fetch { .. } => {
                let lane = background.lane;
                let held = good.and_then(|reply| TimedValue::of(reply.frame));
                // `None` if the key was removed in the meantime.
                let call = held.and_then(|held| background.script_call.call.write_of(&held));
                let Some(TaskPurpose::Fetch { behind, recheck }) = self.end_background(ticket, cx) else { return };
                let settled = u64::try_from(settled_after(cx).as_millis()).unwrap_or(u64::MAX);
                let clock = cx.effects.epoch_micros() / 1000;
                let is_early =
                    |held: TimedValue<'_>| held.changed >= held.time && held.changed.saturating_add(settled) > clock;
                // Clocks differ, so replicas expire a key one after the other. Copied back each time, it would never
                // expire.
                let expires = held.and_then(|held| held.ttl).is_some_and(|ttl| ttl < settled);
                let mut behind = behind;
                behind.retain(|lagging| !(expires && lagging.has_nothing));
                match call {
                    Some(_) if held.is_some_and(is_early) => {
                        self.repair_state.recheck_later(cx.now + settled_after(cx), recheck);
                    }
                    Some(_) if behind.is_empty() => {}
                    Some(call) => self.start_background(BackgroundTask::repair(call, &behind, lane), cx),
                    None if good.is_some() => {}
                    None => cx.stats.add(Stat::read_repairs_failed, behind.len() as u64),
                }
                return;
            }
        }
        if background.missing == 0 {
            self.end_background(ticket, cx);
        }
    }

    /// The deadline of a background request has passed.
    pub(crate) fn on_background_deadline(&mut self, ticket: Ticket, cx: &mut Context<'_, impl Effects>) {
        let Some(RequestState { work: Work::Background(background), .. }) = self.tickets.get_mut(ticket) else {
            return;
        };
        let failed = match &background.purpose {
            TaskPurpose::RecordTimes => 0,
            TaskPurpose::Repair => background.missing,
            TaskPurpose::Fetch { behind, .. } => behind.len(),
        };
        cx.stats.add(Stat::read_repairs_failed, failed as u64);
        self.end_background(ticket, cx);
    }

    fn end_background(&mut self, ticket: Ticket, cx: &mut Context<'_, impl Effects>) -> Option<TaskPurpose> {
        let Some(RequestState { work: Work::Background(background), .. }) = self.tickets.close(ticket) else {
            return None;
        };
        self.repair_state.background_tasks -= 1;
        cx.buffers.keep(background.script_call.call.into_buffer());
        Some(background.purpose)
    }
}

enum NeededRepair {
    Repair(BackgroundTask),
    Recheck(Box<FanOut>),
}

/// Returns what repairs the replicas that are behind, without those that were repaired before.
fn needed_repair(fan: &mut FanOut) -> Option<NeededRepair> {
    let repair = fan.repair.as_mut()?;
    if !repair.rewrite.is_read() {
        return None;
    }
    let StaleReplicas { source, behind, is_tie } = behind(&fan.gather, &mut repair.repaired)?;
    let repair = fan.repair.as_ref()?;
    let again = Repair {
        rewrite: repair.rewrite,
        script_call: ScriptCall::new(repair.script_call.call.clone()),
        tokens: repair.tokens.clone(),
        first: repair.first,
        tries: 1,
        is_recheck: true,
        repaired: SmallVec::new(),
    };
    let recheck = Box::new(fan.again(again, Vec::new()));
    if is_tie && !repair.is_recheck {
        return Some(NeededRepair::Recheck(recheck));
    }
    let script_call = ScriptCall::new(repair.script_call.call.with_more());
    let targets = SmallVec::from([(source, Ask::Execute)]);
    Some(NeededRepair::Repair(BackgroundTask {
        script_call,
        purpose: TaskPurpose::Fetch { behind, recheck },
        targets,
        lane: fan.lane,
        missing: 0,
    }))
}

impl BackgroundTask {
    fn repair(call: Call, behind: &[Lagging], lane: u32) -> BackgroundTask {
        let targets = behind.iter().map(|lagging| (lagging.peer, Ask::Execute)).collect();
        BackgroundTask { script_call: ScriptCall::new(call), purpose: TaskPurpose::Repair, targets, lane, missing: 0 }
    }

    /// The number of replicas to be repaired.
    fn replicas(&self) -> usize {
        match &self.purpose {
            TaskPurpose::Fetch { behind, .. } => behind.len(),
            _ => self.targets.len(),
        }
    }
}

/// Returns the time after which every request under way has arrived or was given up.
fn settled_after(cx: &Context<'_, impl Effects>) -> Duration {
    cx.settings.timeout * u32::from(cx.control.switches.timeout_factor()) + Duration::from_secs(1)
}
