//! Replies and images that contain decisions. They leave when the fate of these decisions is known.

use std::collections::VecDeque;

use bytes::Bytes;
use dynomite_base::Moment;

use super::job::Job;
use crate::base::coverage::Branch;
use crate::base::rules::{Rule, invariant};
use crate::consensus::election::Demand;
use crate::consensus::speculation::OpenBatches;
use crate::context::{Context, Event};
use crate::datastore::batch::each_request;
use crate::datastore::request::names_its_keys;
use crate::model::call::{Call, Level, Replies};
use crate::model::entry::{Entry, Term};
use crate::model::marker::Executed;
use crate::model::position::{NodeId, Vector};
use crate::repair::queue::Queue;
use crate::repair::serve::Server;
use crate::replica::Replica;
use crate::replica::batches::flight::Flight;
use crate::state::ReplicaState;
use crate::state::open_keys::OpenKeys;
use crate::transport::message::{Message, ReplicaReport};
use crate::transport::view::View;

#[derive(Clone, Default)]
pub struct HeldReplies(VecDeque<Held>);

impl HeldReplies {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn answer(
        &mut self,
        state: &mut ReplicaState,
        queue: &Queue,
        flight: &Flight,
        answers: impl Iterator<Item = Replies>,
        cx: &mut Context,
    ) {
        let Some(term) = flight.term else {
            // An entry follows everything that its origin has applied. Without one, only the reads need those entries.
            let entries =
                flight.entry.map_or_else(|| state.applied.clone(), |(stream, number)| Vector::of(stream, number));
            let done =
                |(job, replies): (&super::job::Running, _)| Event::Done(job.task(), Ok(replies), entries.clone());
            return cx.events.extend(flight.jobs.iter().zip(answers).map(done));
        };
        let (open, reached) = (state.open_decision(), state.reached(&state.applied));
        let (mut open_keys, mut round) = (None, None);
        for (running, replies) in flight.jobs.iter().zip(answers) {
            let Job { call, caller, .. } = &running.job;
            let decision = open.filter(|last| {
                call.has_writes
                    || Rule::OpenKeys.holds()
                        && may_show(queue, open_keys.get_or_insert_with(|| state.open_keys(*last)), call)
            });
            // The commit of the batch's own decision shows as much as a round.
            let is_confirmed = flight.has_writes && decision.is_some()
                || caller
                    .is_some_and(|one| !call.has_writes && state.election.is_majority_with(one.node, one.reader, cx));
            let shown = if decision.is_some() { reached.clone() } else { state.log.available_part(&reached) };
            self.0.push_back(Held {
                decision: decision.zip(Some(Fate::Open)),
                round: (!is_confirmed).then(|| (term, *round.get_or_insert_with(|| state.election.next_round()))),
                is_delivered: flight.has_writes && decision.is_some() && running.is_answered_by_decision(&replies),
                is_awaited_everywhere: running.is_awaited_everywhere(),
                is_repeated_write: running.is_repeated_write(),
                deadline: running.job.deadline,
                release: Release::Answer(running.task(), replies, shown),
            });
        }
    }

    /// Holds the reply to a job whose entry the datastore has not executed.
    pub fn hold_until_applied(&mut self, job: &Job, entry: &Entry, frames: Bytes) {
        let decision = Executed::of(entry).zip(Some(Fate::Open));
        let replies = Replies::of(frames);
        self.0.push_back(Held {
            decision,
            round: None,
            is_delivered: false,
            is_awaited_everywhere: job.call.level == Level::Everywhere,
            is_repeated_write: false,
            deadline: job.deadline,
            release: Release::Applied(job.task, replies, Vector::of(entry.origin, entry.number)),
        });
    }

    /// Sends a message with values of the datastore, as soon as they contain no open decision.
    ///
    /// Without a majority a decision stays open, so the images of other keys must not wait for it.
    pub fn send_when_committed(
        &mut self,
        state: &ReplicaState,
        to: NodeId,
        mut message: Message,
        deadline: Moment,
        cx: &mut Context,
    ) {
        let mut open = state.open_decision();
        if let (Some(last), Message::Images { images, taken, .. }) = (open, &mut message)
            && let written = state.open_keys(last)
            && !images.iter().any(|image| written.may_include(&image.key))
        {
            taken.meet(state.log.logged());
            open = None;
        }
        match open {
            None => cx.send(to, message.with_stamps()),
            decision => {
                let release = Release::Message(to, message);
                self.0.push_back(Held {
                    decision: decision.zip(Some(Fate::Open)),
                    round: None,
                    is_delivered: false,
                    is_awaited_everywhere: false,
                    is_repeated_write: false,
                    deadline,
                    release,
                });
            }
        }
    }

