//! Keeps requests from the datastore after a new connection to it, until it is known whether it is still the same process.
//!
//! A Redis that was restarted may be empty. If it were used before `healing` notices that, it would grant `SET k v NX` for a key that exists,
//! and as the leader it would make the other replicas overwrite theirs. Other racks answer meanwhile, and writes get hints.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::moment::Moment;

/// The check usually takes a millisecond. If it does not happen, the datastore is used after this time.
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub struct DatastoreCheck {
    is_enabled: AtomicBool,
    /// In the units of `Moment`.
    until: AtomicU64,
    run_id: Mutex<Option<String>>,
}

impl DatastoreCheck {
    /// To be enabled while a restart can be noticed, and other replicas can answer.
    pub fn set_enabled(&self, is_enabled: bool) {
        self.is_enabled.store(is_enabled, Ordering::Relaxed);
    }

    pub fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
    }

    /// Identifies the datastore's process as of the last check.
    pub fn run_id(&self) -> MutexGuard<'_, Option<String>> {
        self.run_id.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A worker connects to the datastore again.
    pub fn require(&self, now: Moment) {
        if self.is_enabled() {
            self.until.store((now + TIMEOUT).0, Ordering::Release);
        }
    }

    pub fn is_pending(&self, now: Moment) -> bool {
        self.is_enabled() && now.0 < self.until.load(Ordering::Acquire)
    }

    /// Runs the check, which returns true if the datastore has answered. It does not count for a connection that is made meanwhile.
    pub fn run(&self, check: impl FnOnce() -> bool) {
        let required = self.until.load(Ordering::Acquire);
        if check() {
            let _ = self.until.compare_exchange(required, 0, Ordering::Release, Ordering::Relaxed);
        }
    }
}
