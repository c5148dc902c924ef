//! Turns successive states of the log into the percent, the rate and the time left of a join, a rebuild or a catch-up. Pure.

use std::collections::VecDeque;
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_log::{Inflow, Status};

use super::STALL_TIME;
use crate::admin::api::Progress;
use crate::admin::codes::{Task, Unit};

/// Rates are those of the last `SAMPLES_MAX` periods.
const SAMPLE_PERIOD: Duration = Duration::from_secs(1);
const SAMPLES_MAX: usize = 20;
/// A replica that catches up for less is only receiving the latest writes.
const CATCH_UP_MIN: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct Meter {
    /// The counters of the previous status.
    keys_copied: u64,
    entries_applied: u64,
    entries_fetched: u64,
    keys_stale: usize,
    rebuilds: u64,
    /// The node has begun to copy its range, and is not NORMAL yet.
    is_in_join: bool,
    run: Option<Run>,
    /// The datastore takes no data now.
    is_paused: bool,
}

struct Run {
    task: Task,
    unit: Unit,
    began_at: Moment,
    advanced_at: Moment,
    /// The keys of a rebuild, or 0 if they are unknown. For a catch-up, the entries that were missing at its beginning.
    goal: u64,
    latest: Sample,
    samples: VecDeque<Sample>,
}

#[derive(Clone, Copy)]
struct Sample {
    at: Moment,
    done: u64,
    remaining: u64,
}

impl Meter {
    pub fn observe(&mut self, status: &Status, is_joining: bool, now: Moment) {
        self.is_in_join &= is_joining;
        let Some(inflow) = status.inflow else {
            // A rebuild may go on when the datastore is back, so it keeps its count.
            self.is_paused = !self.is_in_join;
            self.wait_in_join(now);
            return;
        };
        self.is_paused = false;
        let increase = |before: &mut u64, count: u64| count.saturating_sub(std::mem::replace(before, count));
        let keys = increase(&mut self.keys_copied, status.counts.keys_copied);
        let entries = increase(&mut self.entries_applied, inflow.entries_applied);
        let has_restarted = increase(&mut self.rebuilds, status.counts.rebuilds) > 0;
        // A copy of keys first fetches the log or a list of those keys, which takes minutes on a slow link.
        let has_fetched = increase(&mut self.entries_fetched, status.counts.entries_fetched) > 0;
        let has_listed = std::mem::replace(&mut self.keys_stale, status.keys_stale) != status.keys_stale;
        let Some((task, unit)) = self.task(status, inflow, is_joining) else {
            self.wait_in_join(now);
            if !self.is_in_join {
                self.run = None;
            }
            return;
        };
        self.is_in_join |= task == Task::Join;
        let mut run = match self.run.take() {
            Some(run) if (run.task, run.unit) == (task, unit) && !has_restarted => run,
            _ => Run::new(task, unit, now),
        };
        let is_first = run.samples.is_empty();
        let step = match unit {
            // The first status of a process counts all entries since the cluster began.
            Unit::Entries if is_first => 0,
            Unit::Entries => entries,
            _ => keys,
        };
        let done = run.latest.done + step;
        let remaining = if let Some(keys) = inflow.rebuild_keys {
            // The count falls with each shard that is complete.
            run.goal = run.goal.max(keys);
            run.goal.saturating_sub(done)
        } else if unit == Unit::Keys {
            status.keys_stale.max(status.keys_in_doubt) as u64
        } else {
            inflow.entries_missing
        };
        if is_first && task == Task::CatchUp {
            run.goal = remaining;
        }
        // If the forerunner's copy stalls, its own progress says so.
        if has_fetched || has_listed || inflow.has_forerunner {
            run.advanced_at = now;
        }
        run.record(Sample { at: now, done, remaining });
        self.run = Some(run);
    }

    /// A join lasts through a change of its source and a slow reply of its datastore, and stalls if those take too long.
    fn wait_in_join(&mut self, now: Moment) {
        if self.is_in_join
            && let Some(run) = &mut self.run
        {
            run.record(Sample { at: now, ..run.latest });
        }
    }

