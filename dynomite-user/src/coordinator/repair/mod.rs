//! Read repair. Requests are sent as scripts that also record when a key was written; answers carry that time; replicas
//! with an older answer are sent the newest one.
//! Owns: requests that the node sends on its own account. Knows nothing of: the scripts' text, sockets.
//!
//! - A read returns the newest answer among those that its level needs. Later answers are compared, too. Before a
//!   replica is repaired, the newest replica is asked once more, for the key's remaining time to live.
//! - A value that was made from an earlier one (INCR) is copied only after a delay: the same command may still be on
//!   its way to the other replica, which would execute it on top of the copy. The same holds for different values with
//!   the same time. These keys are read again when every request under way has arrived or was given up.
//! - A replica may skip a write because a later write of this node arrived first. That counts as done: the later one
//!   would have overwritten it.
//! - A write that most replicas skipped, because another node's clock is ahead, is repeated with a later time. Later
//!   writes of the same key that are under way are repeated behind it, to keep their order. If one of them must not be
//!   executed twice, or was acknowledged already, the earlier write fails instead.
//! - The record of a removal is deleted once all replicas have confirmed the removal and no older write can be under way.

mod compare;
mod times;

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use smallvec::SmallVec;

use crate::coordinator::Coordinator;
use crate::coordinator::effects::{Ask, Dialect, Effects, Outgoing};
use crate::coordinator::plan::consistency::ConsistencyLevel;
use crate::coordinator::plan::route::{self, TargetRole};
use crate::coordinator::run::fan_out::{Delivery, FanOut};
use crate::coordinator::run::gather::{Gather, Outcome};
use crate::coordinator::run::in_flight::Ticket;
use crate::coordinator::run::{self, dialect_of};
use crate::coordinator::run::{ReplyTo, ReplyTransform, RequestState, Work};
use crate::moment::Moment;
use crate::protocol::Protocol;
use crate::protocol::commands::Kind;
use crate::protocol::reply::{Expect, Fault, Reply, write_error};
use crate::protocol::request::Request;
use crate::protocol::resp::repair::{self as wire, Call, Rewrite, Script, TimedValue};
use crate::ring::PeerId;
use crate::ring::hash::HashTag;
use crate::stats::Stat;
use compare::{Lagging, StaleReplicas, behind, newest_of_all};
use times::{PendingWrites, Times};

pub(super) use compare::newest;

/// State of a request that is sent as a script; its `FanOut` has the rest.
pub(super) struct Repair {
    pub rewrite: Rewrite,
    script_call: ScriptCall,
    tokens: Tokens,
    /// The time of a write at the first attempt.
    first: u64,
    tries: u8,
    /// The node reads the key again on its own account.
    is_recheck: bool,
    /// Replicas, by their numbers, that were sent the value of this time.
    repaired: SmallVec<[(u8, u64); 4]>,
    /// Other datacenters in which a replica has confirmed this write.
    confirmed_far: usize,
}

/// The tokens of the request's keys. A write of several keys has one time.
type Tokens = SmallVec<[u32; 2]>;

/// A script call, by its digest and with its text.
struct ScriptCall {
    call: Call,
    text: Vec<u8>,
    /// Replicas, by their numbers, that do not have the script.
    unknown_to: SmallVec<[u8; 4]>,
}

/// Attempts for a write that replicas skip because another node's write has a later time.
const TRIES_MAX: u8 = 4;

/// A request that the node sends on its own account. No client waits for it.
pub(super) struct BackgroundTask {
    script_call: ScriptCall,
    purpose: TaskPurpose,
    targets: SmallVec<[(PeerId, Ask); 4]>,
    lane: u32,
    missing: usize,
}

impl BackgroundTask {
    pub fn request(&self) -> &[u8] {
        self.script_call.call.frame()
    }
}

enum TaskPurpose {
    /// Records the time of a write, or deletes the record of a removal. A replica that misses it is found by later reads.
    RecordTimes,
    /// Writes the newest value to its targets.
    Repair,
    /// Reads the newest replica, for the replicas that are behind. If it is too early to copy the value, `recheck` runs
    /// later.
    Fetch { behind: Vec<Lagging>, recheck: Box<FanOut> },
}

