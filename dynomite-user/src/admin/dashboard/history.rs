//! Samples this node's rates and latencies, so that a chart has a past when it is opened.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynomite_base::lock;
use dynomite_base::stats::render::Sections;
use tokio::time::MissedTickBehavior;

use super::Charts;
use super::rates::Snapshot;
use crate::admin::{Admin, monitoring};

pub const SAMPLE_PERIOD: Duration = Duration::from_secs(2);
/// Ten minutes.
const SAMPLES_MAX: usize = 300;

/// The latest samples, the oldest first.
#[derive(Default)]
pub struct SampleRing(Mutex<VecDeque<Sample>>);

/// The figures of one period, in the units of `Charts`.
struct Sample {
    /// The uptime at the end of the period.
    at: Duration,
    requests: f64,
    kernel: f64,
    errors: f64,
    missed_writes: f64,
    read_p50: Option<u64>,
    read_p99: Option<u64>,
    write_p99: Option<u64>,
    datastore_p99: Option<u64>,
}

/// Adds a sample in every period. Only the `kernel` section is read, because the others grow with the cluster.
pub async fn record(admin: Arc<Admin>, kernel: Arc<dyn Sections>) {
    let snapshot = || Snapshot {
        at: admin.started.elapsed().as_micros() as u64,
        counters: monitoring::counters(&admin, &kernel.sections()),
        latency: monitoring::latency(&admin),
        ..Snapshot::default()
    };
    let mut ticks = tokio::time::interval(SAMPLE_PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks.tick().await;
    let mut before = snapshot();
    loop {
        ticks.tick().await;
        let now = snapshot();
        admin.history.add(&now, &before);
        before = now;
    }
}

impl SampleRing {
    fn add(&self, now: &Snapshot, before: &Snapshot) {
        let rate = |counter| (now.rate(before, counter) * 10.0).round() / 10.0;
        let [read, write, datastore] = now
            .latencies(before)
            .map(|of| of.values.map(|values| values.map(|seconds| (seconds * 1e6).round() as u64)));
        let mut samples = lock(&self.0);
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(Sample {
            at: Duration::from_micros(now.at),
            requests: rate(|counters| counters.requests as f64),
            kernel: rate(|counters| counters.kernel as f64),
            errors: rate(|counters| counters.errors as f64),
            missed_writes: rate(|counters| counters.missed_writes as f64),
            read_p50: read.map(|[p50, ..]| p50),
            read_p99: read.map(|[_, p99, _]| p99),
            write_p99: write.map(|[_, p99, _]| p99),
            datastore_p99: datastore.map(|[_, p99, _]| p99),
        });
    }

    pub(super) fn charts(&self, uptime: Duration) -> Charts {
        let mut charts = Charts::default();
        for sample in lock(&self.0).iter() {
            charts.age_seconds.push(uptime.saturating_sub(sample.at).as_secs());
            charts.requests.push(sample.requests);
            charts.kernel.push(sample.kernel);
            charts.errors.push(sample.errors);
            charts.missed_writes.push(sample.missed_writes);
            charts.read_p50.push(sample.read_p50);
            charts.read_p99.push(sample.read_p99);
            charts.write_p99.push(sample.write_p99);
            charts.datastore_p99.push(sample.datastore_p99);
        }
        charts
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::api::{Counters, Latency};

    #[test]
    fn the_charts_cover_the_last_ten_minutes() {
        let snapshot = |number: u64| Snapshot {
            at: number * 2_000_000,
            counters: Counters { requests: number * number, ..Counters::default() },
            latency: Latency { limits: vec![100, 200, 400], read: vec![number * 9, number, 0], ..Latency::default() },
            ..Snapshot::default()
        };
        let ring = SampleRing::default();
        (1..=1000).for_each(|number| ring.add(&snapshot(number), &snapshot(number - 1)));
        let charts = ring.charts(Duration::from_secs(2001));
        assert_eq!((charts.age_seconds.len(), charts.age_seconds[0], charts.age_seconds[299]), (300, 599, 1));
        assert_eq!((charts.requests[0], charts.requests[299]), (700.5, 999.5));
        assert_eq!((charts.read_p50[0], charts.read_p99[0], charts.write_p99[0]), (Some(150), Some(300), None));
    }
}
