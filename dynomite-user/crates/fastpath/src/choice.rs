//! Decides by measuring whether the kernel or the daemon answers the clients: which one is faster depends on the machine,
//! the number of clients, and the size of replies.
//! Owns: what was measured for each kind of load. Pure: input are counts and times, output is the decision.
//!
//! Workers report how many requests were answered. From time to time the other way serves all clients for one window; the
//! windows before and after it are measured, too, and say whether the load has changed meanwhile. The result belongs to a
//! kind of load, and is used at once when that load comes back. The time until the next comparison follows from its cost: it
//! must not take more than a hundredth of the throughput.
//!
//! If both ways answer equally many requests, as they do for clients that send at their own pace, the one that takes less
//! processor time is chosen. That is the time of the whole machine, since clients, datastore and kernel threads share the work.
//! If that is equal, too, or too little to be measured, the one whose clients wait less is chosen. The node sees only its own part of
//! that time. The kernel's programs delay whoever delivers the next request, so with many clients their part looks better than it is: 0.67 of the
//! daemon's where 50 clients saw 1.6. There, latency counts only against the kernel.

use std::collections::BTreeMap;
use std::time::Duration;

use dynomite_base::Moment;

use super::busy::EXPECTED_MAX;
use super::latency::LatencySampler;

/// The program that answers the requests which the kernel could answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServedBy {
    Kernel,
    Daemon,
}

impl ServedBy {
    pub fn name(self) -> &'static str {
        match self {
            ServedBy::Kernel => "kernel",
            ServedBy::Daemon => "daemon",
        }
    }

    fn other(self) -> ServedBy {
        match self {
            ServedBy::Kernel => ServedBy::Daemon,
            ServedBy::Daemon => ServedBy::Kernel,
        }
    }
}

/// The observations of one worker since its last check.
#[derive(Clone, Copy, Debug, Default)]
pub struct LoadReport {
    pub worker: u32,
    pub took: Duration,
    /// Clients that have sent a request.
    pub clients: u32,
    /// Requests answered, by the kernel and by the daemon, and the bytes of their replies.
    pub requests: u64,
    pub bytes: u64,
    /// The kernel has answered some of them.
    pub used_kernel: bool,
    /// The average number of busy processors of the machine, if it is known.
    pub busy: Option<f64>,
    /// The mean time from the arrival of a request until its reply, if it is known.
    pub latency: Option<Duration>,
}

/// The replies of the kernel since the last report.
#[derive(Clone, Copy, Debug, Default)]
pub struct KernelReplies {
    pub replies: u64,
    pub bytes: u64,
    /// How long clients have waited for them, all together.
    pub waited: Duration,
}

/// The time for which the processors of the machine have been idle, in total.
#[derive(Clone, Copy, Debug)]
pub struct IdleTime {
    pub processors: f64,
    pub seconds: f64,
}

/// Collects what one worker reports.
#[derive(Debug, Default)]
pub struct Measuring {
    /// The one that answers. `None`: it is not known yet which is faster.
    pub way: Option<ServedBy>,
    pub sampler: LatencySampler,
    /// The number and time of the last report, and the worker's counters then.
    number: u32,
    reported_at: Moment,
    idle: Option<IdleTime>,
    replies: u64,
    bytes: u64,
    /// Clients that have sent a request since then.
    clients: u32,
}

impl Measuring {
    /// Counts a client once in each report.
    pub fn count(&mut self, counted_in: &mut u32) {
        if std::mem::replace(counted_in, self.number + 1) != self.number + 1 {
            self.clients += 1;
        }
    }

