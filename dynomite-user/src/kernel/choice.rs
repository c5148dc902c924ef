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

use std::collections::BTreeMap;
use std::time::Duration;

use crate::moment::Moment;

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
    /// The average number of busy processors of the machine, if it is known.
    pub busy: Option<f64>,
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

    /// `in_kernel`: replies of the kernel since the last report, and their bytes. `in_daemon`: those of the daemon, in total.
    pub fn report(
        &mut self,
        in_kernel: (u64, u64),
        in_daemon: (u64, u64),
        idle: Option<IdleTime>,
        now: Moment,
    ) -> LoadReport {
        let took = now.since(self.reported_at);
        let readings = std::mem::replace(&mut self.idle, idle).zip(idle);
        let report = LoadReport {
            worker: 0,
            took,
            busy: readings.map(|(before, idle)| idle.processors - (idle.seconds - before.seconds) / took.as_secs_f64()),
            clients: std::mem::take(&mut self.clients),
            requests: in_kernel.0 + in_daemon.0.wrapping_sub(self.replies),
            bytes: in_kernel.1 + in_daemon.1.wrapping_sub(self.bytes),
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

    fn learn(&mut self, gain: f64, cpu_gain: Option<f64>, load: Load, now: Moment) {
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
        if let Some(cpu_gain) = cpu_gain {
            let average = self.cpu_gain.get_or_insert(0.0);
            *average += (cpu_gain.clamp(-GAIN_MAX, GAIN_MAX) - *average) / f64::from(weight);
        }
        if let Some(gain) = [self.gain].into_iter().chain(self.cpu_gain).find(|gain| gain.abs() > MARGIN) {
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

    /// The present load, if it is large enough to be measured.
    pub fn load(&self) -> Option<Load> {
        self.load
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
            self.load = self.load.filter(|_| now.since(self.busy_at) < PAUSE);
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
        let first = LoadHistory { way: guess, comparisons: 0, recent: 0, gain: 0.0, cpu_gain: None, compare_at: now };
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
        let change = after.rate / before.rate;
        if !(1.0 / CHANGED..CHANGED).contains(&change) {
            known.compare_at = now + LENGTH;
            return;
        }
        let faster = (other.rate / (before.rate * after.rate).sqrt()).ln();
        let cheaper = faster - (other.busy / (before.busy * after.busy).sqrt()).ln();
        let is_known = [before, other, after].iter().all(|window| window.busy >= BUSY_MIN);
        let sign = if known.way == ServedBy::Kernel { -1.0 } else { 1.0 };
        known.learn(sign * faster, is_known.then_some(sign * cheaper), before.load, now);
        self.comparisons += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(100);

    /// A machine on which the ways have these throughputs.
    struct Machine {
        choice: Choice,
        expected: ServedBy,
        now: Moment,
        noise: u64,
        /// Busy processors with the kernel and with the daemon.
        busy: Option<[f64; 2]>,
        /// Requests answered, and those that the better way would have answered.
        answered: f64,
        possible: f64,
    }

    impl Machine {
        fn new() -> Machine {
            Machine {
                choice: Choice::default(),
                expected: ServedBy::Kernel,
                now: Moment(1),
                noise: 7,
                busy: None,
                answered: 0.0,
                possible: 0.0,
            }
        }

        /// Between 1 − `spread` and 1 + `spread`.
        fn noise(&mut self, spread: f64) -> f64 {
            self.noise = self.noise.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            1.0 + spread * ((self.noise >> 33) as f64 / f64::from(1_u32 << 30) - 1.0)
        }

        fn serve(&mut self, clients: u32, kernel: f64, daemon: f64, spread: f64, time: Duration) {
            let end = self.now + time;
            while self.now < end {
                self.now = self.now + TICK;
                let rate = match self.choice.way().unwrap_or(ServedBy::Kernel) {
                    ServedBy::Kernel => kernel,
                    ServedBy::Daemon => daemon,
                };
                let busy = self.busy.map(|busy| busy[usize::from(self.choice.way() == Some(ServedBy::Daemon))]);
                self.answered += rate;
                self.possible += kernel.max(daemon);
                for worker in 0..2 {
                    let requests = (rate * self.noise(spread) / 20.0) as u64;
                    let report =
                        LoadReport { worker, took: TICK, clients: clients / 2, requests, bytes: 100 * requests, busy };
                    self.choice.report(&report, self.expected, self.now);
                }
            }
        }

        fn known(&self, clients: u32) -> LoadHistory {
            let found = self.choice.known().find(|(load, _)| (load.clients().0..=load.clients().1).contains(&clients));
            found.unwrap_or_else(|| panic!("{clients}: {:?}", self.choice)).1
        }
    }

    #[test]
    fn processor_time_decides_between_equally_fast_ways() {
        for (kernel, busy, way) in [
            (50_000.0, [1.9, 1.6], ServedBy::Daemon),
            (50_000.0, [1.6, 1.9], ServedBy::Kernel),
            (55_000.0, [1.9, 1.2], ServedBy::Kernel),
        ] {
            for expected in [ServedBy::Kernel, ServedBy::Daemon] {
                let mut machine = Machine { busy: Some(busy), expected, ..Machine::new() };
                machine.serve(50, kernel, 50_000.0, 0.02, Duration::from_secs(60));
                assert_eq!(machine.known(50).way, way, "{kernel} {busy:?}");
            }
        }
    }

    #[test]
    fn the_faster_way_is_found_within_seconds() {
        let mut machine = Machine::new();
        machine.serve(8, 40_000.0, 60_000.0, 0.05, Duration::from_secs(3));
        assert_eq!(machine.known(8).way, ServedBy::Daemon);
        machine.serve(2, 20_000.0, 12_000.0, 0.05, Duration::from_secs(3));
        assert_eq!(machine.known(2).way, ServedBy::Kernel);
        assert_eq!(machine.known(8).way, ServedBy::Daemon, "the other load is not forgotten");
    }

    #[test]
    fn comparing_costs_a_hundredth() {
        for (kernel, daemon) in [(40_000.0, 60_000.0), (60_000.0, 40_000.0), (50_000.0, 48_000.0), (50_000.0, 50_000.0)]
        {
            let mut machine = Machine::new();
            machine.serve(8, kernel, daemon, 0.2, Duration::from_secs(20));
            (machine.answered, machine.possible) = (0.0, 0.0);
            machine.serve(8, kernel, daemon, 0.2, Duration::from_secs(300));
            let share = machine.answered / machine.possible;
            assert!(share > 0.97, "{kernel} {daemon}: {share} {:?}", machine.known(8));
        }
    }

    #[test]
    fn a_load_that_comes_back_is_served_the_right_way_at_once() {
        let mut machine = Machine::new();
        machine.serve(50, 40_000.0, 60_000.0, 0.05, Duration::from_secs(10));
        machine.serve(2, 20_000.0, 12_000.0, 0.05, Duration::from_secs(10));
        machine.serve(50, 40_000.0, 60_000.0, 0.05, 2 * LENGTH);
        assert_eq!(machine.choice.way(), Some(ServedBy::Daemon));
    }

    #[test]
    fn a_load_that_was_not_compared_is_served_like_similar_ones() {
        let mut machine = Machine::new();
        machine.serve(8, 40_000.0, 60_000.0, 0.05, Duration::from_secs(10));
        machine.serve(2, 20_000.0, 12_000.0, 0.05, Duration::from_secs(10));
        for (clients, expected, way) in [
            (16, ServedBy::Kernel, ServedBy::Daemon),
            (50, ServedBy::Kernel, ServedBy::Daemon),
            (1, ServedBy::Daemon, ServedBy::Kernel),
        ] {
            machine.expected = expected;
            machine.serve(clients, 50_000.0, 50_000.0, 0.0, 4 * TICK);
            assert_eq!(machine.choice.way(), Some(way), "{clients} clients");
        }
        // Nothing is known of what is between them.
        for expected in [ServedBy::Kernel, ServedBy::Daemon] {
            machine.expected = expected;
            machine.serve(4, 50_000.0, 50_000.0, 0.0, 4 * TICK);
            assert_eq!(machine.choice.way(), Some(expected));
        }
    }

    #[test]
    fn a_single_disturbance_does_not_decide() {
        let mut machine = Machine::new();
        machine.expected = ServedBy::Daemon;
        while machine.choice.comparisons() == 0 {
            // Other programs take a fifth of the throughput while the daemon serves.
            machine.serve(16, 60_000.0, 50_000.0, 0.0, TICK);
        }
        assert_eq!(machine.known(16).way, ServedBy::Daemon);
        machine.serve(16, 60_000.0, 50_000.0, 0.0, Duration::from_secs(5));
        assert_eq!(machine.known(16).way, ServedBy::Kernel, "it was none");
    }

    #[test]
    fn after_a_pause_the_way_is_the_same() {
        let mut machine = Machine::new();
        machine.serve(8, 40_000.0, 60_000.0, 0.05, Duration::from_secs(10));
        let comparisons = machine.choice.comparisons();
        for _ in 0..100 {
            machine.serve(8, 0.0, 0.0, 0.0, 3 * TICK);
            assert_eq!(machine.choice.way(), Some(ServedBy::Daemon));
            machine.serve(8, 40_000.0, 60_000.0, 0.05, TICK);
            assert_eq!(machine.choice.way(), Some(ServedBy::Daemon));
        }
        assert_eq!(machine.choice.comparisons(), comparisons, "there was nothing to compare");
        machine.serve(8, 0.0, 0.0, 0.0, 2 * PAUSE);
        assert_eq!(machine.choice.way(), None);
    }

    #[test]
    fn a_machine_that_changes_is_noticed() {
        let mut machine = Machine::new();
        machine.serve(8, 40_000.0, 60_000.0, 0.05, Duration::from_secs(60));
        machine.serve(8, 60_000.0, 40_000.0, 0.05, Duration::from_secs(30));
        assert_eq!(machine.known(8).way, ServedBy::Kernel);
    }

    #[test]
    fn with_few_requests_nothing_is_decided() {
        let mut machine = Machine::new();
        machine.serve(8, 200.0, 200.0, 0.0, Duration::from_secs(5));
        assert_eq!((machine.choice.way(), machine.choice.load()), (None, None));
        assert_eq!(machine.choice.comparisons(), 0);
    }

    #[test]
    fn kinds_of_load_say_how_many_clients_they_are() {
        for clients in 1..2000_u32 {
            let (least, most) = Load::of(clients.into(), 0.0).clients();
            assert!((least..=most).contains(&clients), "{clients}: {least} to {most}");
        }
        assert_eq!(Load::of(50.0, 16e3).size(), "above 8 KB");
    }
}
