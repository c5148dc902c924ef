//! Every value is counted twice. For `/info`, in one of 94 buckets, each 20 % wider than the one before, which are
//! emptied every five minutes: they cover 1 to 36 157 192. For `/metrics`, in a few buckets with round limits that are
//! never emptied, so that Prometheus can add those of several nodes.
//! Owns: the buckets' limits and the definition of a percentile. Each set has one writer, as all stats.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

pub(crate) const BUCKETS: usize = 94;

/// The smallest value of each bucket: next = max(⌊1.2 · last⌋, last + 1).
pub const OFFSETS: [u64; BUCKETS] = {
    let mut offsets = [1; BUCKETS];
    let mut index = 1;
    while index < BUCKETS {
        let last = offsets[index - 1];
        let wider = last * 6 / 5;
        offsets[index] = if wider > last { wider } else { last + 1 };
        index += 1;
    }
    offsets
};

/// Values with the same number of bits and the same three bits after the highest lie within 1/8 of each other, so at
/// most one boundary is between them: one table lookup and one comparison find the bucket.
const NEAREST: [u8; 64 * 8] = {
    let mut nearest = [0; 64 * 8];
    let mut slot = 0;
    while slot < nearest.len() {
        let (bits, fraction) = (slot / 8, (slot % 8) as u64);
        // The smallest value of this entry. Entries below 8 that no value uses are filled in the same way.
        let smallest = if bits >= 3 { (8 | fraction) << (bits - 3) } else { (8 | fraction) >> (3 - bits) };
        let mut bucket = 0;
        while bucket + 1 < BUCKETS && OFFSETS[bucket + 1] <= smallest {
            bucket += 1;
        }
        nearest[slot] = bucket as u8;
        slot += 1;
    }
    nearest
};

/// The bucket of each small value. Most sizes and latencies are among them.
const SMALL: [u8; 1024] = {
    let (mut small, mut value) = ([0; 1024], 1);
    while value < small.len() {
        small[value] = small[value - 1] + (OFFSETS[small[value - 1] as usize + 1] <= value as u64) as u8;
        value += 1;
    }
    small
};

/// Returns the last bucket whose offset is not above `value`. Zero belongs to the first bucket.
#[inline]
pub(crate) fn bucket_of(value: u64) -> usize {
    if let Some(bucket) = SMALL.get(value as usize) {
        return usize::from(*bucket);
    }
    let bits = 63 - value.leading_zeros() as usize;
    let fraction = (value >> (bits - 3)) & 7;
    let bucket = usize::from(NEAREST[bits * 8 + fraction as usize]);
    let next = (bucket + 1).min(BUCKETS - 1);
    if OFFSETS[next] <= value { next } else { bucket }
}

/// Largest values of the buckets of `/metrics`, one unit each. Limits are at least twice the one before, so at most one
/// lies within one of the 94 buckets. Alerts compare a percentile with a limit, so 0.1 s and its like are among them.
pub const MICROSECONDS: [u64; LIMITS_MAX] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000,
    5_000_000,
];
const BYTES: [u64; 9] = [256, 1 << 10, 4 << 10, 16 << 10, 64 << 10, 256 << 10, 1 << 20, 4 << 20, 16 << 20];
const LIMITS_MAX: usize = 15;

/// Metrics of which there are many, and whose values need not be known as well, show only some of these limits.
pub(crate) const OF_PEERS: [u64; 11] =
    [250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000];
const OF_QUEUES: [u64; 5] = [100, 1_000, 10_000, 100_000, 1_000_000];

/// The first bucket of `/metrics` for the values of each of the 94 buckets; a value may belong to the next one.
const fn first_of(limits: &[u64]) -> [u8; BUCKETS] {
    let mut first = [0; BUCKETS];
    let mut bucket = 0;
    while bucket < BUCKETS {
        while (first[bucket] as usize) < limits.len() && limits[first[bucket] as usize] < OFFSETS[bucket] {
            first[bucket] += 1;
        }
        bucket += 1;
    }
    first
}

static FIRST: [[u8; BUCKETS]; 2] = [first_of(&MICROSECONDS), first_of(&BYTES)];

