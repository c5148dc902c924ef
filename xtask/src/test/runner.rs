//! Runs tests side by side, each once and in a process of its own.
//!
//! Most end-to-end tests wait, so more of them than there are cores can run at once. Others compute, and too many of
//! those would starve the nodes of their neighbours. Therefore one test for each core always runs, and a further one
//! starts only after the processors have been idle for a while.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::Pid;

use crate::children;

/// The environment variable with the file to which a test appends `THREAD: REASON` when it is skipped.
const SKIPS: &str = "DYNOMITE_SKIPS";

/// The period over which idle time is measured. At most one further test starts in each.
const IDLE_PERIOD: Duration = Duration::from_millis(100);

/// The unit of times in /proc.
const TICK: Duration = Duration::from_millis(10);

pub struct Job {
    pub name: String,
    pub command: Command,
    /// No other job may run at the same time.
    pub is_alone: bool,
}

pub struct Limits {
    /// So many jobs run however busy the machine is.
    pub least: usize,
    pub most: usize,
    /// A job that takes longer is killed.
    pub time: Duration,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    Passed,
    /// The reasons that the test reported.
    Skipped(Vec<String>),
    Failed(String),
}

pub struct Outcome {
    pub name: String,
    pub verdict: Verdict,
    pub time: Duration,
    /// The processor time of the test and of the programs that it started.
    pub cpu: Duration,
    pub output: String,
}

/// Starts the jobs in their order and reports each one when it ends. The directory `logs` exists during the run.
pub fn run(jobs: Vec<Job>, limits: &Limits, logs: &Path, mut report: impl FnMut(&Outcome)) -> Result<Vec<Outcome>> {
    fs::create_dir_all(logs).with_context(|| format!("cannot create {}", logs.display()))?;
    let mut waiting = jobs.into_iter().enumerate().peekable();
    let (mut running, mut outcomes) = (Vec::<Running>::new(), Vec::new());
    let mut idle = IdleMeter::new();
    while waiting.peek().is_some() || !running.is_empty() {
        let may_start = |job: &Job| {
            let is_exclusive = job.is_alone || running.iter().any(|other| other.is_alone);
            running.is_empty() || (!is_exclusive && running.len() < limits.most)
        };
        let mut has_room = || running.len() < limits.least || idle.has_spare_time();
        if let Some((number, job)) = waiting.next_if(|(_, job)| may_start(job) && has_room()) {
            running.push(Running::start(job, &logs.join(number.to_string()))?);
        } else if let Some(index) = running.iter().position(|job| job.has_ended() || job.start.elapsed() > limits.time)
        {
            let outcome = running.swap_remove(index).finish()?;
            report(&outcome);
            outcomes.push(outcome);
        } else {
            std::thread::sleep(Duration::from_millis(3));
        }
    }
    fs::remove_dir_all(logs)?;
    Ok(outcomes)
}

struct Running {
    name: String,
    is_alone: bool,
    child: Child,
    start: Instant,
    log: PathBuf,
    skips: PathBuf,
}

impl Running {
    fn start(job: Job, stem: &Path) -> Result<Running> {
        // A file, because a pipe would stay open in a program that the test has left behind.
        let (log, skips) = (stem.with_extension("log"), stem.with_extension("skips"));
        let file = File::create(&log)?;
        let mut command = children::tied(&job.command);
        command.env(SKIPS, &skips).stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        // Nodes of different tests may have one address, and so one default directory.
        command.env("XDG_STATE_HOME", stem.with_extension("state"));
        let child = command.spawn().with_context(|| format!("cannot start {}", job.name))?;
        Ok(Running { name: job.name, is_alone: job.is_alone, child, start: Instant::now(), log, skips })
    }

    /// Does not reap the process, so its times stay readable.
    fn has_ended(&self) -> bool {
        let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
        waitid(Id::Pid(Pid::from_raw(self.child.id().cast_signed())), flags) != Ok(WaitStatus::StillAlive)
    }

    /// Kills the process if it still runs.
    fn finish(mut self) -> Result<Outcome> {
        let (time, hangs) = (self.start.elapsed(), !self.has_ended());
        let stat = read(Path::new(&format!("/proc/{}/stat", self.child.id())));
        // utime, stime, cutime and cstime.
        let ticks = stat.rsplit(')').next().unwrap_or_default().split_whitespace().skip(11).take(4);
        let cpu = TICK * ticks.filter_map(|ticks| ticks.parse::<u32>().ok()).sum();
        if hangs {
            self.child.kill()?;
        }
        let status = self.child.wait()?;
        let _ = std::fs::remove_dir_all(self.log.with_extension("state"));
        let output = read(&self.log);
        let verdict = match hangs {
            true => Verdict::Failed(format!("killed after {} s", time.as_secs())),
            false => verdict(status, &output, &read(&self.skips)),
        };
        Ok(Outcome { name: self.name, verdict, time, cpu, output })
    }
}

