//! The fence: requests of clients wait while this node does not know the owner of their keys, and are refused if that takes long.
//! Owns: the reasons for that. Unlike a write pause, a fence never ends by itself: a write would be acknowledged at the wrong node.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use dynomite_base::{Moment, lock};
use dynomite_ring::{Node, NodeState, PeerId, RingChange};

use super::{Change, Changes};
use crate::identity::Mismatch;

/// Requests wait for so long after the begin of a fence. Later ones are refused.
pub const WAIT_MAX: Duration = Duration::from_secs(4);
pub const RING_UNKNOWN: &str = "the node does not know the ring yet";
pub const MODE_UNKNOWN: &str = "the node does not know yet how the cluster replicates";
pub const EXCLUDED: &str = "the cluster refuses this node";
pub const REMOVED: &str = "an operator has removed this node from the cluster";
pub const HOW_TO_ADD: &str = "stop it, or add it again: stop it, run FLUSHALL in its datastore, start it, and run \
                              `dynomite admin readmit` there";

#[derive(Default)]
pub struct Fence {
    /// Workers read this for every request.
    is_on: AtomicBool,
    changes: Changes,
    state: Mutex<FenceState>,
}

#[derive(Default)]
pub struct FenceState {
    /// The start of this node, until it has learned the members: see `cluster::gossip::discovery`.
    pub unknown_since: Option<Moment>,
    /// Since when the node chooses how it replicates, enters the log or gives up a provisional one: see `mode`.
    pub mode_since: Option<Moment>,
    /// Since when the node gives its cluster the keys that it has written alone. The cluster lacks them until then.
    pub merging_since: Option<Moment>,
    /// This node joins the only rack, or has left a rack whose other nodes have its range now. Its ring is not that of the members.
    pub is_outside: bool,
    /// The members refuse this node: see `identity`.
    pub is_excluded: bool,
    /// An operator has removed this node: see `identity::removals`.
    pub is_removed: bool,
    /// This node has a log, and most members serve clients with plain replication.
    pub is_outvoted: bool,
    pub transfer: Option<Transfer>,
    /// The id of the transfer that this node drives.
    pub driven: Option<u64>,
    /// The fingerprint of the ring by which all workers route; 0: not known.
    pub ring: u64,
}

impl FenceState {
    /// Returns until when a request waits, and why it is refused afterwards. `None`: it is served. `moves`: whether a change concerns it.
    pub fn obstacle(&self, state: NodeState, moves: impl Fn(&RingChange) -> bool) -> Option<(Moment, &'static str)> {
        if self.is_removed {
            return Some((Moment(0), REMOVED));
        }
        if self.is_excluded {
            return Some((Moment(0), EXCLUDED));
        }
        if self.is_outvoted {
            return Some((Moment(0), "this node has a log, but most members use plain replication"));
        }
        if let Some(since) = self.unknown_since {
            return Some((since + WAIT_MAX, RING_UNKNOWN));
        }
        if let Some(since) = self.mode_since {
            return Some((since + WAIT_MAX, MODE_UNKNOWN));
        }
        if let Some(since) = self.merging_since {
            return Some((since + WAIT_MAX, "the node gives its cluster the keys that it has written alone"));
        }
        if self.is_outside && !state.is_complete() {
            return Some((Moment(0), "the node is no member of the ring"));
        }
        let since = self.transfer.as_ref().filter(|transfer| moves(&transfer.change))?.fenced_since?;
        Some((since + WAIT_MAX, "the key is moving to another node, and a member does not answer"))
    }

    /// Returns true if a transfer is about to change the ring, or has changed it only at some members.
    pub fn is_switching(&self) -> bool {
        self.transfer.as_ref().is_some_and(|transfer| transfer.fenced_since.is_some())
    }
}

impl Fence {
    pub(crate) fn new(changes: Changes) -> Fence {
        Fence { changes, ..Fence::default() }
    }

    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Acquire)
    }

    pub fn knows_ring(&self) -> bool {
        !self.is_on() || self.state().unknown_since.is_none()
    }

    /// Returns true if the members refuse this node for any reason.
    pub fn is_excluded(&self) -> bool {
        self.is_on() && {
            let state = self.state();
            state.is_excluded || state.is_removed
        }
    }

    pub fn is_removed(&self) -> bool {
        self.is_on() && self.state().is_removed
    }

    pub fn set_removed(&self, is_removed: bool) {
        if self.is_removed() != is_removed {
            self.change(|fence| fence.is_removed = is_removed);
        }
    }

    pub fn is_switching(&self) -> bool {
        self.is_on() && self.state().is_switching()
    }

    pub fn has_transfer(&self) -> bool {
        self.state().transfer.is_some()
    }

    /// Changes that concern requests need `change`.
    pub fn state(&self) -> MutexGuard<'_, FenceState> {
        lock(&self.state)
    }

    /// Applies a change, and notifies the workers and the fast path.
    pub fn change<T>(&self, change: impl FnOnce(&mut FenceState) -> T) -> T {
        let mut state = self.state();
        let result = change(&mut state);
        let is_on = state.unknown_since.or(state.mode_since).or(state.merging_since).is_some()
            || state.is_outside
            || state.is_excluded
            || state.is_removed
            || state.is_outvoted
            || state.is_switching();
        self.is_on.store(is_on, Ordering::Release);
        drop(state);
        self.changes.notify(&Change::Fence);
        result
    }

    /// Sets why the members refuse this node. `None`: they do not.
    pub fn set_exclusion(&self, why: Option<Mismatch>) {
        let is_excluded = why.is_some();
        if (self.is_on() && self.state().is_excluded) == is_excluded
            || self.change(|fence| std::mem::replace(&mut fence.is_excluded, is_excluded)) == is_excluded
        {
            return;
        }
        match why {
            Some(why) => tracing::error!("{EXCLUDED}, so it serves no keys: {why}"),
            None => tracing::info!("the cluster no longer refuses this node"),
        }
    }
}

pub struct Transfer {
    pub id: u64,
    pub driver: Node,
    /// Its id in the ring before the transfer.
    pub driver_id: Option<PeerId>,
    /// The fingerprint of that ring.
    pub before: u64,
    pub change: RingChange,
    pub fenced_since: Option<Moment>,
    pub is_abandoned: bool,
    /// Moving keys that have changed in this node's datastore, or why they are not known.
    pub changed: Result<BTreeSet<Vec<u8>>, String>,
    /// How often the reports of the datastore were read.
    pub polls: u64,
}

impl FenceState {
    pub fn transfer(&mut self, id: u64) -> Result<&mut Transfer, String> {
        let transfer = self.transfer.as_mut().filter(|transfer| transfer.id == id);
        transfer.ok_or_else(|| "it does not take part in the transfer any more".to_owned())
    }
}
