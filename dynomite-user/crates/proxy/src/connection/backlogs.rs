//! Limits the requests that a slow replica has not answered. Their clients may have their replies from other replicas, so
//! no client waits for them, and only a refusal bounds their memory.

use super::budget::UNIT_BYTES;
use super::link_stats::{FAR, NEAR};
use super::perform::Io;
use super::transport::Transport;

/// Small requests are in no total, so a connection that keeps up may seem to lag by this much.
const LAG_BYTES_MIN: usize = 4 << 20;

impl<T: Transport> Io<T> {
    /// Updates this worker's part of `MemoryUse::link_bytes`. A request is kept until its reply, and an unsent one has a copy.
    pub(super) fn count_backlogs(&mut self) {
        let mut bytes = 0;
        for links in [&NEAR, &FAR] {
            bytes += (2 * self.stats.get(links.waiting_bytes) + self.stats.get(links.outstanding_bytes)) as usize;
        }
        for (_, datastore) in self.datastores.iter().take(self.all_shared()) {
            bytes += 2 * datastore.link.outbox.len();
        }
        self.memory.link_bytes.replace_part(self.link_bytes, bytes);
        self.link_bytes = bytes;
    }

    /// Returns the backlog above which a connection must refuse a request of this size, if the node is short of memory.
    #[inline]
    pub(super) fn review_backlogs(&mut self, request_bytes: usize) -> Option<usize> {
        if request_bytes < UNIT_BYTES {
            return None;
        }
        self.count_backlogs();
        let is_short = self.memory.link_bytes.get() > self.settings.shares.links;
        is_short.then(|| self.memory.request_bytes.get() + LAG_BYTES_MIN)
    }
}
