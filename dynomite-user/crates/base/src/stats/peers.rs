//! Counters of each peer: rows as in `table`, one set for each worker, and a histogram of reply times. The number of
//! series grows with the number of cluster members.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use super::histogram::{Buckets, Distribution, Summary, Unit};
use super::render::{Group, Section};
use super::table::StatKind;

pub struct PeerStatRow {
    pub name: &'static str,
    pub kind: StatKind,
    pub help: &'static str,
}

macro_rules! stats {
    ($($name:ident, $kind:ident, $help:literal;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[expect(non_camel_case_types, reason = "the names are those of the documents")]
        pub enum PeerStat { $($name,)* }

        impl PeerStat {
            pub const ALL: &[PeerStat] = &[$(PeerStat::$name,)*];
            pub const COUNT: usize = PeerStat::ALL.len();

            pub fn row(self) -> &'static PeerStatRow { &ROWS[self as usize] }
        }

        const ROWS: [PeerStatRow; PeerStat::COUNT] =
            [$(PeerStatRow { name: stringify!($name), kind: StatKind::$kind, help: $help },)*];
    };
}

impl PeerStat {
    /// Adds the value to the section `peers`. `/metrics` has both queues in one metric, and no replies: the latency counts them.
    pub fn show(self, section: &mut Section, value: u64) {
        let row = self.row();
        match (self, row.kind) {
            (PeerStat::replies, _) => section.detail(row.name, row.help, value),
            (_, StatKind::Counter) => section.counter(row.name, row.help, value),
            (_, StatKind::Gauge | StatKind::Timestamp) => section.gauge(row.name, row.help, value),
        }
        let stage = |value| Group { name: "queue_requests", help: "requests without a reply", label: "stage", value };
        match self {
            PeerStat::in_queue => section.grouped(stage("waiting")),
            PeerStat::out_queue => section.grouped(stage("sent")),
            PeerStat::skipped_messages | PeerStat::late_writes | PeerStat::replication_lag_micros => section.rare(),
            _ => {}
        }
    }
}

// requests = replies + errors + in_queue + out_queue.
stats! {
    requests, Counter, "requests meant for this peer, sent or not";
    replies, Counter, "replies of this peer, including errors of its datastore";
    errors, Counter, "requests that got no reply";
    timeouts, Counter, "requests that timed out";
    missed_writes, Counter, "writes that only other replicas confirmed";
    skipped_messages, Counter, "messages (PUBLISH) that were not sent to it, because it runs C Dynomite";
    late_writes, Counter, "writes that this peer confirmed after their client had been answered";
    replication_lag_micros, Counter, "total delay of the writes that this peer confirmed after their client had been answered";
    in_queue, Gauge, "requests waiting to be sent to this peer";
    out_queue, Gauge, "requests that await this peer's reply";
}

macro_rules! reasons {
    ($($name:ident),* $(,)?) => {
        /// Why a replica has not applied a write that was asked of others too, as far as the asking node knows.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[expect(non_camel_case_types, reason = "the names are those of the documents")]
        pub enum MissedWrite { $($name,)* }

        impl MissedWrite {
            pub const ALL: &[MissedWrite] = &[$(MissedWrite::$name,)*];

            pub fn name(self) -> &'static str { [$(stringify!($name),)*][self as usize] }
        }
    };
}

reasons! {
    // Nothing was sent: no link to the peer, or its queue was full, or the node's state forbids it.
    peer_down, shed, state,
    // The same for so many replicas that the write was refused.
    no_quorum,
    // It may have the write: its datastore or the link failed, or no reply came in time.
    datastore_down, link_lost, timeout,
    // Its datastore said that it takes no writes now.
    loading, busy, primary_down, read_only, out_of_memory, disk_failed, too_few_replicas, not_authenticated, cluster_down,
    // Its datastore answered with another error, and those of other replicas did not.
    error,
}

/// The counters that one worker keeps of one peer. ONE WRITER, as for `Stats`.
#[repr(align(128))]
pub struct PeerStats {
    cells: [AtomicU64; PeerStat::COUNT],
    missed: [AtomicU64; MissedWrite::ALL.len()],
    /// Microseconds from a request to its reply.
    latency: Buckets,
    epoch: Arc<AtomicU32>,
}

impl PeerStats {
    pub(super) fn new(epoch: Arc<AtomicU32>) -> PeerStats {
        PeerStats {
            cells: [const { AtomicU64::new(0) }; PeerStat::COUNT],
            missed: [const { AtomicU64::new(0) }; MissedWrite::ALL.len()],
            latency: Buckets::new(),
            epoch,
        }
    }

    pub fn bump(&self, stat: PeerStat) {
        self.add(stat, 1);
    }

    pub fn sub(&self, stat: PeerStat, amount: u64) {
        self.add(stat, amount.wrapping_neg());
    }

    pub fn add_missed(&self, why: MissedWrite, writes: u64) {
        add(&self.missed[why as usize], writes);
    }

    pub fn record_latency(&self, micros: u64, times: u32) {
        self.latency.record(Unit::Microseconds, micros, times, self.epoch.load(Ordering::Relaxed));
    }

    pub fn add(&self, stat: PeerStat, amount: u64) {
        add(&self.cells[stat as usize], amount);
    }
}

fn add(cell: &AtomicU64, amount: u64) {
    cell.store(cell.load(Ordering::Relaxed).wrapping_add(amount), Ordering::Relaxed);
}

/// The sum over one peer's sets.
pub fn total_missed(sets: &[Arc<PeerStats>], why: MissedWrite) -> u64 {
    sets.iter().map(|set| set.missed[why as usize].load(Ordering::Relaxed)).fold(0, u64::wrapping_add)
}

/// Sums the sets of one peer. A gauge that moves between two workers during the read can give a sum below zero; zero is
/// shown then.
pub fn total(sets: &[Arc<PeerStats>], stat: PeerStat) -> u64 {
    let values = sets.iter().map(|set| set.cells[stat as usize].load(Ordering::Relaxed));
    let sum = values.fold(0, u64::wrapping_add);
    if stat.row().kind == StatKind::Gauge { u64::try_from(sum as i64).unwrap_or(0) } else { sum }
}

pub fn latency(sets: &[Arc<PeerStats>]) -> Summary {
    let epoch = sets.first().map_or(0, |set| set.epoch.load(Ordering::Relaxed));
    Summary::of(sets.iter().map(|set| &set.latency), epoch)
}

/// The same since the start.
pub fn latencies(sets: &[Arc<PeerStats>]) -> Distribution {
    Distribution::of(sets.iter().map(|set| &set.latency))
}
