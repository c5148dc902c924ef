//! Whether this node replicates by log or in the plain way. `daemon::log` decides that.
//! Owns: the phases. Clients wait at the fence in all but `Plain` and `Log`.
//!
//! ```text
//! Undecided ─┬─> Log ──> Ending ──> Plain <──> Entering ──> Log
//!            └────────────────────> Plain
//! ```

use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::time::Duration;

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
    /// No plain write is in progress in the cluster, and the log is about to begin.
    Entering,
}

const PHASES: [Phase; 5] = [Phase::Plain, Phase::Undecided, Phase::Log, Phase::Ending, Phase::Entering];

pub struct Mode {
    fence: Arc<Fence>,
    phase: AtomicU8,
    shards: ShardsChain,
    /// How many logs this process has begun.
    logs: AtomicU64,
    /// The workers that have no request in the log any more, once it ends.
    idle_workers: AtomicUsize,
    /// The id of the pause of writes during which the cluster may change to the log.
    switch_pause: AtomicU64,
    choice: Mutex<Choice>,
    entered: Condvar,
}

/// The shards of each log, which workers read without a lock. The last ones count.
#[derive(Default)]
struct ShardsChain(OnceLock<Box<(Shards, ShardsChain)>>);

impl ShardsChain {
    #[inline]
    fn last(&self) -> Option<&(Shards, ShardsChain)> {
        std::iter::successors(self.0.get(), |link| link.1.0.get()).last().map(|link| &**link)
    }

    fn push(&self, shards: Shards) {
        if self.last().is_none_or(|(last, _)| *last != shards) {
            let _ = self.last().map_or(self, |(_, next)| next).0.set(Box::new((shards, ShardsChain::default())));
        }
    }
}

#[derive(Default)]
struct Choice {
    is_log_required: bool,
    /// The first reason against the log. While the node is plain, it is the present one.
    objection: Option<String>,
    /// While the node is plain: the fingerprint and the shards of the ring with which it is ready for the log.
    offer: Option<(u64, Shards)>,
    /// While the node enters the log: its generation, once all members are prepared.
    generation: Option<u64>,
    /// While the node is plain: the number of the comparison that the change waits for, and of the last one that has ended.
    comparisons: (u64, u64),
}

impl Mode {
    pub(crate) fn new(fence: Arc<Fence>) -> Mode {
        let (phase, shards, logs, idle_workers, switch_pause, choice, entered) = Default::default();
        Mode { fence, phase, shards, logs, idle_workers, switch_pause, choice, entered }
    }

    #[inline]
    pub fn phase(&self) -> Phase {
        PHASES.get(usize::from(self.phase.load(Ordering::Acquire))).copied().unwrap_or(Phase::Plain)
    }

    /// Returns true while writes go to the log's writer. A request must pass the fence before it asks this.
    #[inline]
    pub fn has_log(&self) -> bool {
        matches!(self.phase(), Phase::Log | Phase::Ending)
    }

    /// Returns true while plain writes of other nodes must wait, because entries of the log may come before them.
    #[inline]
    pub fn is_changing(&self) -> bool {
        !matches!(self.phase(), Phase::Plain | Phase::Log)
    }

    /// Returns the shards of the newest log, if this process has ever had one.
    #[inline]
    pub fn shards(&self) -> Option<&Shards> {
        self.shards.last().map(|(shards, _)| shards)
    }

