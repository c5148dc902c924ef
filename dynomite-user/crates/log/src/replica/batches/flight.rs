//! A batch with everything that its replies need.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use dynomite_base::Moment;
use dynomite_protocol::resp::script_digest::Sha;
use dynomite_protocol::{Database, Databases};

use super::readings::Reading;
use crate::base::coverage::Branch;
use crate::base::stopwatch::Lap;
use crate::context::observation::Observation;
use crate::context::{Context, Event};
use crate::datastore::batch::{Batch, DROPPED_REPLY, Frames, reuse};
use crate::model::call::{Failure, Replies};
use crate::model::entry::Term;
use crate::model::marker::Marker;
use crate::model::position::{Origin, Vector};
use crate::repair::publish::Imaged;
use crate::replica::apply::insertions::Insertions;
use crate::replica::apply::steps::Step;
use crate::replica::execute::job::Running;
use crate::replica::flushes::check::FlushCheck;

/// A batch that is being planned or executed.
#[derive(Clone, Default)]
pub struct Flight {
    pub batch: Batch,
    pub steps: Vec<Step>,
    pub insertions: Insertions,
    pub flush_check: FlushCheck,
    pub readings: Vec<Reading>,
    /// The keys of which this replica logs an image.
    pub imaged: Imaged,
    pub jobs: Vec<Running>,
    /// The number of clients that the jobs serve.
    pub clients: usize,
    /// The number of their requests for which `is_costly` holds.
    pub costly: usize,
    /// Buffers for the replies of all jobs, and for those of one.
    pub answers: Vec<Replies>,
    pub replies: Vec<u8>,
    /// The memory of long replies to the batch, which a message may keep instead of a copy.
    pub buffer: Bytes,
    /// The committed entries that the datastore has after the batch.
    pub applied: Vector,
    /// The batch has decisions of an earlier leader. Only its replies show whether the datastore lacks their keys.
    pub applies_decisions: bool,
    /// The batch extends a key for a write that decisions must see. Only its replies show whether the key has expired before.
    pub extends_keys: bool,
    /// The term in which the leader decides the calls or images.
    pub term: Option<Term>,
    /// The stream and the number of the entry that the batch makes.
    pub entry: Option<(Origin, u64)>,
    /// The keys that this entry may write, in RESP.
    pub written: Vec<u8>,
    pub has_writes: bool,
    /// The numbers of the clients' requests that read, and that write.
    pub requests: [u32; 2],
    /// The watched keys of which only the replies show whether the entries have changed them.
    pub unsettled: BTreeSet<Bytes>,
    /// `Some`: the batch only reads, and each write of a client gets this reply.
    pub write_error: Option<Bytes>,
    /// The database of the batch's scripts, if it has any.
    pub scripts: Option<Database>,
    /// The scripts that the batch loads.
    pub loads: Vec<Sha>,
    pub has_copies: bool,
    /// A decision has become void meanwhile, so copied keys may be wrong again.
    pub is_overtaken: bool,
    /// The keys that the shard has before the batch, if a flush has asked for them.
    pub listed: Option<Vec<Bytes>>,
    /// The batch executes a flush that the log has skipped.
    pub ends_skipped_flush: bool,
    /// The batch deletes the last keys of a replica that retires, and empties its marker.
    pub is_last: bool,
    /// The new marker, and its bytes. `None`: it is only read.
    pub marker: Option<(Marker, Vec<u8>)>,
    pub sent_at: Moment,
    /// `View::on_disk` at that time.
    pub on_disk: Duration,
    pub overdue_at: Moment,
}

impl Flight {
    /// Makes the flight empty, and keeps the buffers that most batches need.
    pub fn clear(&mut self, databases: Databases) {
        *self = Flight {
            batch: self.batch.reuse(databases),
            steps: reuse(&mut self.steps),
            jobs: reuse(&mut self.jobs),
            answers: reuse(&mut self.answers),
            replies: reuse(&mut self.replies),
            written: reuse(&mut self.written),
            ..Flight::default()
        };
    }

