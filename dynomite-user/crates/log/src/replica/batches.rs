//! Plans a batch and handles its replies. A batch has these parts, in this order: entries of other replicas, keys that were
//! copied from them, reads for them, the work that makes one entry of this replica, and the marker.

pub mod batch_limit;
pub mod flight;
pub mod markers;
pub mod pace;
pub mod readings;
pub mod session;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use dynomite_base::Moment;

use super::redis::calls::complete_calls;

use self::flight::Flight;
use self::readings::Reading;
use super::apply::steps::Step;
use super::execute::eviction::{on_marker_evicted, plan_search};
use super::execute::job::{Job, Running};
use super::execute::quotes;
use super::{Replica, cache};
use crate::base::coverage::Branch;
use crate::base::rules::invariant;
use crate::context::{Context, Event, observation};
use crate::datastore::batch::{Frames, Progress};
use crate::model::call::{Failure, Replies};
use crate::model::effect::{Effects, Value};
use crate::model::entry::{Decision, Entry};
use crate::model::marker::Executed;
use crate::model::position::{NodeId, Origin};
use crate::model::version::Version;
use crate::repair::resync::ResyncCause;
use crate::state::phase::{Stage, Stop};
use crate::storage::record::Record;
use crate::transport::message::Message;
use crate::transport::peers::REPORT_PERIOD;
use crate::transport::view::View;

/// After this time without a reply the replica is unable, and a leader hands over. A script may take until its
/// deadline, and so may a call that is repeated after such a change.
const SILENCE: Duration = Duration::from_secs(1);
/// A batch gets a millisecond more for so many bytes.
const BYTES_A_MILLI: usize = 16 << 10;
/// An idle datastore is asked for its marker so often.
pub const IDLE_PERIOD: Duration = Duration::from_millis(500);

impl Replica {
    /// Sends the next batch, if the datastore is idle and there is something to do. It takes jobs from the queue.
    ///
    /// Entries of other replicas come first, so that readings and calls see them. The calls come last, because their effects are
    /// known only with the replies, and nothing may be merged before that.
    pub fn send_batch(&mut self, jobs: &mut VecDeque<Job>, cx: &mut Context) {
        if !self.session.may_send(cx.now) {
            return self.send_reads(jobs, cx);
        }
        self.leave_ancestor_if_done(cx);
        if self.state.rewind.is_some() && self.state.applied.includes(self.state.log.floor()) {
            tracing::info!("the datastore has got the entries from the files");
            self.state.rewind = None;
        }
        let is_rewound = self.state.rewind.is_some();
        if !is_rewound {
            invariant!(
                !self.state.phase.is_whole() || self.state.applied.includes(self.state.log.floor()),
                "a complete datastore has every entry that its log has dropped, or gets it from the files"
            );
            self.state.applied.join(self.state.log.floor());
        }
        if self.listing.is_none() && self.repair.bridge.is_idle() {
            self.state.pass_executed_entries();
        }
        let mut flight = self.begin_flight(cx);
        match self.state.phase.stop() {
            Stop::Running => {}
            // The next process goes on from the marker.
            Stop::Sealing if is_rewound => return self.state.phase.advance_stop(Stop::Sealed),
            Stop::Sealing
                if self.state.phase.is_whole()
                    && (self.state.log.next(&self.state.applied).is_some()
                        || self.repair.bridge.due_flush().is_some()) => {}
            Stop::Sealing if self.may_seal(cx) => {
                self.state.phase.advance_stop(Stop::Sealed);
                return self.send_flight(flight, cx);
            }
            Stop::Sealing | Stop::Sealed => return self.state.phase.advance_stop(Stop::Sealed),
        }
        if self.state.phase.is_deleting() {
            if self.plan_deletion(&mut flight, cx) {
                self.send_flight(flight, cx);
            }
            return;
        }
        if self.listing.is_none() && !is_rewound && self.skip_if_listed(cx) {
            return;
        }
        let entries_made = cx.counts.entries_made;
        let is_free = self.applier().plan_listed_flush(&mut flight, cx);
        let is_held = std::mem::take(&mut self.holds_entries) && !jobs.is_empty();
        if is_free && self.state.phase.follows_log() && !is_held {
            self.applier().plan_entries(&mut flight, cx);
            self.applier().plan_copies(&mut flight, cx);
        }
        self.applier().plan_early_deletions(&mut flight, cx);
        flight.push_insertions();
        flight.batch.end_effects();
        // The replies are read by their positions, so a further command would give one key the reply for another one.
        if flight.steps.iter().map(Step::replies).sum::<usize>() != flight.batch.count() {
            debug_assert!(false, "each command that applies an entry or a copy has its step");
            tracing::error!("the commands of a batch do not match its steps, so the log connects again");
            cx.out.closes_datastore = true;
            return;
        }
        let is_due = !is_free
            || self.pace.idle_for(cx.now) >= IDLE_PERIOD
            || self.seals_for_merge(&flight, cx) && self.marker_for_merge().is_none()
            || self.state.phase.is_whole() && self.markers.lacks_warning(&cx.clocks);
        if is_free && !is_rewound {
            self.plan_rest(&mut flight, jobs, is_due, cx);
        }
        self.applier().plan_listing(&mut flight, cx);
        Branch::BatchWithoutCommand.record_if(|| flight.batch.count() == 0 && !flight.steps.is_empty());
        if flight.batch.count() == 0 && flight.steps.is_empty() {
            // These entries have nothing that the datastore lacks.
            self.state.applied = flight.applied.clone();
            // The reply brings on the next step for a flush that was only logged.
            if flight.jobs.is_empty() && !is_due && !self.session.is_refused() && cx.counts.entries_made == entries_made
            {
                return self.session.recycle(flight, cx.settings.databases);
            }
        }
        self.send_flight(flight, cx);
    }