    /// Returns how many logs this process has begun. Call it before `phase`, which is then that of this log or a later one.
    #[inline]
    pub fn logs(&self) -> u64 {
        self.logs.load(Ordering::Acquire)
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
        let choice = lock(&self.choice);
        self.shards.push(shards);
        self.idle_workers.store(0, Ordering::Release);
        self.logs.fetch_add(1, Ordering::Release);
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

    /// Says with which ring a plain node is ready for the log, or why it is not.
    pub fn set_offer(&self, offer: Result<(u64, Shards), String>) {
        let mut choice = lock(&self.choice);
        if self.phase() == Phase::Plain {
            (choice.objection, choice.offer) = (offer.as_ref().err().cloned(), offer.ok());
        }
    }

    /// Asks the healer to compare the replicas before the change to the log. Returns the number of that comparison.
    pub fn ask_for_comparison(&self) -> u64 {
        let comparisons = &mut lock(&self.choice).comparisons;
        comparisons.0 += 1;
        comparisons.0
    }

    /// Returns the number of a comparison that has not ended.
    pub fn awaited_comparison(&self) -> Option<u64> {
        let (asked, ended) = lock(&self.choice).comparisons;
        (asked > ended).then_some(asked)
    }

    pub fn end_comparison(&self, number: u64) {
        let comparisons = &mut lock(&self.choice).comparisons;
        comparisons.1 = comparisons.1.max(number);
    }

    /// Returns the id of the pause of writes during which the cluster may change to the log.
    pub fn switch_pause(&self) -> u64 {
        self.switch_pause.load(Ordering::Acquire)
    }

    /// Checks the offer for a change during this pause. With `enters_at` the node enters the log.
    pub(crate) fn accept_offer(&self, pause: u64, ring: u64, enters_at: Option<Moment>) -> Result<(), String> {
        let mut choice = lock(&self.choice);
        let offer = choice.offer.as_ref().filter(|(offered, _)| *offered == ring && self.phase() == Phase::Plain);
        let Some((_, shards)) = offer else {
            return Err(choice.objection.clone().unwrap_or_else(|| "it has another ring or another mode".to_owned()));
        };
        match enters_at {
            None => self.switch_pause.store(pause, Ordering::Release),
            Some(_) if pause != self.switch_pause() => return Err("another node has asked it meanwhile".to_owned()),
            Some(now) => {
                self.shards.push(shards.clone());
                (choice.offer, choice.generation) = (None, None);
                self.close_fence(Phase::Entering, now);
                self.entered.notify_all();
            }
        }
        Ok(())
    }

    /// All members have entered during this pause. Returns false if this node has given up since.
    pub(crate) fn set_generation(&self, pause: u64, generation: u64) -> bool {
        let mut choice = lock(&self.choice);
        let is_prepared = self.phase() == Phase::Entering && pause == self.switch_pause() && choice.objection.is_none();
        choice.generation = choice.generation.or(is_prepared.then_some(generation));
        is_prepared
    }

    pub fn generation(&self) -> Option<u64> {
        lock(&self.choice).generation
    }

    /// Waits for at most this time while the node is plain.
    pub fn await_entering(&self, time: Duration) {
        drop(self.entered.wait_timeout_while(lock(&self.choice), time, |_| self.phase() == Phase::Plain));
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

    #[test]
    fn a_plain_node_enters_only_with_its_offer_and_the_pause_that_was_announced() {
        let (mode, first) = undecided(false);
        mode.choose_log(first, Moment(2));
        mode.object(|| "why".to_owned(), Moment(3));
        mode.choose_plain();
        assert_eq!(mode.accept_offer(7, 9, None), Err("why".to_owned()));
        let second = Shards::of(&sketch("a/r1:0 a/r1:5 a/r2:0 a/r2:5"));
        mode.set_offer(Ok((9, second.clone())));
        assert!(mode.accept_offer(7, 8, None).is_err() && mode.accept_offer(7, 9, Some(Moment(4))).is_err());
        assert!(mode.accept_offer(7, 9, None).is_ok() && !mode.set_generation(7, 100) && !mode.fence.is_on());
        assert!(mode.accept_offer(7, 9, Some(Moment(4))).is_ok() && mode.fence.is_on() && !mode.has_log());
        assert!(!mode.set_generation(6, 99) && mode.set_generation(7, 100));
        mode.choose_log(second.clone(), Moment(5));
        assert_eq!(
            (mode.phase(), mode.generation(), mode.logs(), mode.shards()),
            (Phase::Log, Some(100), 2, Some(&second))
        );
    }
}
