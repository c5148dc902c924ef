//! Sends a request to the targets of its plan. Next on the walk: `outcome`.
//! Owns: the bytes of the request, as long as another replica may have to be asked.

use std::cell::OnceCell;
use std::ops::{Deref, DerefMut};

use dynomite_base::{MissedWrite, Moment, Stat, Stats};
use dynomite_protocol::memcache::replay::{has_other_item, lacks_item};
use dynomite_protocol::{Expect, Fault, Kind, Reply, c_peer};
use dynomite_ring::{ConsistencyLevel, PeerId};
use dynomite_state::HeldVote;
use dynomite_state::PauseScope;
use smallvec::SmallVec;

use crate::coordinator::context::Context;
use crate::coordinator::effects::{Ask, Dialect, Effects, Leg, Outgoing, SendError};
use crate::coordinator::plain::compat::FrameForC;
use crate::coordinator::plain::early::RemovalCheck;
use crate::coordinator::plain::lagging::WriteLag;
use crate::coordinator::plain::locks::Refusals;
use crate::coordinator::plain::missed::{self, Applied};
use crate::coordinator::plain::repeat::Repeats;
use crate::coordinator::plan::route::{self, TargetRole};
use crate::coordinator::run::deadlines::Schedule;
use crate::coordinator::run::gather::{Gather, Outcome};
use crate::coordinator::run::in_flight::Ticket;
use crate::coordinator::run::local_datastore::LocalDatastore;
use crate::coordinator::run::{self, Delivery, Flight, RequestState, Step, Work, dialect_of, fault_of};

/// A request to several replicas.
pub(crate) struct FanOut {
    pub gather: Gather,
    /// The room for a long reply in `gather`.
    pub held: Option<HeldVote>,
    pub frame: Vec<u8>,
    for_c: FrameForC,
    /// Numbers of the targets whose replies must be unwrapped.
    enveloped: SmallVec<u8, 4>,
    expect: Expect,
    pub lane: u32,
    pub level: ConsistencyLevel,
    pub schedule: Schedule,
    /// A command that a working replica answers at once.
    pub is_quick: bool,
    /// The results at targets that got it before the others.
    executed: Option<PriorExecution>,
    /// A leader has accepted the write.
    is_replayed: bool,
    refusals: Option<Box<Refusals>>,
    applied: Applied,
    /// So many replicas could not be asked that a write will be refused.
    lacks_quorum: bool,
    pub finds: RemovalCheck,
    pub repeats: Repeats,
    /// The time of the client's reply.
    pub answered: Option<Moment>,
    /// The keys of a write, once a pause of writes has asked for them.
    pub keys: OnceCell<PauseScope>,
    /// Set while the client has its reply, and this node's datastore has not answered the write.
    pub lag: Option<Box<WriteLag>>,
}

/// A fan-out on the heap. Its allocation is reused: it is empty only among the `SpareFans`.
#[derive(Default)]
pub(crate) struct BoxedFan(Box<Option<FanOut>>);

impl Deref for BoxedFan {
    type Target = FanOut;

    fn deref(&self) -> &FanOut {
        (*self.0).as_ref().expect("a fan-out in progress")
    }
}

impl DerefMut for BoxedFan {
    fn deref_mut(&mut self) -> &mut FanOut {
        (*self.0).as_mut().expect("a fan-out in progress")
    }
}

#[derive(Default)]
pub(super) struct SpareFans(Vec<BoxedFan>);

impl SpareFans {
    const MAX: usize = 256;

    fn boxed(&mut self, fan: FanOut) -> BoxedFan {
        let mut boxed = self.0.pop().unwrap_or_default();
        *boxed.0 = Some(fan);
        boxed
    }

    pub(super) fn keep(&mut self, mut boxed: BoxedFan) {
        *boxed.0 = None;
        if self.0.len() < Self::MAX {
            self.0.push(boxed);
        }
    }
}

