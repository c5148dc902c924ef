//! Runs background jobs: records their status in `Jobs`, notices that an operator cancels them, and spaces their attempts.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::Stat;
use dynomite_ring::NodeState;
use dynomite_state::{JobKind, JobProgress};

use crate::environment::{ClusterEnvironment, Environment};

/// The interval in which a job polls its progress, and whether it is cancelled.
pub(crate) const PERIOD: Duration = Duration::from_millis(200);
/// The delay after the first failure. It doubles up to the maximum.
pub(crate) const RETRY_FIRST: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);

/// The reason why one attempt of a job has ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JobError {
    /// An operator has cancelled the job, or has set this state.
    #[error("the job was cancelled")]
    Stopped(NodeState),
    /// Another attempt would fail, too.
    #[error("{0}")]
    Fatal(String),
    #[error("{0}")]
    Retry(String),
}

impl JobError {
    /// Converts the error of a command at the node or datastore with this name.
    pub(crate) fn at(name: &str, error: &io::Error) -> JobError {
        let text = format!("{name}: {error}");
        if error.kind() == io::ErrorKind::OutOfMemory { JobError::Fatal(text) } else { JobError::Retry(text) }
    }
}

impl From<String> for JobError {
    fn from(why: String) -> JobError {
        JobError::Retry(why)
    }
}

/// The failed attempts of a job so far.
#[derive(Default)]
pub(crate) struct Attempts {
    failures: u32,
    reported: String,
}

impl Attempts {
    /// Returns true if the last failure had another reason, so that the log has a lasting one once.
    pub(crate) fn is_news(&mut self, why: &str) -> bool {
        std::mem::replace(&mut self.reported, why.to_owned()) != why
    }

    /// Waits before the next attempt, or until the job is cancelled. `factor` scales this delay alone.
    pub(crate) fn back_off(&mut self, environment: &dyn Environment, kind: JobKind, factor: f64) {
        let (started, delay) = (environment.now(), RETRY_MAX.min(RETRY_FIRST * (1 << self.failures.min(5))));
        self.failures += 1;
        while environment.elapsed(started) < delay.mul_f64(factor) && !environment.shared().jobs.is_cancelled(kind) {
            environment.sleep(PERIOD);
        }
    }
}

/// Begins a job on a thread of its own, and returns its id. `work` returns true if it has done everything.
pub(crate) fn spawn(
    cluster: &Arc<dyn ClusterEnvironment>,
    kind: JobKind,
    name: &'static str,
    work: impl FnOnce() -> bool + Send + 'static,
) -> Result<u64, String> {
    let own = cluster.clone();
    let run = move || own.shared().jobs.end(kind, work(), own.wall_millis());
    cluster.shared().jobs.begin(kind, name, cluster.wall_millis(), JobProgress::default(), || {
        cluster.spawn(name, Box::new(run)).map_err(|error| format!("cannot start a thread: {error}"))
    })
}

/// Begins a comparison job, which `want` passes to the healer's thread. Returns its id.
pub fn enqueue(
    environment: &dyn Environment,
    name: &'static str,
    want: impl FnOnce() -> Result<(), String>,
) -> Result<u64, String> {
    environment.shared().jobs.begin(JobKind::Compare, name, environment.wall_millis(), progress(environment), want)
}

pub(crate) fn progress(environment: &dyn Environment) -> JobProgress {
    let stats = environment.stats();
    JobProgress { compared: stats.get(Stat::keys_compared), differing: stats.get(Stat::keys_differing) }
}
