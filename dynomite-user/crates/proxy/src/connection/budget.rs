//! The rules by which the connections of all workers share the node's memory. `worker::shortage` applies them.
//!
//! A request announces its size, so its client waits until there is room. The first client in the queue may exceed the
//! limit until its request is answered, so incomplete requests cannot block each other. The size of a reply is known only
//! when it arrives, so an error replaces a reply for which there is no room.

use std::sync::Arc;

use dynomite_state::{MemoryUse, QueuePlace};
pub(super) use dynomite_state::{REPLY_REFUSED, UNIT_BYTES};

/// More requests than this would only wait inside the cluster, where they can time out.
const REQUEST_BYTES_MAX: usize = 128 << 20;

pub(super) const REQUEST_REFUSED: &str = "Dynomite: The client holds too much of the node's memory_bytes_max";

/// The shares of `memory_bytes_max`, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Shares {
    /// The requests of all clients. The node makes several copies of each.
    pub requests: usize,
    /// Those requests and the unread replies.
    pub connections: usize,
    pub links: usize,
}

impl Shares {
    pub fn of(budget: usize) -> Shares {
        Shares { requests: (budget / 16).min(REQUEST_BYTES_MAX), connections: budget / 2, links: budget / 3 }
    }

    #[inline]
    pub(super) fn are_requests_full(&self, memory: &MemoryUse) -> bool {
        memory.has_queue() || memory.request_bytes.get() >= self.requests
    }

    /// The last quarter of the connections' share is for those that hold less than the average.
    pub(super) fn is_nearly_full(&self, memory: &MemoryUse) -> bool {
        held_by_all(memory) > self.connections / 4 * 3
    }
}

fn held_by_all(memory: &MemoryUse) -> usize {
    memory.request_bytes.get() + memory.reply_bytes.get()
}

/// One connection's part of the `MemoryUse`.
#[derive(Debug, Default)]
pub(crate) struct Account {
    request_bytes: usize,
    reply_bytes: usize,
    overdraft_bytes: usize,
    /// The incomplete request in the inbox may grow to this size.
    pub reserved: usize,
    pub place: Option<QueuePlace>,
    /// The request for which the client has its place has begun.
    pub has_started: bool,
    /// The client's traffic at the last review, and the number of reviews in a row in which that has hardly grown.
    pub reviewed_bytes: u64,
    pub stalls: u8,
}

impl Account {
    fn held(&self) -> usize {
        self.request_bytes + self.reply_bytes
    }

    #[inline]
    pub fn set(&mut self, request_bytes: usize, reply_bytes: usize, memory: &MemoryUse) {
        let requests = request_bytes - request_bytes % UNIT_BYTES;
        let replies = reply_bytes - reply_bytes % UNIT_BYTES;
        memory.holders.replace_part((self.held() > 0).into(), (requests + replies > 0).into());
        memory.request_bytes.replace_part(self.request_bytes, requests);
        memory.reply_bytes.replace_part(self.reply_bytes, replies);
        let overdraft = if requests > 0 && self.is_first() { requests } else { 0 };
        memory.overdraft_bytes.replace_part(self.overdraft_bytes, overdraft);
        self.overdraft_bytes = overdraft;
        self.request_bytes = requests;
        self.reply_bytes = replies;
    }

    /// Returns true if the client needs a reservation before more is read into an inbox of this size.
    #[inline]
    pub fn must_reserve(&self, inbox_bytes: usize) -> bool {
        self.request_bytes + inbox_bytes >= UNIT_BYTES && inbox_bytes >= self.reserved
    }

    /// Raises the reservation to `bytes`, or returns false. A client with unanswered requests waits for those, and not in the queue.
    pub fn try_reserve(
        &mut self,
        bytes: usize,
        has_unanswered: bool,
        shares: &Shares,
        memory: &Arc<MemoryUse>,
    ) -> bool {
        let more = bytes.saturating_sub(self.reserved);
        // One slow upload beyond the limit must not stop all others.
        let overdraft = if self.is_first() { 0 } else { memory.overdraft_bytes.get() };
        if memory.request_bytes.get() + more <= shares.requests + overdraft {
            self.leave_queue();
        } else if has_unanswered || !self.place.get_or_insert_with(|| memory.join_queue()).is_first() {
            return false;
        }
        self.reserved = bytes;
        self.set(self.request_bytes + more, self.reply_bytes, memory);
        true
    }

    pub fn leave_queue(&mut self) {
        self.place = None;
        self.has_started = false;
    }

    pub fn is_first(&self) -> bool {
        self.place.as_ref().is_some_and(QueuePlace::is_first)
    }

    pub fn is_waiting(&self) -> bool {
        self.place.as_ref().is_some_and(|place| !place.is_first())
    }

    /// Counts further replies for an outbox that takes `held` bytes, or returns false.
    #[inline]
    pub fn try_add_replies(&mut self, held: usize, more: usize, shares: &Shares, memory: &MemoryUse) -> bool {
        if held + more < UNIT_BYTES || more <= REPLY_REFUSED.len() {
            return true;
        }
        if held_by_all(memory) > shares.connections || self.holds_too_much(shares, memory) {
            return false;
        }
        self.set(self.request_bytes, held + more, memory);
        true
    }

    pub fn holds_too_much(&self, shares: &Shares, memory: &MemoryUse) -> bool {
        shares.is_nearly_full(memory) && self.held() * memory.holders.get() >= held_by_all(memory)
    }
}