macro_rules! histograms {
    ($($name:ident, $unit:ident, $series:expr, $help:literal;)*) => {
        /// Measured distributions. Plain counters are in `table`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[expect(non_camel_case_types, reason = "the names are those of the stats document")]
        pub enum Histogram { $($name,)* }

        impl Histogram {
            pub const ALL: &[Histogram] = &[$(Histogram::$name,)*];
            pub const COUNT: usize = Histogram::ALL.len();

            pub fn row(self) -> &'static HistogramRow { &ROWS[self as usize] }

            #[inline(always)]
            pub(super) const fn unit(self) -> Unit {
                const UNITS: [Unit; Histogram::COUNT] = [$(Unit::$unit,)*];
                UNITS[self as usize]
            }
        }

        static ROWS: [HistogramRow; Histogram::COUNT] =
            [$(HistogramRow { name: stringify!($name), unit: Unit::$unit, series: $series, help: $help },)*];
    };
}

pub struct HistogramRow {
    pub name: &'static str,
    pub unit: Unit,
    /// Metric, label and value in `/metrics`. Rows of one metric are adjacent, and the first has its help.
    pub series: Option<(&'static str, Option<(&'static str, &'static str)>)>,
    pub help: &'static str,
}

impl HistogramRow {
    /// Returns the limits that its metric shows.
    pub fn limits(&self) -> &'static [u64] {
        if self.name.ends_with("_wait") { &OF_QUEUES } else { self.unit.limits() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Microseconds,
    Bytes,
    Requests,
}

impl Unit {
    pub fn limits(self) -> &'static [u64] {
        match self {
            Unit::Microseconds => &MICROSECONDS,
            Unit::Bytes => &BYTES,
            // The queues of several nodes are not added.
            Unit::Requests => &[],
        }
    }
}

const fn alone(metric: &'static str) -> Option<(&'static str, Option<(&'static str, &'static str)>)> {
    Some((metric, None))
}

const fn of(
    metric: &'static str,
    label: &'static str,
    value: &'static str,
) -> Option<(&'static str, Option<(&'static str, &'static str)>)> {
    Some((metric, Some((label, value))))
}

histograms! {
    latency_read, Microseconds, of("latency_seconds", "class", "read"), "from request to reply, unless the kernel answers";
    latency_write, Microseconds, of("latency_seconds", "class", "write"), "from a client's write to its reply";
    latency_blocking, Microseconds, of("latency_seconds", "class", "blocking"), "from a client's blocking command (BLPOP) to its reply";
    payload_size, Bytes, alone("write_size_bytes"), "size of client write requests";
    reply_size, Bytes, alone("reply_size_bytes"), "size of replies to clients";
    cross_region_rtt, Microseconds, None, "from a request to a peer of another datacenter to its reply";
    cross_zone_latency, Microseconds, None, "from a request to a peer of this datacenter to its reply";
    server_latency, Microseconds, alone("datastore_latency_seconds"), "from request to reply";
    server_queue_wait, Microseconds, alone("datastore_wait_seconds"), "wait before sending to the datastore";
    cross_zone_queue_wait, Microseconds, of("peers_wait_seconds", "datacenter", "own"), "wait before sending to a peer";
    cross_region_queue_wait, Microseconds, of("peers_wait_seconds", "datacenter", "other"), "wait before sending to a peer of another datacenter";
    stage_writer, Microseconds, of("log_stage_seconds", "stage", "writer"), "the time of requests in each stage of the log at this node; blocking commands are not measured";
    stage_datastore, Microseconds, of("log_stage_seconds", "stage", "datastore"), "the time of the log's requests in the datastore";
    stage_leader, Microseconds, of("log_stage_seconds", "stage", "leader"), "the time of the log's requests at other nodes";
    stage_quorum, Microseconds, of("log_stage_seconds", "stage", "quorum"), "the wait of the log's requests for other replicas";
    stage_disk, Microseconds, of("log_stage_seconds", "stage", "disk"), "the wait of the log's requests for the disk";
    client_out_queue, Requests, None, "requests of one client that await their replies";
    server_in_queue, Requests, None, "requests waiting to be sent to the datastore";
    server_out_queue, Requests, None, "requests that await the datastore's reply";
    dnode_client_out_queue, Requests, None, "requests of one peer that await their replies";
    peer_in_queue, Requests, None, "requests waiting to be sent to a peer of this datacenter";
    peer_out_queue, Requests, None, "requests that await the reply of a peer of this datacenter";
    remote_peer_out_queue, Requests, None, "requests that await the reply of a peer of another datacenter";
    remote_peer_in_queue, Requests, None, "requests waiting to be sent to a peer of another datacenter";
}

/// The part of a histogram that one thread writes.
pub(super) struct Buckets {
    /// 32 bits are enough: they are emptied every five minutes, so a bucket would need 14 million values a second to
    /// overflow.
    counts: [AtomicU32; BUCKETS],
    /// Number of the reset that these counts follow. Counts of an earlier epoch are treated as zero.
    epoch: AtomicU32,
    max: AtomicU64,
    /// Since the start.
    sum: AtomicU64,
    total: [AtomicU64; LIMITS_MAX + 1],
}

impl Buckets {
    pub(super) const fn new() -> Buckets {
        Buckets {
            counts: [const { AtomicU32::new(0) }; BUCKETS],
            epoch: AtomicU32::new(0),
            max: AtomicU64::new(0),
            sum: AtomicU64::new(0),
            total: [const { AtomicU64::new(0) }; LIMITS_MAX + 1],
        }
    }

