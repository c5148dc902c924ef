//! The token ring: maps keys to their owners, and has the values that describe a member or a consistency level.
//! The crate is pure, and knows no protocol.

mod change;
mod consistency;
mod continuum;
pub mod describe;
mod hash;
mod node_state;
mod partitioner;
mod places;
mod read_levels;
pub mod release;
mod shards;
pub mod slots;
pub mod snitch;
pub mod together;
mod token;
mod token_set;
pub mod topology;

// Only the benchmarks use criterion, and a development dependency cannot be optional.
#[cfg(feature = "benches")]
use criterion as _;

pub use dynomite_common::token::Token;

pub use change::{RingChange, fingerprint, fingerprint_of};
pub use consistency::ConsistencyLevel;
pub use continuum::Continuum;
pub use describe::describe;
pub use hash::{HashKind, HashTag};
pub use node_state::NodeState;
pub use partitioner::{Partitioner, common_prefix};
pub use places::{Place, RackIndex};
pub use read_levels::ReadLevels;
pub use release::Release;
pub use shards::Shards;
pub use slots::SlotRange;
pub use together::{Reach, together};
pub use token::tokens_of;
pub use token_set::TokenSet;
pub use topology::{NODES_MAX, Node, Rack, TOKENS_PER_NODE_MAX, Topology, TopologyError};

/// Index of a node: 0 is this node, then the seeds in file order, then nodes learned later. An index is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PeerId(pub u32);

impl PeerId {
    pub const SELF: PeerId = PeerId(0);
}
