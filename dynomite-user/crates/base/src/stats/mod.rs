//! Counters and histograms. Each worker has its own set with one writer; readers sum the sets.
//!
//! A worker holds its `Arc<Stats>` and counts with plain loads and stores. No other thread writes there, so no locked
//! instruction is needed, and each set starts on its own cache lines. Readers go through the `Registry`.
//! Knows nothing of: sockets, time, readers.

mod daemon_reason;
pub mod histogram;
pub mod hot_keys;
pub mod metrics;
pub mod peers;
pub mod render;
pub mod slow_log;
pub mod spans;
pub mod stages;
pub(crate) mod table;

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, TryLockError};

use crate::lock;
pub use daemon_reason::DaemonReason;
pub use histogram::{Distribution, Histogram, Summary};
use hot_keys::{HotKey, HotKeys};
pub use peers::{MissedWrite, PeerStat, PeerStats};
use slow_log::{SlowLog, Thresholds};
use spans::{Span, SpanContext, Spans, Traced};
pub use stages::{Stage, StageTimes};
pub use table::{Stat, StatKind, StatScope};

/// More than a protocol has commands.
pub const COMMANDS_MAX: usize = 1024;

/// The counters of one thread. ONE WRITER: the thread it was made for. Any thread may read.
///
/// Aligned to 128 bytes: x86 fetches cache lines in pairs, so a neighbour one line away would still cause contention.
#[repr(align(128))]
pub struct Stats {
    cells: [AtomicU64; Stat::COUNT],
    histograms: [histogram::Buckets; Histogram::COUNT],
    /// Requests of clients by the number of their command.
    commands: [AtomicU64; COMMANDS_MAX],
    daemon_requests: [AtomicU64; DaemonReason::ALL.len()],
    /// Shared by all sets of the registry. When it changes, each writer empties its histograms before its next record.
    histogram_epoch: Arc<AtomicU32>,
    thresholds: Arc<Thresholds>,
    hot_keys: Mutex<HotKeys>,
    slow_log: Mutex<SlowLog>,
    spans: Spans,
    /// Those of the call whose replies the worker delivers now.
    stages: [AtomicU32; Stage::ALL.len()],
}

/// Writers never wait for a reader.
fn if_free<T>(mutex: &Mutex<T>) -> Option<MutexGuard<'_, T>> {
    match mutex.try_lock() {
        Ok(guard) => Some(guard),
        Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
        Err(TryLockError::WouldBlock) => None,
    }
}

impl Stats {
    fn new(histogram_epoch: Arc<AtomicU32>, thresholds: Arc<Thresholds>) -> Stats {
        Stats {
            cells: [const { AtomicU64::new(0) }; Stat::COUNT],
            histograms: [const { histogram::Buckets::new() }; Histogram::COUNT],
            commands: [const { AtomicU64::new(0) }; COMMANDS_MAX],
            daemon_requests: [const { AtomicU64::new(0) }; DaemonReason::ALL.len()],
            histogram_epoch,
            thresholds,
            hot_keys: Mutex::default(),
            slow_log: Mutex::default(),
            spans: Spans::default(),
            stages: Default::default(),
        }
    }

    /// A set that belongs to no registry: for tests, benches and simulations.
    pub fn alone() -> Arc<Stats> {
        Arc::new(Stats::new(Arc::default(), Arc::default()))
    }

    #[inline]
    pub fn bump(&self, stat: Stat) {
        self.add(stat, 1);
    }

    /// Wraps around, so that the sum stays correct when one worker raises a gauge and another lowers it.
    #[inline]
    pub fn add(&self, stat: Stat, amount: u64) {
        let cell = &self.cells[stat as usize];
        cell.store(cell.load(Ordering::Relaxed).wrapping_add(amount), Ordering::Relaxed);
    }

    /// Counts requests of clients that the kernel has not served.
    #[inline]
    pub fn add_daemon_requests(&self, reason: DaemonReason, requests: u64) {
        let cell = &self.daemon_requests[reason as usize];
        cell.store(cell.load(Ordering::Relaxed).wrapping_add(requests), Ordering::Relaxed);
    }

    #[inline]
    pub fn sub(&self, stat: Stat, amount: u64) {
        self.add(stat, amount.wrapping_neg());
    }

    #[inline]
    pub fn set(&self, stat: Stat, value: u64) {
        self.cells[stat as usize].store(value, Ordering::Relaxed);
    }

    #[inline]
    pub fn get(&self, stat: Stat) -> u64 {
        self.cells[stat as usize].load(Ordering::Relaxed)
    }

    /// Counts a request of a client. `number`: that of its command in the table of the protocol.
    #[inline]
    pub fn count_command(&self, number: u16) {
        self.add_commands(number, 1);
    }

    #[inline]
    pub fn add_commands(&self, number: u16, requests: u64) {
        if let Some(cell) = self.commands.get(usize::from(number)) {
            cell.store(cell.load(Ordering::Relaxed).wrapping_add(requests), Ordering::Relaxed);
        }
    }

