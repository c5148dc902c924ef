//! The access to a node's datastore, which depends on the state of the node.

use dynomite_ring::NodeState;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerAccess {
    Serves,
    /// It keeps the write for later, so its reply cannot be waited for.
    Stores,
    Refuses,
}

/// Returns the access to the datastore of a node in this state.
pub fn access(state: NodeState, is_write: bool) -> PeerAccess {
    match (state, is_write) {
        (NodeState::Joining | NodeState::Standby | NodeState::Left, _) => PeerAccess::Refuses,
        (NodeState::WritesOnly | NodeState::Resuming, false) => PeerAccess::Refuses,
        (NodeState::WritesOnly, true) => PeerAccess::Stores,
        _ => PeerAccess::Serves,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_decides_which_requests_a_peer_gets() {
        use PeerAccess::{Refuses, Serves, Stores};
        for (state, read, write) in [
            (NodeState::Normal, Serves, Serves),
            (NodeState::Leaving, Serves, Serves),
            (NodeState::Joining, Refuses, Refuses),
            (NodeState::Standby, Refuses, Refuses),
            (NodeState::WritesOnly, Refuses, Stores),
            (NodeState::Resuming, Refuses, Serves),
        ] {
            assert_eq!((access(state, false), access(state, true)), (read, write), "{state}");
        }
    }
}
