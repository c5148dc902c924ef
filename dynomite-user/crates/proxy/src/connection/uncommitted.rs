//! Keeps what the datastore tells a subscriber or an XREAD BLOCK until the writes that it may show are committed. `OpenWrites`
//! says why. A connection is not read while its bytes wait.

use dynomite_base::{Moment, Stat};
use dynomite_ring::PeerId;

use super::worker::{Host, Worker};

/// A connection is read on up to this size before its bytes wait, so that one commit releases many messages.
const HELD_BYTES_MAX: usize = 4 << 20;

/// The bytes in a connection's inbox wait for a batch of writes.
#[derive(Clone, Copy)]
pub struct Held {
    batch: Moment,
    since: Moment,
    /// The end of the connection follows them.
    pub is_closed: bool,
}

/// The next step after a read.
pub(super) enum AfterRead {
    PassOn,
    ReadMore,
    Stop,
}

impl<H: Host> Worker<H> {
    /// Returns true for a client's own connection to this node's datastore.
    fn is_private(&self, index: usize) -> bool {
        self.io.datastores.get(index).is_some_and(|datastore| datastore.owner.is_some())
            && self.io.replica_of(index).is_none_or(|peer| peer == PeerId::SELF)
    }

    /// Decides about the bytes that a client's own connection has in its inbox.
    pub(super) fn hold_uncommitted(&mut self, index: usize, has_more: bool, is_closed: bool) -> AfterRead {
        let (writes, is_private) = (&self.control.open_writes, self.is_private(index));
        let datastore = &mut self.io.datastores[index];
        let Some(owner) = datastore.owner.filter(|_| is_private) else { return AfterRead::PassOn };
        // A read sees earlier writes, too. At `dc_one` it may.
        let since = (!self.coordinator.blocks_at_quorum(owner)).then_some(datastore.writes_seen);
        let batch = writes.shown_since(since).filter(|batch| writes.awaits(*batch));
        match batch {
            _ if writes.has_rollback_since(datastore.writes_seen) => self.lose_datastore(index, Stat::server_err),
            None => return AfterRead::PassOn,
            Some(_) if has_more && datastore.link.inbox.len() < HELD_BYTES_MAX => return AfterRead::ReadMore,
            Some(batch) => {
                datastore.held = Some(Held { batch, since: self.io.now, is_closed });
                self.held.push(index);
            }
        }
        AfterRead::Stop
    }

    /// Passes on the bytes whose writes are committed. Closes a connection whose bytes may be wrong, or have waited too long.
    pub fn on_writes_settled(&mut self, has_rollback: bool) {
        for index in std::mem::take(&mut self.held) {
            let Some(datastore) = self.io.datastores.get_mut(index) else { continue };
            let (Some(held), writes) = (datastore.held, &self.control.open_writes) else { continue };
            let is_open = writes.awaits(held.batch);
            let is_late = self.io.now.since(held.since) >= self.settings.timeout;
            if is_open && !is_late {
                self.held.push(index);
            } else if is_open || writes.has_rollback_since(datastore.writes_seen) {
                self.lose_datastore(index, Stat::server_err);
            } else {
                datastore.held = None;
                self.continue_reading(index, held.is_closed);
            }
        }
        for index in (0..self.io.datastores.capacity()).filter(|_| has_rollback) {
            let has_seen_it = |seen| self.control.open_writes.has_rollback_since(seen);
            if self.is_private(index) && has_seen_it(self.io.datastores[index].writes_seen) {
                self.lose_datastore(index, Stat::server_err);
            }
        }
    }
}
