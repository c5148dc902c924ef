//! Plans a batch and handles its replies. A batch has these parts, in this order: entries of other replicas, keys that were
//! copied from them, reads for them, the work that makes one entry of this replica, and the marker.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use dynomite_base::Moment;
use dynomite_protocol::Database;

use super::apply::Step;
use super::copying::Reading;
use super::execute::{Job, Running};
use super::insertions::Insertions;
use super::retirement::Retirement;
use super::{Connection, Replica, Seal};
use crate::batch::{Batch, Frames, Progress};
use crate::call::Failure;
use crate::context::{Context, Event, Names};
use crate::effect::{Effects, Value};
use crate::entry::{Decision, Entry, Term};
use crate::marker::{Executed, Marker};
use crate::message::Message;
use crate::position::{NodeId, Vector};
use crate::record::Record;

/// After this time without a reply the replica is unable, and a leader hands over. A call that is repeated after that may take
/// until its deadline.
const SILENCE: Duration = Duration::from_secs(1);
/// An idle datastore is asked for its marker so often.
const IDLE_PERIOD: Duration = Duration::from_millis(500);
/// A datastore that refuses batches is tried so often.
const REFUSAL_PERIOD: Duration = Duration::from_millis(100);

/// A batch that is being planned or executed.
#[derive(Clone, Default)]
pub struct Flight {
    pub batch: Batch,
    pub steps: Vec<Step>,
    pub insertions: Insertions,
    pub readings: Vec<Reading>,
    /// The keys of which this replica logs an image.
    pub imaged: Vec<Bytes>,
    pub jobs: Vec<Running>,
    /// The committed entries that the datastore has after the batch.
    pub applied: Vector,
    /// The batch has decisions of an earlier leader. Only its replies show whether the datastore lacks their keys.
    pub applies_decisions: bool,
    /// The term in which the leader decides the calls or images.
    pub term: Option<Term>,
    /// The number of the entry that the batch makes.
    number: Option<u64>,
    /// The keys that this entry may write, in RESP.
    pub written: Vec<u8>,
    pub has_writes: bool,
    /// The database of the batch's scripts, if it has any.
    pub scripts: Option<Database>,
    pub has_copies: bool,
    /// A decision has become void meanwhile, so copied keys may be wrong again.
    pub is_overtaken: bool,
    lists_libraries: bool,
    /// The keys that the shard has before the batch, if a flush has asked for them.
    pub listed: Option<Vec<Bytes>>,
    /// The batch deletes the last keys of a replica that retires, and empties its marker.
    pub is_last: bool,
    /// The new marker. `None`: it is only read.
    marker: Option<Vec<u8>>,
    pub sent_at: Moment,
    pub overdue_at: Moment,
}

impl Flight {
    pub fn decides(&self) -> bool {
        self.term.is_some()
    }

    fn return_jobs(&self, cx: &mut Context) {
        cx.events.extend(self.jobs.iter().filter(|job| job.is_awaited).map(|job| Event::Voided(job.task())));
    }

    /// The batch makes no entry. A decision that was never proposed is void, and its calls are repeated. But without another
    /// copy of its keys their values may stay, and a repeated write would count twice.
    fn abandon_jobs(&self, failure: Failure, cx: &mut Context) {
        let is_void = self.decides() && cx.has_other_copy();
        for job in self.jobs.iter().filter(|job| job.is_awaited) {
            // A call that crashes one datastore would crash each one at which it is repeated.
            let is_suspect =
                failure == Failure::DatastoreLost && (job.job.call.has_scripts || job.job.call.is_repeated);
            cx.events.push(match (is_void || !job.has_writes()) && !is_suspect {
                true => Event::Voided(job.task()),
                false => Event::Done(job.task(), Err(failure), Vector::default()),
            });
        }
    }

    /// The replies do not match the commands. The calls are not repeated, because they would break the next replica, too.
    fn fail_jobs(&mut self, cx: &mut Context) {
        tracing::warn!("the datastore has answered a command with more than one reply");
        for job in self.jobs.iter_mut().filter(|job| job.is_awaited) {
            job.is_awaited = false;
            cx.events.push(Event::Done(job.task(), Err(Failure::DatastoreLost), Vector::default()));
        }
    }

    pub fn is_overdue(&self, now: Moment) -> bool {
        self.overdue_at <= now
    }
}

