//! Decides whether more requests are read from a client that has not read its replies.
//! Owns: the time of the last progress on its socket. Knows nothing of: buffers, sockets.
//!
//! Requests of a client that reads its replies slowly are read slowly, too, so that replies do not accumulate. But a
//! client may also write all its requests before it reads any reply. If they were not read, both ends would wait for
//! each other forever. So requests of a client that reads nothing at all are read until its replies exceed the limit at
//! which its connection is closed.

use std::time::Duration;

use dynomite_base::Moment;

/// With more reply bytes than this outstanding, a client must read before more requests are read.
pub const WAITING_BYTES_MAX: usize = 1 << 20;
/// A client that reads nothing for this time is one that writes first. Longer than the pause caused by a lost packet.
const STALL: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, Default)]
pub struct Backpressure {
    /// When the client last read some of its replies, or had fewer outstanding than the limit.
    moved_at: Moment,
}

impl Backpressure {
    /// Returns true if more requests may be read while this many bytes of replies are outstanding.
    pub fn admits(&mut self, waiting_bytes: usize, now: Moment) -> bool {
        if waiting_bytes <= WAITING_BYTES_MAX {
            self.moved_at = now;
        }
        waiting_bytes <= WAITING_BYTES_MAX || self.moved_at + STALL <= now
    }

    /// Some bytes were written to its socket.
    pub fn on_written(&mut self, now: Moment) {
        self.moved_at = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: usize = WAITING_BYTES_MAX + 1;

    #[test]
    fn a_client_that_reads_slowly_is_read_when_it_has_caught_up() {
        let mut pressure = Backpressure::default();
        let mut now = Moment(0) + Duration::from_secs(100);
        assert!(pressure.admits(WAITING_BYTES_MAX, now));
        for _ in 0..100 {
            now = now + STALL / 2;
            assert!(!pressure.admits(FULL, now));
            pressure.on_written(now);
        }
        assert!(pressure.admits(WAITING_BYTES_MAX, now));
    }

    #[test]
    fn a_client_that_reads_no_replies_is_not_paused_until_it_starts_reading() {
        let mut pressure = Backpressure::default();
        let now = Moment(0) + Duration::from_secs(100);
        assert!(pressure.admits(0, now));
        assert!(!pressure.admits(FULL, now + STALL / 2));
        assert!((1..100).all(|times| pressure.admits(FULL * times, now + STALL * times as u32)));
        pressure.on_written(now + STALL * 100);
        assert!(!pressure.admits(FULL, now + STALL * 100));
    }
}