impl FanOut {
    pub fn new(
        gather: Gather,
        frame: Vec<u8>,
        expect: Expect,
        lane: u32,
        level: ConsistencyLevel,
        executed: Option<PriorExecution>,
    ) -> FanOut {
        let replayed = executed.as_ref().filter(|prior| !prior.needs_consent);
        FanOut {
            gather,
            held: None,
            frame,
            for_c: FrameForC::Unknown,
            enveloped: SmallVec::new(),
            expect,
            lane,
            level,
            schedule: Schedule::default(),
            is_quick: false,
            finds: replayed.map_or_else(RemovalCheck::default, |prior| RemovalCheck::of(&prior.vote)),
            is_replayed: replayed.is_some(),
            refusals: executed.as_ref().filter(|prior| prior.needs_consent).map(|prior| Refusals::new(&prior.vote)),
            executed,
            applied: Applied::default(),
            lacks_quorum: false,
            repeats: Repeats::default(),
            answered: None,
            keys: OnceCell::new(),
            lag: None,
        }
    }

    /// Returns the same request for all targets, including standbys. It takes the frame, so this one cannot send any more.
    pub fn repeated(&mut self, repeats: Repeats, buffer: Vec<u8>) -> FanOut {
        FanOut {
            gather: self.gather.restarted_with_standbys(buffer),
            held: None,
            frame: std::mem::take(&mut self.frame),
            for_c: std::mem::take(&mut self.for_c),
            enveloped: SmallVec::new(),
            executed: None,
            refusals: None,
            applied: Applied::default(),
            lacks_quorum: false,
            finds: RemovalCheck::default(),
            repeats,
            answered: None,
            keys: OnceCell::new(),
            lag: None,
            ..*self
        }
    }

    /// Returns the plan with the request.
    pub fn written(&self) -> (&route::Plan, &[u8]) {
        (self.gather.plan(), &self.frame)
    }

    /// Returns the original reply of a target, unwrapped if necessary.
    pub fn unwrap_reply<'a>(&self, number: u8, reply: Reply<'a>) -> Reply<'a> {
        if !self.enveloped.contains(&number) {
            return reply;
        }
        let frame = c_peer::unwrap_reply(reply.frame);
        Reply { frame, is_error: frame.starts_with(b"-") }
    }

    /// Returns the peer whose node could not ask its datastore, if the reply says so.
    pub(crate) fn unanswering(&self, number: u8, reply: Reply<'_>) -> Option<PeerId> {
        let target = self.gather.plan().targets.get(usize::from(number)).filter(|target| target.ask == Ask::Execute)?;
        Fault::of_node(&reply).map(|_| target.peer)
    }

    /// Sends the request to one target in a form that it understands.
    fn send(
        &mut self,
        target: route::Target,
        leg: Leg,
        kind: Kind,
        local_datastore: &mut LocalDatastore,
        effects: &mut impl Effects,
    ) -> Result<(), SendError> {
        let protocol = self.expect.protocol();
        let dialect = dialect_of(target.peer, self.lane, effects);
        let frame = match dialect {
            Dialect::Native => &self.frame,
            Dialect::CDynomite => self.for_c.frame(&self.frame, protocol)?,
        };
        let has_copies = self.gather.plan().targets.len() > 1;
        let outgoing = Outgoing { leg, frame, expect: self.expect, is_write: kind == Kind::Write, has_copies };
        let is_stored = target.peer == PeerId::SELF && !local_datastore.serves(kind);
        run::send(local_datastore, (target.peer, target.ask), self.lane, outgoing, effects)?;
        // The write waits for another state of this node. The request does not wait for it.
        if is_stored {
            return Err(SendError::Forbidden);
        }
        if dialect == Dialect::CDynomite && self.for_c.is_enveloped() {
            self.enveloped.push(Ticket::of_leg(leg).1);
        }
        Ok(())
    }
}

