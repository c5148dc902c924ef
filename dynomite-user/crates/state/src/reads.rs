//! The keys that clients read while a memcached replica is being warmed.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use dynomite_base::lock;
use dynomite_protocol::Key;

/// Keys that wait for the next round. Others are noted when they are read again.
const WAITING_MAX: usize = 10_000;

/// The keys that this node's clients have read while a replica is being warmed.
#[derive(Default)]
pub struct Reads {
    is_wanted: AtomicBool,
    keys: Mutex<BTreeSet<Key>>,
}

impl Reads {
    pub fn is_wanted(&self) -> bool {
        self.is_wanted.load(Ordering::Relaxed)
    }

    /// Notes a key, unless a worker would have to wait for that.
    pub fn note(&self, key: &[u8]) {
        if let Ok(mut keys) = self.keys.try_lock()
            && keys.len() < WAITING_MAX
            && !keys.contains(key)
        {
            keys.insert(key.into());
        }
    }

    /// Returns the keys that were read since the last call. Workers record further keys only if `is_wanted`.
    pub fn take(&self, is_wanted: bool) -> BTreeSet<Key> {
        self.is_wanted.store(is_wanted, Ordering::Relaxed);
        std::mem::take(&mut *lock(&self.keys))
    }
}
