//! Says what a missing key proves.

use crate::state::ReplicaState;
use crate::transport::view::View;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absence {
    /// The key does not exist.
    Deleted,
    MaybeEvicted,
    /// The datastore's clock is or was ahead.
    MaybeExpiredEarly,
    /// Another client has flushed the datastore.
    MaybeFlushed,
}

impl Absence {
    /// Returns the most serious doubt about this node's datastore.
    pub fn here(state: &ReplicaState, may_be_flushed: bool, view: &View) -> Absence {
        if may_be_flushed {
            Absence::MaybeFlushed
        } else if view.defers_to_clock() || view.clocks.was_ahead(view.wall_micros) {
            Absence::MaybeExpiredEarly
        } else {
            Absence::elsewhere(state)
        }
    }

    /// Another replica sends no missing key while it has one of the other doubts. Its policy of eviction is unknown, and
    /// is probably that of this datastore.
    pub fn elsewhere(state: &ReplicaState) -> Absence {
        if state.eviction.may_have_evicted() { Absence::MaybeEvicted } else { Absence::Deleted }
    }
}
