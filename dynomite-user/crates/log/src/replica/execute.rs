//! Chooses the calls that a batch executes. `redis::calls` or `cache` adds their commands.

pub mod eviction;
pub mod held;
pub mod job;
pub mod quotes;
pub mod recent_reads;
pub mod void;

use std::collections::VecDeque;
use std::time::Duration;

use self::eviction::Search;
use self::job::Job;
use self::recent_reads::RecentReads;
use super::apply::flush::logged_first;
use super::batches::batch_limit::BatchLimit;
use super::batches::flight::Flight;
use super::redis::flush_rights::FlushRights;
use super::redis::late_deletions::Marks;
use super::redis::libraries::Libraries;
use super::redis::limits::SizeLimits;
use super::redis::watching;
use super::{Replica, cache};
use crate::base::rules::Rule;
use crate::context::{Context, Event};
use crate::datastore::batch::Frames;
use crate::model::call::Failure;
use crate::model::effect::Value;
use crate::model::position::Vector;
use crate::repair::queue::Queue;
use crate::storage::log::Log;

/// A batch takes no further call beyond these sizes.
const COMMANDS_MAX: usize = 4096;
const BYTES_MAX: usize = 8 << 20;
/// A shared call waits so long for a key's copy or for an entry. Then only the client that needs it goes on waiting.
const SHARED_WAIT_MAX: Duration = Duration::from_millis(10);

/// Turns calls into commands, and their replies into effects.
#[derive(Clone, Default)]
pub struct Executor {
    pub libraries: Libraries,
    pub limits: SizeLimits,
    pub flush_rights: FlushRights,
    pub marks: Marks,
    pub batch_limit: BatchLimit,
    pub recent_reads: RecentReads,
}

impl Replica {
    /// Returns true if the datastore has all decisions, so that the leader may execute the next one.
    pub fn may_decide(&self, flight: &Flight) -> bool {
        self.state.election.is_established(&self.state.log)
            && flight.applied.get(self.state.election.base().stream) == self.state.election.committed(&self.state.log)
            && !flight.applies_decisions
            && (flight.write_error.is_none() || self.state.next_write().is_none())
            && self.state.election.proposed().iter().all(|entry| !self.state.lacks_effects_of(entry))
            && !self.repair.queue.has_tainted()
    }