impl Replica {
    /// Sends the next batch, if the datastore is idle and there is something to do. It takes jobs from the queue.
    pub fn send_batch(&mut self, jobs: &mut VecDeque<Job>, cx: &mut Context) {
        let is_waiting = self.refusal.as_ref().is_some_and(|(_, at)| cx.now.since(*at) < REFUSAL_PERIOD);
        if !matches!(self.connection, Connection::Idle) || is_waiting {
            return;
        }
        self.applied.join(self.store.floor());
        let mut flight = Flight {
            batch: Batch::new(cx.settings.databases),
            applied: self.applied.clone(),
            sent_at: cx.now,
            overdue_at: cx.now + SILENCE,
            listed: self.listed.take(),
            ..Flight::default()
        };
        match self.seal {
            Seal::Open => {}
            Seal::Wanted if self.is_whole && self.store.next(&self.applied).is_some() => {}
            Seal::Wanted if self.may_seal(cx) => {
                self.seal = Seal::Sent;
                return self.send_flight(flight, cx);
            }
            _ => return self.seal = Seal::Sent,
        }
        if self.is_deleting() {
            if self.plan_deletion(&mut flight, cx) {
                self.send_flight(flight, cx);
            }
            return;
        }
        if self.is_whole || self.rebuild.has_source() {
            self.plan_entries(&mut flight, cx);
            self.plan_copies(&mut flight, cx);
            flight.push_insertions();
            flight.batch.end_effects();
        }
        self.plan_readings(&mut flight, cx);
        self.plan_search(&mut flight, jobs, cx);
        let is_sent = flight.batch.count() > 0 || cx.now.since(self.last_batch_at) >= IDLE_PERIOD;
        self.plan_policy(&mut flight, is_sent || !jobs.is_empty(), cx);
        let has_bare_libraries = self.plan_libraries(&mut flight);
        let may_write = self.is_whole && self.refusal.is_none() && !self.needs_listing;
        if may_write && !self.plan_images(&mut flight, cx) && !has_bare_libraries {
            self.plan_jobs(&mut flight, jobs, cx);
        }
        self.plan_listing(&mut flight, cx);
        if flight.batch.count() == 0 && flight.steps.is_empty() {
            // These entries have nothing that the datastore lacks.
            self.applied = flight.applied.clone();
            if flight.jobs.is_empty() && cx.now.since(self.last_batch_at) < IDLE_PERIOD && self.refusal.is_none() {
                return;
            }
        }
        self.send_flight(flight, cx);
    }

    fn send_flight(&mut self, mut flight: Flight, cx: &mut Context) {
        self.plan_marker(&mut flight, cx);
        flight.batch.send(&mut cx.out.to_datastore);
        cx.counts.batches += 1;
        self.note_batch(cx.now);
        self.connection = Connection::Busy(Box::new(flight));
    }

    /// A library without the recorder would write past the log. Returns true while there may be one.
    fn plan_libraries(&mut self, flight: &mut Flight) -> bool {
        let reloads = std::mem::take(&mut self.bare_libraries);
        flight.lists_libraries = self.checks_libraries && reloads.is_empty();
        if flight.lists_libraries {
            flight.batch.push_words(&[b"FUNCTION", b"LIST", b"WITHCODE"]);
            flight.readings.push(Reading::Libraries);
        }
        for library in &reloads {
            flight.batch.push_words(&[b"FUNCTION", b"LOAD", b"REPLACE", library]);
            flight.readings.push(Reading::Ignored);
        }
        self.checks_libraries || !reloads.is_empty()
    }

    pub(super) fn on_libraries(&mut self, reply: &[u8], cx: &Context) {
        let texts = crate::recorder::libraries(reply).into_iter();
        self.functions_add_entries = crate::recorder::names_xadd(reply);
        let rewrap = |text: &[u8]| Some(cx.recorder.wrap_library(text)).filter(|wrapped| wrapped != text);
        (self.bare_libraries, self.checks_libraries) = (texts.filter_map(rewrap).collect(), false);
    }

