//! Decides whether a read may use this node's datastore before other replicas.

use dynomite_protocol::Request;

use crate::coordinator::Coordinator;

impl Coordinator {
    /// Returns true while a write of this worker lags. The kernel must not send reads to the datastore then.
    pub fn has_lagging_writes(&self) -> bool {
        !self.flight.lagging.is_empty()
    }

    /// Returns true if a read of this node's datastore sees every write of its keys that this node has acknowledged.
    pub(crate) fn datastore_is_current(&self, read: &Request<'_>, has_one_connection: impl Fn() -> bool) -> bool {
        let of_node = &self.control.requests.lagging_writes;
        // On the same connection the read waits behind the write.
        let ordered = |token| if has_one_connection() { self.flight.lagging.of_key(token) } else { 0 };
        let may_overtake = |token| of_node.of_key(token) > ordered(token);
        self.control.datastore.is_readable()
            && (of_node.is_empty() || !read.keys().map(|key| self.token(key)).any(may_overtake))
    }
}
