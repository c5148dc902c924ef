//! Processes of this node that were replaced by this one and still have clients, as far as this process must ask them.
//! Knows nothing of: how they are asked.

use std::sync::{Arc, OnceLock};

use super::write_pause::{PauseStatus, PauseStep};
use crate::PauseCall;

pub trait Predecessors: Send + Sync {
    /// Their clients write, too, so a pause of writes concerns them. `None`: there are no such processes.
    fn pause_writes(&self, call: &PauseCall, step: PauseStep) -> Option<PauseStatus>;
    fn clients(&self) -> usize;
}

/// Empty if this process has replaced no other.
#[derive(Default)]
pub struct PredecessorsSlot(OnceLock<Arc<dyn Predecessors>>);

impl PredecessorsSlot {
    pub fn set(&self, predecessors: Arc<dyn Predecessors>) {
        // It is set once, at the start.
        let _ = self.0.set(predecessors);
    }

    /// Returns how far a pause is in all processes of this node. `own`: how far it is in this one.
    pub fn pause_writes(&self, call: &PauseCall, step: PauseStep, own: PauseStatus) -> PauseStatus {
        let others = self.0.get().and_then(|others| others.pause_writes(call, step));
        others.map_or(own, |others| own.and(others))
    }

    /// Returns true once this process has taken over from others.
    pub fn are_known(&self) -> bool {
        self.0.get().is_some()
    }

    pub fn clients(&self) -> usize {
        self.0.get().map_or(0, |others| others.clients())
    }
}

impl PauseStatus {
    /// Returns how far a pause is in two processes together.
    pub fn and(self, other: PauseStatus) -> PauseStatus {
        let order = |status: &PauseStatus| match status {
            PauseStatus::Busy => 0,
            PauseStatus::Expired => 1,
            PauseStatus::Begins => 2,
            PauseStatus::Waits(_) => 3,
            PauseStatus::Knows => 4,
            PauseStatus::Ended => 5,
        };
        match (self, other) {
            (PauseStatus::Waits(one), PauseStatus::Waits(another)) => PauseStatus::Waits(one + another),
            (one, another) => std::cmp::min_by_key(one, another, order),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_as_far_as_in_the_slowest_process() {
        for (one, other, both) in [
            (PauseStatus::Waits(2), PauseStatus::Waits(3), PauseStatus::Waits(5)),
            (PauseStatus::Knows, PauseStatus::Waits(0), PauseStatus::Waits(0)),
            (PauseStatus::Begins, PauseStatus::Waits(0), PauseStatus::Begins),
            (PauseStatus::Ended, PauseStatus::Knows, PauseStatus::Knows),
            (PauseStatus::Ended, PauseStatus::Ended, PauseStatus::Ended),
            (PauseStatus::Busy, PauseStatus::Begins, PauseStatus::Busy),
            (PauseStatus::Expired, PauseStatus::Ended, PauseStatus::Expired),
        ] {
            assert_eq!((one.and(other), other.and(one)), (both, both));
        }
    }
}