impl FanOut {
    /// Handles a target that will not reply. If no standby takes a write to another datacenter, it is lost there.
    pub(crate) fn on_fault(
        &mut self,
        number: u8,
        fault: Fault,
        kind: Kind,
        stats: &Stats,
        effects: &mut impl Effects,
    ) -> Outcome {
        let outcome = self.gather.on_fault(number, fault);
        let plan = self.gather.plan();
        let is_copy =
            plan.targets.get(usize::from(number)).is_some() && plan.role_of(usize::from(number)) == TargetRole::Copy;
        // Another rack of its datacenter takes the write instead.
        let has_failover = is_copy && matches!(outcome, Outcome::Ask(_));
        if kind == Kind::Write && !has_failover {
            self.count_missed(number, fault, stats, effects);
        }
        let is_far = plan.targets.get(usize::from(number)).is_some_and(|target| target.datacenter != 0);
        stats.add(Stat::remote_peer_dropped_requests, (is_copy && is_far && !has_failover).into());
        outcome
    }

    /// The same for one of several targets that fail at once. The last of them determines the outcome. Only for targets
    /// without a standby whose reply counts.
    fn record_fault(&mut self, number: u8, fault: Fault, kind: Kind, stats: &Stats, effects: &mut impl Effects) {
        if kind == Kind::Write {
            self.count_missed(number, fault, stats, effects);
        }
        self.gather.record_fault(number, fault);
    }

    fn count_missed(&self, number: u8, fault: Fault, stats: &Stats, effects: &mut impl Effects) {
        let why = if self.lacks_quorum { MissedWrite::no_quorum } else { missed::reason(fault) };
        missed::count_target(self.written(), number, why, stats, effects);
    }

    /// Handles a target's reply to a write. `Some`: the target was to forward the write in its datacenter and has refused
    /// it because it is overloaded, so another rack there may be asked.
    pub(crate) fn on_write_answered(
        &mut self,
        number: u8,
        reply: Reply<'_>,
        cx: &mut Context<'_, impl Effects>,
    ) -> Option<Outcome> {
        let (plan, stats, effects) = (self.gather.plan(), cx.stats, &mut *cx.effects);
        if let (Some(answered), Some(target)) = (self.answered, plan.targets.get(usize::from(number))) {
            effects.lagged(target.peer, cx.now.since(answered));
        }
        let is_forward = plan.targets.get(usize::from(number)).is_some_and(|target| target.ask == Ask::Forward);
        let datacenter = plan.targets.get(usize::from(number)).map(|target| target.datacenter);
        let is_only_one = plan.targets.iter().filter(|target| Some(target.datacenter) == datacenter).count() == 1;
        match Fault::of_reply(&reply) {
            // The write has overtaken its item. If it has at all replicas there, only this node knows that they differ.
            None if is_forward && self.is_replayed && lacks_item(&self.frame, reply.frame) => {
                missed::count_target(self.written(), number, MissedWrite::error, stats, effects);
            }
            None => {
                self.finds.on_reply(plan.targets.get(usize::from(number)), reply);
                if let Some(refusals) = &mut self.refusals {
                    refusals.on_reply((plan, &self.frame), number, reply, stats, effects);
                }
                let mut applied = std::mem::take(&mut self.applied);
                // Another datacenter keeps the item of its own `add`. Copies in both directions would lose increments.
                let differs_from_leader =
                    self.is_replayed && datacenter == Some(0) && has_other_item(&self.frame, reply.frame);
                let has_failed = reply.is_error || differs_from_leader || lacks_item(&self.frame, reply.frame);
                applied.on_reply(self.written(), number, has_failed, stats, effects);
                self.applied = applied;
            }
            Some(Fault::Busy) if is_forward => {
                return Some(self.on_fault(number, Fault::Busy, Kind::Write, stats, effects));
            }
            // It has counted its datacenter's replicas, unless it is the only one.
            Some(_) if is_forward && !is_only_one => {}
            Some(fault) => missed::count_target(self.written(), number, missed::reason(fault), stats, effects),
        }
        None
    }
}

/// The target that has executed a command before the others, its vote, and the targets that may have executed it.
pub(crate) struct PriorExecution {
    pub by: u8,
    pub vote: Vec<u8>,
    pub in_doubt: SmallVec<u8, 2>,
    /// The others get the command itself, and not its effect.
    pub needs_consent: bool,
}

/// Only targets whose reply counts are numbered. Further copies have this number.
const NOBODY: u8 = u8::MAX;

