//! Limits the part of a client's pipeline that is in progress in the cluster. A request shows neither the size of its reply
//! nor its time at the datastore, so the limits follow the client's earlier replies.
//!
//! A client that reaches a limit waits until it has all its replies. That ends a *round*.

use std::time::Duration;

use dynomite_base::Moment;
use dynomite_log::{REPLY_BYTES, is_costly, limit_by_size};
use dynomite_protocol::{Flags, Kind, Request, Routing};

/// The limits begin here. The first replies may have a megabyte each, and the leader's writer must pass them on well within
/// its lease.
const FIRST_REQUESTS: usize = 16;
const FIRST_COSTLY: usize = 64;
/// Replies of this size narrow the window below its first width.
const LONG_BYTES: usize = REPLY_BYTES / FIRST_REQUESTS;
/// The limits grow at most by this factor in a step.
const GROWTH: usize = 8;
/// The costly requests of a round aim at this part of the time limit.
const TIMEOUT_DIVISOR: u32 = 16;
const COSTLY_MIN: usize = 8;
const COSTLY_MAX: usize = 512;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Window {
    /// A request that returns data follows at most so many unanswered ones.
    requests_max: usize,
    /// The replies since that limit was set, and their size.
    replies: usize,
    bytes: usize,
    costly_max: usize,
    /// The costly requests of this round.
    costly: usize,
    /// A request waits for the next round, so the time of this round contains no pause of the client.
    is_full: bool,
    round_began: Moment,
}

impl Default for Window {
    fn default() -> Window {
        Window {
            requests_max: FIRST_REQUESTS,
            replies: 0,
            bytes: 0,
            costly_max: FIRST_COSTLY,
            costly: 0,
            is_full: false,
            round_began: Moment(0),
        }
    }
}

/// Returns true for a request whose reply may be long.
fn returns_data(request: &Request<'_>) -> bool {
    let command = request.command;
    command.kind == Kind::Read || command.runs_script() || command.has(Flags::RETURNS_VALUE)
}

impl Window {
    /// The client sends a request while it has all its replies.
    #[inline]
    pub fn begin_round(&mut self, timeout: Duration, now: Moment) {
        if self.is_full && self.costly > 0 {
            let factor = (timeout / TIMEOUT_DIVISOR).div_duration_f64(now.since(self.round_began)).min(GROWTH as f64);
            self.costly_max = ((self.costly as f64 * factor) as usize).clamp(COSTLY_MIN, COSTLY_MAX);
        }
        if self.replies > 0 {
            self.follow_replies();
        }
        self.costly = 0;
        self.is_full = false;
        self.round_began = now;
    }

    /// Adds a request that follows so many unanswered ones, or returns false. `most` is `Settings::window_max`.
    #[inline]
    pub fn try_add(&mut self, request: &Request<'_>, unanswered: usize, most: usize) -> bool {
        if unanswered == 0 || !matches!(request.command.routing, Routing::Normal | Routing::OwnRack) {
            return true;
        }
        let costly = self.costly + usize::from(is_costly(request));
        self.is_full = costly > self.costly_max || (unanswered >= self.requests_max.min(most) && returns_data(request));
        if !self.is_full {
            self.costly = costly;
        }
        !self.is_full
    }

    #[inline]
    pub fn on_replies(&mut self, count: usize, bytes: usize) {
        self.replies += count;
        self.bytes += bytes;
        // A client that never reaches a limit has no rounds.
        if self.bytes >= REPLY_BYTES {
            self.follow_replies();
        }
    }

    /// Returns true if the reply to a request is probably so long that only a few of them fit into a batch.
    #[inline]
    pub fn expects_long_reply(&self, request: &Request<'_>) -> bool {
        let are_long =
            if self.replies == 0 { self.requests_max < FIRST_REQUESTS } else { self.bytes > self.replies * LONG_BYTES };
        are_long && returns_data(request)
    }

    fn follow_replies(&mut self) {
        let by_size = limit_by_size(self.replies, self.bytes);
        self.requests_max = by_size.clamp(1, self.requests_max.max(GROWTH * self.replies));
        self.replies = 0;
        self.bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use dynomite_protocol::resp::encode;

    use super::*;
    use crate::coordinator::run::request_of;

    /// Plays rounds of an endless pipeline, each with the bytes and the microseconds of one reply. Returns their lengths.
    fn rounds<const N: usize>(command: &str, most: usize, costs: [(usize, u64); N]) -> [usize; N] {
        let (mut window, mut frame, mut now) = (Window::default(), Vec::new(), Moment(0));
        encode::command(&[command, "k"], &mut frame);
        let request = request_of(&frame).unwrap();
        costs.map(|(bytes, micros)| {
            window.begin_round(Duration::from_millis(3200), now);
            let count = (0..2000).take_while(|unanswered| window.try_add(&request, *unanswered, most)).count();
            window.on_replies(count, count * bytes);
            now = now + Duration::from_micros(micros * count as u64);
            count
        })
    }

    #[test]
    fn long_replies_narrow_the_window_and_the_budget_bounds_it() {
        let costs = [10, 1 << 20, 20 << 20, 5, 5].map(|bytes| (bytes, 1));
        assert_eq!(rounds("GET", 1024, costs), [16, 128, 8, 1, 8]);
        assert_eq!(rounds("GETEX", 25, costs), [16, 25, 8, 1, 8]);
        assert_eq!(rounds("INCR", 25, [(5, 1)]), [2000]);
    }

    #[test]
    fn only_costly_requests_follow_their_time() {
        let costs = [8000, 8000, 1, 1].map(|micros| (5, micros));
        assert_eq!(rounds("SORT", 1024, costs), [16, 24, 24, 185]);
        assert_eq!(rounds("SORT", 25, [(5, 100_000); 2]), [16, 9]);
        assert_eq!(rounds("GET", 1024, costs), [16, 128, 1024, 1024]);
    }
}