    /// `in_daemon`: replies of the daemon and their bytes, in total.
    pub fn report(
        &mut self,
        in_kernel: KernelReplies,
        in_daemon: (u64, u64),
        idle: Option<IdleTime>,
        now: Moment,
    ) -> LoadReport {
        let took = now.since(self.reported_at);
        let readings = std::mem::replace(&mut self.idle, idle).zip(idle);
        let daemon_replies = in_daemon.0.wrapping_sub(self.replies);
        let (waited, replies) = match self.sampler.take_mean() {
            Some(mean) => (in_kernel.waited + mean.mul_f64(daemon_replies as f64), in_kernel.replies + daemon_replies),
            None => (in_kernel.waited, in_kernel.replies),
        };
        let report = LoadReport {
            worker: 0,
            latency: (replies > 0).then(|| waited.div_f64(replies as f64)),
            took,
            busy: readings.map(|(before, idle)| idle.processors - (idle.seconds - before.seconds) / took.as_secs_f64()),
            clients: std::mem::take(&mut self.clients),
            requests: in_kernel.replies + daemon_replies,
            used_kernel: in_kernel.replies > 0,
            bytes: in_kernel.bytes + in_daemon.1.wrapping_sub(self.bytes),
        };
        (self.replies, self.bytes, self.reported_at) = (in_daemon.0, in_daemon.1, now);
        self.number = (self.number + 1) % (u32::MAX - 1);
        report
    }
}

/// A kind of load. One way is the faster one for all loads of a kind, or the difference is small.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Load {
    /// Twice the binary logarithm of the number of clients.
    clients: u8,
    /// The size of replies: up to 1 KB, up to 8 KB, larger.
    size: u8,
}

impl Load {
    fn of(clients: f64, bytes_per_reply: f64) -> Load {
        let size = [1024.0, 8192.0].iter().filter(|&&limit| bytes_per_reply > limit).count() as u8;
        Load { clients: (2.0 * clients.max(1.0).log2()).round() as u8, size }
    }

    /// The smallest and the largest number of clients.
    pub fn clients(self) -> (u32, u32) {
        let limit = |half: f64| 2_f64.powf((f64::from(self.clients) + half) / 2.0);
        (limit(-0.5).ceil() as u32, limit(0.5).floor() as u32)
    }

    pub fn size(self) -> &'static str {
        ["up to 1 KB", "up to 8 KB", "above 8 KB"][usize::from(self.size)]
    }

    fn is_like(self, other: Load) -> bool {
        self.size == other.size && self.clients.abs_diff(other.clients) <= 1
    }
}

/// The measurements of a kind of load.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LoadHistory {
    pub way: ServedBy,
    /// Number of comparisons, and of those that still agree with the last ones.
    pub comparisons: u32,
    recent: u32,
    /// The natural logarithm of how many times faster the kernel is. An average in which the last eight comparisons count most.
    gain: f64,
    /// The same for the number of requests that are answered in the same processor time.
    cpu_gain: Option<f64>,
    /// The same for the inverse of the latency.
    latency_gain: Option<f64>,
    compare_at: Moment,
}

impl LoadHistory {
    /// The kernel's throughput divided by the daemon's.
    pub fn ratio(&self) -> Option<f64> {
        (self.comparisons > 0).then(|| self.gain.exp())
    }

    /// The processor time of a request with the kernel, divided by that with the daemon.
    pub fn cpu_ratio(&self) -> Option<f64> {
        self.cpu_gain.map(|gain| (-gain).exp())
    }

    /// The latency with the kernel, divided by that with the daemon.
    pub fn latency_ratio(&self) -> Option<f64> {
        self.latency_gain.map(|gain| (-gain).exp())
    }

