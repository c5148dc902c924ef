//! A replica's part in the node's checkpoints: when one is due, when it counts, and which files it needs.
//!
//! A new checkpoint counts when the datastore has applied all that the replicas had logged at its end. So none of its decisions is
//! open, and its keys have missed no extension unnoticed. A key that is in doubt until then gets an image in the log after its
//! copy, and a replay mends it in the same way.

use std::time::Duration;

use dynomite_base::Moment;

use crate::base::rules::Rule;
use crate::context::Context;
use crate::model::checkpoint::{Saving, Start};
use crate::model::position::Vector;
use crate::model::version::Version;
use crate::repair::resync::ResyncCause;
use crate::replica::Replica;
use crate::state::phase::Stop;
use crate::transport::peers::REPORT_PERIOD;
use crate::transport::view::View;

/// A checkpoint is due when the files since the last one exceed both this size and its own.
const LOG_BYTES_MIN: u64 = 256 << 20;
/// After this time the reports have what the other replicas had logged.
const REPORTS_TIME: Duration = REPORT_PERIOD.saturating_mul(2);

#[derive(Clone, Default)]
pub struct Checkpoints {
    /// `None`: the node's checkpoint does not count for this replica.
    pub kept: Option<Start>,
    /// The files are a copy, or a sync has failed. So a datastore that is ahead of them may have acknowledged writes.
    is_of_copy: bool,
    next: Option<Candidate>,
}

#[derive(Clone)]
struct Candidate {
    start: Start,
    /// `Session::id`.
    session: u64,
    taken_at: Option<Moment>,
    /// The entries that the datastore must have before the file counts.
    target: Option<Vector>,
}

impl Checkpoints {
    pub fn new(kept: Option<Start>, is_of_copy: bool) -> Checkpoints {
        Checkpoints { kept, is_of_copy, next: None }
    }

    /// Returns true if a reload is the remedy for this cause.
    pub fn mend(&self, why: ResyncCause) -> bool {
        self.has_one() && why.spares_log() && !(self.is_of_copy && why == ResyncCause::LostTail) && Rule::Reload.holds()
    }

    pub fn has_one(&self) -> bool {
        self.kept.is_some()
    }
}

impl Replica {
    pub fn checkpoint(&self) -> Option<&Start> {
        self.checkpoints.kept.as_ref()
    }

    /// The checkpoint and the files no longer make the datastore.
    pub fn forget_checkpoint(&mut self) {
        self.checkpoints.kept = None;
        self.drop_candidate();
    }

    pub fn drop_candidate(&mut self) {
        self.checkpoints.next = None;
        self.repair.queue.set_logs_copies(false);
    }

    pub fn saving(&self, view: &View) -> Saving {
        let awaits_first = view.expects_checkpoints && self.state.phase.is_whole() && !self.checkpoints.has_one();
        Saving { awaits_first, is_taking: self.checkpoints.next.is_some() }
    }

    /// Only the reports of version 10 have room for `Saving`.
    pub fn reported_saving(&self, view: &View) -> Saving {
        if view.version >= Version::SYNCS { self.saving(view) } else { Saving::default() }
    }

    /// Returns the position from which a reload needs the files. Before the first checkpoint it needs all of them.
    pub fn checkpoint_floor(&self, view: &View) -> Option<Vector> {
        let Checkpoints { kept, next, .. } = &self.checkpoints;
        let floor = kept.as_ref().map(|start| start.floor.clone());
        let floor = floor.or(self.saving(view).awaits_first.then(Vector::default));
        floor.or_else(|| next.as_ref().map(|next| next.start.floor.clone()))
    }

    /// Returns true if a complete replica needs a new checkpoint.
    pub fn is_checkpoint_due(&self, view: &View) -> bool {
        let (Some(start), Some(manifest)) = (self.checkpoint(), &view.checkpoint) else { return true };
        let (archive, limits) = (&self.state.log.archive, view.settings.limits);
        let bytes = LOG_BYTES_MIN.min(limits.disk / 2).max(manifest.file.bytes).min(limits.room / 2);
        // The replicas have the same entries, and take turns.
        let bytes = view.share_of(bytes + bytes / 16 * u64::from(view.rank().min(8)));
        let is_long = archive.bytes_behind(&start.applied, self.files.disk_bytes() as u64) > bytes;
        is_long && view.reachable().all(|(_, report)| !report.saving.is_taking)
            || archive.bytes_for(&start.floor) > view.share_of(limits.room) && start.floor != *self.state.log.floor()
            || archive.reloads_ancestors()
    }

    /// Returns true if nothing is known to be wrong with the datastore, apart from keys that copies mend.
    fn is_worth_keeping(&self, view: &View) -> bool {
        self.state.phase.is_whole()
            && self.session.is_established()
            && !self.wants_reload()
            && !self.repair.queue.has_tainted()
            && self.repair.queue.stale().is_empty()
            && !self.flushes.is_found()
            && !view.clocks.is_wrong()
            && view.clocks.ahead_until() == 0
    }

    pub fn may_begin_checkpoint(&self, view: &View) -> bool {
        self.is_worth_keeping(view)
            && self.obstacle(view).is_none()
            && self.state.phase.stop() == Stop::Running
            && self.repair.bridge.is_idle()
            && self.markers.is_own_and_whole(&self.state.identity)
    }

    pub fn begin_checkpoint(&mut self) {
        let start = Start { floor: self.state.log.floor().clone(), applied: self.state.applied.clone() };
        self.checkpoints.next = Some(Candidate { start, session: self.session.id(), taken_at: None, target: None });
        self.repair.queue.set_logs_copies(true);
    }

    pub fn on_checkpoint_taken(&mut self, view: &View) {
        self.checkpoints.next.iter_mut().for_each(|next| next.taken_at = Some(view.now));
        self.flushes.count_soon(view.now);
    }

    /// Drops a candidate that may have wrong keys, and finds the target of any other.
    pub fn review_candidate(&mut self, view: &View) {
        let Some(Candidate { session, taken_at, .. }) = self.checkpoints.next else { return };
        if session != self.session.id() || !self.is_worth_keeping(view) {
            return self.drop_candidate();
        }
        // The count shows a flush by another client, and follows the batch that was in progress at the end of the file.
        let is_counting = self.session.flight().is_some_and(|flight| flight.flush_check.info_at.is_some());
        let has_counted = !is_counting && !self.flushes.is_count_due(view.now);
        if let Some(next) = &mut self.checkpoints.next
            && taken_at.is_some_and(|at| view.now.since(at) >= REPORTS_TIME)
            && (has_counted || next.target.is_some())
        {
            let mut available = self.state.reached(self.state.log.logged());
            available.join(self.state.log.logged());
            view.reachable().for_each(|(_, report)| available.join(&report.logged));
            next.target.get_or_insert_with(|| available.clone()).meet(&available);
        }
    }

    /// Returns `None` for a replica without a candidate.
    pub fn is_candidate_confirmed(&self) -> Option<bool> {
        Some(self.checkpoints.next.as_ref()?.target.as_ref().is_some_and(|target| self.state.applied.includes(target)))
    }

    /// The candidate replaces the node's checkpoint. A replica without one has no checkpoint afterwards.
    pub fn keep_candidate(&mut self, cx: &mut Context) {
        self.checkpoints.kept = self.checkpoints.next.take().map(|next| next.start);
        self.drop_candidate();
        self.pin_files(cx);
        // Files are deleted when the next one begins.
        if self.state.log.archive.files().len() > 1 {
            self.files.begin_soon();
        }
    }
}
