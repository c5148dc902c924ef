//! Handles the replies to a batch, or their loss, and makes the batch's entry.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;

use super::SILENCE;
use super::flight::Flight;
use super::markers::Markers;
use crate::base::chain::SHARED_BYTES_MIN;
use crate::base::coverage::Branch;
use crate::base::rules::Rule;
use crate::context::{Context, Event, observation};
use crate::datastore::batch::{Frames, Progress};
use crate::model::call::{Failure, Replies};
use crate::model::effect::{Effects, Value};
use crate::model::entry::{Decision, Entry};
use crate::model::marker::Executed;
use crate::model::position::Origin;
use crate::repair::resync::ResyncCause;
use crate::replica::execute::eviction::on_marker_evicted;
use crate::replica::execute::job::Running;
use crate::replica::execute::quotes;
use crate::replica::flushes::check::OutsideFlush;
use crate::replica::lifecycle::reload::Reload;
use crate::replica::redis::calls::complete_calls;
use crate::replica::{Replica, cache};
use crate::state::ReplicaState;
use crate::state::phase::Stage;
use crate::storage::record::Record;
use crate::transport::peers::REPORT_PERIOD;
use crate::transport::view::View;

impl Replica {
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
                .receive(inbox, &mut self.state.eviction, &mut cx.view)
                .unwrap_or_else(|| flight.batch.receive_within(cx.settings.limits.replies, inbox)),
        };
        match progress {
            Progress::Incomplete => {}
            Progress::Again => {
                flight.batch.send(&mut cx.out.to_datastore);
                // No replay can begin between two stages.
                if flight.batch.opens_marker() {
                    self.drop_candidate();
                }
            }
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
            Progress::Executed(replies) => {
                let is_transaction = flight.batch.is_transaction();
                let found = if is_transaction { marker_reply(&replies, flight.batch.marker()) } else { None };
                if is_transaction && found.is_none() {
                    flight.fail_jobs(cx);
                    cx.out.closes_datastore = true;
                    return inbox.len();
                }
                let found = found.map(|found| Value::of(found).text());
                let is_flushed = found.is_some_and(|found| may_be_flushed(found, &self.markers, &self.state));
                if self.flushes.holds_replies(flight, &replies, is_flushed, cx) {
                    return used;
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
                self.executor.limits.on_executed(&flight.batch, replies.len(), cx.now);
                flight.batch.forget_commands();
                if found.is_none_or(|found| self.check_position(&flight, found, cx)) {
                    match replies {
                        Cow::Owned(long) if long.len() > SHARED_BYTES_MIN && !flight.readings.is_empty() => {
                            flight.buffer = long.into();
                            let replies = flight.buffer.clone();
                            self.complete(&mut flight, &replies, cx);
                        }
                        replies => self.complete(&mut flight, &replies, cx),
                    }
                }
                self.session.recycle(flight, cx.settings.databases);
            }
        }
        used
    }

    /// The datastore is not silent while it sends bytes, even if they answer the batch of another shard.
    pub fn on_datastore_heard(&mut self, view: &View) {
        if let Some(flight) = self.session.flight_mut() {
            flight.overdue_at = flight.overdue_at.max(view.now + view.extended(SILENCE));
        }
    }

    /// The writer has not run for so long, so the datastore may have waited for the batch, or for room for its replies.
    pub fn on_stall(&mut self, gap: Duration, view: &View) {
        self.state.election.on_stall(gap, view);
        if let Some(flight) = self.session.flight_mut() {
            flight.overdue_at = flight.overdue_at + gap.saturating_sub(REPORT_PERIOD);
        }
    }

    pub fn on_datastore_lost(&mut self, cx: &mut Context) {
        if self.session.is_greeting() && !self.session.is_refused() && !cx.settings.has_memcached() {
            self.session.first_reads.on_lost();
        }
        self.search = None;
        if self.reload == Reload::Done {
            self.reload = Reload::No;
        }
        if let Some(flight) = self.session.lose() {
            self.executor.limits.on_lost(&flight, cx.now);
            flight.abandon_jobs(Failure::DatastoreLost, cx);
            // The number of that decision must not be used again in this term.
            if flight.decides() {
                self.state.election.step_down("its datastore has not answered a decision");
                cx.out.has_rollback |= flight.has_writes;
                self.state.speculation.on_unanswered(flight.written);
            }
        }
    }

    /// Gives the batch up, and returns false, if it has met other data than expected. `found` is the previous marker.
    fn check_position(&mut self, flight: &Flight, found: Option<&[u8]>, cx: &mut Context) -> bool {
        let flush = self.flushes.classify(&flight.flush_check);
        // The connection has not broken, so the datastore still has exactly what the batches have given it.
        if flush == Some(OutsideFlush::OneDatabase) && may_be_flushed(found, &self.markers, &self.state) {
            Branch::FlushedMarker.record_if(|| true);
            tracing::warn!("another client has flushed the database with the log's position, which is written again");
            self.flushes.on_harmless_flush();
            self.markers.on_flushed();
        }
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
            self.require_full_resync(found.map_or(ResyncCause::LostMarker, |_| ResyncCause::ForeignMarker), cx);
            cx.out.closes_datastore = true;
            // The batch has met wrong data. Other replicas execute its calls, and the rebuild removes its effects here.
            if cx.others().next().is_some() || self.wants_reload() {
                cx.counts.shortfalls += u64::from(flush == Some(OutsideFlush::SeveralDatabases));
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
            self.repair.bridge.end_skipped_flush(&mut self.state.identity, cx);
        } else if flight.has_copies {
            self.state.identity.invalidate_markers();
        }
        self.flushes.complete_count(&mut self.state, flight, &mut replies, cx);
        let has_met_flush = self.flushes.is_found() && !cx.is_only_replica();
        if has_met_flush {
            // A leader that steps down never proposes the batch, and its calls go to the next one.
            self.state.election.step_down("another client has flushed its datastore");
        }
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
        self.repair.check_own_sources(&self.state, &flight.applied, flight.decides(), &effects, cx);
        if self.repair.queue.wants_any() {
            Effects::of(&effects).for_each(|effect| self.repair.queue.on_replacement(&effect, &mut cx.out.records));
        }
        let (micros, shard, mut seen) = (cx.next_stamp(), cx.tokens.id(), flight.applied.clone());
        let Some(term) = flight.term else {
            let entry = Entry { origin: stream, number, micros, shard, seen, decision: None, effects };
            return self.state.append_own(entry, cx);
        };
        seen.set(stream, number - 1);
        let is_awaited_everywhere = flight.jobs.iter().any(Running::is_awaited_everywhere);
        let call = |(job, replies): (&Running, &Replies)| {
            Some((job.tag()?, job.is_answered_by_decision(replies).then(|| replies.frames.clone())))
        };
        let calls = flight.jobs.iter().zip(answers).filter_map(call).collect();
        let decision = Some(Decision { term, voters: None, calls, is_awaited_everywhere });
        let quotes = quotes::find(&flight.jobs, &effects);
        if !effects.is_empty() {
            self.state.speculation.open.push_back((flight.sent_at, Executed { stream, term, number }));
        }
        self.state.election.propose(
            Entry { origin: stream, number, micros, shard, seen, decision, effects },
            &self.state.log,
            cx,
        );
        self.state.election.set_quotes(quotes);
        self.state.speculation.on_executed(Executed { stream, term, number });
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

/// Returns true if the previous marker is missing, and eviction cannot explain that.
fn may_be_flushed(found: Option<&[u8]>, markers: &Markers, state: &ReplicaState) -> bool {
    found.is_none() && !markers.is_expected(None) && !state.eviction.evicts_marker() && Rule::FlushedMarker.holds()
}