    fn learn(&mut self, gain: f64, [cpu_gain, latency_gain]: [Option<f64>; 2], load: Load, now: Moment) {
        let gain = gain.clamp(-GAIN_MAX, GAIN_MAX);
        if self.comparisons == 0 {
            // Otherwise a single disturbance in the first seconds would decide.
            self.gain = if self.way == ServedBy::Kernel { EXPECTED_GAIN } else { -EXPECTED_GAIN };
        }
        self.comparisons += 1;
        if (gain - self.gain).abs() > SURPRISE && gain * self.gain < 0.0 {
            self.recent = 0;
        }
        self.recent += 1;
        // After a surprise, what is known still counts as much as the new result.
        let weight = self.recent.clamp(2, WEIGHT);
        self.gain += (gain - self.gain) / f64::from(weight);
        for (average, gain) in [(&mut self.cpu_gain, cpu_gain), (&mut self.latency_gain, latency_gain)] {
            if let Some(gain) = gain {
                let average = average.get_or_insert(0.0);
                *average += (gain.clamp(-GAIN_MAX, GAIN_MAX) - *average) / f64::from(weight);
            }
        }
        let latency_gain = self.latency_gain.filter(|gain| *gain < 0.0 || load.clients().0 as usize <= EXPECTED_MAX);
        let gains = [(Some(self.gain), MARGIN), (self.cpu_gain, MARGIN), (latency_gain, LATENCY_MARGIN)];
        if let Some(gain) = gains.into_iter().find_map(|(gain, margin)| gain.filter(|gain| gain.abs() > margin)) {
            self.way = if gain > 0.0 { ServedBy::Kernel } else { ServedBy::Daemon };
        }
        // A comparison has a price: the slower way serves for a while, and every client enters the kernel or leaves it.
        let loss = LENGTH.mul_f64(1.0 - (-self.gain.abs()).exp()) + ADOPTION * load.clients().1;
        let (share, interval_min) = if self.recent < FIRST { (SHARE_FIRST, LENGTH) } else { (SHARE, INTERVAL_MIN) };
        self.compare_at = now + loss.mul_f64(1.0 / share).clamp(interval_min, INTERVAL_MAX);
    }
}

/// Everything between two decisions.
#[derive(Clone, Debug, Default)]
struct MeasurementWindow {
    opened_at: Moment,
    workers: BTreeMap<u32, Sum>,
}

/// The reports of one worker.
#[derive(Clone, Copy, Debug, Default)]
struct Sum {
    seconds: f64,
    /// Processor time of the machine. NaN: not known.
    cpu_seconds: f64,
    requests: u64,
    bytes: u64,
    used_kernel: bool,
    /// Requests with a known latency, and the sum of that in seconds.
    timed: u64,
    waited: f64,
    /// The most clients of one report.
    clients: u32,
    /// Requests per second: the lowest and the highest of the reports.
    slowest: f64,
    fastest: f64,
}

#[derive(Clone, Copy, Debug)]
struct Measured {
    load: Load,
    /// Requests per second.
    rate: f64,
    /// The average number of busy processors.
    busy: f64,
    /// In seconds. NaN: not known.
    latency: f64,
    used_kernel: bool,
    /// False if clients paused in between: then the rate says nothing about the way.
    is_steady: bool,
}

impl MeasurementWindow {
    fn add(&mut self, report: &LoadReport) {
        let rate = report.requests as f64 / report.took.as_secs_f64();
        let first = Sum { slowest: rate, ..Sum::default() };
        let sum = self.workers.entry(report.worker).or_insert(first);
        sum.seconds += report.took.as_secs_f64();
        sum.cpu_seconds += report.busy.unwrap_or(f64::NAN) * report.took.as_secs_f64();
        sum.requests += report.requests;
        sum.bytes += report.bytes;
        sum.used_kernel |= report.used_kernel;
        if let Some(latency) = report.latency {
            sum.timed += report.requests;
            sum.waited += latency.as_secs_f64() * report.requests as f64;
        }
        sum.clients = report.clients.max(sum.clients);
        (sum.slowest, sum.fastest) = (rate.min(sum.slowest), rate.max(sum.fastest));
    }

    /// `None`: too little to compare.
    fn measured(&self) -> Option<Measured> {
        let total = |value: fn(&Sum) -> f64| self.workers.values().map(value).sum::<f64>();
        let requests = total(|sum| sum.requests as f64);
        if requests < REQUESTS_MIN {
            return None;
        }
        Some(Measured {
            load: Load::of(total(|sum| sum.clients.into()), total(|sum| sum.bytes as f64) / requests),
            rate: total(|sum| sum.requests as f64 / sum.seconds),
            busy: total(|sum| sum.cpu_seconds) / total(|sum| sum.seconds),
            latency: total(|sum| sum.waited) / total(|sum| sum.timed as f64),
            used_kernel: self.workers.values().any(|sum| sum.used_kernel),
            is_steady: total(|sum| sum.slowest) > STEADY * total(|sum| sum.fastest),
        })
    }
}

