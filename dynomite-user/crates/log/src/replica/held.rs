//! Replies and images that contain decisions. They leave when the fate of these decisions is known.

use std::collections::HashSet;

use bytes::Bytes;
use dynomite_base::Moment;

use super::Replica;
use super::execute::Job;
use super::flight::Flight;
use crate::call::{Level, Replies};
use crate::context::{Context, Event};
use crate::effect::{Effect, Kind};
use crate::entry::{Entry, Term};
use crate::marker::Executed;
use crate::message::{Image, Message, ReplicaReport};
use crate::position::{NodeId, Vector};
use crate::rules::{Rule, invariant};
use crate::view::View;

#[derive(Clone)]
pub struct Held {
    /// The last decision that the datastore had executed. A short log may drop it before the other datacenters have reported it.
    decision: Option<(Executed, Fate)>,
    /// For a read: a majority must confirm this round, or another leader may have decided something newer.
    round: Option<(Term, u64)>,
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
    pub(super) fn answer(&mut self, flight: &Flight, answers: Vec<Replies>, cx: &mut Context) {
        let Some(term) = flight.term else {
            // An entry follows everything that its origin has applied. Without one, only the reads need those entries.
            let entries =
                flight.entry.map_or_else(|| self.applied.clone(), |(stream, number)| Vector::of(stream, number));
            let done =
                |(job, replies): (&super::execute::Running, _)| Event::Done(job.task(), Ok(replies), entries.clone());
            return cx.events.extend(flight.jobs.iter().zip(answers).map(done));
        };
        let round = (!flight.has_writes).then(|| (term, self.election.next_round()));
        let reached = self.reached(&self.applied);
        for (running, replies) in flight.jobs.iter().zip(answers) {
            self.held.push_back(Held {
                decision: self.open_decision().zip(Some(Fate::Open)),
                round,
                is_awaited_everywhere: running.is_awaited_everywhere(),
                is_repeated_write: running.is_repeated_write(),
                deadline: running.job.deadline,
                release: Release::Answer(running.task(), replies, reached.clone()),
            });
        }
    }

    /// Holds the reply to a job whose entry the datastore has not executed.
    pub(super) fn hold_until_applied(&mut self, job: &Job, entry: &Entry, frames: Bytes) {
        let decision =
            entry.term().map(|term| (Executed { stream: entry.origin, term, number: entry.number }, Fate::Open));
        let replies = Replies { frames, guards: Vec::new() };
        self.held.push_back(Held {
            decision,
            round: None,
            is_awaited_everywhere: job.call.level == Level::Everywhere,
            is_repeated_write: false,
            deadline: job.deadline,
            release: Release::Applied(job.task, replies, Vector::of(entry.origin, entry.number)),
        });
    }

    /// Sends a message with values of the datastore, as soon as they contain no open decision.
    ///
    /// Without a majority a decision stays open, so the images of other keys must not wait for it.
    pub(super) fn send_when_committed(&mut self, to: NodeId, mut message: Message, deadline: Moment, cx: &mut Context) {
        let mut open = self.open_decision();
        if let (Some(last), Message::Images { images, taken, .. }) = (open, &mut message)
            && !self.may_have_written(last, images)
        {
            taken.meet(self.store.logged());
            open = None;
        }
        let message = message.with_stamps(cx.version);
        match open {
            None => cx.send(to, message),
            decision => {
                let release = Release::Message(to, message);
                self.held.push_back(Held {
                    decision: decision.zip(Some(Fate::Open)),
                    round: None,
                    is_awaited_everywhere: false,
                    is_repeated_write: false,
                    deadline,
                    release,
                });
            }
        }
    }

    /// Returns true if one of the open decisions up to `last` may have written the key of an image.
    fn may_have_written(&self, last: Executed, images: &[Image]) -> bool {
        let keys: HashSet<&[u8]> = images.iter().map(|image| &image.key[..]).collect();
        let writes = |effect: Effect| effect.head.kind == Kind::Flush || keys.contains(&effect.key[..]);
        let mut open = self.store.logged().get(last.stream) + 1..=last.number;
        open.any(|number| self.entry(last.stream, number).is_none_or(|entry| entry.effects().any(writes)))
    }

    fn fate(&self, Executed { stream, term, number }: Executed) -> Fate {
        let base = self.election.base();
        match self.store.get(stream, number) {
            Some(entry) if entry.term() == Some(term) => Fate::Committed,
            Some(_) => Fate::Void,
            None if number > self.store.logged().get(stream) && base.term > term && !base.voters.is_empty() => {
                Fate::Void
            }
            None => Fate::Open,
        }
    }

    /// Returns true if a majority of every other datacenter has logged the decision, and its leader has applied it.
    fn is_everywhere(&self, decision: Executed, view: &View) -> bool {
        let has_it = |datacenter| {
            let members = view.members.replicas().filter(move |member| member.datacenter == datacenter);
            let reports = members.clone().filter_map(|member| view.peers.last_report(member.id));
            let has = |vector: &Vector| vector.get(decision.stream) >= decision.number;
            // A replica that has voted in a later term has not told that candidate about the decision.
            let has_majority = |leader: &ReplicaReport| {
                let counts =
                    |one: &&ReplicaReport| has(&one.logged) && (one.voted <= leader.voted || !Rule::Awaited.holds());
                2 * reports.clone().filter(counts).count() > members.clone().count()
            };
            reports.clone().any(|report| report.is_leader && has(&report.applied) && has_majority(report))
        };
        view.others().map(|member| member.datacenter).filter(|other| *other != view.members.datacenter).all(has_it)
    }

    pub(super) fn release_held(&mut self, cx: &mut Context) {
        for _ in 0..self.held.len() {
            let Some(mut held) = self.held.pop_front() else { break };
            held.decision
                .iter_mut()
                .filter(|(_, fate)| *fate == Fate::Open)
                .for_each(|(one, fate)| *fate = self.fate(*one));
            let mut fate = held.decision.map_or(Fate::Committed, |(_, fate)| fate);
            match held.round {
                Some((term, _)) if self.election.led_term() != Some(term) => fate = Fate::Void,
                Some((_, round)) if fate == Fate::Committed && !self.election.has_confirmed(round) => fate = Fate::Open,
                _ => {}
            }
            let is_awaited = |(decision, _): (Executed, Fate)| {
                held.is_awaited_everywhere && !self.is_everywhere(decision, cx)
                    || held.is_repeated_write && !self.election.has_clean_majority(decision.number, cx)
            };
            let is_unapplied = matches!(&held.release, Release::Applied(.., entry) if !self.applied.includes(entry));
            if fate == Fate::Committed && (is_unapplied || held.decision.is_some_and(is_awaited)) {
                fate = Fate::Open;
            }
            match (fate, held.release) {
                (
                    Fate::Committed,
                    Release::Answer(task, replies, applied) | Release::Applied(task, replies, applied),
                ) => {
                    invariant!(self.store.logged().includes(&applied), "a reply contains only committed entries");
                    cx.events.push(Event::Done(task, Ok(replies), applied));
                }
                (Fate::Committed, Release::Message(to, message)) => cx.send(to, message),
                (Fate::Void, Release::Answer(task, ..) | Release::Applied(task, ..)) => {
                    cx.events.push(Event::Voided(task));
                }
                (Fate::Open, release) if cx.now < held.deadline => self.held.push_back(Held { release, ..held }),
                _ => {}
            }
        }
    }
}
