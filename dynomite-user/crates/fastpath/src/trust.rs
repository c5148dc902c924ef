//! Disables the fast path if it loses data, and enables it again after a while if its self-test passes then.
//! Owns: the faults. Pure: input are faults and times, output is whether to use the fast path.

use std::time::Duration;

use dynomite_base::Moment;

#[derive(Clone, Copy, Debug, Default)]
pub struct Trust {
    /// Faults in close succession.
    faults: u32,
    fault_at: Moment,
    /// How often it was disabled in succession.
    times: u32,
    /// `Some`: it is disabled, and may be tested again at this time.
    retry_at: Option<Moment>,
}

/// This many faults disable it, if the time between two of them does not exceed this limit.
const FAULTS_MAX: u32 = 3;
const APART: Duration = Duration::from_secs(600);
const DELAY_FIRST: Duration = Duration::from_secs(10);
const DELAY_MAX: Duration = Duration::from_secs(3600);

impl Trust {
    /// Records a fault. Returns true if this fault disables it.
    pub fn fault(&mut self, now: Moment) -> bool {
        if self.is_given_up() {
            return false;
        }
        if now.since(self.fault_at) > APART {
            self.faults = 0;
        }
        // If it worked for longer than the longest delay, the next delay is the shortest again.
        if now.since(self.fault_at) > DELAY_MAX {
            self.times = 0;
        }
        self.faults += 1;
        self.fault_at = now;
        let is_over = self.faults >= FAULTS_MAX;
        if is_over {
            self.give_up(now);
        }
        is_over
    }

    pub fn is_given_up(&self) -> bool {
        self.retry_at.is_some()
    }

    /// Returns true if it is disabled and may be tested again.
    pub fn is_due(&self, now: Moment) -> bool {
        self.retry_at.is_some_and(|at| at <= now)
    }

    /// Returns the time until it may be tested again.
    pub fn delay(&self, now: Moment) -> Option<Duration> {
        self.retry_at.map(|at| at.since(now))
    }

    /// Records the result of a new self-test.
    pub fn tested(&mut self, is_sound: bool, now: Moment) {
        match is_sound {
            true => (self.faults, self.retry_at) = (0, None),
            false => self.give_up(now),
        }
    }

    /// The next self-test is not put off.
    pub fn retry_now(&mut self, now: Moment) {
        self.retry_at = Some(now);
    }

    /// The operator enables it.
    pub fn reset(&mut self) {
        *self = Trust::default();
    }

    fn give_up(&mut self, now: Moment) {
        let delay = DELAY_FIRST.saturating_mul(1 << self.times.min(16)).min(DELAY_MAX);
        self.times += 1;
        self.retry_at = Some(now + delay);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(seconds: u64) -> Moment {
        Moment(seconds * 1_000_000_000)
    }

    #[test]
    fn three_faults_within_minutes_are_too_many() {
        let mut trust = Trust::default();
        assert!(!trust.fault(second(1000)));
        assert!(!trust.fault(second(1500)));
        assert!(!trust.fault(second(2200)), "the ones before are long ago");
        assert!(!trust.fault(second(2201)));
        assert!(trust.fault(second(2202)));
        assert!(!trust.fault(second(2203)), "it is given up once");
        assert!(trust.is_given_up() && !trust.is_due(second(2211)));
        assert!(trust.is_due(second(2212)));
    }

    #[test]
    fn each_pause_is_twice_the_last() {
        let mut trust = Trust::default();
        let mut now = second(100);
        let delay = |trust: &mut Trust, now: &mut Moment| {
            (0..3).for_each(|_| _ = trust.fault(*now));
            let delay = trust.delay(*now).expect("given up");
            *now = *now + delay;
            assert!(trust.is_due(*now));
            delay.as_secs()
        };
        for expected in [10, 20, 40, 80, 160, 320, 640, 1280, 2560, 3600, 3600] {
            assert_eq!(delay(&mut trust, &mut now), expected);
            trust.tested(true, now);
            assert!(!trust.is_given_up());
        }
        now = now + 2 * DELAY_MAX;
        assert_eq!(delay(&mut trust, &mut now), 10, "it worked for hours");
        trust.tested(false, now);
        assert_eq!(trust.delay(now), Some(Duration::from_secs(20)));
        trust.reset();
        assert_eq!(delay(&mut trust, &mut now), 10);
    }
}
