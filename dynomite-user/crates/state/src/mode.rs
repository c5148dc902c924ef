//! Whether this node replicates by log or in the plain way. `dynomite_mode` decides that.
//! Owns: the phases. Clients wait at the fence in all but `Plain` and `Log`.
//!
//! ```text
//! Undecided ─┬─> Log ──> Ending ──> Plain <──> Entering ──> Log
//!            └────────────────────> Plain
//! ```
//!
//! Only a provisional log ends: one that not all members have had together yet. A plain node is `Undecided` again when it meets
//! the log of its cluster.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use dynomite_base::{Moment, lock};
use dynomite_protocol::Databases;

use crate::fence::Fence;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Plain,
    Undecided,
    Log,
    /// A provisional log takes no new requests, and delivers its last entries.
    Ending,
    /// No plain write is in progress in the cluster, and the log is about to begin.
    Entering,
}

const PHASES: [Phase; 5] = [Phase::Plain, Phase::Undecided, Phase::Log, Phase::Ending, Phase::Entering];

/// The beginning of `Mode::trouble`.
const TROUBLE: &str = "the node cannot join the log of its cluster";

pub struct Mode {
    fence: Arc<Fence>,
    phase: AtomicU8,
    /// How many logs this process has begun.
    logs: AtomicU64,
    /// The workers that have no request in the log any more, once it ends.
    idle_workers: AtomicUsize,
    /// The id of the pause of writes during which the cluster may change to the log.
    switch_pause: AtomicU64,
    /// The further databases may belong to another program, so only the first one is served.
    spares_databases: AtomicBool,
    /// The log is the cluster's, so no objection counts.
    keeps_log: AtomicBool,
    choice: Mutex<Choice>,
    entered: Condvar,
}

#[derive(Default)]
struct Choice {
    /// The first reason against the log. While the node is plain, it is the present one.
    objection: Option<String>,
    trouble: Option<String>,
    /// The fault that keeps the log from serving every request, and the words before it if the node stays ready.
    impairment: Option<(String, Option<&'static str>)>,
    /// While the node is plain: the fingerprint of the ring with which it is ready for the log.
    offer: Option<u64>,
    /// While the node enters the log: its generation, once all members are prepared.
    generation: Option<u64>,
    /// The number of the last comparison that was asked for, and of the last one that has ended.
    comparisons: (u64, u64),
    tolerance: Tolerance,
    /// The node joins with an empty datastore, which a log would fill.
    is_newcomer: bool,
    handover: Handover,
}

/// The hints with which a plain node may enter the log.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Tolerance {
    #[default]
    None,
    /// The change has waited long enough for a moment without hints.
    Few,
    /// One rack has the only copy, and the log rebuilds all other replicas.
    Any,
}

/// How far the log is with passing keys and writes of this node to others.
#[derive(Clone, Copy, Default)]
pub struct Handover {
    /// The node has shards that it no longer owns. The log deletes their keys when that is safe.
    pub holds_shards: bool,
    /// The other replicas of one of its shards could elect no leader without it.
    pub is_needed: bool,
    /// The node is about to leave the cluster, so other replicas execute its calls.
    pub drains: bool,
    /// Other replicas have all its writes now.
    pub is_drained: bool,
    pub shards_led: usize,
}