#[derive(Clone, Copy, Debug)]
enum MeasurementPhase {
    /// The better way serves, as far as is known. The last window, if the same way served in it.
    Steady(Option<Measured>),
    /// The other way serves. The window before.
    Other(Measured),
    /// The better way serves again. The two windows before.
    Again(Measured, Measured),
}

#[derive(Clone, Debug)]
pub struct Choice {
    known: BTreeMap<Load, LoadHistory>,
    /// `None`: nothing is known of the present load.
    way: Option<ServedBy>,
    phase: MeasurementPhase,
    window: MeasurementWindow,
    load: Option<Load>,
    /// The last time at which there was enough to be measured.
    busy_at: Moment,
    comparisons: u64,
}

/// After a change of the way, clients need some time until they are served by it, and workers until they report.
const SETTLE: Duration = Duration::from_millis(120);
/// The length of a window.
const LENGTH: Duration = Duration::from_millis(350);
/// With fewer requests in a window, the difference is small and cannot be measured.
const REQUESTS_MIN: f64 = 100.0;
/// Idle time is counted in hundredths of a second, which is too coarse for fewer busy processors than this.
const BUSY_MIN: f64 = 0.5;
/// Clients have paused if a worker's slowest report has less than this share of its fastest.
const STEADY: f64 = 0.3;
/// A load is forgotten after this time without it.
const PAUSE: Duration = Duration::from_secs(3);
/// A difference below 3 % changes nothing.
const MARGIN: f64 = 0.03;
/// The same for the latency. It is sampled, and the kernel's does not include sending the reply.
const LATENCY_MARGIN: f64 = 0.15;
/// The load has changed if the same way is so many times faster or slower after a comparison than before it.
const CHANGED: f64 = 1.5;
const WEIGHT: u32 = 8;
/// A single result counts as no more than a factor of two: something else may have kept the processors busy.
const GAIN_MAX: f64 = std::f64::consts::LN_2;
/// The expected gain of a load counts like a first result of this size.
const EXPECTED_GAIN: f64 = 0.2;
/// If a result contradicts the ones before by so much, the machine may have changed: it is compared again soon.
const SURPRISE: f64 = 0.2;
/// Comparisons may take this share of the throughput: the first ones of a load, and all others.
const FIRST: u32 = 4;
const SHARE_FIRST: f64 = 0.1;
const SHARE: f64 = 0.01;
/// The processor time for an adoption, with the datastore's part of it.
const ADOPTION: Duration = Duration::from_micros(150);
const INTERVAL_MIN: Duration = Duration::from_secs(3);
const INTERVAL_MAX: Duration = Duration::from_secs(60);

impl Default for Choice {
    fn default() -> Choice {
        Choice {
            known: BTreeMap::new(),
            way: None,
            phase: MeasurementPhase::Steady(None),
            window: MeasurementWindow::default(),
            load: None,
            busy_at: Moment(0),
            comparisons: 0,
        }
    }
}

impl Choice {
    /// The one that serves now. `None`: nothing is known of the present load.
    pub fn way(&self) -> Option<ServedBy> {
        self.way
    }

    /// The present load, if it is large enough to be measured. Idle workers may not report.
    pub fn load(&self, now: Moment) -> Option<Load> {
        self.load.filter(|_| now.since(self.busy_at) < PAUSE)
    }

    pub fn known(&self) -> impl Iterator<Item = (Load, LoadHistory)> {
        self.known.iter().map(|(load, known)| (*load, *known))
    }

    /// Number of comparisons.
    pub fn comparisons(&self) -> u64 {
        self.comparisons
    }