impl Flight {
    pub(crate) fn open_fan(
        &mut self,
        mut fan: FanOut,
        delivery: Delivery,
        kind: Kind,
        cx: &mut Context<'_, impl Effects>,
    ) -> Step<'static> {
        fan.schedule = Schedule::of(kind, &fan, cx);
        let (class, due) = fan.schedule.due(cx.now);
        let Delivery { reply_to, transform, started } = delivery;
        let entry = RequestState { reply_to, transform, kind, started, work: Work::FanOut(self.spare_fans.boxed(fan)) };
        let ticket = self.open(entry, class, due, cx.clients);
        self.ask_all(ticket, cx)
    }

    /// Sends to all targets except standbys. Failures are handled at the end, when all of them are known.
    fn ask_all(&mut self, ticket: Ticket, cx: &mut Context<'_, impl Effects>) -> Step<'static> {
        let Some(RequestState { work: Work::FanOut(fan), kind, .. }) = self.tickets.get_mut(ticket) else {
            return Step::Waiting;
        };
        let kind = *kind;
        let executed = fan.executed.take();
        let mut failed: SmallVec<(bool, u8, Fault), 4> = SmallVec::new();
        for at in 0..fan.gather.plan().targets.len() {
            let target = fan.gather.plan().targets[at];
            let number = u8::try_from(at).unwrap_or(NOBODY);
            if target.role == TargetRole::Standby || executed.as_ref().is_some_and(|begun| begun.by == number) {
                continue;
            }
            if executed.as_ref().is_some_and(|begun| begun.in_doubt.contains(&number)) {
                failed.push((true, number, Fault::PeerLost));
                continue;
            }
            let sent = fan.send(target, ticket.leg(number), kind, &mut self.local_datastore, cx.effects);
            match sent {
                Ok(()) => {
                    self.forwarders.on_sent(fan.gather.plan(), target, ticket, cx.now);
                    cx.stats.add(Stat::remote_peer_failover_requests, target.is_failover.into());
                }
                Err(error) => {
                    let plan = fan.gather.plan();
                    let has_failover = plan.need == route::Need::One && plan.standby_of(at).is_some();
                    let stands_alone = target.role == TargetRole::Vote && !has_failover;
                    failed.push((stands_alone, number, fault_of(error, target.peer)));
                }
            }
        }
        if !failed.is_empty() {
            fan.lacks_quorum = fan.gather.plan().lacks_quorum_without(failed.iter().map(|(_, number, _)| *number));
        }
        let mut step = Step::Waiting;
        if let Some(PriorExecution { by, vote, .. }) = executed {
            step = self.on_reply(ticket, by, Reply { frame: &vote, is_error: false }, cx).detach(cx.buffers);
        }
        failed.sort_by_key(|(stands_alone, ..)| *stands_alone);
        for (n, (stands_alone, number, fault)) in failed.iter().enumerate() {
            let Some((fan, _)) = self.fan(ticket) else { break };
            if *stands_alone && n + 1 < failed.len() {
                fan.record_fault(*number, *fault, kind, cx.stats, cx.effects);
                continue;
            }
            let outcome = fan.on_fault(*number, *fault, kind, cx.stats, cx.effects);
            step = step.or(self.on_outcome(ticket, outcome, None, cx));
        }
        step
    }

    /// Sends the request to one more target. If that fails, returns the outcome of the failure.
    pub fn ask(&mut self, ticket: Ticket, number: u8, cx: &mut Context<'_, impl Effects>) -> Result<(), Outcome> {
        let Some(RequestState { work: Work::FanOut(fan), kind, .. }) = self.tickets.get_mut(ticket) else {
            return Err(Outcome::Pending);
        };
        let target = fan.gather.plan().targets[usize::from(number)];
        fan.send(target, ticket.leg(number), *kind, &mut self.local_datastore, cx.effects)
            .map_err(|error| fan.on_fault(number, fault_of(error, target.peer), *kind, cx.stats, cx.effects))?;
        self.forwarders.on_sent(fan.gather.plan(), target, ticket, cx.now);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
