//! The states of a node, as operators and gossip name them.

use std::fmt;

/// The node's state, which determines the access to its datastore. The numbers are part of the gossip protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum NodeState {
    /// In gossip: a node that the sender has only heard of.
    Init = 0,
    /// No reads and no writes, by order of an operator.
    Standby = 1,
    /// Reads are refused, writes are stored.
    WritesOnly = 2,
    /// Reads are refused, stored writes are executed.
    Resuming = 3,
    Normal = 4,
    /// It serves as in NORMAL until no other node needs its data or hints. C nodes do not know this state.
    Leaving = 6,
    /// Its datastore is being filled, and gets writes only from its source. A C node has this state until it receives gossip.
    Joining = 7,
    Down = 8,
    /// It is no member any more. C nodes do not know this state.
    Left = 9,
    Reset = 11,
    Unknown = 12,
}

impl NodeState {
    pub const ALL: [NodeState; 11] = [
        NodeState::Init,
        NodeState::Standby,
        NodeState::WritesOnly,
        NodeState::Resuming,
        NodeState::Normal,
        NodeState::Leaving,
        NodeState::Joining,
        NodeState::Down,
        NodeState::Left,
        NodeState::Reset,
        NodeState::Unknown,
    ];

    pub fn name(self) -> &'static str {
        match self {
            NodeState::Init => "INIT",
            NodeState::Standby => "STANDBY",
            NodeState::WritesOnly => "WRITES_ONLY",
            NodeState::Resuming => "RESUMING",
            NodeState::Normal => "NORMAL",
            NodeState::Leaving => "LEAVING",
            NodeState::Joining => "JOINING",
            NodeState::Down => "DOWN",
            NodeState::Left => "LEFT",
            NodeState::Reset => "RESET",
            NodeState::Unknown => "Unknown",
        }
    }

    /// Returns true if the datastore has its data, and may be the source of a copy.
    pub fn is_complete(self) -> bool {
        matches!(self, NodeState::Normal | NodeState::Leaving)
    }

    /// Returns the nearest state that C nodes know.
    pub fn for_c(self) -> NodeState {
        match self {
            NodeState::Leaving => NodeState::Normal,
            NodeState::Left => NodeState::Down,
            state => state,
        }
    }

    /// Converts a number from gossip or an atomic. Unknown numbers become `Unknown`.
    pub fn from_number(number: u8) -> NodeState {
        NodeState::ALL.into_iter().find(|state| *state as u8 == number).unwrap_or(NodeState::Unknown)
    }
}

impl fmt::Display for NodeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
