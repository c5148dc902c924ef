//! Decides which clients the kernel should serve: those that often send small reads of local keys, one at a time. For all
//! others the daemon is cheaper, because it batches.
//! Owns: the recent behaviour of one client. Pure: requests and the time are arguments.
//!
//! A client is adopted after sixteen routable requests. The client is released when the kernel serves fewer than one in
//! nine of its requests, or when more than one in five are pipelines.

use std::time::Duration;

use dynomite_base::Moment;

/// The kind of data read from a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadKind {
    /// One complete small request that the kernel could have answered, with no unanswered request before it.
    Routable,
    /// One request that only the daemon can answer, or a part of one.
    Other,
    /// Several complete requests.
    Pipeline,
    /// A request that changes the state of the connection for long, or a large upload.
    Unfit,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct AdoptionPolicy {
    score: u8,
    /// Doubles the delay each time the client was adopted only briefly.
    delays: u8,
    not_before: Moment,
    came: Moment,
}

/// A routed request saves about as much as passing so many others through the kernel's program costs.
const ROUTABLE: u8 = 8;
const PIPELINE: u8 = 4 * ROUTABLE;
/// An adoption costs as much as about ten requests.
const SCORE_IN: u8 = 16 * ROUTABLE;
const SCORE_MAX: u8 = u8::MAX;
const DELAY_FIRST: Duration = Duration::from_secs(1);
const DELAYS_MAX: u8 = 6;
/// An adoption that lasted this long was useful.
const STAY: Duration = Duration::from_secs(10);

impl AdoptionPolicy {
    /// Counts data read by the daemon. The kernel has answered `routed` requests since the last call.
    pub fn on_read(&mut self, seen: ReadKind, routed: u64) {
        let up = u8::try_from(routed.saturating_mul(ROUTABLE.into())).unwrap_or(SCORE_MAX);
        self.score = match seen {
            ReadKind::Routable => self.score.saturating_add(up).saturating_add(ROUTABLE),
            ReadKind::Other => self.score.saturating_add(up).saturating_sub(1),
            ReadKind::Pipeline => self.score.saturating_add(up).saturating_sub(PIPELINE),
            ReadKind::Unfit => 0,
        };
    }

    pub(crate) fn may_adopt(&self, now: Moment) -> bool {
        self.score >= SCORE_IN && now >= self.not_before
    }

    /// Returns true if an adopted client should be released. Call it after `on_read`.
    pub(crate) fn should_release(&self) -> bool {
        self.score == 0
    }

    pub fn adopted(&mut self, now: Moment) {
        self.came = now;
        self.score = SCORE_MAX;
    }

    /// The client was released or could not be adopted. It is not adopted again for a while.
    pub fn released(&mut self, now: Moment) {
        let stayed = self.came != Moment(0) && now.since(self.came) >= STAY;
        self.delays = if stayed { 0 } else { (self.delays + 1).min(DELAYS_MAX) };
        self.not_before = now + DELAY_FIRST * (1 << self.delays);
        self.came = Moment(0);
        self.score = 0;
    }

    /// The release was not caused by the client, so there is no delay.
    pub(crate) fn reset_delay(&mut self) {
        self.delays = 0;
        self.not_before = Moment(0);
    }

    /// The state of a client that may be adopted at once.
    #[cfg(test)]
    pub(crate) fn willing() -> AdoptionPolicy {
        AdoptionPolicy { score: SCORE_MAX, ..AdoptionPolicy::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// r routable, o other, p pipeline, u unfit: checks whether the client may be adopted at the end.
    fn check(reads: &str, may_adopt: bool) {
        let mut policy = AdoptionPolicy::default();
        for letter in reads.chars() {
            let seen = match letter {
                'r' => ReadKind::Routable,
                'o' => ReadKind::Other,
                'p' => ReadKind::Pipeline,
                _ => ReadKind::Unfit,
            };
            policy.on_read(seen, 0);
        }
        assert_eq!(policy.may_adopt(Moment(1)), may_adopt, "{reads}");
    }

    #[test]
    fn a_client_without_pipelines_is_adopted() {
        check("", false);
        check(&"r".repeat(15), false);
        check(&"r".repeat(16), true);
        check(&"rrro".repeat(8), true);
        check(&"ro".repeat(19), true);
        check(&"roooooooo".repeat(100), false);
        check(&"rrrrrrrrp".repeat(4), true);
        check(&"rrrrp".repeat(100), false);
        check(&("r".repeat(32) + "u"), false);
        check(&("r".repeat(32) + "u" + &"r".repeat(16)), true);
        check(&"o".repeat(100), false);
    }

    #[test]
    fn a_client_stays_adopted_while_the_kernel_routes_its_requests() {
        let mut policy = AdoptionPolicy::default();
        policy.adopted(Moment(1));
        for _ in 0..100 {
            policy.on_read(ReadKind::Other, 1);
            assert!(!policy.should_release());
        }
        for _ in 0..SCORE_MAX {
            policy.on_read(ReadKind::Other, 0);
        }
        assert!(policy.should_release());
        policy.adopted(Moment(1));
        policy.on_read(ReadKind::Unfit, 1000);
        assert!(policy.should_release());
    }

    #[test]
    fn delays_double_unless_the_stay_was_long() {
        let mut policy = AdoptionPolicy::default();
        let second = |seconds: u64| Moment(seconds * 1_000_000_000);
        let wait = |policy: &mut AdoptionPolicy, now: Moment| {
            policy.released(now);
            policy.not_before.since(now).as_secs()
        };
        let mut now = second(100);
        for expected in [2, 4, 8, 16, 32, 64, 64] {
            policy.adopted(now);
            assert_eq!(wait(&mut policy, now), expected);
            now = now + Duration::from_secs(100);
        }
        policy.adopted(now);
        assert_eq!(wait(&mut policy, now + STAY), 1);
        policy.reset_delay();
        (0..16).for_each(|_| policy.on_read(ReadKind::Routable, 0));
        assert!(policy.may_adopt(now));
    }
}