    /// Adds what a worker reports, and decides at the end of a window. `expected` is the way for a load of which nothing is
    /// known.
    pub fn report(&mut self, report: &LoadReport, expected: ServedBy, now: Moment) {
        // A worker that was idle reports a long time.
        if report.took < LENGTH && now - report.took >= self.window.opened_at + SETTLE {
            self.window.add(report);
        }
        if now < self.window.opened_at + LENGTH {
            return;
        }
        let window =
            std::mem::replace(&mut self.window, MeasurementWindow { opened_at: now, ..MeasurementWindow::default() });
        let Some(measured) = window.measured() else {
            // For a while, the same load is expected to come back.
            self.load = self.load(now);
            self.phase = MeasurementPhase::Steady(None);
            self.way = self.load.and_then(|load| self.known.get(&load)).map(|known| known.way);
            return;
        };
        (self.load, self.busy_at) = (Some(measured.load), now);
        let is_same = |before: Measured| measured.is_steady && before.load.is_like(measured.load);
        match self.phase {
            MeasurementPhase::Other(before) if is_same(before) => {
                self.phase = MeasurementPhase::Again(before, measured);
                self.way = self.known.get(&before.load).map(|known| known.way);
                return;
            }
            MeasurementPhase::Again(before, other) if is_same(before) => self.compare(before, other, measured, now),
            MeasurementPhase::Steady(Some(before))
                if is_same(before) && self.known.get(&before.load).is_some_and(|known| known.compare_at <= now) =>
            {
                self.phase = MeasurementPhase::Other(Measured { load: before.load, ..measured });
                self.way = self.way.map(ServedBy::other);
                return;
            }
            _ => {}
        }
        let guess = self.guess(measured.load).unwrap_or(expected);
        let first = LoadHistory {
            way: guess,
            comparisons: 0,
            recent: 0,
            gain: 0.0,
            cpu_gain: None,
            latency_gain: None,
            compare_at: now,
        };
        let known = self.known.entry(measured.load).or_insert(first);
        if known.comparisons == 0 {
            // In its first moments a load may have looked like another one.
            known.way = guess;
        }
        let way = known.way;
        self.phase = MeasurementPhase::Steady((self.way == Some(way) && measured.is_steady).then_some(measured));
        self.way = Some(way);
    }

    /// Predicts the better way for a load that was not compared from similar ones: the more clients, the better is the daemon.
    fn guess(&self, load: Load) -> Option<ServedBy> {
        let compared = self.known.iter().filter(|(other, known)| other.size == load.size && known.comparisons > 0);
        let (nearest, known) = compared.min_by_key(|(other, _)| other.clients.abs_diff(load.clients))?;
        let is_told = match known.way {
            ServedBy::Kernel => load.clients <= nearest.clients,
            ServedBy::Daemon => load.clients >= nearest.clients,
        };
        (is_told || nearest.is_like(load)).then_some(known.way)
    }

    fn compare(&mut self, before: Measured, other: Measured, after: Measured, now: Moment) {
        let Some(known) = self.known.get_mut(&before.load) else { return };
        // The daemon has answered in all windows, because clients pipeline or the fast path is off.
        if ![before, other, after].iter().any(|window| window.used_kernel) {
            known.compare_at = now + INTERVAL_MIN;
            return;
        }
        let change = after.rate / before.rate;
        if !(1.0 / CHANGED..CHANGED).contains(&change) {
            known.compare_at = now + LENGTH;
            return;
        }
        let faster = (other.rate / (before.rate * after.rate).sqrt()).ln();
        let cheaper = faster - (other.busy / (before.busy * after.busy).sqrt()).ln();
        let is_known = [before, other, after].iter().all(|window| window.busy >= BUSY_MIN);
        let sign = if known.way == ServedBy::Kernel { -1.0 } else { 1.0 };
        let sooner = ((before.latency * after.latency).sqrt() / other.latency).ln();
        let others = [is_known.then_some(sign * cheaper), sooner.is_finite().then_some(sign * sooner)];
        known.learn(sign * faster, others, before.load, now);
        self.comparisons += 1;
    }
}

#[cfg(test)]
mod tests;