    /// Adds the reads, and the work that makes an entry. `is_due`: the batch is sent in any case.
    fn plan_rest(&mut self, flight: &mut Flight, jobs: &mut VecDeque<Job>, is_due: bool, cx: &mut Context) {
        let is_read_only = flight.write_error.is_some();
        // An image would spread the absence of a key that a wrong clock has expired.
        let may_write = self.state.phase.is_whole() && !self.session.is_refused() && self.listing.is_none();
        let may_write = may_write && !cx.defers_to_clock() && self.audit.obstacle(self.is_apart()).is_none();
        // The marker of the next entry stands for all earlier ones of its stream.
        let may_write = may_write && !is_read_only && flight.applied.includes(&self.state.own_entries());
        let may_write = may_write && !self.waits_for_stream(flight, cx);
        let gives_keys = self.gives_keys(flight, may_write, cx);
        self.audit.plan_inquiry(&self.state, flight, gives_keys, cx);
        self.plan_readings(flight, cx);
        plan_search(&self.state.eviction, flight, jobs, cx);
        self.executor.limits.plan(flight, jobs, cx);
        self.executor.flush_rights.plan(flight, jobs, cx);
        if is_read_only {
            return self.plan_jobs(flight, jobs, cx);
        }
        let is_sent = flight.batch.count() > 0 || is_due || !jobs.is_empty();
        if is_sent && self.state.eviction.plan_policy(&mut flight.batch, cx.now) {
            flight.readings.push(Reading::Policy);
        }
        let has_bare_libraries = self.executor.libraries.plan(flight);
        if may_write && !self.plan_images(flight, cx) && !has_bare_libraries {
            self.plan_jobs(flight, jobs, cx);
        }
    }

    fn begin_flight(&mut self, view: &View) -> Box<Flight> {
        let mut flight = self.session.new_flight(view.settings.databases);
        flight.applied.clone_from(&self.state.applied);
        flight.sent_at = view.now;
        flight.on_disk = view.on_disk;
        flight.overdue_at = view.now + SILENCE;
        flight
    }

    /// Between two attempts to write, a datastore that refuses writes serves the reads.
    #[cold]
    fn send_reads(&mut self, jobs: &mut VecDeque<Job>, cx: &mut Context) {
        if !self.session.is_idle() || !self.state.phase.is_whole() || self.state.phase.stop() != Stop::Running {
            return;
        }
        self.state.pass_executed_entries();
        if !self.is_read_only(cx) {
            return;
        }
        let mut flight = self.begin_flight(cx);
        flight.write_error = self.session.write_error(cx.now).cloned();
        self.plan_rest(&mut flight, jobs, false, cx);
        if flight.batch.count() > 0 || !flight.jobs.is_empty() {
            self.send_flight(flight, cx);
        }
    }