    pub fn set_command(&self, number: u16, value: u64) {
        if let Some(cell) = self.commands.get(usize::from(number)) {
            cell.store(value, Ordering::Relaxed);
        }
    }

    /// Returns a set for one peer. Its histogram is emptied together with the others.
    pub fn for_peer(&self) -> Arc<PeerStats> {
        Arc::new(PeerStats::new(self.histogram_epoch.clone()))
    }

    /// The unit (microseconds, bytes or queue length) is in the histogram's row.
    #[inline(always)]
    pub fn record(&self, histogram: Histogram, value: u64) {
        self.record_times(histogram, value, 1);
    }

    /// Records the same value several times. Inlined, so that everything that depends on the histogram is decided by the compiler.
    #[inline(always)]
    pub fn record_times(&self, histogram: Histogram, value: u64, times: u32) {
        let epoch = self.histogram_epoch.load(Ordering::Relaxed);
        self.histograms[histogram as usize].record(histogram.unit(), value, times, epoch);
    }

    /// Counts the keys of a sampled request.
    pub fn sample<'a>(&self, keys: impl Iterator<Item = &'a [u8]>, is_write: bool, epoch_micros: u64) {
        if let Some(mut hot_keys) = if_free(&self.hot_keys) {
            hot_keys.count(keys, is_write, epoch_micros);
        }
    }

    /// Returns true if a request is one for `log_slow`.
    #[inline]
    pub fn is_slow_or_large(&self, micros: u64, bytes: u64) -> bool {
        self.thresholds.are_reached(micros, bytes)
    }

    pub fn has_traces(&self) -> bool {
        self.thresholds.traced_one_in() > 0
    }

    /// Begins the trace of a client's next request, if it is one of those that are traced.
    #[inline]
    pub fn trace_client(&self, epoch_micros: impl FnOnce() -> u64) -> Option<Traced> {
        if self.spans.is_next(self.thresholds.traced_one_in()) { self.spans.begin(None, epoch_micros()) } else { None }
    }

    /// Goes on with the trace of the peer that asks.
    pub fn trace_peer(&self, parent: SpanContext, epoch_micros: u64) -> Option<Traced> {
        // Without an exporter the spans would never be removed.
        if self.thresholds.traced_one_in() == 0 { None } else { self.spans.begin(Some(parent), epoch_micros) }
    }

    pub fn end_trace(&self, number: u32, command: &'static str, ended_at: u64, micros: u64, error: Option<&str>) {
        self.spans.end(number, command, (ended_at, micros), self.stages(), error);
    }

    /// The slow log and the traces show these times for the next replies.
    #[inline]
    pub fn set_stages(&self, times: StageTimes) {
        self.stages.iter().zip(times.0).for_each(|(cell, micros)| cell.store(micros, Ordering::Relaxed));
    }

    pub fn stages(&self) -> StageTimes {
        StageTimes(self.stages.each_ref().map(|cell| cell.load(Ordering::Relaxed)))
    }

    pub fn log_slow(&self, entry: &slow_log::SlowLogEntry, waits_for_others: bool) {
        if let Some(mut slow_log) = if_free(&self.slow_log) {
            slow_log.add(entry, &self.thresholds, waits_for_others);
        }
    }
}

/// The sets of all threads. Created once, before the threads; each thread takes its own.
pub struct Registry {
    sets: Vec<Arc<Stats>>,
    histogram_epoch: Arc<AtomicU32>,
    /// From where on requests are in the slow log.
    pub thresholds: Arc<Thresholds>,
}

impl Registry {
    /// One set for each worker, and one each for replaced processes, the log's writer, the kernel and the control thread.
    pub fn new(workers: usize) -> Registry {
        let histogram_epoch = Arc::<AtomicU32>::default();
        let thresholds = Arc::<Thresholds>::default();
        let new = |_| Arc::new(Stats::new(histogram_epoch.clone(), thresholds.clone()));
        Registry { sets: (0..workers + 4).map(new).collect(), histogram_epoch, thresholds }
    }

    /// Returns the set of worker `index`. Panics when there is no such worker: that is a bug in this program.
    pub fn worker(&self, index: usize) -> Arc<Stats> {
        assert!(index + 4 < self.sets.len(), "stats for worker {index}, made for {}", self.sets.len() - 4);
        self.sets[index].clone()
    }

    pub fn control(&self) -> Arc<Stats> {
        self.sets[self.sets.len() - 1].clone()
    }

    /// Written by the thread that has the links to the processes that this one has replaced.
    pub fn replaced(&self) -> Arc<Stats> {
        self.sets[self.sets.len() - 4].clone()
    }

    /// Written by the thread that runs the log's writer.
    pub fn log(&self) -> Arc<Stats> {
        self.sets[self.sets.len() - 3].clone()
    }

    /// Written by the thread that reads the kernel's counters.
    pub fn kernel(&self) -> Arc<Stats> {
        self.sets[self.sets.len() - 2].clone()
    }