    pub fn release_held(&mut self, state: &ReplicaState, server: &mut Server, cx: &mut Context) {
        for _ in 0..self.0.len() {
            let Some(mut held) = self.0.pop_front() else { break };
            held.decision
                .iter_mut()
                .filter(|(_, fate)| *fate == Fate::Open)
                .for_each(|(one, fate)| *fate = fate_of(state, *one));
            let mut fate = held.decision.map_or(Fate::Committed, |(_, fate)| fate);
            match held.round {
                Some((term, _)) if state.election.led_term() != Some(term) => fate = Fate::Void,
                Some((_, round)) if fate == Fate::Committed && !state.election.has_confirmed(round) => {
                    fate = Fate::Open;
                }
                _ => {}
            }
            let is_awaited = |(decision, _): (Executed, Fate)| {
                held.is_awaited_everywhere && !is_everywhere(decision, cx)
                    || held.is_repeated_write && !state.election.has_clean_majority(decision, cx)
            };
            let is_unapplied = matches!(&held.release, Release::Applied(.., entry) if !state.applied.includes(entry));
            if fate == Fate::Committed && (is_unapplied || held.decision.is_some_and(is_awaited)) {
                fate = Fate::Open;
            }
            match (fate, held.release) {
                (
                    Fate::Committed,
                    Release::Answer(task, replies, applied) | Release::Applied(task, replies, applied),
                ) => {
                    invariant!(state.log.logged().includes(&applied), "a reply contains only committed entries");
                    cx.events.push_back(Event::Done(task, Ok(replies), applied));
                }
                (Fate::Committed, Release::Message(to, message)) => cx.send(to, message.with_stamps()),
                (Fate::Void, Release::Message(to, Message::Images { id, images, .. })) => {
                    Branch::VoidInImage.record_if(|| true);
                    server.read_again(to, id, images, cx.now);
                }
                (Fate::Void, Release::Answer(task, ..) | Release::Applied(task, ..)) => {
                    cx.events.push_back(Event::Voided(task));
                }
                (Fate::Open, release) if !cx.is_past(held.deadline) => self.0.push_back(Held { release, ..held }),
                _ => {}
            }
        }
    }
}

#[derive(Clone)]
struct Held {
    /// The last decision that the datastore had executed. A short log may drop it before the other datacenters have reported it.
    decision: Option<(Executed, Fate)>,
    /// For a read: a majority must confirm this round, or another leader may have decided something newer.
    round: Option<(Term, u64)>,
    /// The decision carries the reply to its sender.
    is_delivered: bool,
    is_awaited_everywhere: bool,
    is_repeated_write: bool,
    deadline: Moment,
    release: Release,
}

#[derive(Clone)]
enum Release {
    Answer(u64, Replies, Vector),
    /// The same for an entry that the datastore must execute first.
    Applied(u64, Replies, Vector),
    Message(NodeId, Message),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Open,
    Committed,
    Void,
}

impl Replica {
    /// Forgets the batches whose fate is known.
    #[inline]
    pub fn settle_batches(&mut self, cx: &mut Context) {
        while let Some(&(_, decision)) = self.state.speculation.open.front() {
            let fate = fate_of(&self.state, decision);
            if fate == Fate::Open && decision.number > self.state.log.logged().get(decision.stream) {
                return;
            }
            cx.out.has_rollback |= fate == Fate::Void;
            self.state.speculation.open.pop_front();
        }
    }

    #[inline]
    pub fn add_open_batches(&self, all: &mut OpenBatches) {
        let answered = &self.state.speculation.open;
        answered.front().into_iter().chain(answered.back()).for_each(|(sent_at, _)| all.add(*sent_at, true));
        if let Some(flight) = self.session.flight().filter(|flight| flight.decides() && flight.has_writes) {
            all.add(flight.sent_at, false);
        }
    }

    pub fn demand(&self, now: Moment) -> Demand {
        let is_met = |held: &Held| held.is_delivered || held.decision.is_none() && held.round.is_none();
        match self.state.election.led_term().is_some() && self.has_steady_load(now) {
            true if self.held.0.iter().all(is_met) => Demand::Delivered,
            true => Demand::Steady,
            false => Demand::Light,
        }
    }
}

fn fate_of(state: &ReplicaState, Executed { stream, term, number }: Executed) -> Fate {
    let base = state.election.base();
    match state.log.get(stream, number) {
        Some(entry) if entry.term() == Some(term) => Fate::Committed,
        Some(_) => Fate::Void,
        None if number > state.log.logged().get(stream) && base.term > term && !base.voters.is_empty() => Fate::Void,
        None => Fate::Open,
    }
}

/// Returns true if a majority of every other datacenter has the decision on its disks, and its leader has applied it.
fn is_everywhere(decision: Executed, view: &View) -> bool {
    let has_it = |datacenter| {
        let members = view.members.replicas().filter(move |member| member.datacenter == datacenter);
        let reports = members.clone().filter_map(|member| view.peers.last_report(member.id));
        let has = |vector: &Vector| vector.get(decision.stream) >= decision.number;
        // A replica that has voted in a later term has not told that candidate about the decision.
        let has_majority = |leader: &ReplicaReport| {
            let counts =
                |one: &&ReplicaReport| has(one.durable()) && (one.voted <= leader.voted || !Rule::Awaited.holds());
            2 * reports.clone().filter(counts).count() > members.clone().count()
        };
        reports.clone().any(|report| report.is_leader && has(&report.applied) && has_majority(report))
    };
    view.others().map(|member| member.datacenter).filter(|other| *other != view.members.datacenter).all(has_it)
}

/// Returns true if the replies to a call without writes may show an open decision. A write whose effect is unknown has made
/// its key dirty.
fn may_show(queue: &Queue, open: &OpenKeys, call: &Call) -> bool {
    let is_open = |name: &[u8]| open.may_include(name) || queue.trouble(name).is_some();
    let mut may_show = !call.guards.is_empty();
    each_request(&call.frames, |request| {
        may_show |= !names_its_keys(request) || request.keys().any(|key| is_open(&call.database().name(key)));
    });
    may_show
}