/// Repairs under way at one time. Further ones are skipped; the next read finds them again.
const BACKGROUND_TASKS_MAX: usize = 4096;
/// Delayed work: records of removals to delete (beyond this limit the datastores delete them after a day), and keys to
/// read again.
const LATER_MAX: usize = 8192;

#[derive(Default)]
pub(super) struct RepairState {
    pub known: LoadedScripts,
    times: Times,
    writing: PendingWrites,
    /// In the order in which they are due.
    later: VecDeque<(Moment, DeferredWork)>,
    /// Tokens of the keys that will be read again.
    rechecks: BTreeSet<u32>,
    background_tasks: usize,
}

/// Scripts that each datastore has. A script that has not run there yet is sent as text: a request that is refused for an
/// unknown digest would be overtaken by the requests behind it.
#[derive(Default)]
pub(super) struct LoadedScripts {
    /// By peer number: one bit for each script.
    scripts: Vec<u16>,
}

impl LoadedScripts {
    fn has(&self, peer: PeerId, script: Script) -> bool {
        self.scripts.get(peer.0 as usize).is_some_and(|scripts| scripts & (1 << script as u8) != 0)
    }

    fn learn(&mut self, peer: PeerId, script: Script) {
        let index = peer.0 as usize;
        if self.scripts.len() <= index {
            self.scripts.resize(index + 1, 0);
        }
        self.scripts[index] |= 1 << script as u8;
    }

    /// A datastore that lacks one script has lost them all.
    fn forget(&mut self, peer: PeerId) {
        if let Some(scripts) = self.scripts.get_mut(peer.0 as usize) {
            *scripts = 0;
        }
    }
}

enum DeferredWork {
    Cleanup(BackgroundTask),
    Recheck(Box<FanOut>),
}

impl RepairState {
    pub fn wakes_at(&self) -> Option<Moment> {
        self.later.front().map(|(at, _)| *at)
    }

    /// The write was acknowledged to its client.
    pub fn delivered(&mut self, repair: &Repair) {
        self.writing.delivered(repair);
    }

    fn recheck_later(&mut self, at: Moment, recheck: Box<FanOut>) {
        let Some(token) = recheck.repair.as_ref().and_then(|repair| repair.tokens.first().copied()) else { return };
        if self.later.len() < LATER_MAX && self.rechecks.insert(token) {
            self.later.push_back((at, DeferredWork::Recheck(recheck)));
        }
    }
}

impl ScriptCall {
    fn new(call: Call) -> ScriptCall {
        ScriptCall { call, text: Vec::new(), unknown_to: SmallVec::new() }
    }

    /// Returns what target `number` is sent. A peer that forwards the request gets the text: it answers for one
    /// datastore, and another one may lack the script.
    fn frame(&mut self, number: u8, peer: PeerId, dialect: Dialect, ask: Ask, known: &LoadedScripts) -> &[u8] {
        let is_known = known.has(peer, self.call.script) && !self.unknown_to.contains(&number);
        if is_known && dialect == Dialect::Native && ask == Ask::Execute {
            return self.call.frame();
        }
        if self.text.is_empty() {
            self.call.write_text(&mut self.text);
        }
        &self.text
    }

    /// Returns true if the datastore lacks the script and must be sent its text.
    fn needs_script_text(&mut self, number: u8, peer: PeerId, reply: Reply<'_>, known: &mut LoadedScripts) -> bool {
        if !reply.is_error {
            known.learn(peer, self.call.script);
            return false;
        }
        let is_new = wire::is_unknown_script(reply.frame) && !self.unknown_to.contains(&number);
        if is_new {
            known.forget(peer);
            self.unknown_to.push(number);
        }
        is_new
    }
}

impl Repair {
    pub fn frame(&mut self, number: u8, target: route::Target, dialect: Dialect, known: &LoadedScripts) -> &[u8] {
        self.script_call.frame(number, target.peer, dialect, target.ask, known)
    }