    /// Counters and gauges: the sum. Timestamps: the latest. A gauge that moves between two workers during the read can
    /// give a sum below zero; zero is shown then.
    pub fn total(&self, stat: Stat) -> u64 {
        let values = self.sets.iter().map(|stats| stats.get(stat));
        match stat.row().kind {
            StatKind::Counter => values.fold(0, u64::wrapping_add),
            StatKind::Gauge => u64::try_from(values.fold(0, u64::wrapping_add) as i64).unwrap_or(0),
            StatKind::Timestamp => values.max().unwrap_or(0),
        }
    }

    /// Returns how many requests with this command clients have sent.
    pub fn commands(&self, number: u16) -> u64 {
        let cells = self.sets.iter().filter_map(|stats| stats.commands.get(usize::from(number)));
        cells.map(|cell| cell.load(Ordering::Relaxed)).fold(0, u64::wrapping_add)
    }

    /// Returns how many requests of clients the daemon has served for this reason.
    pub fn daemon_requests(&self, reason: DaemonReason) -> u64 {
        self.sets.iter().map(|stats| stats.daemon_requests[reason as usize].load(Ordering::Relaxed)).sum()
    }

    pub fn summary(&self, histogram: Histogram) -> Summary {
        let epoch = self.histogram_epoch.load(Ordering::Relaxed);
        Summary::of(self.sets.iter().map(|stats| &stats.histograms[histogram as usize]), epoch)
    }

    /// Returns all values since the start.
    pub fn distribution(&self, histogram: Histogram) -> Distribution {
        Distribution::of(self.sets.iter().map(|stats| &stats.histograms[histogram as usize]))
    }

    pub fn hot_keys(&self, most: usize, epoch_micros: u64) -> Vec<HotKey> {
        let workers: Vec<_> = self.sets.iter().map(|stats| lock(&stats.hot_keys)).collect();
        hot_keys::top(&workers.iter().map(|keys| &**keys).collect::<Vec<_>>(), most, epoch_micros)
    }

    /// Returns the traces that have ended since the last call.
    pub fn take_spans(&self) -> Vec<Span> {
        self.sets.iter().flat_map(|stats| stats.spans.take()).collect()
    }

    /// Returns the newest entries, the newest first.
    pub fn slow_log(&self, kind: slow_log::SlowLogKind, most: usize) -> Vec<slow_log::SlowLogEntry> {
        let mut all = Vec::new();
        self.sets.iter().for_each(|stats| all.extend(lock(&stats.slow_log).entries(kind).cloned()));
        all.sort_by_key(|entry| std::cmp::Reverse(entry.at));
        all.truncate(most);
        all
    }

    pub fn clear_slow_log(&self, kind: slow_log::SlowLogKind) {
        self.sets.iter().for_each(|stats| lock(&stats.slow_log).clear(kind));
    }

    /// Returns how often the histograms of `/info` were emptied.
    pub fn resets(&self) -> u32 {
        self.histogram_epoch.load(Ordering::Relaxed)
    }

    /// Empties the histograms: every five minutes, and on `/historeset`.
    pub fn reset_histograms(&self) {
        self.histogram_epoch.fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_see_the_sum_of_all_writers() {
        let registry = Registry::new(2);
        registry.worker(0).bump(Stat::client_eof);
        registry.worker(1).add(Stat::client_eof, 4);
        registry.control().bump(Stat::client_eof);
        assert_eq!(registry.total(Stat::client_eof), 6);
        assert_eq!(registry.total(Stat::client_err), 0);
    }

    #[test]
    fn a_gauge_may_be_raised_here_and_lowered_there() {
        let registry = Registry::new(2);
        registry.worker(0).add(Stat::client_connections, 3);
        registry.worker(1).sub(Stat::client_connections, 2);
        assert_eq!(registry.total(Stat::client_connections), 1);
        registry.worker(1).sub(Stat::client_connections, 2);
        assert_eq!(registry.total(Stat::client_connections), 0, "never shown below zero");
    }

    #[test]
    fn the_latest_timestamp_wins() {
        let registry = Registry::new(2);
        registry.worker(0).set(Stat::server_ejected_at, 20);
        registry.worker(1).set(Stat::server_ejected_at, 10);
        assert_eq!(registry.total(Stat::server_ejected_at), 20);
    }

    #[test]
    fn a_reset_forgets_idle_and_busy_writers_alike() {
        let registry = Registry::new(2);
        registry.worker(0).record(Histogram::latency_read, 100);
        registry.worker(1).record(Histogram::latency_read, 900);
        assert_eq!(
            (registry.summary(Histogram::latency_read).count, registry.summary(Histogram::latency_read).max),
            (2, 900)
        );
        registry.reset_histograms();
        assert_eq!(registry.summary(Histogram::latency_read).count, 0);
        registry.worker(0).record(Histogram::latency_read, 7);
        assert_eq!(
            (registry.summary(Histogram::latency_read).count, registry.summary(Histogram::latency_read).max),
            (1, 7)
        );
    }

    #[test]
    fn sets_of_two_workers_share_no_cache_line() {
        assert_eq!(align_of::<Stats>(), 128);
    }
}