impl Mode {
    pub(crate) fn new(fence: Arc<Fence>) -> Mode {
        let (phase, logs, idle_workers, switch_pause, spares_databases, keeps_log, choice, entered) =
            Default::default();
        Mode { fence, phase, logs, idle_workers, switch_pause, spares_databases, keeps_log, choice, entered }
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

    /// Returns how many logs this process has begun. Call it before `phase`, which is then that of this log or a later one.
    #[inline]
    pub fn logs(&self) -> u64 {
        self.logs.load(Ordering::Acquire)
    }

    /// Returns true if the node has the log of its cluster or waits for it, or if its configuration requires the log.
    #[inline]
    pub fn keeps_log(&self) -> bool {
        self.keeps_log.load(Ordering::Acquire)
    }

    /// Returns the new value of `keeps_log`. It stays false after an objection, because plain writes may be waiting then.
    pub fn set_keeps_log(&self, keeps_log: bool) -> bool {
        let choice = lock(&self.choice);
        let keeps_log = keeps_log && choice.objection.is_none();
        self.keeps_log.store(keeps_log, Ordering::Release);
        keeps_log
    }

    pub fn set_tolerance(&self, tolerance: Tolerance) {
        lock(&self.choice).tolerance = tolerance;
    }

    pub fn tolerance(&self) -> Tolerance {
        lock(&self.choice).tolerance
    }

    pub fn set_newcomer(&self, is_newcomer: bool) {
        lock(&self.choice).is_newcomer = is_newcomer;
    }

    pub(crate) fn is_newcomer(&self) -> bool {
        lock(&self.choice).is_newcomer
    }

    pub fn handover(&self) -> Handover {
        let choice = lock(&self.choice);
        if self.has_log() { choice.handover } else { Default::default() }
    }

    pub fn change_handover(&self, change: impl FnOnce(&mut Handover)) {
        change(&mut lock(&self.choice).handover);
    }

    /// Returns why the node does not have the log, unless its own configuration is the reason.
    pub fn objection(&self) -> Option<String> {
        lock(&self.choice).objection.clone()
    }

    /// Returns why the node is unready while the rest of its cluster has the log.
    pub fn trouble(&self) -> Option<String> {
        lock(&self.choice).trouble.clone()
    }

    /// Returns what keeps the log from serving every request.
    pub fn impairment(&self) -> Option<String> {
        lock(&self.choice).impairment.as_ref().filter(|_| self.has_log()).map(|(cause, _)| cause.clone())
    }

    /// Returns that impairment in a sentence if the node stays ready, because no other replica serves more.
    pub fn limitation(&self) -> Option<String> {
        let (cause, readiness) = lock(&self.choice).impairment.clone().filter(|_| self.has_log())?;
        Some(format!("{} {cause}", readiness?))
    }

    pub fn set_impairment(&self, impairment: Option<(String, Option<&'static str>)>) {
        lock(&self.choice).impairment = impairment;
    }

    /// Returns true if the node had trouble before.
    pub fn set_trouble(&self, why: Option<&str>) -> bool {
        let trouble = why.map(|why| format!("{TROUBLE}: {why}"));
        let before = std::mem::replace(&mut lock(&self.choice).trouble, trouble.clone());
        if let Some(trouble) = trouble.filter(|trouble| before.as_ref() != Some(trouble)) {
            tracing::error!("{trouble}");
        }
        before.is_some()
    }

    pub fn spares_databases(&self) -> bool {
        self.spares_databases.load(Ordering::Relaxed)
    }

    pub fn set_spares_databases(&self, spares: bool) {
        if !self.spares_databases.swap(spares, Ordering::Relaxed) && spares {
            tracing::info!("the log serves only database 0; `databases: 15` at all nodes would add the others");
        }
    }

    /// Returns those of the configured databases that the node serves.
    pub fn served(&self, configured: Databases) -> Databases {
        if self.spares_databases() { Databases { count: 1, ..configured } } else { configured }
    }

    /// Makes a plain node undecided. Its blocked clients leave their datastores during this pause. Returns false if it is not plain.
    pub fn choose_again(&self, pause: u64, now: Moment) -> bool {
        let mut choice = lock(&self.choice);
        let is_plain = self.phase() == Phase::Plain;
        if is_plain {
            (choice.objection, choice.offer) = (None, None);
            self.switch_pause.store(pause, Ordering::Release);
            self.close_fence(Phase::Undecided, now);
        }
        is_plain
    }

    /// Call it before the workers start.
    pub fn begin_to_choose(&self, keeps_log: bool, now: Moment) {
        self.set_keeps_log(keeps_log);
        self.close_fence(Phase::Undecided, now);
    }

    pub fn choose_log(&self, now: Moment) {
        let choice = lock(&self.choice);
        self.idle_workers.store(0, Ordering::Release);
        self.logs.fetch_add(1, Ordering::Release);
        match choice.objection {
            Some(_) => self.close_fence(Phase::Ending, now),
            None => self.open_fence(Phase::Log),
        }
    }

    /// The cluster cannot have the log. A provisional log begins to end.
    pub fn object(&self, why: impl FnOnce() -> String, now: Moment) {
        let mut choice = lock(&self.choice);
        if self.keeps_log() || choice.objection.is_some() || self.phase() == Phase::Plain {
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
    pub fn set_offer(&self, offer: Result<u64, String>) {
        let mut choice = lock(&self.choice);
        if self.phase() == Phase::Plain {
            (choice.objection, choice.offer) = (offer.as_ref().err().cloned(), offer.ok());
        }
    }

    /// Asks the healer to compare the replicas, as before the change to the log. Returns the number of that comparison.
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
        if choice.offer != Some(ring) || self.phase() != Phase::Plain {
            return Err(choice.objection.clone().unwrap_or_else(|| "it has another ring or another mode".to_owned()));
        }
        match enters_at {
            None => self.switch_pause.store(pause, Ordering::Release),
            Some(_) if pause != self.switch_pause() => return Err("another node has asked it meanwhile".to_owned()),
            Some(now) => {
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
    use super::*;

    fn undecided(keeps_log: bool) -> Mode {
        let mode = Mode::new(Arc::default());
        mode.begin_to_choose(keeps_log, Moment(1));
        assert!(mode.fence.is_on() && mode.is_changing() && !mode.has_log());
        mode
    }

    #[test]
    fn the_first_objection_ends_the_log_behind_the_fence() {
        let mode = undecided(false);
        mode.choose_log(Moment(2));
        assert!(!mode.fence.is_on() && mode.has_log());
        ["first", "second"].into_iter().for_each(|why| mode.object(|| why.to_owned(), Moment(3)));
        assert_eq!((mode.phase(), mode.fence.is_on(), mode.objection()), (Phase::Ending, true, Some("first".into())));
        mode.choose_plain();
        assert!(!mode.fence.is_on() && !mode.has_log());
    }

    #[test]
    fn an_early_objection_counts_unless_the_log_is_required() {
        for (is_required, phase) in [(false, Phase::Ending), (true, Phase::Log)] {
            let mode = undecided(is_required);
            mode.object(String::new, Moment(2));
            assert_eq!(mode.phase(), Phase::Undecided);
            mode.choose_log(Moment(3));
            assert_eq!(mode.phase(), phase);
        }
    }

    #[test]
    fn a_log_is_kept_only_if_no_objection_has_come_before() {
        for (is_kept_first, phase) in [(true, Phase::Log), (false, Phase::Ending)] {
            let mode = undecided(false);
            mode.choose_log(Moment(2));
            mode.set_keeps_log(is_kept_first);
            mode.object(String::new, Moment(3));
            assert_eq!((mode.set_keeps_log(true), mode.phase()), (is_kept_first, phase));
        }
    }

    #[test]
    fn a_plain_node_enters_only_with_its_offer_and_the_pause_that_was_announced() {
        let mode = undecided(false);
        mode.choose_log(Moment(2));
        mode.object(|| "why".to_owned(), Moment(3));
        mode.choose_plain();
        assert_eq!(mode.accept_offer(7, 9, None), Err("why".to_owned()));
        mode.set_offer(Ok(9));
        assert!(mode.accept_offer(7, 8, None).is_err() && mode.accept_offer(7, 9, Some(Moment(4))).is_err());
        assert!(mode.accept_offer(7, 9, None).is_ok() && !mode.set_generation(7, 100) && !mode.fence.is_on());
        assert!(mode.accept_offer(7, 9, Some(Moment(4))).is_ok() && mode.fence.is_on() && !mode.has_log());
        assert!(!mode.set_generation(6, 99) && mode.set_generation(7, 100));
        mode.choose_log(Moment(5));
        assert_eq!((mode.phase(), mode.generation(), mode.logs()), (Phase::Log, Some(100), 2));
    }
}