    /// Returns the script call without its text. Its keys are those of the request.
    pub fn request(&self) -> &[u8] {
        self.script_call.call.frame()
    }

    pub fn needs_script_text(
        &mut self,
        number: u8,
        target: route::Target,
        reply: Reply<'_>,
        known: &mut LoadedScripts,
    ) -> bool {
        // A peer that forwards the request does not answer for the datastores behind it.
        target.ask == Ask::Execute && self.script_call.needs_script_text(number, target.peer, reply, known)
    }

    /// Handles a target's reply. Returns the reply as it is counted.
    pub fn on_reply<'a>(
        fan: &mut FanOut,
        number: u8,
        reply: Reply<'a>,
        repair_state: &RepairState,
    ) -> (Outcome, Reply<'a>) {
        if let Some(repair) = &mut fan.repair
            && fan.gather.plan().role_of(usize::from(number)) == TargetRole::Copy
        {
            repair.confirmed_far += usize::from(repair.is_confirmed_by(&reply));
        }
        let overtaken = fan.repair.as_ref().filter(|repair| repair_state.writing.is_overtaken_at(repair, reply));
        match overtaken {
            None => (fan.gather.on_reply(number, reply), reply),
            Some(repair) if repair.rewrite.says_ok => {
                let done = Reply { frame: b"+OK\r\n", is_error: false };
                (fan.gather.on_reply(number, done), done)
            }
            Some(_) => (fan.gather.on_overtaken(number, reply), reply),
        }
    }

    /// Returns true if the write was executed.
    fn is_confirmed_by(&self, reply: &Reply<'_>) -> bool {
        !reply.is_error && self.rewrite.too_late(reply.frame).is_none()
    }

    /// Returns the newest answer to a read, among those of all datacenters; otherwise the winner.
    pub fn newest<'a>(&self, gather: &'a Gather, winner: Reply<'a>) -> &'a [u8] {
        match self.rewrite.is_read() && !winner.is_error {
            true => newest_of_all(gather, winner),
            false => winner.frame,
        }
    }

    /// Returns the reply as the client's own request would have got it.
    pub fn plain<'a>(&self, reply: &'a [u8], scratch: &'a mut Vec<u8>) -> &'a [u8] {
        wire::plain(self.rewrite, reply, scratch)
    }

    pub fn into_buffer(self) -> Vec<u8> {
        self.script_call.call.into_buffer()
    }
}

impl Coordinator {
    /// Returns the script for a request, if read repair is on and the key has several replicas.
    pub(super) fn rewrite(
        &mut self,
        request: &Request<'_>,
        plan: &route::Plan,
        level: ConsistencyLevel,
        effects: &impl Effects,
    ) -> Option<Box<Repair>> {
        self.rewrite_as(Rewrite::of, request, plan, level, effects)
    }

    /// `form` says which script a request gets.
    pub(super) fn rewrite_as(
        &mut self,
        form: fn(&Request<'_>) -> Option<Rewrite>,
        request: &Request<'_>,
        plan: &route::Plan,
        level: ConsistencyLevel,
        effects: &impl Effects,
    ) -> Option<Box<Repair>> {
        if !self.control.repairs_reads() || plan.targets.len() < 2 {
            return None;
        }
        let rewrite = form(request)?;
        // A single answer cannot be compared.
        if rewrite.is_read() && level == ConsistencyLevel::DcOne {
            return None;
        }
        let clock = effects.epoch_micros() / 1000;
        let settings = &self.settings;
        let token = |key| settings.hash.token(HashTag::of(settings.hash_tag, key)).0;
        let tokens: Tokens = request.keys().map(token).collect();
        let time = if rewrite.is_read() { clock } else { self.repair_state.times.next(&tokens, clock) };
        let call = rewrite.call(request, time, self.buffers.empty());
        Some(Box::new(Repair {
            rewrite,
            script_call: ScriptCall::new(call),
            tokens,
            first: time,
            tries: 1,
            is_recheck: false,
            repaired: SmallVec::new(),
            confirmed_far: 0,
        }))
    }

    /// Records the time of a write that was sent unchanged: directly behind it, on the same targets.
    pub(super) fn record_times(
        &mut self,
        repair: Repair,
        plan: &route::Plan,
        lane: u32,
        now: Moment,
        effects: &mut impl Effects,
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
            now,
            effects,
        );
    }

