//! The clocks and versions of the datastores of all nodes, as any worker has read them last.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use dynomite_base::{Moment, lock};
use dynomite_protocol::resp::expiry::MinimumRedis;
use dynomite_ring::PeerId;

/// Clocks that any worker of this node has asked for. So one link to a peer is enough to know its clock.
#[derive(Debug, Default)]
pub struct SharedClocks(Mutex<BTreeMap<PeerId, ClockReading>>);

impl SharedClocks {
    pub fn lock(&self) -> MutexGuard<'_, BTreeMap<PeerId, ClockReading>> {
        lock(&self.0)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct ClockReading {
    pub version: MinimumRedis,
    /// The datastore's time when this node's monotonic clock was zero, in microseconds since 1970.
    pub zero: i64,
    pub at: Moment,
}
