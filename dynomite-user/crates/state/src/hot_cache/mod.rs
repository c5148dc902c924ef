//! Answers reads of hot keys from a worker's memory, without the datastore.
//! Owns: what is in memory, and the versions that say whether it is still true. Pure: frames and the time are arguments. Knows nothing
//! of: sockets, owners of keys, clients.
//!
//! **The promise.** Once a write through this node is answered, no client gets an older value of its key from this node. It does not matter
//! who wrote: a client, another node, healing. A change that passes the node by is seen as soon as the datastore reports it
//! (`CLIENT TRACKING`), at the latest after `lease`. A key that has expired is not answered. While the datastore reports nothing, nothing
//! is answered from memory.
//!
//! **Why it is not enough to remove the entry when a write is answered:**
//!
//! ```text
//! worker 1                          datastore                     worker 2
//! asks for k, to fill its entry ──▶ k is "old"
//!                       "old" ◀──── (on its way)
//!                                   k becomes "new"          ◀──── a client's SET k new
//!                                   OK                       ────▶ removes the entry: there is none yet
//!                                                                  the client gets OK
//! reads "old", fills the entry
//! the client asks for k and gets "old"
//! ```
//!
//! The datastore's report does not help either: it stands behind "old" on worker 1's connection, and the client may be faster than it.
//!
//! **Versions.** All workers share a table: for each hash of a key, how many writes have begun and how many have ended. A write begins
//! before its first byte can reach the datastore, and ends when its reply is here, which is before any client gets it. An entry may be
//! filled only if no write of the key was under way when the datastore was asked for the value, and it keeps the number of writes that
//! had begun by then. It is answered only while that number is the same. So: if a client knows that a write is done, the write has begun,
//! and a valid entry has counted it. Then the write had ended when the value was asked for, and the value is no older.
//!
//! - Writes whose keys are not known (scripts, FLUSHALL, REPLICAOF) count for all keys.
//! - The kernel leaves all writes to the daemon. For local clients it has copies of values: see `dynomite_common::hot`.
//! - If a connection is lost, its unanswered writes may still be executed. They end when the datastore has answered others for
//!   `DOUBT` (see `versions`).
//! - Two keys may have the same hash. Then a write of one makes the other be asked for again: no harm but time.
//!
//! `simulation` plays random schedules, and finds the mistake above and others when they are planted.

mod cache;
mod candidates;
#[cfg(test)]
mod simulation;
mod versions;
mod writes;

use std::sync::Arc;
use std::time::Duration;

pub use cache::{HotCache, Text};
pub use versions::Versions;
pub use writes::WriteTracker;

/// The settings of one worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HotCacheSettings {
    /// In bytes, keys and overhead included.
    pub memory: usize,
    /// Longer values are not kept.
    pub value_max: usize,
    /// A value is asked for again after this time.
    pub lease: Duration,
}

/// The part that all workers share.
#[derive(Clone, Debug)]
pub struct SharedHotCache {
    pub settings: HotCacheSettings,
    pub versions: Arc<Versions>,
}
