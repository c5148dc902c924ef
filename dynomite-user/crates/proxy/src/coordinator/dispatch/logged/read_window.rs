//! Limits the reads of one pipeline that are in the log at a time. Their replies are held whole by the datastore, the leader
//! and the client's node, and only earlier replies of the same client can tell their size.

/// The aim for the replies to the requests of one window.
const REPLY_BYTES: usize = 8 << 20;
/// The window of a client that has sent no longer pipeline. It grows by this factor.
const FIRST_REQUESTS: usize = 64;
const GROWTH: usize = 8;

#[derive(Clone, Copy)]
pub(crate) struct ReadWindow {
    requests: usize,
}

impl Default for ReadWindow {
    fn default() -> ReadWindow {
        ReadWindow { requests: FIRST_REQUESTS }
    }
}

impl ReadWindow {
    /// Returns true if a read may follow so many unanswered requests.
    #[inline]
    pub fn admits(self, outstanding: usize) -> bool {
        outstanding < self.requests
    }

    /// The writer has answered a part of the `outstanding` requests with replies of this size.
    #[inline]
    pub fn on_replies(&mut self, outstanding: usize, answered: usize, bytes: usize) {
        let by_size = answered.saturating_mul(REPLY_BYTES) / bytes.max(1);
        self.requests = by_size.clamp(1, self.requests.max(GROWTH * outstanding));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pipeline_with_small_replies_widens_the_window() {
        let mut window = ReadWindow::default();
        let sizes = [(1, 5), (64, 640), (64, 64 << 20), (1, 20 << 20), (1, 5)].map(|(requests, bytes)| {
            window.on_replies(requests, requests, bytes);
            window.requests
        });
        assert_eq!(sizes, [64, 512, 8, 1, 8]);
    }
}