    fn plan_marker(&mut self, flight: &mut Flight, cx: &Context) {
        let mut marker = Marker {
            lineage: self.lineage,
            is_whole: self.is_whole,
            is_sealed: self.seal == Seal::Sent,
            applied: flight.applied.clone(),
            executed: self.executed,
        };
        marker.lineage.copies += u64::from(flight.has_copies);
        if flight.has_writes {
            let origin = self.election.origin;
            let number = match flight.term {
                Some(_) => self.election.position(&self.store).1 + 1,
                None => self.store.logged().get(origin) + 1,
            };
            match flight.term {
                Some(term) => marker.executed = Some(Executed { stream: self.election.base.stream, term, number }),
                None => marker.applied.set(origin, number),
            }
            flight.number = Some(number);
        }
        let encoded = if flight.is_last { Vec::new() } else { marker.encode() };
        // Until a rebuild has a source, the marker says how good the datastore's data are.
        let may_write = self.is_whole || self.rebuild.has_source() || self.is_deleting();
        let is_written = may_write
            && (self.marker.as_ref() != Some(&encoded) || self.refusal.is_some() || self.eviction.evicts_marker);
        let (Names { positions, recording, .. }, place) = (&*cx.names, &self.place);
        flight.batch.begin_marker();
        flight.batch.in_own_database(&cx.names, |batch| {
            batch.push_words(&[b"HGET", positions.as_bytes(), &self.found_at.field]);
            if flight.scripts.is_some() {
                batch.push_words(&[b"LRANGE", recording.as_bytes(), b"1", b"-1"]);
                batch.push_words(&[b"RENAME", recording.as_bytes(), cx.settings.own_key(&place.recorded).as_bytes()]);
            }
            if flight.has_writes {
                flight.written.insert(0, flight.scripts.map_or(b'0', |database| b'1' + database.number()));
                batch.push_words(&[
                    b"HSET",
                    positions.as_bytes(),
                    &place.field,
                    &encoded,
                    &place.written,
                    &flight.written,
                ]);
            } else if is_written {
                batch.push_words(&[b"HSET", positions.as_bytes(), &place.field, &encoded]);
            }
        });
        flight.marker = (is_written || flight.has_writes).then_some(encoded);
    }

    /// Handles bytes from the datastore. Returns how many it has used.
    pub fn on_datastore(&mut self, inbox: &[u8], cx: &mut Context) -> usize {
        let flight = match &mut self.connection {
            Connection::Greeting => return self.on_greeting(inbox, cx),
            Connection::Busy(flight) => flight,
            Connection::Down | Connection::Idle => {
                cx.out.closes_datastore = true;
                return inbox.len();
            }
        };
        let (used, progress) = flight.batch.receive(inbox);
        match progress {
            Progress::Incomplete => {}
            Progress::Again => flight.batch.send(&mut cx.out.to_datastore),
            Progress::Broken => cx.out.closes_datastore = true,
            Progress::Refused(error) => {
                let Some(flight) = self.take_flight(Connection::Idle) else { return used };
                self.refuse(format!("the datastore refuses the log's writes: {error}"), cx);
                self.window.clear();
                self.checks_libraries = true;
                cx.recorder.loaded.clear();
                flight.return_jobs(cx);
            }
            Progress::Executed(replies) => {
                let Some(found) = marker_reply(&replies, flight.batch.marker()) else {
                    flight.fail_jobs(cx);
                    cx.out.closes_datastore = true;
                    return inbox.len();
                };
                let Some(flight) = self.take_flight(Connection::Idle) else { return used };
                (self.refusal, self.suspects) = (None, None);
                self.complete(*flight, &replies, Value::of(found).text(), cx);
            }
        }
        used
    }

    pub(super) fn refuse(&mut self, why: String, cx: &Context) {
        if self.refusal.as_ref().is_none_or(|(before, _)| *before != why) {
            tracing::warn!("{why}");
        }
        self.refusal = Some((why, cx.now));
    }

    fn take_flight(&mut self, next: Connection) -> Option<Box<Flight>> {
        if let Connection::Busy(flight) = std::mem::replace(&mut self.connection, next) { Some(flight) } else { None }
    }

    pub fn on_datastore_lost(&mut self, cx: &mut Context) {
        if let Some(flight) = self.take_flight(Connection::Down) {
            flight.abandon_jobs(Failure::DatastoreLost, cx);
            // The number of that decision must not be used again in this term.
            if flight.decides() {
                self.election.step_down("its datastore has not answered a decision");
                self.unanswered = flight.written;
            }
        }
    }

    /// A replica that no longer leads cannot propose the batch in progress, so its calls may go to the new leader.
    pub(super) fn give_up_decisions(&mut self, cx: &mut Context) {
        if let Connection::Busy(flight) = &mut self.connection
            && flight.decides()
            && flight.term != self.election.led_term()
            && cx.has_other_copy()
        {
            for job in flight.jobs.iter_mut().filter(|job| job.is_awaited) {
                job.is_awaited = false;
                cx.events.push(Event::Voided(job.task()));
            }
        }
    }

