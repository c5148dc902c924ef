//! The memory that the connections of all workers hold, and the queue of the clients that wait for more.
//! The proxy's `connection::budget` has the rules.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use dynomite_base::lock;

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

impl MemoryUse {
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
