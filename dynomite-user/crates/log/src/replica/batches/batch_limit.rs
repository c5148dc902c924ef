//! Limits the calls of a batch by the cost of the last one. A datastore answers a transaction only at its end, so a long
//! batch would make a busy leader look like a silent one. A shared call counts once for each of its clients.
//!
//! Costly requests have a limit of their own, because a batch of GETs says nothing about them.

use std::time::Duration;

/// The aim for the time of a batch.
const TIME: Duration = Duration::from_millis(200);
/// The aim for the size of the replies to a batch, and to the requests that one client has in progress.
pub const REPLY_BYTES: usize = 8 << 20;
/// Smaller batches would not help a datastore that is slow for another reason than its calls.
const CALLS_MIN: usize = 4;
/// A batch may have so many calls, or `GROWTH` times those of the last one. The cost of a sudden load is unknown.
const FIRST_CALLS: usize = 64;
const GROWTH: usize = 4;
/// So many clients may have costly requests in one batch, and in one shared call. The same command can take a microsecond
/// for one key and a tenth of a second for the next, so no fast batch raises these limits.
const COSTLY_CLIENTS_MAX: usize = 16;
pub const COSTLY_SHARERS_MAX: usize = 8;

/// Each costly request gives the datastore more time. With the least grace a silent leader is still replaced within two seconds.
const GRACE_PER_REQUEST: Duration = Duration::from_millis(50);
const GRACE_MIN: Duration = Duration::from_millis(700);
const GRACE_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
pub struct BatchLimit {
    calls: usize,
    costly: usize,
    took: Duration,
}

impl Default for BatchLimit {
    fn default() -> BatchLimit {
        BatchLimit { calls: FIRST_CALLS, costly: FIRST_CALLS, took: Duration::ZERO }
    }
}

/// Returns how many replies fit into `REPLY_BYTES`, if so many have had this size together.
#[inline]
pub fn limit_by_size(count: usize, reply_bytes: usize) -> usize {
    count.saturating_mul(REPLY_BYTES) / reply_bytes.max(1)
}

/// Returns the limit that follows a batch with so many calls or requests.
fn next_limit(count: usize, took: Duration, reply_bytes: usize) -> usize {
    let by_time = count.saturating_mul(TIME.as_micros() as usize) / (took.as_micros() as usize).max(1);
    by_time.min(limit_by_size(count, reply_bytes)).clamp(CALLS_MIN, FIRST_CALLS.max(GROWTH * count))
}

/// Returns how much longer than usual a datastore may be silent with so many costly requests.
pub fn grace(costly: usize) -> Duration {
    if costly == 0 { Duration::ZERO } else { (GRACE_PER_REQUEST * costly as u32).clamp(GRACE_MIN, GRACE_MAX) }
}

impl BatchLimit {
    pub fn on_batch(&mut self, calls: usize, costly: usize, took: Duration, reply_bytes: usize) {
        self.took = took;
        self.calls = next_limit(calls, took, reply_bytes);
        if costly > 0 {
            self.costly = next_limit(costly, took, reply_bytes);
        }
    }

    /// Returns true if a call has waited so long that it would probably time out in its batch. The oldest calls go first,
    /// so under overload the datastore would otherwise execute only such calls.
    pub fn is_too_late(self, waited: Duration, left: Duration) -> bool {
        left < waited && left < 2 * self.took.min(2 * TIME)
    }

    pub fn calls(self) -> usize {
        self.calls
    }

    /// Returns true if a batch with so many calls and costly requests may take a call of `more` clients.
    pub fn admits(self, calls: usize, costly: usize, more: usize) -> bool {
        let costly_clients = calls.min(costly) + more.min(COSTLY_SHARERS_MAX);
        calls + more <= self.calls && costly < self.costly && costly_clients <= COSTLY_CLIENTS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_or_large_batches_shrink_and_cheap_ones_grow() {
        let after = |calls, millis, bytes| next_limit(calls, Duration::from_millis(millis), bytes);
        assert_eq!([after(1, 0, 0), after(64, 1, 640)], [64, 256]);
        assert_eq!([after(64, 64 * 8, 640), after(1, 8, 10), after(1, 3000, 10)], [25, 25, 4]);
        assert_eq!(after(64, 50, 64 << 20), 8);
    }
}
