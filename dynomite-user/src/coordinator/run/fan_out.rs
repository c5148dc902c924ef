//! Sends a request to the targets of its plan, replaces targets that fail, and passes the replies to `gather`.
//! Owns: the bytes of the request, as long as another replica may have to be asked.

use std::time::Duration;

use dynomite_common::token::Token;
use smallvec::SmallVec;

use crate::coordinator::Coordinator;
use crate::coordinator::clients::{client_mut, transform_of};
use crate::coordinator::effects::{Ask, ClientId, Dialect, Effects, Leg, Outgoing, SendError};
use crate::coordinator::plan::compat::FrameForC;
use crate::coordinator::plan::consistency::ConsistencyLevel;
use crate::coordinator::plan::route::{self, Origin, RouteQuery, Target, TargetRole};
use crate::coordinator::plan::scripts;
use crate::coordinator::plan::suspects::Standing;
use crate::coordinator::repair::{self, LoadedScripts, Repair};
use crate::coordinator::run::deadlines::Schedule;
use crate::coordinator::run::early::RemovalCheck;
use crate::coordinator::run::gather::{Comparison, Gather, Leaders, Outcome, WinningReply};
use crate::coordinator::run::in_flight::Ticket;
use crate::coordinator::run::leader::{Executed, PriorExecution};
use crate::coordinator::run::local_datastore::LocalDatastore;
use crate::coordinator::run::missed::{self, Applied};
use crate::coordinator::run::per_element;
use crate::coordinator::run::repeat::Repeats;
use crate::coordinator::run::single::with_frame;
use crate::coordinator::run::{self, dialect_of};
use crate::coordinator::run::{ReplyTo, ReplyTransform, RequestState, Work, fault_of};
use crate::moment::Moment;
use crate::protocol::c_peer;
use crate::protocol::commands::Kind;
use crate::protocol::reply::{Expect, Fault, Reply};
use crate::protocol::request::Request;
use crate::protocol::resp::transaction;
use crate::ring::PeerId;
use crate::ring::hash::HashTag;
use crate::stats::{Stat, Stats};

/// A request to several replicas.
pub(in crate::coordinator) struct FanOut {
    pub gather: Gather,
    pub frame: Vec<u8>,
    for_c: FrameForC,
    /// Numbers of the targets whose replies must be unwrapped.
    enveloped: SmallVec<[u8; 4]>,
    expect: Expect,
    pub lane: u32,
    level: ConsistencyLevel,
    pub schedule: Schedule,
    /// A command that a working replica answers at once.
    pub is_quick: bool,
    /// The request is sent as a script, which replaces `frame`.
    pub repair: Option<Box<Repair>>,
    /// The results at targets that got it before the others.
    executed: Option<PriorExecution>,
    applied: Applied,
    pub finds: RemovalCheck,
    pub repeats: Repeats,
    /// The time of the client's reply.
    answered: Option<Moment>,
}

impl FanOut {
    /// Returns the same request for the same targets in a new form. No target has been asked yet.
    pub fn again(&self, repair: Repair, buffer: Vec<u8>) -> FanOut {
        FanOut {
            gather: self.gather.anew(buffer),
            frame: Vec::new(),
            for_c: FrameForC::Unknown,
            enveloped: SmallVec::new(),
            repair: Some(Box::new(repair)),
            executed: None,
            applied: Applied::default(),
            finds: RemovalCheck::default(),
            repeats: Repeats::default(),
            answered: None,
            ..*self
        }
    }

    /// The same for all the targets, of whom nobody is held back. Nobody else will be asked on this one's behalf.
    pub fn repeated(&mut self, repeats: Repeats, buffer: Vec<u8>) -> FanOut {
        FanOut {
            gather: self.gather.anew_of_all(buffer),
            frame: std::mem::take(&mut self.frame),
            for_c: std::mem::take(&mut self.for_c),
            enveloped: SmallVec::new(),
            repair: None,
            executed: None,
            applied: Applied::default(),
            finds: RemovalCheck::default(),
            repeats,
            answered: None,
            ..*self
        }
    }

