//! Requests that took long or were large, as Redis' SLOWLOG and Valkey's COMMANDLOG have them.
//! Owns: the last 128 of each kind and worker. Values are never kept: they may be secrets.
//! Knows nothing of: clocks; one worker writes, the stats port reads.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use super::StageTimes;

/// Longer keys are cut.
pub const KEY_BYTES_MAX: usize = 47;
const ENTRIES_MAX: usize = 128;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlowLogKind {
    Slow,
    LargeRequest,
    LargeReply,
}

impl SlowLogKind {
    pub const ALL: [SlowLogKind; 3] = [SlowLogKind::Slow, SlowLogKind::LargeRequest, SlowLogKind::LargeReply];

    pub fn name(self) -> &'static str {
        ["slow", "large-request", "large-reply"][self as usize]
    }
}

/// From where on a request is logged, and how many are traced. The control thread writes, workers read.
#[derive(Debug)]
pub struct Thresholds {
    micros: AtomicU64,
    bytes: AtomicU64,
    traced_one_in: AtomicU64,
}

impl Default for Thresholds {
    fn default() -> Thresholds {
        Thresholds {
            micros: AtomicU64::new(u64::MAX),
            bytes: AtomicU64::new(u64::MAX),
            traced_one_in: AtomicU64::new(0),
        }
    }
}

impl Thresholds {
    /// Zero: nothing is logged.
    pub fn set(&self, micros: u64, bytes: u64) {
        let or_never = |value: u64| if value == 0 { u64::MAX } else { value };
        self.micros.store(or_never(micros), Ordering::Relaxed);
        self.bytes.store(or_never(bytes), Ordering::Relaxed);
    }

    /// Traces one of so many requests of clients; 0: none.
    pub fn trace(&self, one_in: u64) {
        self.traced_one_in.store(one_in, Ordering::Relaxed);
    }

    #[inline]
    pub(super) fn traced_one_in(&self) -> u64 {
        self.traced_one_in.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn are_reached(&self, micros: u64, bytes: u64) -> bool {
        micros >= self.micros.load(Ordering::Relaxed) || bytes >= self.bytes.load(Ordering::Relaxed)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlowLogEntry {
    /// The time of the answer, in microseconds since 1970.
    pub at: u64,
    pub micros: u64,
    pub command: &'static str,
    /// The first key; empty: none.
    pub key: Vec<u8>,
    pub client: String,
    pub request_bytes: u64,
    pub reply_bytes: u64,
    pub stages: StageTimes,
}

#[derive(Debug, Default)]
pub struct SlowLog {
    kinds: [VecDeque<SlowLogEntry>; 3],
}

impl SlowLog {
    /// `waits_for_others`: a blocking command, whose time says nothing.
    pub fn add(&mut self, entry: &SlowLogEntry, thresholds: &Thresholds, waits_for_others: bool) {
        let kinds = [
            !waits_for_others && thresholds.are_reached(entry.micros, 0),
            thresholds.are_reached(0, entry.request_bytes),
            thresholds.are_reached(0, entry.reply_bytes),
        ];
        for (log, _) in self.kinds.iter_mut().zip(kinds).filter(|(_, is_due)| *is_due) {
            if log.len() == ENTRIES_MAX {
                log.pop_front();
            }
            log.push_back(entry.clone());
        }
    }

    pub fn clear(&mut self, kind: SlowLogKind) {
        self.kinds[kind as usize].clear();
    }

    pub fn entries(&self, kind: SlowLogKind) -> impl Iterator<Item = &SlowLogEntry> {
        self.kinds[kind as usize].iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_has_its_threshold_and_its_room() {
        let (thresholds, mut log) = (Thresholds::default(), SlowLog::default());
        let entry = |micros, request_bytes, reply_bytes| SlowLogEntry {
            stages: StageTimes::default(),
            at: 0,
            micros,
            command: "get",
            key: b"k".to_vec(),
            client: String::new(),
            request_bytes,
            reply_bytes,
        };
        let mut counts = |entry: &SlowLogEntry, waits| {
            log.add(entry, &thresholds, waits);
            SlowLogKind::ALL.map(|kind| log.entries(kind).count())
        };
        assert_eq!(counts(&entry(u64::MAX - 1, 1 << 40, 1 << 40), false), [0; 3], "nothing is logged by default");
        thresholds.set(10_000, 1000);
        assert_eq!(counts(&entry(9999, 999, 999), false), [0; 3]);
        assert_eq!(counts(&entry(10_000, 0, 0), false), [1, 0, 0]);
        assert_eq!(counts(&entry(10_000, 0, 1000), true), [1, 0, 1]);
        assert_eq!(counts(&entry(0, 1000, 0), false), [1, 1, 1]);
        (0..300).for_each(|_| _ = counts(&entry(20_000, 0, 0), false));
        assert_eq!(counts(&entry(0, 0, 0), false), [ENTRIES_MAX, 1, 1]);
    }
}