    /// Repeats a write with a later time if replicas skipped it; returns true then. Of a read, only the times are
    /// remembered.
    pub(super) fn retry_overtaken(
        &mut self,
        ticket: Ticket,
        outcome: Outcome,
        this: Option<Reply<'_>>,
        now: Moment,
        effects: &mut impl Effects,
    ) -> bool {
        let Some(entry) = self.in_flight.get_mut(ticket) else { return false };
        let Work::FanOut(fan) = &mut entry.work else { return false };
        let Some(repair) = &mut fan.repair else { return false };
        let clock = effects.epoch_micros() / 1000;
        let winner = fan.gather.winner().or(this).map(|reply| reply.frame);
        let answers = || fan.gather.answers().map(|(_, reply)| reply.frame).chain(winner);
        if repair.rewrite.is_read() {
            let times = answers().filter_map(|frame| Some(TimedValue::of(frame)?.time));
            // Our next write will be later than these anyway.
            if let Some(time) = times.max().filter(|time| *time >= clock) {
                self.repair_state.times.see(&repair.tokens, time);
            }
            return false;
        }
        let late = |frame| repair.rewrite.too_late(frame);
        let passed_by = self.repair_state.writing.passed_by(repair);
        let Some(newer) = answers().filter_map(late).chain(passed_by).max() else { return false };
        self.repair_state.times.see(&repair.tokens, newer);
        let is_agreed = matches!(outcome, Outcome::Won { agreed: true, .. });
        let is_done = is_agreed && passed_by.is_none() && winner.is_some_and(|frame| late(frame).is_none());
        if is_done || matches!(entry.reply_to, ReplyTo::Nobody) {
            return false;
        }
        let reply_to = std::mem::replace(&mut entry.reply_to, ReplyTo::Nobody);
        let (transform, kind, started) = (entry.transform, entry.kind, entry.started);
        if repair.tries == TRIES_MAX || !self.repair_state.writing.may_come_again(repair) {
            let mut error = self.buffers.empty();
            write_error(Protocol::Resp, &format!("{}: newer writes of the key", Fault::NoQuorum.text()), &mut error);
            self.stats.bump(Stat::quorum_lost);
            self.stats.bump(Stat::forward_error);
            self.deliver(reply_to, transform, started, Reply { frame: &error, is_error: true }, now, effects);
            self.buffers.keep(error);
            return true;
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
            confirmed_far: 0,
        };
        let fan = fan.again(again, self.buffers.empty());
        self.stats.bump(Stat::write_retries);
        self.open_fan(fan, Delivery { reply_to, transform, started }, kind, now, effects);
        true
    }

    /// Sends the newest answer to the replicas that are behind.
    pub(super) fn repair_replicas(&mut self, ticket: Ticket, now: Moment, effects: &mut impl Effects) {
        let Some(RequestState { work: Work::FanOut(fan), .. }) = self.in_flight.get_mut(ticket) else { return };
        match needed_repair(fan) {
            Some(NeededRepair::Repair(background)) => self.start_background(background, now, effects),
            Some(NeededRepair::Recheck(recheck)) => {
                self.repair_state.recheck_later(now + self.settled_after(), recheck);
            }
            None => {}
        }
    }

    /// Time after which every request under way has arrived or was given up.
    fn settled_after(&self) -> Duration {
        self.settings.timeout * u32::from(self.control.timeout_factor()) + Duration::from_secs(1)
    }

    /// Called before a script is sent.
    pub(super) fn begin_rewritten(&mut self, fan: &FanOut) {
        if let Some(repair) = fan.repair.as_ref().filter(|repair| !repair.rewrite.is_read()) {
            self.repair_state.writing.begin(repair);
        }
    }

