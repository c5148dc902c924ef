//! Plans a batch, and sends it. A batch has these parts, in this order: entries of other replicas, keys that were
//! copied from them, reads for them, the work that makes one entry of this replica, and the marker.

pub mod batch_limit;
pub mod flight;
pub mod markers;
pub mod pace;
pub mod readings;
mod replies;
pub mod session;

use std::collections::VecDeque;
use std::time::Duration;

use self::flight::Flight;
use self::readings::Reading;
use super::Replica;
use super::apply::steps::Step;
use super::execute::eviction::plan_search;
use super::execute::job::Job;
use crate::base::coverage::Branch;
use crate::base::rules::invariant;
use crate::context::Context;
use crate::state::phase::Stop;
use crate::transport::patience;

/// After this time without a reply the replica is unable, and a leader hands over. A script may take until its
/// deadline, and so may a call that is repeated after such a change.
const SILENCE: Duration = Duration::from_secs(1);
/// An idle datastore is asked for its marker so often.
pub const IDLE_PERIOD: Duration = Duration::from_millis(500);

impl Replica {
    /// Sends the next batch, if the datastore is idle and there is something to do. It takes jobs from the queue.
    ///
    /// Entries of other replicas come first, so that readings and calls see them. The calls come last, because their effects are
    /// known only with the replies, and nothing may be merged before that.
    pub fn send_batch(&mut self, jobs: &mut VecDeque<Job>, cx: &mut Context) {
        if self.reload_obstacle(cx).is_some() {
            return;
        }
        if !self.session.may_send(cx.now) {
            return self.send_reads(jobs, cx);
        }
        self.leave_ancestor_if_done(cx);
        if self.state.rewind.is_some() && self.state.applied.includes(self.state.log.floor()) {
            tracing::info!("the datastore has got the entries from the files");
            self.end_rewind();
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
        let mut flight = self.session.begin_flight(&self.state.applied, cx);
        match self.state.phase.stop() {
            Stop::Running => {}
            // The next process goes on from the marker.
            Stop::Sealing if is_rewound => return self.state.phase.advance_stop(Stop::Sealed),
            Stop::Sealing
                if self.state.phase.is_whole()
                    && (self.state.log.next(&self.state.applied).is_some()
                        || self.repair.bridge.due_flush().is_some()) => {}
            Stop::Sealing if self.state.may_seal(!self.repair.queue.is_empty(), cx) => {
                self.state.phase.advance_stop(Stop::Sealed);
                return self.send_flight(flight, cx);
            }
            Stop::Sealing | Stop::Sealed => return self.state.phase.advance_stop(Stop::Sealed),
        }
        if self.state.phase.is_deleting() {
            if self.state.phase.deletion_mut().is_some_and(|deletion| deletion.plan_step(&mut flight, cx)) {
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
        if is_free && self.state.phase.follows_log() && !is_held && !self.is_searching() {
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
        let may_write = may_write && !cx.defers_to_clock() && !self.flushes.is_found();
        // The marker of the next entry stands for all earlier ones of its stream.
        let may_write = may_write && !is_read_only && flight.applied.includes(&self.state.own_entries());
        let gives_keys = self.gives_keys(flight, may_write, cx);
        self.flushes.plan_count(&self.state.phase, flight, gives_keys, cx);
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
        let mut flight = self.session.begin_flight(&self.state.applied, cx);
        flight.write_error = self.session.write_error(cx.now).cloned();
        self.plan_rest(&mut flight, jobs, false, cx);
        if flight.batch.count() > 0 || !flight.jobs.is_empty() {
            self.send_flight(flight, cx);
        }
    }

    fn send_flight(&mut self, mut flight: Box<Flight>, cx: &mut Context) {
        let transfer = patience::time_for(flight.batch.bytes());
        flight.overdue_at = flight.overdue_at.max(cx.now + SILENCE + batch_limit::grace(flight.costly)) + transfer;
        self.session.transfer_ends_at = self.session.transfer_ends_at.max(cx.now + transfer);
        let spills_reads = || self.executor.limits.spill(&flight, cx).is_some_and(|spill| spill.covers_clients);
        if self.markers.needs_marker(&self.session, &flight, cx.now) || spills_reads() {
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
            if let Some(spill) = self.executor.limits.spill(flight, cx) {
                flight.batch.set_spill(spill);
            }
            flight.batch.fit(self.executor.limits.assumed(cx.now));
            flight.batch.send(&mut cx.out.to_datastore);
        }
    }
}