    fn task(&self, status: &Status, inflow: Inflow, is_joining: bool) -> Option<(Task, Unit)> {
        // The entries of another datacenter may all be fetched long before they are applied.
        let has_backlog = self.run.as_ref().is_some_and(|run| run.unit == Unit::Entries && run.latest.done < run.goal);
        if inflow.rebuild_keys.is_some() {
            Some((if is_joining { Task::Join } else { Task::Rebuild }, Unit::Keys))
        } else if status.is_rebuilding {
            // The replica has no source, which is a fault.
            None
        } else if status.keys_stale > 0 {
            Some((Task::CatchUp, Unit::Keys))
        } else if inflow.entries_missing > 0 && (inflow.is_catching_up || has_backlog) {
            Some((Task::CatchUp, Unit::Entries))
        } else if status.obstacle.as_ref().is_some_and(|one| one.is_only_behind) && status.keys_in_doubt > 0 {
            Some((Task::CatchUp, Unit::Keys))
        } else {
            None
        }
    }

    pub fn progress(&self) -> Option<Progress> {
        let run = self.run.as_ref()?;
        let (oldest, latest) = (run.samples.front()?, run.latest);
        let age = latest.at.since(run.began_at);
        if self.is_paused || run.unit == Unit::Entries && age < CATCH_UP_MIN && !self.is_in_join {
            return None;
        }
        let seconds = latest.at.since(oldest.at).max(SAMPLE_PERIOD).as_secs_f64();
        let rate = (latest.done - oldest.done) as f64 / seconds;
        let mut progress = Progress {
            task: run.task,
            unit: run.unit,
            done: latest.done,
            per_second: rate.ceil() as u64,
            seconds: age.as_secs(),
            stalled: latest.at.since(run.advanced_at) >= STALL_TIME,
            ..Progress::default()
        };
        if run.unit == Unit::Entries {
            // Clients add entries meanwhile.
            progress.estimate(latest.remaining, oldest.remaining.saturating_sub(latest.remaining) as f64 / seconds);
        } else if run.goal > 0 {
            progress.estimate(latest.remaining, rate);
        }
        Some(progress)
    }
}

impl Run {
    fn new(task: Task, unit: Unit, now: Moment) -> Run {
        let latest = Sample { at: now, done: 0, remaining: 0 };
        Run { task, unit, began_at: now, advanced_at: now, goal: 0, latest, samples: VecDeque::new() }
    }

