//! Whether this node's datastore has the data that the node must have.

use std::sync::atomic::Ordering;

use dynomite_ring::{NodeState, Place};

use super::jobs::JobKind;
use super::{Change, ReplicationState};

/// Data that this node's datastore lacks although its place in the cluster requires it. Until the node has it, it takes writes, is not read, and
/// executes nothing before the other replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum MissingData {
    /// The node owns more keys than before.
    Keys = 1,
    /// The node was away, and may have missed writes: see `healing::absence`.
    Writes = 2,
    /// The datastore was restarted, and may have lost keys.
    Lost = 4,
}

impl ReplicationState {
    /// The datastore lacks data, which are copied from other racks.
    pub fn lack(&self, what: MissingData) {
        // There is a hint for lost data already.
        if !self.lacks(what) && what != MissingData::Lost {
            self.set_exact_hints(false);
        }
        self.lacks.fetch_or(what as u8, Ordering::Relaxed);
        if self.node.state().is_complete() {
            self.node.set_state(NodeState::Resuming);
        }
    }

    pub fn lacks(&self, what: MissingData) -> bool {
        self.lacks.load(Ordering::Relaxed) & what as u8 != 0
    }

    pub fn lacks_anything(&self) -> bool {
        self.lacks.load(Ordering::Relaxed) != 0
    }

    /// Returns true if the node is not read because of that.
    pub fn catches_up(&self) -> bool {
        self.lacks_anything() && self.node.state() == NodeState::Resuming
    }

    /// Sets whether there are hints for everything that the datastore lacks.
    pub fn set_exact_hints(&self, are_exact: bool) {
        self.has_exact_hints.store(are_exact, Ordering::Relaxed);
    }

    pub fn has_exact_hints(&self) -> bool {
        !self.lacks(MissingData::Keys) && self.has_exact_hints.load(Ordering::Relaxed)
    }

    pub fn set_confirmed(&self, is_confirmed: bool) {
        self.is_confirmed.store(is_confirmed, Ordering::Relaxed);
    }

    /// Returns true if this node has asked all members for their hints since it was last away or has missed writes.
    pub fn is_confirmed(&self) -> bool {
        self.is_confirmed.load(Ordering::Relaxed)
    }

    /// Returns true if clients do not read this node, but other nodes may copy the keys for which it has no hint. Two nodes that were away may
    /// need each other for that.
    pub fn is_source_only(&self) -> bool {
        self.catches_up() && self.has_exact_hints()
    }

    /// The datastore has these data now.
    pub fn has(&self, what: MissingData) {
        let before = self.lacks.fetch_and(!(what as u8), Ordering::Relaxed);
        if before == what as u8 && self.node.state() == NodeState::Resuming {
            self.node.set_state(NodeState::Normal);
        }
    }

    /// The node at this place was away, and copies what it has missed.
    pub fn note_catching_up(&self, place: Place) {
        self.changes.notify(&Change::CatchesUp(place));
    }

    /// Returns true if keys may be copied to this node's datastore.
    pub fn may_heal(&self) -> bool {
        let state = self.node.state();
        !self.node.is_leaving()
            && !self.fence.is_excluded()
            && !self.jobs.is_cancelled(JobKind::Compare)
            && (state.is_complete() || state == NodeState::Resuming && self.lacks_anything())
    }
}

#[cfg(test)]
mod tests {
    use dynomite_ring::ConsistencyLevel;

    use super::*;
    use crate::Control;

    #[test]
    fn a_node_is_read_when_it_lacks_nothing() {
        let one = ConsistencyLevel::DcOne;
        let control = Control::new(one, one, NodeState::Normal);
        control.replication.lack(MissingData::Writes);
        control.replication.lack(MissingData::Keys);
        control.replication.has(MissingData::Writes);
        assert_eq!((control.node.state(), control.replication.lacks_anything()), (NodeState::Resuming, true));
        control.replication.has(MissingData::Keys);
        assert_eq!((control.node.state(), control.replication.lacks_anything()), (NodeState::Normal, false));
        // An operator's state stays.
        control.replication.lack(MissingData::Writes);
        control.node.set_state(NodeState::Standby);
        control.replication.has(MissingData::Writes);
        assert_eq!(control.node.state(), NodeState::Standby);
    }
}
