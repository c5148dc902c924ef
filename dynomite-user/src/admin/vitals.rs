//! The metrics for alerts that no counter of the request path has: the datastore's memory and slowness, the expiry of certificates,
//! and the result of `dynomite admin check`.
//!
//! A scrape never waits. It starts the next look at the datastore and the cluster, and shows the last one. Only the first member that
//! is up surveys the cluster, so that the cost grows with the number of nodes and not with its square.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dynomite_base::stats::histogram::MICROSECONDS;
use dynomite_base::stats::render::Section;
use dynomite_base::{Histogram, Stat, lock};
use dynomite_ring::PeerId;
use tokio::sync::Notify;
use tokio::time::MissedTickBehavior;

use super::dashboard::health;
use super::{Admin, api, v1};

const PERIOD: Duration = Duration::from_secs(1);
/// A reply of the datastore is slow above this limit of its histogram.
const SLOW_MICROS: u64 = 100_000;
/// In a second with so many bytes, in replies of this mean size, requests wait for the transfer of earlier replies.
const BULK_BYTES: u64 = 8 << 20;
const BULK_REPLY_BYTES: u64 = 8 << 10;
const RECENT_SECONDS: u32 = 10;
/// A result is not shown after this time.
const LIFETIME: Duration = Duration::from_secs(300);

#[derive(Default)]
pub struct Vitals {
    state: Mutex<VitalsState>,
    scraped: Notify,
}

#[derive(Default)]
struct VitalsState {
    /// One bit for each of the last seconds with a slow reply, and the number of all such seconds.
    recently_slow: u32,
    slow_seconds: u64,
    fill: Option<Fill>,
    datastore: Option<(Instant, api::Datastore)>,
    check: Option<(Instant, api::Check)>,
}

/// The totals of the datastore's replies.
#[derive(Clone, Copy, Default)]
struct Replies {
    count: u64,
    slow: u64,
    bytes: u64,
}

impl Replies {
    fn were_slow_since(self, before: Replies) -> bool {
        let bytes = self.bytes.saturating_sub(before.bytes);
        let is_bulk = bytes >= BULK_BYTES.max(BULK_REPLY_BYTES * self.count.saturating_sub(before.count));
        self.slow > before.slow && !is_bulk
    }
}

/// A copy of plain replication.
struct Fill {
    progress: api::Progress,
    began_at: Instant,
    advanced_at: Instant,
}

impl VitalsState {
    fn observe_fill(&mut self, progress: Option<api::Progress>, now: Instant) {
        self.fill = match (self.fill.take(), progress) {
            (_, None) => None,
            (None, Some(progress)) => Some(Fill { progress, began_at: now, advanced_at: now }),
            (Some(fill), Some(progress)) if fill.progress == progress => Some(fill),
            (Some(fill), Some(progress)) => Some(Fill { progress, advanced_at: now, ..fill }),
        };
    }
}

pub async fn follow(admin: Arc<Admin>, stats_port: std::net::SocketAddr) {
    tokio::join!(sample(&admin), look_after_scrapes(&admin, stats_port));
}

/// Follows a copy, and counts slow seconds. A percentile would miss a datastore that stalls, because its clients send few requests
/// meanwhile.
async fn sample(admin: &Admin) {
    let (mut ticks, mut before) = (tokio::time::interval(PERIOD), Replies::default());
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let first_slow = MICROSECONDS.partition_point(|limit| *limit <= SLOW_MICROS);
    loop {
        ticks.tick().await;
        let counts = admin.registry.distribution(Histogram::server_latency).counts;
        let bytes = admin.registry.total(Stat::datastore_bytes_in);
        let replies = Replies { count: counts.iter().sum(), slow: counts[first_slow..].iter().sum(), bytes };
        let is_slow = replies.were_slow_since(before);
        before = replies;
        let mut state = lock(&admin.vitals.state);
        state.recently_slow = (state.recently_slow << 1 | u32::from(is_slow)) & ((1 << RECENT_SECONDS) - 1);
        state.slow_seconds += u64::from(is_slow);
        state.observe_fill(api::Progress::of_fill(|stat| admin.registry.total(stat)), Instant::now());
    }
}

