//! The fence: requests of clients wait while this node does not know the owner of their keys, and are refused if that takes long.
//! Owns: the reasons for that. Unlike a write pause, a fence never ends by itself: a write would be acknowledged at the wrong node.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::{Change, Control, NodeState};
use crate::moment::Moment;

/// Requests wait for so long after the begin of a fence. Later ones are refused.
pub const WAIT_MAX: Duration = Duration::from_secs(4);
pub const RING_UNKNOWN: &str = "the node does not know the ring yet";

#[derive(Default)]
pub struct Fence {
    /// Workers read this for every request.
    is_on: AtomicBool,
    state: Mutex<FenceState>,
}

#[derive(Default)]
pub struct FenceState {
    /// The start of this node, until it has learned the members: see `cluster::gossip::discovery`.
    pub unknown_since: Option<Moment>,
}

impl FenceState {
    /// Returns until when a request waits, and why it is refused afterwards. `None`: it is served.
    pub fn obstacle(&self) -> Option<(Moment, &'static str)> {
        self.unknown_since.map(|since| (since + WAIT_MAX, RING_UNKNOWN))
    }
}

impl Fence {
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Acquire)
    }

    pub fn knows_ring(&self) -> bool {
        !self.is_on() || self.state().unknown_since.is_none()
    }

    /// Changes that concern requests need `Control::change_fence`.
    pub fn state(&self) -> MutexGuard<'_, FenceState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Control {
    /// Applies a change, and notifies the workers and the fast path.
    pub fn change_fence<T>(&self, change: impl FnOnce(&mut FenceState) -> T) -> T {
        let mut state = self.fence.state();
        let result = change(&mut state);
        self.fence.is_on.store(state.obstacle().is_some(), Ordering::Release);
        drop(state);
        self.notify(&Change::Fence);
        result
    }

    /// Sets the state that an operator asks for. With NORMAL the node also serves with the members that it knows so far.
    pub fn order_state(&self, state: NodeState) {
        if state == NodeState::Normal && !self.fence.knows_ring() {
            self.change_fence(|fence| fence.unknown_since = None);
        }
        self.set_state(state);
    }
}