    /// Every replica has replied or failed. The record of a removal is deleted later if no replica needs it any more.
    ///
    /// A replica without a record is assumed to have missed the write, and gets the value from others. So the record
    /// must exist as long as any replica may still have the value: all voting racks must have confirmed the removal,
    /// and one rack of each other datacenter. That rack keeps its record for a day, and repairs the other racks there.
    pub(super) fn end_rewritten(&mut self, fan: &FanOut, now: Moment) {
        let Some(repair) = &fan.repair else { return };
        if !repair.rewrite.is_read() {
            self.repair_state.writing.end(repair);
            debug_assert!(
                !self.in_flight.is_empty() || self.repair_state.writing.keys.is_empty(),
                "nobody writes any more"
            );
        }
        if !repair.rewrite.is_removal() || self.repair_state.later.len() >= LATER_MAX {
            return;
        }
        let targets = || fan.gather.plan().targets.iter();
        let voters = targets().filter(|target| target.role == TargetRole::Vote);
        let confirmed = fan.gather.answers().filter(|(_, reply)| repair.is_confirmed_by(reply)).count();
        let far = targets().filter(|target| target.role == TargetRole::Copy).count();
        if confirmed < voters.clone().count() || repair.confirmed_far < far {
            return;
        }
        let script_call = ScriptCall::new(repair.script_call.call.cleanup());
        let targets = voters.map(|target| (target.peer, target.ask)).collect();
        let background =
            BackgroundTask { script_call, purpose: TaskPurpose::RecordTimes, targets, lane: fan.lane, missing: 0 };
        // An older write that arrives after the removal must still find its record.
        self.repair_state.later.push_back((now + self.settled_after(), DeferredWork::Cleanup(background)));
    }

    /// Runs the delayed work that is due.
    pub(super) fn run_deferred(&mut self, now: Moment, effects: &mut impl Effects) {
        while self.repair_state.wakes_at().is_some_and(|at| at <= now) {
            match self.repair_state.later.pop_front() {
                Some((_, DeferredWork::Cleanup(background))) => self.start_background(background, now, effects),
                Some((_, DeferredWork::Recheck(recheck))) => {
                    if let Some(token) = recheck.repair.as_ref().and_then(|repair| repair.tokens.first()) {
                        self.repair_state.rechecks.remove(token);
                    }
                    let delivery =
                        Delivery { reply_to: ReplyTo::Nobody, transform: ReplyTransform::AsIs, started: now };
                    self.open_fan(*recheck, delivery, Kind::Read, now, effects);
                }
                None => return,
            }
        }
    }

    fn start_background(&mut self, mut background: BackgroundTask, now: Moment, effects: &mut impl Effects) {
        if self.repair_state.background_tasks >= BACKGROUND_TASKS_MAX
            && !matches!(background.purpose, TaskPurpose::RecordTimes)
        {
            self.stats.add(Stat::read_repairs_failed, background.replicas() as u64);
            return;
        }
        background.missing = background.targets.len();
        let is_far = background.targets.iter().any(|(peer, _)| *peer != PeerId::SELF && !self.topology.is_near(*peer));
        let (class, patience) = self.patience_with(Kind::Write, is_far, true);
        let count = background.targets.len();
        let entry = RequestState {
            reply_to: ReplyTo::Nobody,
            transform: ReplyTransform::AsIs,
            kind: Kind::Write,
            started: now,
            work: Work::Background(Box::new(background)),
        };
        let ticket = self.in_flight.open(entry, class, now + patience);
        self.repair_state.background_tasks += 1;
        for number in 0..count {
            self.send_background(ticket, number as u8, now, effects);
        }
    }

    fn send_background(&mut self, ticket: Ticket, number: u8, now: Moment, effects: &mut impl Effects) {
        let Some(RequestState { work: Work::Background(background), .. }) = self.in_flight.get_mut(ticket) else {
            return;
        };
        let Some((peer, ask)) = background.targets.get(usize::from(number)).copied() else { return };
        let dialect = dialect_of(peer, background.lane, effects);
        let is_write = !matches!(background.purpose, TaskPurpose::Fetch { .. });
        let lane = background.lane;
        let frame = background.script_call.frame(number, peer, dialect, ask, &self.repair_state.known);
        let outgoing = Outgoing { leg: ticket.leg(number), frame, expect: Expect::Resp, is_write };
        if run::send(&mut self.local_datastore, (peer, ask), lane, outgoing, effects).is_err() {
            self.on_background(ticket, number, None, now, effects);
        }
    }