    /// Returns the plan with the request, or with the script that replaces it.
    pub fn written(&self) -> (&route::Plan, &[u8]) {
        (self.gather.plan(), self.repair.as_ref().map_or(&self.frame, |repair| repair.request()))
    }

    /// Returns how much later than the client's reply a replica confirms a write.
    pub fn lag(&self, number: u8, kind: Kind, now: Moment) -> Option<(PeerId, Duration)> {
        let answered = self.answered.filter(|_| kind == Kind::Write)?;
        Some((self.gather.plan().targets.get(usize::from(number))?.peer, now.since(answered)))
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
    pub fn unanswering(&self, number: u8, reply: Reply<'_>) -> Option<PeerId> {
        let target = self.gather.plan().targets.get(usize::from(number)).filter(|target| target.ask == Ask::Execute)?;
        Fault::of_node(&reply).map(|_| target.peer)
    }

    /// Returns true if the target does not know the script and needs its text.
    pub fn needs_script_text(&mut self, number: u8, reply: Reply<'_>, known: &mut LoadedScripts) -> bool {
        let Some(repair) = &mut self.repair else { return false };
        let target = self.gather.plan().targets.get(usize::from(number));
        target.is_some_and(|target| repair.needs_script_text(number, *target, reply, known))
    }

    /// Sends the request to one target in a form that it understands.
    fn send(
        &mut self,
        target: route::Target,
        leg: Leg,
        kind: Kind,
        local_datastore: &mut LocalDatastore,
        known: &LoadedScripts,
        effects: &mut impl Effects,
    ) -> Result<(), SendError> {
        let protocol = self.expect.protocol();
        let dialect = dialect_of(target.peer, self.lane, effects);
        let frame = match (&mut self.repair, dialect) {
            (Some(repair), dialect) => repair.frame(Ticket::of_leg(leg).1, target, dialect, known),
            (None, Dialect::Native) => &self.frame,
            (None, Dialect::CDynomite) => self.for_c.frame(&self.frame, protocol)?,
        };
        let outgoing = Outgoing { leg, frame, expect: self.expect, is_write: kind == Kind::Write };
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
    pub fn on_fault(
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
        // Another rack of its datacenter takes the write in its stead.
        let is_stood_in_for = is_copy && matches!(outcome, Outcome::Ask(_));
        if kind == Kind::Write && !is_stood_in_for {
            missed::count_target(self.written(), number, missed::reason(fault), stats, effects);
        }
        let is_far = plan.targets.get(usize::from(number)).is_some_and(|target| target.datacenter != 0);
        stats.add(Stat::remote_peer_dropped_requests, (is_copy && is_far && !is_stood_in_for).into());
        outcome
    }

    /// The same for one of several targets that fail at once. The last of them determines the outcome. Only for targets
    /// without a standby whose reply counts.
    fn record_fault(&mut self, number: u8, fault: Fault, kind: Kind, stats: &Stats, effects: &mut impl Effects) {
        if kind == Kind::Write {
            missed::count_target(self.written(), number, missed::reason(fault), stats, effects);
        }
        self.gather.record_fault(number, fault);
    }

    /// Handles a target's reply to a write. `Some`: the target was to forward the write in its datacenter and has refused
    /// it because it is overloaded, so another rack there may be asked.
    pub fn on_write_answered(
        &mut self,
        number: u8,
        reply: Reply<'_>,
        stats: &Stats,
        effects: &mut impl Effects,
    ) -> Option<Outcome> {
        let plan = self.gather.plan();
        let is_forward = plan.targets.get(usize::from(number)).is_some_and(|target| target.ask == Ask::Forward);
        let datacenter = plan.targets.get(usize::from(number)).map(|target| target.datacenter);
        let is_only_one = plan.targets.iter().filter(|target| Some(target.datacenter) == datacenter).count() == 1;
        match Fault::of_reply(&reply) {
            None => {
                self.finds.on_reply(plan.targets.get(usize::from(number)), reply);
                let mut applied = std::mem::take(&mut self.applied);
                applied.on_reply(self.written(), number, reply, stats, effects);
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

/// Only targets whose reply counts are numbered. Further copies have this number.
const NOBODY: u8 = u8::MAX;

/// The context of a request: where its reply goes, and in which form.
#[derive(Clone, Copy)]
pub(in crate::coordinator) struct RequestContext<'a> {
    pub reply_to: ReplyTo,
    pub transform: ReplyTransform,
    pub lane: u32,
    pub level: ConsistencyLevel,
    /// A replica has already executed it: see `leader`.
    pub executed: Option<Executed<'a>>,
}

/// The receiver of a fan-out's reply, its conversion, and since when the receiver has been waiting.
#[derive(Clone, Copy)]
pub(in crate::coordinator) struct Delivery {
    pub reply_to: ReplyTo,
    pub transform: ReplyTransform,
    pub started: Moment,
}

impl Coordinator {
    /// Sends a request to the owners of its keys. It comes from a client, or from a peer for our whole datacenter.
    pub(in crate::coordinator) fn on_routed(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        origin: Origin,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        if self.control.reads().is_wanted() && request.command.kind == Kind::Read && origin == Origin::Client {
            request.keys().for_each(|key| self.control.reads().note(key));
        }
        if origin == Origin::Client && request.has_many_keys() && self.on_many_keys(client, request, now, effects) {
            return;
        }
        if origin == Origin::Client && self.on_inexact(client, request, now, effects) {
            return;
        }
        if origin == Origin::Client && self.on_keyless_script(client, request, now, effects) {
            return;
        }
        let as_read = match scripts::concerns(request) && origin == Origin::Client {
            true => self.as_read(client, request, effects),
            false => None,
        };
        let request = as_read.as_ref().unwrap_or(request);
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        let level = state.level_of(request.command.kind);
        state.has_written |= request.command.kind == Kind::Write;
        let token = self.routing_token(request);
        let mut plan = self.plan(request, token, level, origin, effects);
        if let Some(replica) = self.watching_replica(client, request, effects) {
            plan = route::Plan::of(Target::vote(replica, 0));
        }
        if token.is_none() && transaction::is_message(request) {
            self.skip_c_nodes(client, &mut plan, effects);
        }
        if scripts::concerns(request) && self.on_script(client, request, &plan, origin, now, effects) {
            return;
        }
        let repair = match origin {
            Origin::Client => self.rewrite(request, &plan, level, effects),
            Origin::Execute | Origin::Forward => None,
        };
        if let Err(why) = self.adapt_rewritten(request, repair.as_deref(), &mut plan, client.0, effects) {
            match origin {
                Origin::Client => _ = self.refuse(client, request, &why, effects),
                Origin::Execute | Origin::Forward => self.refuse_peer(client, &why, effects),
            }
            return;
        }
        if request.command.name == "xack" {
            self.acknowledge_early(request);
        }
        if origin == Origin::Client && self.on_led(client, request, &plan, level, now, effects) {
            return;
        }
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        let place = state.reply_queue.take_for(client, token.filter(|_| !request.has_many_keys()));
        let transform = transform_of(request, &state.session);
        let context =
            RequestContext { reply_to: ReplyTo::Client(place), transform, lane: client.0, level, executed: None };
        self.dispatch(request, plan, repair, context, now, effects);
    }

    pub(in crate::coordinator) fn token(&self, key: &[u8]) -> Token {
        self.settings.hash.token(HashTag::of(self.settings.hash_tag, key))
    }

    /// `token` is that of the request's first key.
    pub(in crate::coordinator) fn plan(
        &self,
        request: &Request<'_>,
        token: Option<Token>,
        level: ConsistencyLevel,
        origin: Origin,
        effects: &impl Effects,
    ) -> route::Plan {
        let command = request.command;
        let query = RouteQuery { kind: command.kind, routing: command.routing, token };
        // Reads at `dc_one` stay in their rack while it answers at all. A write is sent to every replica anyway.
        let at_worst = if command.kind == Kind::Read { Standing::Slow } else { Standing::Prompt };
        let health = |peer| self.answers(peer, command.kind, at_worst, effects);
        let mut plan = route::plan(query, &self.topology, level, origin, self.settings.route, &health);
        // Read repair needs the replies of all replicas.
        if command.kind == Kind::Read && !self.control.repairs_reads() {
            plan.defer_standbys(&|peer| self.answers(peer, command.kind, Standing::Prompt, effects));
        }
        plan
    }

    /// Opens a ticket and sends the request to the targets of the plan, in the form of `repair` if there is one.
    pub(in crate::coordinator) fn dispatch(
        &mut self,
        request: &Request<'_>,
        plan: route::Plan,
        mut repair: Option<Box<Repair>>,
        context: RequestContext<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let kind = request.command.kind;
        let RequestContext { reply_to, transform, .. } = context;
        if let ([target], None) = (&plan.targets[..], &repair)
            && !(request.command.name == "eval" && self.is_c(target.peer, context.lane, effects))
        {
            return self.ask_one(request, *target, context, self.expect_of(request, context.lane), now, effects);
        }
        // C nodes know RESP2 only, and equal replies must have equal bytes.
        let expect = match self.expect_of(request, context.lane) {
            Expect::Resp3Once if plan.targets.iter().any(|target| self.is_c(target.peer, context.lane, effects)) => {
                Expect::Resp
            }
            expect => expect,
        };
        let note = repair.take_if(|repair| repair.rewrite.follows()).map(|repair| (repair, plan.clone()));
        let comparison = match &repair {
            _ if request.command.name == transaction::NAME => Comparison::Alike(transaction::have_executed),
            _ if context.executed.is_some() => Comparison::Counts,
            Some(repair) if repair.rewrite.is_read() => Comparison::ByTime(repair::newest),
            Some(repair) if repair.rewrite.counts() => Comparison::Counts,
            _ => per_element::comparison_of(request.command),
        };
        let frame = match &repair {
            Some(_) => Vec::new(),
            None => with_frame(&mut self.scratch, request, |frame| self.buffers.copy_of(frame)),
        };
        // The records of read repair are the same on all replicas, and writing them twice is harmless.
        let executed = context.executed.filter(|_| repair.is_none()).and_then(|executed| executed.begun_in(&plan));
        let finds = executed.as_ref().map_or_else(RemovalCheck::default, |begun| RemovalCheck::of(&begun.vote));
        let is_replayed = context.executed.is_some();
        let may_differ = !is_replayed && repair.as_ref().is_none_or(|repair| !repair.rewrite.may_be_late());
        let leaders = if may_differ { self.leaders_of(request, &plan, effects) } else { Leaders::default() };
        let mut gather = Gather::new(plan, comparison, self.buffers.empty()).with_leaders(leaders);
        // Without times, a write is reported as failed only when every replica that was asked has answered or failed.
        if kind == Kind::Write && repair.is_none() {
            gather = gather.waiting_for_all();
        }
        let fan = FanOut {
            gather,
            frame,
            for_c: FrameForC::Unknown,
            enveloped: SmallVec::new(),
            expect,
            lane: context.lane,
            level: context.level,
            schedule: Schedule::default(),
            is_quick: request.command.fast,
            repair,
            executed,
            applied: Applied::default(),
            finds,
            repeats: Repeats::default(),
            answered: None,
        };
        self.open_fan(fan, Delivery { reply_to, transform, started: now }, kind, now, effects);
        if let Some((repair, plan)) = note {
            self.record_times(*repair, &plan, context.lane, now, effects);
        }
    }

    pub(in crate::coordinator) fn open_fan(
        &mut self,
        mut fan: FanOut,
        delivery: Delivery,
        kind: Kind,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        fan.schedule = self.schedule(kind, &fan, now);
        let (class, due) = fan.schedule.due(now);
        self.begin_rewritten(&fan);
        let Delivery { reply_to, transform, started } = delivery;
        let entry = RequestState { reply_to, transform, kind, started, work: Work::FanOut(Box::new(fan)) };
        let ticket = self.open(entry, class, due);
        self.ask_all(ticket, now, effects);
    }

    /// Sends to all targets except standbys. Failures are handled at the end, when all of them are known.
    fn ask_all(&mut self, ticket: Ticket, now: Moment, effects: &mut impl Effects) {
        let Some(RequestState { work: Work::FanOut(fan), kind, .. }) = self.in_flight.get_mut(ticket) else { return };
        let kind = *kind;
        let executed = fan.executed.take();
        let mut failed: SmallVec<[(bool, u8, Fault); 4]> = SmallVec::new();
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
            let sent = fan.send(
                target,
                ticket.leg(number),
                kind,
                &mut self.local_datastore,
                &self.repair_state.known,
                effects,
            );
            match sent {
                Ok(()) => self.stats.add(Stat::remote_peer_failover_requests, target.is_failover.into()),
                Err(error) => {
                    let plan = fan.gather.plan();
                    let is_stood_in_for = plan.need == route::Need::One && plan.standby_of(at).is_some();
                    let stands_alone = target.role == TargetRole::Vote && !is_stood_in_for;
                    failed.push((stands_alone, number, fault_of(error, target.peer)));
                }
            }
        }
        if let Some(PriorExecution { by, vote, .. }) = executed {
            self.on_reply(ticket.leg(by), Reply { frame: &vote, is_error: false }, now, effects);
        }
        failed.sort_by_key(|(stands_alone, ..)| *stands_alone);
        for (n, (stands_alone, number, fault)) in failed.iter().enumerate() {
            let Some(RequestState { work: Work::FanOut(fan), .. }) = self.in_flight.get_mut(ticket) else { return };
            if *stands_alone && n + 1 < failed.len() {
                fan.record_fault(*number, *fault, kind, &self.stats, effects);
                continue;
            }
            let outcome = fan.on_fault(*number, *fault, kind, &self.stats, effects);
            self.on_outcome(ticket, outcome, None, now, effects);
        }
    }

    /// Acts on an outcome: asks a standby, replies to the client, or keeps waiting.
    pub(in crate::coordinator) fn on_outcome(
        &mut self,
        ticket: Ticket,
        outcome: Outcome,
        this: Option<Reply<'_>>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let mut outcome = outcome;
        while let Outcome::Ask(number) = outcome {
            let Some(RequestState { work: Work::FanOut(fan), kind, .. }) = self.in_flight.get_mut(ticket) else {
                return;
            };
            let target = fan.gather.plan().targets[usize::from(number)];
            let role = fan.gather.plan().role_of(usize::from(number));
            outcome = match fan.send(
                target,
                ticket.leg(number),
                *kind,
                &mut self.local_datastore,
                &self.repair_state.known,
                effects,
            ) {
                Ok(()) => fan.gather.continue_asking(),
                Err(error) => {
                    outcome = fan.on_fault(number, fault_of(error, target.peer), *kind, &self.stats, effects);
                    continue;
                }
            };
            match role {
                TargetRole::Copy => self.stats.add(Stat::remote_peer_failover_requests, target.is_failover.into()),
                _ if target.datacenter != 0 => {
                    self.stats.bump(Stat::reads_failed_over);
                    self.stats.bump(Stat::reads_failed_over_dc);
                }
                _ if fan.gather.plan().need != route::Need::One => self.stats.bump(Stat::quorum_reads_widened),
                _ => self.stats.bump(Stat::reads_failed_over),
            }
        }
        match outcome {
            Outcome::Pending | Outcome::Ask(_) => return,
            Outcome::Won { .. } | Outcome::Lost if self.retry_overtaken(ticket, outcome, this, now, effects) => {}
            Outcome::Lost if self.repeat(ticket, now, effects) => {}
            Outcome::Won { answer, agreed } => self.win(ticket, answer, agreed, this, now, effects),
            Outcome::Lost => self.lose(ticket, now, effects),
            Outcome::Settled => {}
            Outcome::Straggler { differs } => {
                self.stats.bump(Stat::stragglers);
                if differs {
                    self.stats.bump(Stat::quorum_mismatches);
                }
            }
        }
        self.repair_replicas(ticket, now, effects);
        self.end_if_quiet(ticket, now);
    }

    /// Sends the text of a script to a replica that does not have it.
    pub(in crate::coordinator) fn ask_by_text(
        &mut self,
        ticket: Ticket,
        number: u8,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let Some(RequestState { work: Work::FanOut(fan), kind, .. }) = self.in_flight.get_mut(ticket) else { return };
        let Some(target) = fan.gather.plan().targets.get(usize::from(number)).copied() else { return };
        if let Err(error) =
            fan.send(target, ticket.leg(number), *kind, &mut self.local_datastore, &self.repair_state.known, effects)
        {
            let outcome = fan.on_fault(number, fault_of(error, target.peer), *kind, &self.stats, effects);
            self.on_outcome(ticket, outcome, None, now, effects);
        }
    }

    fn win(
        &mut self,
        ticket: Ticket,
        answer: WinningReply,
        agreed: bool,
        this: Option<Reply<'_>>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let Some(entry) = self.in_flight.get_mut(ticket) else { return };
        if agreed {
            let Work::FanOut(fan) = &entry.work else { return };
            self.stats.add(Stat::quorum_agreed, u64::from(fan.gather.plan().need != route::Need::One));
        } else {
            self.stats.bump(Stat::quorum_mismatches);
            self.stats.bump(match entry.kind {
                Kind::Read => Stat::client_non_quorum_r_responses,
                Kind::Write => Stat::client_non_quorum_w_responses,
            });
        }
        let reply_to = std::mem::replace(&mut entry.reply_to, ReplyTo::Nobody);
        let (transform, started) = (entry.transform, entry.started);
        let Work::FanOut(fan) = &mut entry.work else { return };
        fan.answered = Some(now);
        if let Some(repair) = fan.repair.as_ref().filter(|_| entry.kind == Kind::Write) {
            self.repair_state.delivered(repair);
        }
        match (answer, this) {
            (WinningReply::Current, Some(reply)) if fan.repair.is_none() => {
                self.deliver(reply_to, transform, started, reply, now, effects);
            }
            _ => {
                // The reply is stored in `gather`. Copy it, so that the coordinator can be changed.
                let Some(reply) = fan.gather.winner().or(this) else { return };
                let (mut scratch, is_error) = (self.buffers.empty(), reply.is_error);
                let frame = match &fan.repair {
                    Some(repair) => self.buffers.copy_of(repair.plain(repair.newest(&fan.gather, reply), &mut scratch)),
                    None => self.buffers.copy_of(reply.frame),
                };
                self.buffers.keep(scratch);
                self.deliver(reply_to, transform, started, Reply { frame: &frame, is_error }, now, effects);
                self.buffers.keep(frame);
            }
        }
    }

    fn lose(&mut self, ticket: Ticket, now: Moment, effects: &mut impl Effects) {
        let Some(entry) = self.in_flight.get_mut(ticket) else { return };
        let Work::FanOut(fan) = &entry.work else { return };
        let mut error = std::mem::take(&mut self.scratch);
        error.clear();
        fan.gather.explain(fan.level, &self.topology, self.settings.protocol, &mut error);
        self.stats.bump(Stat::quorum_lost);
        self.stats.bump(Stat::forward_error);
        let reply_to = std::mem::replace(&mut entry.reply_to, ReplyTo::Nobody);
        let (transform, started) = (entry.transform, entry.started);
        self.deliver(reply_to, transform, started, Reply { frame: &error, is_error: true }, now, effects);
        self.scratch = error;
    }

    /// Closes the ticket when no more replies are expected.
    fn end_if_quiet(&mut self, ticket: Ticket, now: Moment) {
        let Some(RequestState { work: Work::FanOut(fan), .. }) = self.in_flight.get_mut(ticket) else { return };
        if !fan.gather.is_waiting() {
            self.drop_fan(ticket, now);
        }
    }

    pub(in crate::coordinator) fn drop_fan(&mut self, ticket: Ticket, now: Moment) {
        if let Some(RequestState { work: Work::FanOut(fan), .. }) = self.in_flight.close(ticket) {
            self.end_rewritten(&fan, now);
            self.send_again_later(fan.finds, &fan.frame, fan.lane, now);
            self.buffers.keep(fan.gather.into_buffer());
            self.buffers.keep(fan.frame);
            if let Some(repair) = fan.repair {
                self.buffers.keep(repair.into_buffer());
            }
        }
    }
}

#[cfg(test)]
mod tests;
