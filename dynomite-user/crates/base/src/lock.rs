//! Locks a mutex of the standard library.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Ignores poisoning. A panic ends the daemon, so only a test that has failed already can see a poisoned mutex.
pub fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
