//! Long tasks of a node: each has an id, says how far it is, and can be cancelled. One of each kind runs at a time.
//! Knows nothing of: what they do. Their threads call `is_cancelled`, and report the end.

use std::sync::Mutex;

use dynomite_base::lock;

/// So many are remembered.
const JOBS_MAX: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobKind {
    /// Keys are compared with other replicas and copied. It waits for the next round of the healer.
    /// The job `fetch` copies the keys of a range that the node has gained.
    Compare,
    /// The datastore gets all keys of its range, or a range moves within the only rack.
    Fill,
    Cleanup,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobPhase {
    Waits,
    Runs,
    IsCancelled,
    Done,
    /// It has ended before it was done.
    Cancelled,
    /// `Job::reason` or the log says why.
    Failed,
}

impl JobPhase {
    pub fn name(self) -> &'static str {
        match self {
            JobPhase::Waits => "waiting",
            JobPhase::Runs => "running",
            JobPhase::IsCancelled => "being cancelled",
            JobPhase::Done => "done",
            JobPhase::Cancelled => "cancelled",
            JobPhase::Failed => "failed",
        }
    }

    fn has_ended(self) -> bool {
        matches!(self, JobPhase::Done | JobPhase::Cancelled | JobPhase::Failed)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Job {
    pub id: u64,
    pub kind: JobKind,
    pub name: &'static str,
    pub phase: JobPhase,
    /// In milliseconds since 1970; the end is 0 until then.
    pub began_at: u64,
    pub ended_at: u64,
    /// About so many keys are to be looked at; 0: not known yet.
    pub keys: u64,
    /// How far it is, if its thread says that.
    pub percent: Option<u64>,
    /// The node's counters at the beginning and at the end.
    pub before: JobProgress,
    pub after: Option<JobProgress>,
    /// The cause of a comparison's failure.
    pub reason: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobProgress {
    pub compared: u64,
    pub differing: u64,
}

#[derive(Default)]
pub struct Jobs(Mutex<Vec<Job>>);

fn current(jobs: &mut [Job], kind: JobKind) -> Option<&mut Job> {
    jobs.iter_mut().find(|job| job.kind == kind && !job.phase.has_ended())
}

impl Jobs {
    /// All that are remembered, the newest first.
    pub fn all(&self) -> Vec<Job> {
        lock(&self.0).iter().rev().cloned().collect()
    }

    /// Calls `begin` and notes a new job, unless another one of its kind runs. Returns its id.
    pub fn begin(
        &self,
        kind: JobKind,
        name: &'static str,
        now: u64,
        before: JobProgress,
        begin: impl FnOnce() -> Result<(), String>,
    ) -> Result<u64, String> {
        let mut jobs = lock(&self.0);
        if let Some(job) = current(&mut jobs, kind) {
            return Err(format!("job {} ({}) is {}: wait, or cancel it", job.id, job.name, job.phase.name()));
        }
        begin()?;
        let id = jobs.last().map_or(1, |job| job.id + 1);
        if jobs.len() == JOBS_MAX
            && let Some(oldest) = jobs.iter().position(|job| job.phase.has_ended())
        {
            jobs.remove(oldest);
        }
        let phase = if kind == JobKind::Compare { JobPhase::Waits } else { JobPhase::Runs };
        jobs.push(Job {
            id,
            kind,
            name,
            phase,
            percent: None,
            began_at: now,
            ended_at: 0,
            keys: 0,
            before,
            after: None,
            reason: None,
        });
        Ok(id)
    }

    /// Returns a job that has not ended, if there is one.
    pub fn unfinished(&self) -> Option<Job> {
        lock(&self.0).iter().find(|job| !job.phase.has_ended()).cloned()
    }

    pub fn cancel(&self, id: u64) -> Result<(), String> {
        let mut jobs = lock(&self.0);
        let job = jobs.iter_mut().find(|job| job.id == id).ok_or_else(|| format!("there is no job {id}"))?;
        if job.phase.has_ended() {
            return Err(format!("job {id} is {} already", job.phase.name()));
        }
        job.phase = JobPhase::IsCancelled;
        Ok(())
    }

    /// The thread that does the job should end it now.
    pub fn is_cancelled(&self, kind: JobKind) -> bool {
        current(&mut lock(&self.0), kind).is_some_and(|job| job.phase == JobPhase::IsCancelled)
    }

    /// Cancels the job of this kind, if there is one.
    pub fn cancel_kind(&self, kind: JobKind) {
        if let Some(job) = current(&mut lock(&self.0), kind) {
            job.phase = JobPhase::IsCancelled;
        }
    }

    pub fn set_percent(&self, kind: JobKind, percent: u64) {
        if let Some(job) = current(&mut lock(&self.0), kind) {
            job.percent = Some(percent);
        }
    }

    /// Ends a job that has a thread of its own.
    pub fn end(&self, kind: JobKind, is_done: bool, now: u64) {
        if let Some(job) = current(&mut lock(&self.0), kind) {
            let unfinished = if job.phase == JobPhase::IsCancelled { JobPhase::Cancelled } else { JobPhase::Failed };
            (job.phase, job.ended_at, job.after) =
                (if is_done { JobPhase::Done } else { unfinished }, now, Some(job.before));
        }
    }

    /// Ends the job of the healer's thread as failed, unless it was cancelled.
    pub fn fail_comparison(&self, reason: &str, now: u64) {
        if let Some(job) = current(&mut lock(&self.0), JobKind::Compare) {
            job.reason = Some(reason.to_owned());
        }
        self.end(JobKind::Compare, false, now);
    }

    /// The healer is about to look for something to do. `keys`: returns about how many there are.
    pub fn begin_round(&self, before: JobProgress, keys: impl FnOnce() -> u64) {
        // It asks the datastore, which may hang. So the lock is taken afterwards.
        let keys = keys();
        if let Some(job) = current(&mut lock(&self.0), JobKind::Compare).filter(|job| job.phase == JobPhase::Waits) {
            (job.phase, job.before, job.keys) = (JobPhase::Runs, before, keys);
        }
    }

    /// The healer has done what it found. `is_left`: the job is not among that, or must be tried again. No job begins
    /// while that is asked.
    pub fn end_round(&self, is_left: impl FnOnce() -> bool, now: u64, after: JobProgress) {
        let mut jobs = lock(&self.0);
        let Some(job) = current(&mut jobs, JobKind::Compare) else { return };
        job.phase = match job.phase {
            JobPhase::IsCancelled => JobPhase::Cancelled,
            _ if !is_left() => JobPhase::Done,
            _ => return,
        };
        (job.ended_at, job.after) = (now, Some(after));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_run_and_end_independently() {
        let jobs = Jobs::default();
        let begin = |kind| jobs.begin(kind, "job", 5, JobProgress::default(), || Ok(())).expect("none runs");
        let fill = begin(JobKind::Fill);
        for _ in 0..20 {
            begin(JobKind::Cleanup);
            jobs.end(JobKind::Cleanup, false, 6);
        }
        assert_eq!(jobs.all()[0].phase, JobPhase::Failed);
        begin(JobKind::Compare);
        assert_eq!(jobs.cancel(fill), Ok(()));
        assert!(jobs.is_cancelled(JobKind::Fill) && !jobs.is_cancelled(JobKind::Compare));
        jobs.end(JobKind::Fill, false, 7);
        assert_eq!(jobs.all()[JOBS_MAX - 1].phase, JobPhase::Cancelled);
    }

    #[test]
    fn a_job_runs_until_it_is_done_or_cancelled() {
        let (jobs, none) = (Jobs::default(), JobProgress::default());
        let begin = |name| jobs.begin(JobKind::Compare, name, 5, none, || Ok(()));
        let phase = || jobs.all()[0].phase;
        assert_eq!(jobs.begin(JobKind::Compare, "repair", 5, none, || Err("no".to_owned())), Err("no".to_owned()));
        assert_eq!(begin("repair"), Ok(1));
        // It came after the thread had looked.
        jobs.end_round(|| true, 6, none);
        assert_eq!(phase(), JobPhase::Waits);
        jobs.begin_round(JobProgress::default(), || 100);
        assert_eq!(begin("rebuild"), Err("job 1 (repair) is running: wait, or cancel it".to_owned()));
        jobs.end_round(|| true, 7, none);
        assert_eq!((phase(), jobs.all()[0].keys), (JobPhase::Runs, 100));
        jobs.end_round(|| false, 8, none);
        assert_eq!((phase(), jobs.all()[0].ended_at), (JobPhase::Done, 8));
        assert_eq!(jobs.cancel(1), Err("job 1 is done already".to_owned()));
        assert_eq!((begin("rebuild"), jobs.cancel(2), jobs.is_cancelled(JobKind::Compare)), (Ok(2), Ok(()), true));
        jobs.end_round(|| true, 9, none);
        assert_eq!((phase(), jobs.is_cancelled(JobKind::Compare)), (JobPhase::Cancelled, false));
        (0..20).for_each(|_| {
            begin("repair").expect("none runs");
            jobs.begin_round(JobProgress::default(), || 0);
            jobs.end_round(|| false, 9, none);
        });
        assert_eq!((jobs.all().len(), jobs.all()[0].id), (JOBS_MAX, 22));
        assert_eq!(jobs.cancel(99), Err("there is no job 99".to_owned()));
    }
}