    fn send_flight(&mut self, mut flight: Box<Flight>, cx: &mut Context) {
        let transfer = Duration::from_millis((flight.batch.bytes() / BYTES_A_MILLI) as u64);
        flight.overdue_at = flight.overdue_at.max(cx.now + SILENCE + batch_limit::grace(flight.costly)) + transfer;
        self.session.transfer_ends_at = self.session.transfer_ends_at.max(cx.now + transfer);
        if self.markers.needs_marker(&self.session, &flight, cx.now) {
            self.send_with_marker(&mut flight, cx);
        } else {
            flight.batch.send_reads(&mut cx.out.to_datastore);
        }
        cx.counts.batches += 1;
        self.pace.on_batch(self.state.log.bytes_appended(), cx.now);
        self.session.send(flight);
    }

    fn send_with_marker(&mut self, flight: &mut Flight, cx: &mut Context) {
        self.plan_marker(flight, cx);
        if cx.settings.has_memcached() {
            cx.out.to_datastore = flight.batch.take_commands().into();
        } else {
            flight.batch.fit(self.executor.limits.assumed(cx.now));
            flight.batch.send(&mut cx.out.to_datastore);
        }
    }

    /// Handles bytes from the datastore. Returns how many it has used.
    pub fn on_datastore(&mut self, inbox: &[u8], cx: &mut Context) -> usize {
        if self.session.is_greeting() {
            return self.on_greeting(inbox, cx);
        }
        // A replica that has given up its connection has a batch whose entry it can no longer make.
        let Some(flight) = self.session.flight_mut().filter(|_| !cx.out.closes_datastore) else {
            cx.out.closes_datastore = true;
            return inbox.len();
        };
        let (used, progress) = match cx.settings.has_memcached() {
            true => (inbox.len(), Progress::Executed(inbox.into())),
            false => flight
                .flush_check
                .receive(inbox)
                .unwrap_or_else(|| flight.batch.receive_within(cx.settings.limits.replies, inbox)),
        };
        match progress {
            Progress::Incomplete => {}
            Progress::Again => flight.batch.send(&mut cx.out.to_datastore),
            Progress::NeedsTransaction => {
                let mut flight = self.session.finish();
                self.send_with_marker(&mut flight, cx);
                self.session.send(flight);
            }
            Progress::Broken => cx.out.closes_datastore = true,
            Progress::Refused(error) => {
                self.session.finish().return_jobs(Event::Returned, cx);
                self.session.refuse_batch(&error, cx.now);
                self.window.clear();
                self.listing = None;
                self.executor.libraries.invalidate();
                cx.recorder.loaded.clear();
            }
            Progress::Executed(replies) if self.audit.flushes.holds_replies(flight, &replies, cx) => {}
            Progress::Executed(replies) => {
                let is_transaction = flight.batch.is_transaction();
                let found = if is_transaction { marker_reply(&replies, flight.batch.marker()) } else { None };
                if is_transaction && found.is_none() {
                    flight.fail_jobs(cx);
                    cx.out.closes_datastore = true;
                    return inbox.len();
                }
                let mut flight = self.session.finish();
                if flight.write_error.is_none() {
                    self.session.end_refusal();
                }
                self.state.speculation.on_answer();
                flight.observe(cx);
                if !flight.jobs.is_empty() {
                    self.executor.batch_limit.on_batch(
                        flight.clients,
                        flight.costly,
                        cx.now.since(flight.sent_at),
                        replies.len(),
                    );
                }
                self.executor.limits.on_executed(&flight.batch);
                flight.batch.forget_commands();
                if found.is_none_or(|found| self.check_position(&flight, Value::of(found).text(), cx)) {
                    self.complete(&mut flight, &replies, cx);
                }
                self.session.recycle(flight, cx.settings.databases);
            }
        }
        used
    }

    /// The datastore is not silent while it sends bytes, even if they answer the batch of another shard.
    pub fn on_datastore_heard(&mut self, now: Moment) {
        if let Some(flight) = self.session.flight_mut() {
            flight.overdue_at = flight.overdue_at.max(now + SILENCE);
        }
    }