    fn record(&mut self, sample: Sample) {
        // The writes of nearby clients are applied while the backlog is stuck, too.
        let loses_ground = self.unit == Unit::Entries
            && self.samples.front().is_some_and(|oldest| sample.remaining >= oldest.remaining);
        if sample.done > self.latest.done && !loses_ground {
            self.advanced_at = sample.at;
        }
        self.latest = sample;
        if self.samples.back().is_none_or(|last| sample.at.since(last.at) >= SAMPLE_PERIOD) {
            self.samples.push_back(sample);
        }
        if self.samples.len() > SAMPLES_MAX {
            self.samples.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use dynomite_log::{Counts, Obstacle};

    use super::*;

    /// Each step has its second, the status, and the text that must follow.
    #[track_caller]
    fn check(steps: &[(u64, Status, &str)]) {
        check_node(false, steps);
    }

    #[track_caller]
    fn check_node(is_joining: bool, steps: &[(u64, Status, &str)]) {
        let mut meter = Meter::default();
        for (second, status, text) in steps {
            meter.observe(status, is_joining, Moment(0) + Duration::from_secs(*second));
            assert_eq!(meter.progress().map_or_default(|progress| progress.to_string()), *text, "{second}");
        }
    }

    fn rebuild(rebuilds: u64, rebuild_keys: Option<u64>, keys_copied: u64) -> Status {
        let counts = Counts { keys_copied, rebuilds, ..Counts::default() };
        Status { inflow: Some(Inflow { rebuild_keys, ..Inflow::default() }), counts, ..Status::default() }
    }

    fn catch_up(is_catching_up: bool, entries_applied: u64, entries_missing: u64) -> Status {
        let inflow = Inflow { is_catching_up, entries_applied, entries_missing, ..Inflow::default() };
        Status { inflow: Some(inflow), ..Status::default() }
    }

    #[test]
    fn a_replica_that_waits_for_the_copy_of_another_one_is_not_stalled() {
        let waiting = |has_forerunner| {
            let inflow = Some(Inflow { has_forerunner, ..Inflow::default() });
            Status { inflow, keys_stale: 100, ..Status::default() }
        };
        check(&[
            (0, waiting(true), "catch-up at 0 %, 0 keys/s"),
            (90, waiting(true), "catch-up at 0 %, 0 keys/s"),
            (150, waiting(false), "catch-up stalled at 0 %"),
        ]);
    }

    #[test]
    fn a_rebuild_of_two_shards_advances_stalls_and_starts_again() {
        check(&[
            (0, rebuild(0, None, 7), ""),
            (1, rebuild(2, Some(1000), 7), "rebuild at 0 %, 0 keys/s"),
            (3, rebuild(2, Some(1000), 207), "rebuild at 20 %, 100 keys/s, 8s left"),
            (4, Status::default(), ""),
            (7, rebuild(2, Some(500), 607), "rebuild at 60 %, 100 keys/s, 4s left"),
            (67, rebuild(2, Some(500), 607), "rebuild stalled at 60 %"),
            (68, rebuild(3, Some(500), 607), "rebuild at 0 %, 0 keys/s"),
            (69, rebuild(3, Some(500), 1207), "rebuild at 99 %, 600 keys/s"),
            (70, rebuild(3, None, 1207), ""),
            (71, rebuild(4, Some(0), 1210), "rebuild at 3 keys, 0 keys/s"),
        ]);
    }

    #[test]
    fn a_catch_up_allows_for_new_writes() {
        check(&[
            (0, catch_up(true, 5000, 1000), ""),
            (2, catch_up(false, 5400, 800), "catch-up at 33 %, 200 entries/s, 8s left"),
            (62, catch_up(true, 7000, 2000), "catch-up stalled at 50 %"),
            (70, catch_up(false, 9000, 3), ""),
        ]);
    }

    fn fetched(entries: u64, mut status: Status) -> Status {
        status.counts.entries_fetched = entries;
        status
    }

    #[test]
    fn a_catch_up_on_a_slow_link_stalls_only_when_nothing_arrives() {
        check(&[
            (0, catch_up(true, 0, 1000), ""),
            (100, fetched(500, catch_up(true, 500, 1500)), "catch-up at 25 %, 5 entries/s"),
            (200, fetched(1000, catch_up(true, 1000, 2000)), "catch-up at 33 %, 5 entries/s"),
            (260, fetched(1000, catch_up(true, 2000, 2000)), "catch-up stalled at 50 %"),
        ]);
    }

    #[test]
    fn a_copy_of_keys_advances_while_it_fetches_their_list_or_the_log() {
        let listed = |keys_stale| Status { keys_stale, ..rebuild(0, None, 0) };
        check(&[
            (0, listed(100), "catch-up at 0 %, 0 keys/s"),
            (100, listed(200), "catch-up at 0 %, 0 keys/s"),
            (160, listed(200), "catch-up stalled at 0 %"),
        ]);
        check(&[
            (0, rebuild(0, Some(1000), 0), "rebuild at 0 %, 0 keys/s"),
            (100, fetched(500, rebuild(0, Some(1000), 0)), "rebuild at 0 %, 0 keys/s"),
            (160, fetched(500, rebuild(0, Some(1000), 0)), "rebuild stalled at 0 %"),
        ]);
    }

    #[test]
    fn the_copy_of_keys_that_keep_a_datastore_from_being_read_is_a_catch_up() {
        let copying = |is_behind: bool, keys_in_doubt, done| {
            let obstacle = is_behind.then(|| Obstacle { cause: "it catches up".to_owned(), is_only_behind: true });
            Status { obstacle, keys_in_doubt, ..rebuild(0, None, done) }
        };
        check(&[
            (0, copying(false, 100, 0), ""),
            (1, copying(true, 100, 0), "catch-up at 0 %, 0 keys/s"),
            (3, copying(true, 80, 20), "catch-up at 20 %, 10 keys/s, 8s left"),
        ]);
    }

    #[test]
    fn a_join_has_no_gap_until_the_node_is_normal() {
        let seeking = Status { is_rebuilding: true, ..rebuild(1, None, 200) };
        let steps = [
            (0, rebuild(1, Some(1000), 0), "join at 0 %, 0 keys/s"),
            (1, rebuild(1, Some(1000), 200), "join at 20 %, 200 keys/s, 4s left"),
            (2, Status::default(), "join at 20 %, 100 keys/s, 8s left"),
            (4, seeking.clone(), "join at 20 %, 50 keys/s, 16s left"),
            (61, seeking, "join stalled at 20 %"),
            (62, catch_up(true, 5000, 10), "catch-up at 0 %, 0 entries/s"),
        ];
        check_node(true, &steps);
    }
}