async fn look_after_scrapes(admin: &Admin, stats_port: std::net::SocketAddr) {
    loop {
        admin.vitals.scraped.notified().await;
        if let Some(service) = admin.service.clone() {
            let datastore = tokio::task::spawn_blocking(move || service.datastore()).await.ok().and_then(Result::ok);
            lock(&admin.vitals.state).datastore = datastore.map(|datastore| (Instant::now(), datastore));
        }
        let check = if is_first_member(admin) { Some(health::survey(stats_port).await.check) } else { None };
        let pause = health::pause(check.as_ref().map_or(0, |check| check.members));
        lock(&admin.vitals.state).check = check.map(|check| (Instant::now(), check));
        tokio::time::sleep(pause).await;
    }
}

fn is_first_member(admin: &Admin) -> bool {
    let Some(topology) = admin.ring.as_ref().map(|ring| ring.topology()) else { return false };
    let up = topology.nodes().filter(|(id, node)| v1::describe(admin, *id, node).up);
    let first = up.min_by_key(|(_, node)| (&node.datacenter, &node.rack, node.tokens.iter().min()));
    first.is_some_and(|(id, _)| id == PeerId::SELF)
}

fn fresh<T>(result: &Option<(Instant, T)>) -> Option<&T> {
    result.as_ref().filter(|(at, _)| at.elapsed() < LIFETIME).map(|(_, value)| value)
}

impl Vitals {
    pub(super) fn on_scrape(&self) {
        self.scraped.notify_one();
    }

    /// Returns in how many of the last ten seconds the datastore was slow.
    pub(super) fn recent_slow_seconds(&self) -> usize {
        lock(&self.state).recently_slow.count_ones() as usize
    }

    /// Returns the times since a copy of plain replication has begun, and since it has last advanced.
    pub(super) fn fill_times(&self) -> (Duration, Duration) {
        lock(&self.state).fill.as_ref().map_or_default(|fill| (fill.began_at.elapsed(), fill.advanced_at.elapsed()))
    }

    pub(super) fn describe_datastore(&self, section: &mut Section) {
        let state = lock(&self.state);
        section.counter("slow_seconds", "seconds with a reply over 100 ms", state.slow_seconds);
        if let Some(datastore) = fresh(&state.datastore) {
            section.gauge("memory_bytes", "the datastore's used_memory after the last scrape", datastore.memory_bytes);
            section.gauge("memory_max_bytes", "the datastore's maxmemory; 0: no limit", datastore.memory_bytes_max);
            section.gauge("evicts", "1 if the datastore evicts keys at maxmemory", datastore.evicts.into());
        }
    }

    pub(super) fn check(&self) -> Option<Section> {
        let (state, mut section) = (lock(&self.state), Section::new("check"));
        let check = fresh(&state.check)?;
        section.gauge(
            "healthy",
            "1 if admin check passed after the last scrape; only one member has it",
            check.healthy.into(),
        );
        let mut counts = BTreeMap::<_, u64>::new();
        check.findings.iter().for_each(|one| *counts.entry((&one.level, &one.subject)).or_default() += 1);
        for ((level, subject), count) in counts {
            section.gauge("findings", "the findings of admin check for a node, or for the cluster", count);
            section.labelled("level", level);
            section.labelled("node", subject);
        }
        Some(section)
    }
}

pub(super) fn certificates(admin: &Admin) -> Option<Section> {
    let mut section = Section::new("certificates");
    for (option, expiry) in admin.service.as_ref()?.expiries() {
        for (file, seconds) in [("certificate", expiry.certificate), ("ca", expiry.authority)] {
            let Some(seconds) = seconds else { continue };
            section.gauge(
                "expiry_timestamp_seconds",
                "when a certificate or its CA expires, in seconds since 1970",
                seconds,
            );
            section.labelled("option", option);
            section.labelled("file", file);
        }
    }
    Some(section).filter(|section| !section.entries.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_many_large_replies_excuse_a_slow_one() {
        for (count, bytes, is_slow) in [(200, 200 << 20, false), (200_000, 200 << 20, true), (2, 2 << 20, true)] {
            assert_eq!(Replies { count, slow: 1, bytes }.were_slow_since(Replies::default()), is_slow, "{count}");
        }
    }
}