    /// Handles the reply to a background request; `None` if there will be none.
    pub(super) fn on_background(
        &mut self,
        ticket: Ticket,
        number: u8,
        reply: Option<Reply<'_>>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let Some(RequestState { work: Work::Background(background), .. }) = self.in_flight.get_mut(ticket) else {
            return;
        };
        if let (Some(reply), Some((peer, Ask::Execute))) = (reply, background.targets.get(usize::from(number)).copied())
            && background.script_call.needs_script_text(number, peer, reply, &mut self.repair_state.known)
        {
            return self.send_background(ticket, number, now, effects);
        }
        background.missing = background.missing.saturating_sub(1);
        let good = reply.filter(|reply| !reply.is_error);
        match &mut background.purpose {
            TaskPurpose::RecordTimes => {}
            TaskPurpose::Repair => match good {
                // The replica has a newer value by now.
                Some(reply) if wire::too_late(reply.frame).is_some() => {}
                Some(_) => self.stats.bump(Stat::read_repairs),
                None => self.stats.bump(Stat::read_repairs_failed),
            },
            TaskPurpose::Fetch { .. } => {
                let lane = background.lane;
                let held = good.and_then(|reply| TimedValue::of(reply.frame));
                // `None` if the key was removed in the meantime.
                let call = held.and_then(|held| background.script_call.call.write_of(&held));
                let Some(TaskPurpose::Fetch { behind, recheck }) = self.end_background(ticket) else { return };
                let settled = u64::try_from(self.settled_after().as_millis()).unwrap_or(u64::MAX);
                let clock = effects.epoch_micros() / 1000;
                let is_early =
                    |held: TimedValue<'_>| held.changed >= held.time && held.changed.saturating_add(settled) > clock;
                // Clocks differ, so replicas expire a key one after the other. Copied back each time, it would never
                // expire.
                let expires = held.and_then(|held| held.ttl).is_some_and(|ttl| ttl < settled);
                let mut behind = behind;
                behind.retain(|lagging| !(expires && lagging.has_nothing));
                match call {
                    Some(_) if held.is_some_and(is_early) => {
                        self.repair_state.recheck_later(now + self.settled_after(), recheck);
                    }
                    Some(_) if behind.is_empty() => {}
                    Some(call) => self.start_background(BackgroundTask::repair(call, &behind, lane), now, effects),
                    None if good.is_some() => {}
                    None => self.stats.add(Stat::read_repairs_failed, behind.len() as u64),
                }
                return;
            }
        }
        if background.missing == 0 {
            self.end_background(ticket);
        }
    }

    /// The deadline of a background request has passed.
    pub(super) fn on_background_deadline(&mut self, ticket: Ticket) {
        let Some(RequestState { work: Work::Background(background), .. }) = self.in_flight.get_mut(ticket) else {
            return;
        };
        let failed = match &background.purpose {
            TaskPurpose::RecordTimes => 0,
            TaskPurpose::Repair => background.missing,
            TaskPurpose::Fetch { behind, .. } => behind.len(),
        };
        self.stats.add(Stat::read_repairs_failed, failed as u64);
        self.end_background(ticket);
    }

    fn end_background(&mut self, ticket: Ticket) -> Option<TaskPurpose> {
        let Some(RequestState { work: Work::Background(background), .. }) = self.in_flight.close(ticket) else {
            return None;
        };
        self.repair_state.background_tasks -= 1;
        self.buffers.keep(background.script_call.call.into_buffer());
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
        confirmed_far: 0,
    };
    let recheck = Box::new(fan.again(again, Vec::new()));
    if is_tie && !repair.is_recheck {
        return Some(NeededRepair::Recheck(recheck));
    }
    let script_call = ScriptCall::new(repair.script_call.call.with_more());
    let targets = SmallVec::from_slice(&[(source, Ask::Execute)]);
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

#[cfg(test)]
mod tests;
