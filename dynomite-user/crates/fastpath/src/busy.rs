//! Decides whether few or many clients have an unanswered request at the same time. The kernel answers each client
//! separately, the daemon answers all clients of a wake-up with one write to the datastore: for few clients the kernel is
//! faster, for many the daemon.
//! Owns: the clients of one worker that wait. Pure: input are counts and times, output is the decision.
//!
//! How many wait on average is exact for clients that the kernel answers: its programs add up how long each has waited. For
//! those that the daemon answers it says little. It answers many clients so quickly, all together, that they wait for a small
//! part of the time: twelve that ask without a break were 1.1 on average, where four were 3.1. But in every tenth of a second
//! there were moments in which all twelve waited. So what counts there is the most that waited at one time.
//!
//! - Many: more than `max` waited on average, or more than `max` at one time in each of the last two tenths of a second.
//! - Few: neither is the case any more, in none of the last two tenths of a second.
//! - If many wait in the kernel soon after they were few for the daemon, that was an error. The next attempt is made after a
//!   second, then after two, and so on: each change costs something.

use std::time::Duration;

use dynomite_base::Moment;

/// How many clients wait for an answer at the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Concurrency {
    /// The kernel answers them faster: more clients may be adopted.
    Few,
    /// Neither few nor many: everything stays as it is.
    Several,
    /// The daemon answers all clients faster, also those that are adopted.
    Many,
    /// This has been the case for a while: adopted clients leave the kernel.
    ManyForLong,
}

#[derive(Clone, Copy, Debug)]
pub struct Busy {
    max: u32,
    /// Clients with a request that the daemon has not answered yet.
    waiting: u32,
    /// How long they have waited since the last check, all together, until `counted_at`.
    waited: Duration,
    counted_at: Moment,
    /// The most that waited at one time: since the last check, and between that and the one before.
    peaks: [u32; 2],
    checked_at: Moment,
    average: f64,
    many_since: Option<Moment>,
    few_since: Moment,
    /// After an error, they are not taken for few before this time.
    not_before: Moment,
    delay: Duration,
}

/// The weight of one check in the average: the checks are a tenth of a second apart.
const WEIGHT: f64 = 0.25;
/// After this time with many clients, adopted clients leave the kernel at their next reply.
const LASTING: Duration = Duration::from_secs(1);
const DELAY_FIRST: Duration = Duration::from_secs(1);
const DELAY_MAX: Duration = Duration::from_secs(64);
/// If the clients were few for this long, it was right to let the kernel answer them.
const STAY: Duration = Duration::from_secs(10);

impl Busy {
    pub fn new(max: usize) -> Busy {
        let zero = Moment(0);
        Busy {
            max: u32::try_from(max).unwrap_or(u32::MAX),
            waiting: 0,
            waited: Duration::ZERO,
            counted_at: zero,
            peaks: [0; 2],
            checked_at: zero,
            average: 0.0,
            many_since: None,
            few_since: zero,
            not_before: zero,
            // Doubled before it is used.
            delay: DELAY_FIRST / 2,
        }
    }

    /// A client without unanswered requests has sent one to the daemon.
    pub fn begin(&mut self) {
        self.waiting += 1;
        self.peaks[0] = self.peaks[0].max(self.waiting);
    }

    /// All requests of a client are answered.
    pub fn end(&mut self) {
        self.waiting -= 1;
    }

    /// The number is constant between two wake-ups: adds the time between them, at the start of the second one.
    pub fn pass(&mut self, now: Moment) {
        self.waited += now.since(self.counted_at) * self.waiting;
        self.counted_at = now;
    }

    /// Call this regularly. `in_kernel`: how long clients have waited for replies of the kernel since the last call, all
    /// together. Returns how many clients of this worker waited at one time, on average.
    pub fn check(&mut self, in_kernel: Duration, now: Moment) -> f64 {
        self.pass(now);
        let waited = std::mem::take(&mut self.waited) + in_kernel;
        let passed = now.since(self.checked_at).as_secs_f64();
        self.checked_at = now;
        if passed > 0.0 {
            self.average += (waited.as_secs_f64() / passed - self.average) * WEIGHT;
        }
        self.average
    }

    /// Decides. `average` is the sum of what `check` has returned for each worker.
    pub fn judge(&mut self, average: f64, now: Moment) {
        let is_above = average > f64::from(self.max);
        match self.many_since {
            None if is_above => {
                self.delay = match now.since(self.few_since) > STAY {
                    true => DELAY_FIRST,
                    false => (self.delay * 2).min(DELAY_MAX),
                };
                self.not_before = now + self.delay;
                self.many_since = Some(now);
            }
            None if self.peaks.iter().all(|&peak| peak > self.max) => self.many_since = Some(now),
            Some(_) if !is_above && self.is_calm() && self.not_before <= now => {
                self.many_since = None;
                self.few_since = now;
            }
            _ => {}
        }
        self.peaks = [self.waiting, self.peaks[0]];
    }

