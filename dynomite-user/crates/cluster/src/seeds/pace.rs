//! Decides when a seed provider is asked again, and when the log says that it fails.
//! Pure: an answer goes in, a pause comes out.

use std::time::Duration;

/// After a first failure. It doubles up to the usual period.
pub(crate) const PAUSE_FIRST: Duration = Duration::from_secs(1);
/// Nodes that are started together do not know each other at once, so it is said only when it lasts: after 1 + 2 + 4 s.
const INCOMPLETE_MAX: u32 = 3;

/// The result of one question to a provider.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PollResult {
    Complete,
    /// Some nodes are known, others not yet.
    Incomplete,
    Failed,
}

#[derive(Debug)]
pub struct Pace {
    period: Duration,
    failures: u32,
    /// The log says that it fails.
    is_said: bool,
}

/// The message that is due in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProviderNotice {
    Fails,
    Works,
}

impl Pace {
    pub fn new(period: Duration) -> Pace {
        Pace { period: period.max(PAUSE_FIRST), failures: 0, is_said: false }
    }

    /// The next failure has nothing to do with the last one, so the log says it, too.
    pub fn forget(&mut self) {
        (self.failures, self.is_said) = (0, false);
    }

    /// Returns the pause until the next question.
    pub fn after(&mut self, outcome: PollResult) -> (Duration, Option<ProviderNotice>) {
        if outcome == PollResult::Complete {
            self.failures = 0;
            return (self.period, std::mem::take(&mut self.is_said).then_some(ProviderNotice::Works));
        }
        let pause = PAUSE_FIRST.saturating_mul(1 << self.failures.min(16)).min(self.period);
        self.failures = self.failures.saturating_add(1);
        let is_news = !self.is_said && (outcome == PollResult::Failed || self.failures > INCOMPLETE_MAX);
        self.is_said |= is_news;
        (pause, is_news.then_some(ProviderNotice::Fails))
    }
}

#[cfg(test)]
mod tests {
    use super::PollResult::{Complete, Failed, Incomplete};
    use super::*;

    fn check(period: u64, steps: &[(PollResult, u64, Option<ProviderNotice>)]) {
        let mut pace = Pace::new(Duration::from_millis(period));
        for (number, (outcome, pause, news)) in steps.iter().enumerate() {
            assert_eq!(pace.after(*outcome), (Duration::from_millis(*pause), *news), "step {number}");
        }
    }

    #[test]
    fn failures_back_off_and_are_logged_once() {
        let fails = Some(ProviderNotice::Fails);
        check(
            5000,
            &[
                (Complete, 5000, None),
                (Failed, 1000, fails),
                (Failed, 2000, None),
                (Failed, 4000, None),
                (Failed, 5000, None),
                (Complete, 5000, Some(ProviderNotice::Works)),
                (Complete, 5000, None),
                (Failed, 1000, fails),
            ],
        );
        check(1, &[(Complete, 1000, None), (Failed, 1000, fails), (Failed, 1000, None)]);
        let mut pace = Pace::new(Duration::MAX);
        assert!((0..100).all(|_| pace.after(Failed).0 <= PAUSE_FIRST * (1 << 16)));
    }

    #[test]
    fn unreachable_nodes_are_not_reported_at_first() {
        let steps = [(1000, None), (2000, None), (4000, None), (8000, Some(ProviderNotice::Fails)), (16000, None)];
        let mut steps: Vec<_> = steps.iter().map(|(pause, news)| (Incomplete, *pause, *news)).collect();
        steps.push((Complete, 30000, Some(ProviderNotice::Works)));
        check(30000, &steps);
        check(30000, &[(Incomplete, 1000, None), (Complete, 30000, None)]);
    }
}