    #[inline(always)]
    pub(super) fn record(&self, unit: Unit, value: u64, times: u32, epoch: u32) {
        if self.epoch.load(Ordering::Relaxed) != epoch {
            self.clear(epoch);
        }
        let bucket = bucket_of(value);
        let count = &self.counts[bucket];
        count.store(count.load(Ordering::Relaxed).wrapping_add(times), Ordering::Relaxed);
        if value > self.max.load(Ordering::Relaxed) {
            self.max.store(value, Ordering::Relaxed);
        }
        let (first, limits) = match unit {
            Unit::Microseconds => (&FIRST[0], unit.limits()),
            Unit::Bytes => (&FIRST[1], unit.limits()),
            Unit::Requests => return,
        };
        let first = usize::from(first[bucket]);
        let is_next = limits.get(first).is_some_and(|limit| value > *limit);
        add(&self.total[(first + usize::from(is_next)).min(LIMITS_MAX)], times.into());
        add(&self.sum, value.wrapping_mul(times.into()));
    }

    #[cold]
    fn clear(&self, epoch: u32) {
        for count in &self.counts {
            count.store(0, Ordering::Relaxed);
        }
        self.max.store(0, Ordering::Relaxed);
        // A reader that sees the new epoch must also see the empty buckets.
        self.epoch.store(epoch, Ordering::Release);
    }
}

fn add(cell: &AtomicU64, amount: u64) {
    cell.store(cell.load(Ordering::Relaxed).wrapping_add(amount), Ordering::Relaxed);
}

/// All values since the start, of all writers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Distribution {
    /// Values up to each limit of the unit and above the one before, then those above the last one.
    pub counts: [u64; LIMITS_MAX + 1],
    pub sum: u64,
}

impl Distribution {
    pub(super) fn of<'a>(parts: impl Iterator<Item = &'a Buckets>) -> Distribution {
        let mut all = Distribution::default();
        for part in parts {
            for (sum, count) in all.counts.iter_mut().zip(&part.total) {
                *sum += count.load(Ordering::Relaxed);
            }
            all.sum = all.sum.wrapping_add(part.sum.load(Ordering::Relaxed));
        }
        all
    }

    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }
}

/// The sum of all writers, as one reader saw it.
#[derive(Clone, Debug)]
pub struct Summary {
    counts: [u64; BUCKETS],
    pub count: u64,
    pub max: u64,
}