    fn is_calm(&self) -> bool {
        self.peaks.iter().all(|&peak| peak <= self.max)
    }

    pub fn crowd(&self) -> Concurrency {
        match self.many_since {
            Some(since) if self.checked_at.since(since) > LASTING => Concurrency::ManyForLong,
            Some(_) => Concurrency::Many,
            None if self.is_calm() => Concurrency::Few,
            None => Concurrency::Several,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MICRO: Duration = Duration::from_micros(1);
    const TICK: Duration = Duration::from_millis(100);

    struct Worker {
        busy: Busy,
        now: Moment,
    }

    impl Worker {
        fn new(max: usize) -> Worker {
            Worker { busy: Busy::new(max), now: Moment(1) }
        }

        /// The daemon answers this many clients for some time, each after 60 µs, and they ask again 40 µs later.
        fn in_daemon(&mut self, clients: u32, duration: Duration) {
            let end = self.now + duration;
            while self.now < end {
                let tick = self.now + TICK.min(duration);
                while self.now < tick {
                    (0..clients).for_each(|_| self.busy.begin());
                    self.now = self.now + 60 * MICRO;
                    self.busy.pass(self.now);
                    (0..clients).for_each(|_| self.busy.end());
                    self.now = self.now + 40 * MICRO;
                    self.busy.pass(self.now);
                }
                self.check(Duration::ZERO);
            }
        }

        /// The kernel answers them for some time, and this many wait on average.
        fn in_kernel(&mut self, waiting: f64, duration: Duration) {
            let end = self.now + duration;
            while self.now < end {
                self.now = self.now + TICK;
                self.check(TICK.mul_f64(waiting));
            }
        }

        fn is(&self, crowd: Concurrency) -> bool {
            self.busy.crowd() == crowd
        }

        fn check(&mut self, in_kernel: Duration) {
            let average = self.busy.check(in_kernel, self.now);
            self.busy.judge(average, self.now);
        }
    }

    #[test]
    fn high_concurrency_is_detected_before_adoption() {
        let mut worker = Worker::new(5);
        assert!(worker.is(Concurrency::Few));
        (0..6).for_each(|_| worker.busy.begin());
        assert!(worker.is(Concurrency::Several));
    }

    #[test]
    fn quick_replies_do_not_hide_high_concurrency() {
        let mut worker = Worker::new(5);
        worker.in_daemon(8, TICK);
        assert!(worker.busy.average < 5.0 && worker.is(Concurrency::Several), "{:?}", worker.busy);
        worker.in_daemon(8, TICK);
        assert!(worker.is(Concurrency::Many));
        worker.in_daemon(5, TICK);
        assert!(worker.is(Concurrency::Many));
        worker.in_daemon(5, TICK);
        assert!(worker.is(Concurrency::Few));
    }

    #[test]
    fn high_concurrency_of_adopted_clients_is_detected_within_a_second() {
        let mut worker = Worker::new(5);
        worker.in_kernel(4.9, 100 * TICK);
        assert!(worker.is(Concurrency::Few));
        worker.in_kernel(8.0, 10 * TICK);
        assert!(worker.is(Concurrency::Many));
        worker.in_daemon(20, 20 * TICK);
        assert!(worker.is(Concurrency::ManyForLong));
    }

    #[test]
    fn clients_of_all_workers_count() {
        let mut worker = Worker::new(5);
        worker.busy.judge(5.1, worker.now);
        assert!((worker.busy.crowd() >= Concurrency::Many));
    }

    /// The daemon says few, the kernel says many: the way must not change all the time.
    #[test]
    fn each_wrong_attempt_is_made_later_than_the_one_before() {
        let mut worker = Worker::new(5);
        let mut attempt = || {
            worker.in_kernel(20.0, 5 * TICK);
            assert!((worker.busy.crowd() >= Concurrency::Many));
            let start = worker.now;
            while worker.busy.crowd() >= Concurrency::Many {
                worker.in_daemon(2, TICK);
            }
            worker.now.since(start).as_secs()
        };
        let delays: Vec<u64> = (0..7).map(|_| attempt()).collect();
        assert!(delays.windows(2).all(|pair| pair[1] >= 2 * pair[0]), "{delays:?}");
        assert!(delays[6] >= 60, "{delays:?}");
        worker.in_kernel(1.0, 2 * STAY);
        worker.in_kernel(20.0, 5 * TICK);
        assert_eq!(worker.busy.delay, DELAY_FIRST);
    }

    #[test]
    fn silence_ends_it() {
        let mut worker = Worker::new(5);
        worker.in_daemon(50, 20 * TICK);
        assert!((worker.busy.crowd() >= Concurrency::Many));
        worker.in_kernel(0.0, 30 * TICK);
        assert!(worker.is(Concurrency::Few));
    }

    #[test]
    fn without_a_limit_concurrency_is_never_high() {
        let mut worker = Worker::new(1 << 20);
        worker.in_daemon(5000, 10 * TICK);
        assert!(worker.is(Concurrency::Few));
    }
}