    /// The writer has not run for so long, so the datastore may have waited for the batch, or for room for its replies.
    pub fn on_stall(&mut self, gap: Duration) {
        self.state.election.on_stall(gap);
        if let Some(flight) = self.session.flight_mut() {
            flight.overdue_at = flight.overdue_at + gap.saturating_sub(REPORT_PERIOD);
        }
    }

    pub fn on_datastore_lost(&mut self, cx: &mut Context) {
        if let Some(flight) = self.session.lose() {
            self.executor.limits.on_lost(&flight, cx.now);
            flight.abandon_jobs(Failure::DatastoreLost, cx);
            // The number of that decision must not be used again in this term.
            if flight.decides() {
                self.state.election.step_down("its datastore has not answered a decision");
                self.state.speculation.on_unanswered(flight.written);
            }
        }
    }

    /// A replica that no longer leads cannot propose the batch in progress, so its calls may go to the new leader.
    pub fn give_up_decisions(&mut self, cx: &mut Context) {
        if let Some(flight) = self.session.flight_mut()
            && flight.decides()
            && flight.term != self.state.election.led_term()
            && cx.has_other_copy()
        {
            for job in flight.jobs.iter_mut().filter(|job| job.is_awaited) {
                job.is_awaited = false;
                cx.events.push_back(Event::Voided(job.task()));
            }
        }
    }

    /// Gives the batch up, and returns false, if it has met other data than expected. `found` is the previous marker.
    fn check_position(&mut self, flight: &Flight, found: Option<&[u8]>, cx: &mut Context) -> bool {
        if flight
            .entry
            .is_some_and(|(stream, number)| !flight.decides() && number != self.state.log.logged().get(stream) + 1)
        {
            // Another replica has sent an entry of this stream. The next connection finds the writes in the marker.
            self.require_full_resync(ResyncCause::StreamReused, cx);
            self.renew_incarnation(cx);
            cx.out.closes_datastore = true;
            flight.abandon_jobs(Failure::Unconfirmed, cx);
            return false;
        }
        let is_evicted = self.state.eviction.evicts_marker() && found.is_none();
        if !self.markers.is_expected(found) && !is_evicted {
            self.require_full_resync(ResyncCause::ForeignMarker, cx);
            cx.out.closes_datastore = true;
            // The batch has met wrong data. Other replicas execute its calls, and the rebuild removes its effects here.
            if cx.others().next().is_some() {
                // With an empty entry in the log, the marker claims no write that a rebuild would have to keep.
                if let Some(entry) =
                    flight.entry.filter(|_| !flight.decides() || flight.term == self.state.election.led_term())
                {
                    self.make_entry(flight, entry, Bytes::new(), &[], cx);
                }
                flight.return_jobs(Event::Voided, cx);
                return false;
            }
        }
        if is_evicted {
            on_marker_evicted(&mut self.state, flight, cx);
        }
        true
    }

