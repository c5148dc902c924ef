//! The token ring: maps keys to their owners, and has the values that describe a member or a consistency level.
//! The crate is pure, and knows no protocol.

pub mod change;
mod consistency;
pub mod continuum;
pub mod describe;
pub mod hash;
mod node_state;
pub mod places;
pub mod release;
pub mod slots;
pub mod snitch;
pub mod together;
pub mod token;
pub mod topology;

pub use consistency::ConsistencyLevel;
pub use describe::describe;
pub use hash::{HashKind, HashTag};
pub use node_state::NodeState;
pub use places::Place;
pub use together::{Reach, together};
pub use topology::{Node, Topology};

/// Index of a node: 0 is this node, then the seeds in file order, then nodes learned later. An index is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PeerId(pub u32);

impl PeerId {
    pub const SELF: PeerId = PeerId(0);
}