impl Summary {
    pub(super) fn of<'a>(parts: impl Iterator<Item = &'a Buckets>, epoch: u32) -> Summary {
        let mut summary = Summary { counts: [0; BUCKETS], count: 0, max: 0 };
        for part in parts.filter(|part| part.epoch.load(Ordering::Acquire) == epoch) {
            for (sum, count) in summary.counts.iter_mut().zip(&part.counts) {
                *sum += u64::from(count.load(Ordering::Relaxed));
            }
            summary.max = summary.max.max(part.max.load(Ordering::Relaxed));
        }
        summary.count = summary.counts.iter().sum();
        summary
    }

    /// Returns how many values are in each bucket: see `OFFSETS`.
    pub fn counts(&self) -> &[u64] {
        &self.counts
    }

    /// Returns the values of both.
    pub fn and(mut self, other: &Summary) -> Summary {
        self.counts.iter_mut().zip(other.counts).for_each(|(sum, count)| *sum += count);
        (self.count, self.max) = (self.count + other.count, self.max.max(other.max));
        self
    }

    /// Returns the first offset at or below which ⌊count · thousandths / 1000⌋ values lie, or 1 if there are none.
    pub fn percentile(&self, thousandths: u64) -> u64 {
        let wanted = (u128::from(self.count) * u128::from(thousandths) / 1000) as u64;
        let mut seen = 0;
        for (offset, count) in OFFSETS.iter().zip(self.counts) {
            seen += count;
            if seen >= wanted {
                return *offset;
            }
        }
        OFFSETS[BUCKETS - 1]
    }

    /// Computed from the bucket offsets and rounded up; 0 when there are no values.
    pub fn mean(&self) -> u64 {
        if self.count == 0 { 0 } else { (self.sum().div_ceil(u128::from(self.count))) as u64 }
    }

    /// Approximate: each value counts as the offset of its bucket.
    fn sum(&self) -> u128 {
        OFFSETS.iter().zip(self.counts).map(|(offset, count)| u128::from(*offset) * u128::from(count)).sum()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn summary(values: &[u64]) -> Summary {
        let buckets = Buckets::new();
        values.iter().for_each(|value| buckets.record(Unit::Microseconds, *value, 1, 0));
        Summary::of([&buckets].into_iter(), 0)
    }

    #[test]
    fn offsets_are_those_of_the_table() {
        let start = [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 12, 14, 16, 19, 22, 26, 31, 37, 44, 52, 62, 74, 88, 105, 126, 151];
        assert_eq!(OFFSETS[..start.len()], start);
        assert!([448, 537, 644, 772, 926, 1111, 1333, 1599, 1918, 2301].iter().all(|o| OFFSETS.contains(o)));
        assert_eq!(OFFSETS[BUCKETS - 1], 36_157_192);
    }

    #[test]
    fn empty_reads_as_one_and_a_mean_of_zero() {
        let empty = summary(&[]);
        assert_eq!((empty.percentile(990), empty.mean(), empty.max), (1, 0, 0));
    }

    #[test]
    fn percentiles_take_the_bucket_and_the_mean_rounds_up() {
        let twelve = summary(&[100, 100, 100, 100, 100, 100, 100, 100, 100, 600, 600, 1106]);
        assert_eq!((twelve.percentile(950), twelve.percentile(990), twelve.max), (537, 537, 1106));
        assert_eq!(twelve.mean(), (9u64 * 88 + 2 * 537 + 926).div_ceil(12));
    }

    #[test]
    fn one_value_is_not_enough_for_a_percentile() {
        assert_eq!(summary(&[5000]).percentile(990), 1, "⌊1 · 0.99⌋ = 0 values are wanted: the first offset");
    }

    #[test]
    fn metrics_show_limits_by_which_is_counted() {
        for limits in [&OF_PEERS[..], &OF_QUEUES] {
            assert!(limits.iter().all(|limit| MICROSECONDS.contains(limit)), "{limits:?}");
        }
    }

    proptest! {
        #[test]
        fn a_value_lies_in_its_bucket(value in prop_oneof![0u64..5000, any::<u64>(), 0u64..100_000_000]) {
            let bucket = bucket_of(value);
            prop_assert!(OFFSETS[bucket] <= value.max(1));
            prop_assert!(bucket == BUCKETS - 1 || value < OFFSETS[bucket + 1]);
        }

        #[test]
        fn metrics_are_exact_and_survive_a_reset(values in proptest::collection::vec((0u64..40_000_000, 1u32..9), 0..20)) {
            for unit in [Unit::Microseconds, Unit::Bytes] {
                let buckets = Buckets::new();
                for (epoch, (value, times)) in values.iter().enumerate() {
                    buckets.record(unit, *value, *times, epoch as u32);
                }
                let all = Distribution::of([&buckets].into_iter());
                let mut seen = 0;
                for (limit, count) in unit.limits().iter().zip(all.counts) {
                    seen += count;
                    let below = values.iter().filter(|(value, _)| value <= limit);
                    prop_assert_eq!(seen, below.map(|(_, times)| u64::from(*times)).sum::<u64>());
                }
                prop_assert_eq!(all.count(), values.iter().map(|(_, times)| u64::from(*times)).sum::<u64>());
                prop_assert_eq!(all.sum, values.iter().map(|(value, times)| value * u64::from(*times)).sum::<u64>());
            }
        }
    }
}
