//! Whether this node replicates by log or in the plain way. `daemon::log` decides that.
//! Owns: the phases. A process chooses once, and can then only leave the log. Clients wait at the fence in between.

use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use dynomite_base::{Moment, lock};
use dynomite_ring::Shards;

use crate::fence::Fence;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Plain,
    Undecided,
    Log,
    /// The log takes no new requests, and delivers its last entries.
    Ending,
}

const PHASES: [Phase; 4] = [Phase::Plain, Phase::Undecided, Phase::Log, Phase::Ending];

pub struct Mode {
    fence: Arc<Fence>,
    phase: AtomicU8,
    shards: OnceLock<Shards>,
    /// The workers that have no request in the log any more, once it ends.
    idle_workers: AtomicUsize,
    choice: Mutex<Choice>,
}

#[derive(Default)]
struct Choice {
    is_log_required: bool,
    /// The first reason against the log.
    objection: Option<String>,
}

impl Mode {
    pub(crate) fn new(fence: Arc<Fence>) -> Mode {
        let (phase, shards, idle_workers, choice) = Default::default();
        Mode { fence, phase, shards, idle_workers, choice }
    }

    #[inline]
    pub fn phase(&self) -> Phase {
        PHASES[usize::from(self.phase.load(Ordering::Acquire)) % PHASES.len()]
    }

    /// Returns true while writes go to the log's writer. A request must pass the fence before it asks this.
    #[inline]
    pub fn has_log(&self) -> bool {
        matches!(self.phase(), Phase::Log | Phase::Ending)
    }

    /// Returns true while plain writes of other nodes must wait, because entries of the log may come before them.
    #[inline]
    pub fn is_changing(&self) -> bool {
        matches!(self.phase(), Phase::Undecided | Phase::Ending)
    }

    /// Returns the shards if this process has ever had the log.
    #[inline]
    pub fn shards(&self) -> Option<&Shards> {
        self.shards.get()
    }

    pub fn is_log_required(&self) -> bool {
        lock(&self.choice).is_log_required
    }

    /// Returns why the node does not have the log, unless its own configuration is the reason.
    pub fn objection(&self) -> Option<String> {
        lock(&self.choice).objection.clone()
    }

    /// Call it before the workers start.
    pub fn begin_to_choose(&self, is_log_required: bool, now: Moment) {
        lock(&self.choice).is_log_required = is_log_required;
        self.close_fence(Phase::Undecided, now);
    }

    pub fn choose_log(&self, shards: Shards, now: Moment) {
        let _ = self.shards.set(shards);
        let choice = lock(&self.choice);
        match choice.objection {
            Some(_) => self.close_fence(Phase::Ending, now),
            None => self.open_fence(Phase::Log),
        }
    }

    /// The cluster cannot have the log. A log that runs begins to end, unless the configuration requires it.
    pub fn object(&self, why: impl FnOnce() -> String, now: Moment) {
        let mut choice = lock(&self.choice);
        if choice.is_log_required || choice.objection.is_some() || self.phase() == Phase::Plain {
            return;
        }
        choice.objection = Some(why());
        if self.phase() == Phase::Log {
            self.close_fence(Phase::Ending, now);
        }
    }

    pub fn choose_plain(&self) {
        self.open_fence(Phase::Plain);
    }

    /// A worker has seen `Phase::Ending`, and the writer has answered all its requests.
    pub fn count_idle_worker(&self) {
        self.idle_workers.fetch_add(1, Ordering::Release);
    }

    pub fn idle_workers(&self) -> usize {
        self.idle_workers.load(Ordering::Acquire)
    }

    fn close_fence(&self, phase: Phase, now: Moment) {
        self.fence.change(|fence| fence.mode_since = Some(now));
        self.phase.store(phase as u8, Ordering::Release);
        // Workers must look again, now that they see the phase.
        self.fence.change(|_| ());
    }

    fn open_fence(&self, phase: Phase) {
        self.phase.store(phase as u8, Ordering::Release);
        self.fence.change(|fence| fence.mode_since = None);
    }
}

#[cfg(test)]
mod tests {
    use dynomite_ring::topology::sketch;

    use super::*;

    fn undecided(is_log_required: bool) -> (Mode, Shards) {
        let mode = Mode::new(Arc::default());
        mode.begin_to_choose(is_log_required, Moment(1));
        assert!(mode.fence.is_on() && mode.is_changing() && !mode.has_log());
        (mode, Shards::of(&sketch("a/r1:0 a/r2:0")))
    }

    #[test]
    fn the_first_objection_ends_the_log_behind_the_fence() {
        let (mode, shards) = undecided(false);
        mode.choose_log(shards, Moment(2));
        assert!(!mode.fence.is_on() && mode.has_log());
        ["first", "second"].into_iter().for_each(|why| mode.object(|| why.to_owned(), Moment(3)));
        assert_eq!((mode.phase(), mode.fence.is_on(), mode.objection()), (Phase::Ending, true, Some("first".into())));
        mode.choose_plain();
        assert!(!mode.fence.is_on() && !mode.has_log());
    }

    #[test]
    fn an_early_objection_counts_unless_the_log_is_required() {
        for (is_required, phase) in [(false, Phase::Ending), (true, Phase::Log)] {
            let (mode, shards) = undecided(is_required);
            mode.object(String::new, Moment(2));
            assert_eq!(mode.phase(), Phase::Undecided);
            mode.choose_log(shards, Moment(3));
            assert_eq!(mode.phase(), phase);
        }
    }
}