    /// Returns true if the batch has only calls and the entries of other replicas.
    pub fn is_routine(&self) -> bool {
        self.readings.is_empty()
            && self.imaged.is_empty()
            && self.flush_check.info_at.is_none()
            && !self.has_copies
            && !self.ends_skipped_flush
    }

    pub fn decides(&self) -> bool {
        self.term.is_some()
    }

    /// The calls are routed again. `event` says whether the datastore may have executed them.
    pub fn return_jobs(&self, event: fn(u64) -> Event, cx: &mut Context) {
        cx.events.extend(self.jobs.iter().filter(|job| job.is_awaited).map(|job| event(job.task())));
    }

    /// Repeats the reads whose replies had no room beside those of other clients. `answers` has one item for each job.
    #[cold]
    pub fn return_displaced_reads(&mut self, answers: &mut Vec<Replies>, cx: &mut Context) {
        let mut bytes_before = 0;
        for (running, replies) in std::mem::take(&mut self.jobs).into_iter().zip(std::mem::take(answers)) {
            let lacks_reply = running.is_awaited
                && !running.has_writes()
                && Frames(&replies.frames).any(|reply| reply == DROPPED_REPLY);
            let follows_long_replies = bytes_before >= cx.settings.limits.replies / 8;
            bytes_before += replies.frames.len();
            if lacks_reply && running.job.call.may_be_unshared() {
                cx.events.push_back(Event::Done(running.task(), Err(Failure::Unshared), Vector::default()));
            } else if lacks_reply && follows_long_replies {
                cx.events.push_back(Event::Returned(running.task()));
            } else {
                self.jobs.push(running);
                answers.push(replies);
            }
        }
    }

    /// The batch makes no entry. A decision that was never proposed is void, and its calls are repeated. But without another
    /// copy of its keys their values may stay, and a repeated write would count twice.
    pub fn abandon_jobs(&self, failure: Failure, cx: &mut Context) {
        let is_void = self.decides() && cx.has_other_copy();
        for job in self.jobs.iter().filter(|job| job.is_awaited) {
            Branch::VoidWithoutCopy.record_if(|| self.decides() && !is_void && job.has_writes());
            // A call that crashes one datastore would crash each one at which it is repeated.
            let is_suspect =
                failure == Failure::DatastoreLost && (job.job.call.has_scripts || job.job.call.is_repeated);
            cx.events.push_back(match (is_void || !job.has_writes()) && !is_suspect {
                true => Event::Voided(job.task()),
                false => Event::Done(job.task(), Err(failure), Vector::default()),
            });
        }
    }

    /// The replies do not match the commands. The calls are not repeated, because they would break the next replica, too.
    pub fn fail_jobs(&mut self, cx: &mut Context) {
        tracing::warn!("the datastore has answered a command with more than one reply");
        for job in self.jobs.iter_mut().filter(|job| job.is_awaited) {
            job.is_awaited = false;
            cx.events.push_back(Event::Done(job.task(), Err(Failure::DatastoreLost), Vector::default()));
        }
    }

    /// Reports the time of a batch that the datastore has answered, unless it has only the log's own commands.
    pub fn observe(&self, cx: &mut Context) {
        let effects = self.steps.iter().filter(|step| matches!(step, Step::Effect { .. })).count() as u32;
        let (reads, writes, took) = (self.requests[0], self.requests[1] + effects, cx.now.since(self.sent_at));
        cx.out.observations.extend((reads + writes > 0).then_some(Observation::Batch { reads, writes, took }));
        let laps = [Lap { at: self.sent_at, on_disk: self.on_disk }, cx.lap()];
        cx.events.extend(self.jobs.iter().map(|job| Event::Executed(job.task(), laps)));
    }

    pub fn is_overdue(&self, now: Moment) -> bool {
        self.overdue_at <= now
    }
}
