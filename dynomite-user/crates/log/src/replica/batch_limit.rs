//! Limits the calls of a batch by the cost of the last one. A datastore answers a transaction only at its end, so a long
//! batch would make a busy leader look like a silent one. A shared call counts once for each of its clients.

use std::time::Duration;

/// The aims for the time of a batch, and for the size of its replies.
const TIME: Duration = Duration::from_millis(200);
const REPLY_BYTES: usize = 8 << 20;
/// Smaller batches would not help a datastore that is slow for another reason than its calls.
const CALLS_MIN: usize = 4;
/// A batch may have so many calls, or `GROWTH` times those of the last one. The cost of a sudden load is unknown.
const FIRST_CALLS: usize = 64;
const GROWTH: usize = 4;

#[derive(Clone, Copy)]
pub struct BatchLimit {
    calls: usize,
}

impl Default for BatchLimit {
    fn default() -> BatchLimit {
        BatchLimit { calls: FIRST_CALLS }
    }
}

impl BatchLimit {
    /// Returns the limit that follows a batch with so many calls.
    pub fn after(calls: usize, took: Duration, reply_bytes: usize) -> BatchLimit {
        let by_time = calls.saturating_mul(TIME.as_micros() as usize) / (took.as_micros() as usize).max(1);
        let by_size = calls.saturating_mul(REPLY_BYTES) / reply_bytes.max(1);
        BatchLimit { calls: by_time.min(by_size).clamp(CALLS_MIN, FIRST_CALLS.max(GROWTH * calls)) }
    }

    pub fn calls(self) -> usize {
        self.calls
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_or_large_batches_shrink_and_cheap_ones_grow() {
        let after = |calls, millis, bytes| BatchLimit::after(calls, Duration::from_millis(millis), bytes).calls();
        assert_eq!([after(1, 0, 0), after(64, 1, 640)], [64, 256]);
        assert_eq!([after(64, 64 * 8, 640), after(1, 8, 10), after(1, 3000, 10)], [25, 25, 4]);
        assert_eq!(after(64, 50, 64 << 20), 8);
    }
}