    /// `found` is the marker that the datastore had before.
    fn complete(&mut self, mut flight: Flight, all: &[u8], found: Option<&[u8]>, cx: &mut Context) {
        if found != self.marker.as_deref() && !(self.eviction.evicts_marker && found.is_none()) {
            self.lose_wholeness("its datastore was flushed, or another process has written its position", cx);
            cx.out.closes_datastore = true;
            // The batch has met wrong data. Other replicas execute its calls, and the rebuild removes its effects here.
            if cx.others().next().is_some() {
                return flight.return_jobs(cx);
            }
        }
        let mut replies = Frames(all);
        self.complete_steps(&flight, &mut replies, cx);
        self.applied.join(&flight.applied);
        self.lineage.copies += u64::from(flight.has_copies);
        for reading in std::mem::take(&mut flight.readings) {
            self.complete_reading(reading, &flight, &mut replies, cx);
        }
        let written =
            flight.jobs.iter().filter(|job| job.has_writes()).map(|job| job.job.call.frames.len() + 8 * job.commands());
        let mut effects = Vec::with_capacity(if flight.scripts.is_some() { 2 * all.len() } else { written.sum() });
        self.complete_images(&flight, &mut replies, &mut effects, cx);
        // The records of scripts stand behind the marker, and are needed before it.
        let commands: usize = flight.jobs.iter().map(Running::commands).sum();
        let records = flight.scripts.and_then(|_| Frames(replies.0).nth(commands + 2)).map(Value::of);
        let answers =
            self.complete_jobs(&flight, &mut replies, records.as_ref().map_or(&[], Value::list), &mut effects, cx);

        if let Some(marker) = flight.marker.take() {
            self.stored = Marker::decode(&marker).map(|marker| marker.applied).unwrap_or_default();
            (self.marker, self.has_markers) = (Some(marker), true);
            if self.found_at != self.place {
                self.found_at = self.place.clone();
            }
        }
        if flight.is_last {
            self.retirement = Retirement::Deleted;
        }
        // The log keeps the entry, and counts only its length.
        effects.shrink_to_fit();
        let is_deposed = flight.decides() && flight.term != self.election.led_term();
        if is_deposed {
            self.taint(&effects.into(), cx);
            flight.abandon_jobs(Failure::Unconfirmed, cx);
        } else {
            if let Some(number) = flight.number {
                self.make_entry(&flight, number, effects.into(), &answers, cx);
            }
            self.answer(&flight, answers, cx);
        }
        if !flight.steps.is_empty() {
            cx.record(&Record::Applied(self.applied.clone()));
        }
    }

    fn make_entry(
        &mut self,
        flight: &Flight,
        number: u64,
        effects: Bytes,
        answers: &[crate::call::Replies],
        cx: &mut Context,
    ) {
        /// Longer replies are not repeated in a decision.
        const REPLIES_BYTES_MAX: usize = 16 << 10;
        cx.counts.entries_made += 1;
        if self.wants_keys() {
            Effects::of(&effects).for_each(|effect| self.note_replacement(&effect, cx));
        }
        let (micros, shard, mut seen) = (cx.next_stamp(), cx.tokens.id(), flight.applied.clone());
        let Some(term) = flight.term else {
            let entry = Entry { origin: self.election.origin, number, micros, shard, seen, decision: None, effects };
            return self.append_own(entry, cx);
        };
        let stream = self.election.base.stream;
        seen.set(stream, number - 1);
        let is_awaited_everywhere = flight.jobs.iter().any(Running::is_awaited_everywhere);
        let call = |(job, replies): (&Running, &crate::call::Replies)| {
            let is_short = replies.frames.len() <= REPLIES_BYTES_MAX && replies.guards.is_empty();
            Some((
                job.tag()?,
                (is_short && !job.is_awaited_everywhere() && !job.is_repeated_write()).then(|| replies.frames.clone()),
            ))
        };
        let calls = flight.jobs.iter().zip(answers).filter_map(call).collect();
        let decision = Some(Decision { term, voters: None, calls, is_awaited_everywhere });
        self.election.push(Entry { origin: stream, number, micros, shard, seen, decision, effects }.into(), cx);
        self.executed = Some(Executed { stream, term, number });
    }

    /// Appends an entry that the datastore has, and sends it to the other replicas.
    pub(super) fn append_own(&mut self, entry: Entry, cx: &mut Context) {
        let entry = std::sync::Arc::new(entry);
        cx.record(&Record::Entry(entry.clone()));
        self.applied.set(entry.origin, entry.number);
        self.store.append(entry.clone(), cx.now);
        for id in cx.others().map(|member| member.id).collect::<smallvec::SmallVec<[NodeId; 8]>>() {
            cx.send_if_heard(id, Message::Entries { entries: vec![entry.clone()], more: None });
        }
    }
}

/// Returns the reply with the previous marker. `None`: it does not stand where it must.
fn marker_reply(replies: &[u8], marker: usize) -> Option<&[u8]> {
    let mut replies = Frames(replies).skip(marker);
    replies
        .next()
        .filter(|selected| *selected == b"+OK\r\n")
        .and(replies.next())
        .filter(|found| found.starts_with(b"$"))
}