    /// A batch makes at most one entry, so it takes either decisions or plain calls.
    pub fn plan_jobs(&mut self, flight: &mut Flight, jobs: &mut VecDeque<Job>, cx: &mut Context) {
        let (may_decide, is_full) = (!jobs.is_empty() && self.may_decide(flight), self.state.log.is_full(cx));
        let is_congested = !jobs.is_empty() && cx.is_congested();
        let (first, decides_until) =
            (flight.batch.count(), flight.batch.bytes() + if may_decide { self.state.election.room() } else { 0 });
        for _ in 0..jobs.len() {
            let Some(job) = jobs.pop_front() else { break };
            let is_for_successor = job.term.is_none() && job.call.needs_leader && self.state.election.yields(cx.now);
            if job.term.is_some() && job.term != self.state.election.led_term() || is_for_successor {
                cx.events.push_back(Event::Returned(job.task));
                continue;
            }
            if let Some(failure) = self.executor.failure_of(&self.state.log, &self.repair.queue, &job, cx) {
                cx.events.push_back(Event::Done(job.task, Err(failure), Vector::default()));
                continue;
            }
            let may_flush = flight.write_error.is_none()
                && (cx.settings.has_memcached() || self.executor.flush_rights.permits_any(job.task));
            let flushed = if may_flush { logged_first(&job.call, cx) } else { None };
            let has_room = !is_full && !is_congested && (job.term.is_none() || flight.batch.bytes() < decides_until);
            let awaits_entries =
                watching::awaits_entries(flight, &job.call) || job.term.is_some() && flight.extends_keys;
            self.holds_entries |= awaits_entries;
            let is_ready = (flight.jobs.is_empty() || job.term == flight.term)
                && (flight.jobs.is_empty()
                    || self.executor.batch_limit.admits(flight.clients, flight.costly, job.call.clients()))
                && flight.batch.count() - first < COMMANDS_MAX
                && (flight.batch.bytes() < BYTES_MAX || flight.jobs.is_empty())
                && (!self.executor.libraries.is_unchecked() || flight.write_error.is_some())
                && job.search == Search::Done
                && !job.awaits_link(cx)
                // A tainted key may still have the first attempt. `may_decide` has the same rule for decisions.
                && !(job.repeats_plain_write() && self.repair.queue.has_tainted())
                && !self.executor.flush_rights.is_awaited(&job, flight, cx)
                && self.executor.limits.admits(&job, flight, cx.now)
                && (has_room || !job.call.has_writes)
                && (flight.applied.includes(&job.after) || !Rule::After.holds())
                && (job.term.is_none() || may_decide && !self.repair.queue.waits_for_keys(&job.call, job.since, cx))
                && (!job.call.has_scripts || flight.scripts.is_none_or(|database| database == job.call.database()))
                && !awaits_entries
                && !watching::awaits_calls(flight, &job.call)
                && match flushed {
                    Some(_) => flight.jobs.is_empty(),
                    // Any other flush is one that memcached delays or refuses.
                    None if cx.settings.has_memcached() => flight.requests.iter().sum::<u32>() < COMMANDS_MAX as u32,
                    None if !job.call.has_flush || cx.is_alone || flight.write_error.is_some() => true,
                    None => !self.executor.flush_rights.permits_any(job.task) || self.applier().knows_keys(flight),
                };
            if !is_ready {
                let waits_for_links = !has_room && job.call.has_writes && (may_decide || job.term.is_none());
                jobs.push_back(Job { failure: if waits_for_links { Failure::SlowLinks } else { job.failure }, ..job });
                continue;
            }
            if let Some(databases) = flushed {
                return self.log_flush(&job, &databases, flight, cx);
            }
            if job.call.is_repeated || job.call.has_scripts {
                flight.overdue_at = flight.overdue_at.max(job.deadline);
            }
            flight.term = job.term;
            flight.clients += job.call.clients();
            let running = match cx.settings.has_memcached() {
                true => cache::plan_call(job, flight),
                false => self.executor.plan_call(&self.state, &self.flushes, &self.repair.queue, job, flight, cx),
            };
            flight.jobs.push(running);
        }
        flight.push_sizes();
    }
}

impl Executor {
    /// Returns true if the requests of one client would delay or fail the others of this call.
    fn must_unshare(&self, log: &Log, queue: &Queue, job: &Job, cx: &Context) -> bool {
        let lacks_data = || queue.lacks_keys_of(&job.call, cx) || !log.logged().includes(&job.after);
        let is_stuck = || cx.now.since(job.since) >= SHARED_WAIT_MAX && lacks_data();
        job.call.clients() > self.batch_limit.calls()
            || job.term.is_some() && (queue.needs_refused_key(&job.call) || is_stuck())
    }

    /// Returns why this replica must not execute a job.
    fn failure_of(&self, log: &Log, queue: &Queue, job: &Job, cx: &Context) -> Option<Failure> {
        if !cx.settings.databases.contains(job.call.database()) {
            Some(Failure::NoDatabase)
        } else if !cx.calls.may_repeat(&job.call, cx.now) {
            Some(Failure::Unconfirmed)
        } else if self.batch_limit.is_too_late(cx.now.since(job.since), cx.time_until(job.deadline)) {
            Some(job.late_failure(log, cx))
        } else if job.call.may_be_unshared() && self.must_unshare(log, queue, job, cx) {
            Some(Failure::Unshared)
        } else {
            let is_refused = job.term.is_some() && queue.needs_refused_key(&job.call);
            (is_refused && !queue.lacks_keys_of(&job.call, cx)).then_some(Failure::KeyRefused)
        }
    }
}

/// Returns the keys that a batch has declared. `None` stands for all keys.
pub fn written_keys(written: &[u8]) -> impl Iterator<Item = Option<&[u8]>> {
    Frames(written).map(|key| Value::of(key).text())
}
