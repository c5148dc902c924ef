//! The progress of a copy to this node's datastore: as text, as a job and as metrics. `meter` measures the copies of the log.

mod meter;

use std::fmt;
use std::time::Duration;

use dynomite_base::stats::render::Section;
use dynomite_base::{Stat, Stats, lock};
use dynomite_state::JobPhase;

pub use self::meter::Meter;
use super::Admin;
use super::api::{Job, Progress};
use super::codes::{self, Task, Unit};
use super::status::duration;

/// A copy has stalled if it has not advanced for this time.
const STALL_TIME: Duration = Duration::from_secs(60);
/// The jobs that wait for a copy.
const COPYING_JOBS: [&str; 5] = ["join", "fetch", "move", "leave", "rebuild"];

impl Task {
    pub fn noun(self) -> &'static str {
        match self {
            Task::Join => "join",
            Task::Rebuild => "rebuild",
            Task::CatchUp => "catch-up",
            Task::Copy | Task::Other => "copy",
        }
    }
}

impl Progress {
    /// Describes a copy of plain replication, which keeps its figures in the stats.
    pub(super) fn of_fill(stat: impl Fn(Stat) -> u64) -> Option<Progress> {
        (stat(Stat::filling) > 0).then(|| Progress {
            task: Task::Copy,
            unit: Unit::Keys,
            done: stat(Stat::fill_keys),
            percent: Some(stat(Stat::fill_percent)),
            per_second: stat(Stat::fill_keys_per_second),
            seconds_left: Some(stat(Stat::fill_seconds_left)).filter(|seconds| *seconds > 0),
            ..Progress::default()
        })
    }

    /// Gives the figures of a join by the log to the same stats, which are only set and never added to.
    pub fn set_fill(&self, stats: &Stats) {
        if self.unit == Unit::Keys {
            stats.set(Stat::fill_percent, self.percent.unwrap_or(0));
            stats.set(Stat::fill_keys, self.done);
            stats.set(Stat::fill_keys_per_second, self.per_second);
            stats.set(Stat::fill_seconds_left, self.seconds_left.unwrap_or(0));
        }
    }

    /// Sets the percent and the time left from an estimate of the remaining items, and from how many fewer they get each second.
    pub(super) fn estimate(&mut self, remaining: u64, decline: f64) {
        // Only the end of the copy proves that the estimate was not too low.
        self.percent = Some((self.done.saturating_mul(100) / self.done.saturating_add(remaining).max(1)).min(99));
        self.seconds_left = (decline > 0.0 && remaining > 0).then(|| (remaining as f64 / decline).ceil() as u64);
    }

    /// Returns true for a long catch-up whose missing entries have lately not become fewer.
    pub(super) fn loses_ground(&self) -> bool {
        self.unit == Unit::Entries && self.seconds_left.is_none() && self.seconds >= STALL_TIME.as_secs()
    }

    /// Gives the figures to the jobs that wait for this copy, or adds a job for it.
    pub(super) fn add_to(&self, jobs: &mut Vec<Job>) {
        let waits = |job: &Job| job.job == Job::AUTOMATIC || job.is_unfinished() && COPYING_JOBS.contains(&&*job.name);
        if !jobs.iter().any(waits) {
            let name = self.task.noun().to_owned();
            let state = if self.stalled { Job::STALLED } else { JobPhase::Runs.name() }.to_owned();
            jobs.insert(0, Job { job: Job::AUTOMATIC, name, state, seconds: self.seconds, ..Job::default() });
        }
        for job in jobs.iter_mut().filter(|job| waits(job)) {
            job.percent = self.percent.unwrap_or(0).min(99);
            job.per_second = Some(self.per_second);
            job.unit = Some(self.unit);
            job.seconds_left = self.seconds_left;
        }
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let task = self.task.noun();
        let position = match self.percent {
            Some(percent) => format!("{percent} %"),
            None => format!("{} {}", self.done, codes::name(self.unit)),
        };
        if self.stalled {
            return write!(f, "{task} stalled at {position}");
        }
        write!(f, "{task} at {position}, {} {}/s", self.per_second, codes::name(self.unit))?;
        if let Some(seconds) = self.seconds_left {
            write!(f, ", {} left", duration(seconds))?;
        }
        Ok(())
    }
}

impl Admin {
    pub(super) fn progress(&self) -> Option<Progress> {
        if self.control.replication.mode.has_log() {
            return lock(&self.meter).progress();
        }
        let fill = Progress::of_fill(|stat| self.registry.total(stat))?;
        let (age, idle_time) = self.vitals.fill_times();
        Some(Progress { seconds: age.as_secs(), stalled: idle_time >= STALL_TIME, ..fill })
    }
}

/// Adds the metrics of the log's copy to its section.
pub fn describe(progress: Option<Progress>, section: &mut Section) {
    let task = progress.as_ref().map_or_else(|| "none".to_owned(), |progress| codes::name(progress.task));
    section.text("copy_task", "join, rebuild, catch_up or none", task);
    let Progress { percent, per_second, seconds_left, .. } =
        progress.unwrap_or(Progress { percent: Some(100), ..Progress::default() });
    section.gauge(
        "copy_percent",
        "how much of a join, rebuild or catch-up is done; all if none runs",
        percent.unwrap_or(0),
    );
    section.gauge("copy_rate", "the keys or entries that this copy gets each second", per_second);
    section.gauge(
        "copy_remaining_seconds",
        "the estimated time until this copy ends; 0: unknown",
        seconds_left.unwrap_or(0),
    );
}