fn verdict(status: ExitStatus, output: &str, skips: &str) -> Verdict {
    if !status.success() {
        Verdict::Failed(status.to_string())
    } else if !skips.is_empty() {
        let mut reasons: Vec<_> = skips.lines().map(|line| line.split_once(": ").map_or(line, |it| it.1)).collect();
        reasons.dedup();
        Verdict::Skipped(reasons.into_iter().map(str::to_owned).collect())
    } else if output.contains("test result: ok. 1 passed;") {
        Verdict::Passed
    } else if output.contains("test result: ok. 0 passed; 0 failed; 1 ignored;") {
        Verdict::Skipped(vec!["marked #[ignore]".to_owned()])
    } else {
        Verdict::Failed("the process ended before the test did".to_owned())
    }
}

fn read(file: &Path) -> String {
    String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).into_owned()
}

/// Measures how long the processors of the machine are idle.
struct IdleMeter {
    since: Instant,
    idle: Duration,
}

impl IdleMeter {
    fn new() -> IdleMeter {
        let ticks = read(Path::new("/proc/stat")).split_whitespace().nth(4).and_then(|ticks| ticks.parse::<u64>().ok());
        let idle = Duration::from_millis(ticks.unwrap_or(0) * TICK.as_millis() as u64);
        IdleMeter { since: Instant::now(), idle }
    }

    /// Returns true, once for each period, if at least half a core was idle.
    fn has_spare_time(&mut self) -> bool {
        let elapsed = self.since.elapsed();
        if elapsed < IDLE_PERIOD {
            return false;
        }
        let before = std::mem::replace(self, IdleMeter::new());
        self.idle.saturating_sub(before.idle) >= elapsed / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASS: &str = "echo 'test result: ok. 1 passed; 0 failed'";

    /// Runs shell scripts as jobs, which share the directory `$D`. Returns the verdicts in the order of the scripts.
    fn verdicts(test: &str, time: Duration, scripts: &[(&str, bool)]) -> Vec<Verdict> {
        let logs = std::env::temp_dir().join(format!("dynomite-runner-{test}-{}", std::process::id()));
        let jobs = scripts.iter().enumerate().map(|(number, (script, is_alone))| {
            let mut command = Command::new("sh");
            command.args(["-ec", &script.replace("PASS", PASS)]).env("D", &logs);
            Job { name: number.to_string(), command, is_alone: *is_alone }
        });
        let mut outcomes = run(jobs.collect(), &Limits { least: 2, most: 4, time }, &logs, |_| {}).unwrap();
        outcomes.sort_by(|one, other| one.name.cmp(&other.name));
        outcomes.into_iter().map(|outcome| outcome.verdict).collect()
    }

    #[test]
    fn every_way_to_end_has_its_verdict() {
        let passes_at_the_second_try = "[ -e $D/tried ] || { touch $D/tried; exit 101; }; PASS";
        let skips = "echo 'a::b: no redis: none' >>$DYNOMITE_SKIPS; PASS";
        let is_ignored = "echo 'test result: ok. 0 passed; 0 failed; 1 ignored; 0 measured'";
        let scripts = ["PASS", passes_at_the_second_try, skips, is_ignored, "exit 0"].map(|script| (script, false));
        let expected = [
            Verdict::Passed,
            Verdict::Failed("exit status: 101".into()),
            Verdict::Skipped(vec!["no redis: none".into()]),
            Verdict::Skipped(vec!["marked #[ignore]".into()]),
            Verdict::Failed("the process ended before the test did".into()),
        ];
        assert_eq!(verdicts("ends", Duration::from_secs(60), &scripts), expected);
    }

    #[test]
    fn a_test_that_hangs_is_killed() {
        let verdicts = verdicts("hangs", Duration::from_millis(50), &[("PASS; exec sleep 600", false)]);
        assert!(matches!(&verdicts[..], [Verdict::Failed(why)] if why.starts_with("killed after")), "{verdicts:?}");
    }

    #[test]
    fn tests_overlap_unless_one_runs_alone() {
        let scripts = [
            ("touch $D/a; until [ -e $D/b ]; do sleep 0.01; done; PASS", false),
            ("touch $D/b; until [ -e $D/a ]; do sleep 0.01; done; sleep 0.2; touch $D/shared; PASS", false),
            ("[ -e $D/shared ]; sleep 0.2; touch $D/alone; PASS", true),
            ("[ -e $D/alone ]; PASS", false),
        ];
        assert_eq!(verdicts("overlap", Duration::from_secs(60), &scripts), [const { Verdict::Passed }; 4]);
    }
}