    fn complete(&mut self, flight: &mut Flight, all: &[u8], cx: &mut Context) {
        // The records of scripts stand behind the marker, and are needed before it.
        let records = flight.scripts.and_then(|_| Frames(all).nth(flight.batch.marker() + 2)).map(Value::of);
        let records = records.as_ref().map_or(&[][..], Value::list);
        flight.flush_check.on_records(records);
        let mut replies = Frames(all);
        self.complete_steps(flight, &mut replies, cx);
        self.state.applied.join(&flight.applied);
        if flight.ends_skipped_flush {
            self.end_skipped_flush(cx);
        } else if flight.has_copies {
            self.state.identity.invalidate_markers();
        }
        let has_met_flush = self.audit.has_met_flush(flight) && cx.has_other_copy();
        self.audit.complete_inquiry(&mut self.state, &self.repair.queue, flight, &mut replies, cx);
        for reading in std::mem::take(&mut flight.readings) {
            self.complete_reading(reading, flight, &mut replies, cx);
        }
        let written =
            flight.jobs.iter().filter(|job| job.has_writes()).map(|job| job.job.call.frames.len() + 8 * job.commands());
        let mut effects = Vec::with_capacity(if flight.scripts.is_some() { 2 * all.len() } else { written.sum() });
        if !flight.imaged.is_empty() {
            let absence = self.absence(cx);
            self.repair.complete_images(&self.state, &flight.imaged, absence, &mut replies, &mut effects, cx);
        }
        let mut answers = match cx.settings.has_memcached() {
            true => cache::complete_calls(flight, &mut replies, &mut effects),
            false => complete_calls(
                &self.state.eviction,
                &mut self.repair.queue,
                flight,
                &mut replies,
                records,
                &mut effects,
                cx,
            ),
        };

        if all.len() >= cx.settings.limits.replies / 4 {
            flight.return_displaced_reads(&mut answers, cx);
        }
        if let Some((marker, bytes)) = flight.marker.take() {
            self.markers.on_written(marker, bytes);
        }
        if flight.is_last {
            self.state.phase.enter(Stage::Deleted);
        }
        // The log keeps the entry, and counts only its length.
        effects.shrink_to(effects.len() + 32);
        // The clock has jumped during the batch, so its deadlines and its reads may be wrong.
        let is_mistimed = (flight.has_writes || !flight.jobs.is_empty()) && cx.has_mistimed(flight.sent_at);
        if is_mistimed && flight.decides() {
            self.state.election.step_down("its clock has jumped during a decision");
        }
        if flight.decides() && flight.term != self.state.election.led_term() {
            self.taint(&effects.into(), cx);
            flight.abandon_jobs(Failure::Unconfirmed, cx);
        } else if is_mistimed || has_met_flush {
            flight.entry.into_iter().for_each(|entry| self.make_entry(flight, entry, Bytes::new(), &[], cx));
            self.taint(&effects.into(), cx);
            flight.return_jobs(Event::Voided, cx);
        } else {
            if let Some(entry) = flight.entry {
                self.make_entry(flight, entry, effects.into(), &answers, cx);
            }
            if self.state.eviction.evicts() {
                self.executor.recent_reads.on_batch(flight, &answers, self.state.log.bytes_appended(), cx);
            }
            self.held.answer(&mut self.state, &self.repair.queue, flight, answers.drain(..), cx);
            flight.answers = answers;
        }
        if !flight.steps.is_empty() {
            cx.record(&Record::Applied(self.state.applied.clone()));
        }
    }

    fn make_entry(
        &mut self,
        flight: &Flight,
        (stream, number): (Origin, u64),
        effects: Bytes,
        answers: &[Replies],
        cx: &mut Context,
    ) {
        cx.counts.entries_made += 1;
        let writes = if effects.is_empty() { 0 } else { flight.requests[1] };
        cx.out.observations.extend(observation::missed(writes, &cx.view));
        self.unconfirmed.add(stream, number, writes, cx);
        self.check_own_sources(flight, &effects, cx);
        if self.repair.queue.wants_any() {
            Effects::of(&effects).for_each(|effect| self.repair.queue.on_replacement(&effect, &mut cx.out.records));
        }
        let (micros, shard, mut seen) = (cx.next_stamp(), cx.tokens.id(), flight.applied.clone());
        let Some(term) = flight.term else {
            let entry = Entry { origin: stream, number, micros, shard, seen, decision: None, effects };
            return self.append_own(entry, cx);
        };
        seen.set(stream, number - 1);
        let is_awaited_everywhere = flight.jobs.iter().any(Running::is_awaited_everywhere);
        let call = |(job, replies): (&Running, &Replies)| {
            Some((job.tag()?, job.is_answered_by_decision(replies).then(|| replies.frames.clone())))
        };
        let calls = flight.jobs.iter().zip(answers).filter_map(call).collect();
        let decision = Some(Decision { term, voters: None, calls, is_awaited_everywhere });
        let quotes =
            if cx.version >= Version::SHARED_CALLS { quotes::find(&flight.jobs, &effects) } else { Vec::new() };
        self.state.election.propose(
            Entry { origin: stream, number, micros, shard, seen, decision, effects },
            &self.state.log,
            cx,
        );
        self.state.election.set_quotes(quotes);
        self.state.speculation.on_executed(Executed { stream, term, number });
    }

    /// Appends an entry that the datastore has, and sends it to the other replicas.
    pub fn append_own(&mut self, entry: Entry, cx: &mut Context) {
        self.state.applied.set(entry.origin, entry.number);
        self.publish(entry, cx);
    }

    /// The same for an entry that the datastore gets later.
    pub fn publish(&mut self, entry: Entry, cx: &mut Context) {
        let entry = std::sync::Arc::new(entry);
        cx.record(&Record::Entry(entry.clone()));
        self.state.log.store.append(entry.clone(), cx.now);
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
