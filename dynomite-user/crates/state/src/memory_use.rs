//! The memory that the connections of all workers hold, and the queue of the clients that wait for more.
//! The proxy's `connection::budget` has the rules.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use dynomite_base::lock;

/// Memory is counted in these units. A client that holds less never waits, and writes nothing that workers share.
pub const UNIT_BYTES: usize = 16 << 10;
pub const REPLY_REFUSED: &str = "Dynomite: The reply was dropped, because the node has reached memory_bytes_max";

/// A sum to which each connection or worker adds its part.
#[derive(Debug, Default)]
pub struct Total(AtomicUsize);

impl Total {
    #[inline]
    pub fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    #[inline]
    pub fn replace_part(&self, old: usize, new: usize) {
        if old != new {
            self.0.fetch_add(new.wrapping_sub(old), Ordering::Relaxed);
        }
    }
}

#[derive(Debug, Default)]
pub struct MemoryUse {
    pub request_bytes: Total,
    pub reply_bytes: Total,
    /// The number of connections that have a part in those two.
    pub holders: Total,
    /// The part of `request_bytes` that the first client of the queue holds.
    pub overdraft_bytes: Total,
    /// The requests that wait for peers and for the datastore.
    pub link_bytes: Total,
    /// The long replies that wait for those of other replicas, in plain replication.
    pub vote_bytes: Total,
    queue: Mutex<BTreeSet<u64>>,
    /// The first number of the queue, for readers without the lock. Numbers begin at 1.
    first: AtomicU64,
}

/// A client's place in the queue. It leaves the queue when this is dropped.
#[derive(Debug)]
pub struct QueuePlace {
    memory: Arc<MemoryUse>,
    number: u64,
}

/// One reply's part of `MemoryUse::vote_bytes`, until this is dropped.
#[derive(Debug)]
pub struct HeldVote {
    memory: Arc<MemoryUse>,
    bytes: usize,
}

impl MemoryUse {
    /// Returns `None` if the other replies have reached the limit.
    pub fn hold_vote(self: &Arc<Self>, bytes: usize, limit: usize) -> Option<HeldVote> {
        if self.vote_bytes.get() >= limit {
            return None;
        }
        self.vote_bytes.replace_part(0, bytes);
        Some(HeldVote { memory: self.clone(), bytes })
    }

    pub fn join_queue(self: &Arc<Self>) -> QueuePlace {
        let mut queue = lock(&self.queue);
        let number = queue.last().map_or(1, |last| last + 1);
        if queue.is_empty() {
            self.first.store(number, Ordering::Relaxed);
        }
        queue.insert(number);
        QueuePlace { memory: self.clone(), number }
    }

    #[inline]
    pub fn has_queue(&self) -> bool {
        self.first.load(Ordering::Relaxed) != 0
    }
}

impl QueuePlace {
    pub fn is_first(&self) -> bool {
        self.memory.first.load(Ordering::Relaxed) == self.number
    }
}

impl Drop for QueuePlace {
    fn drop(&mut self) {
        let mut queue = lock(&self.memory.queue);
        queue.remove(&self.number);
        self.memory.first.store(queue.first().copied().unwrap_or(0), Ordering::Relaxed);
    }
}

impl Drop for HeldVote {
    fn drop(&mut self) {
        self.memory.vote_bytes.replace_part(self.bytes, 0);
    }
}
