//! The members of the cluster, and how they become known.
//! In reading order: `seeds` names nodes, `gossip` exchanges them, `membership` decides who is a member, `publish` lets
//! a change take effect, `resolver` looks up names. `peer_registry` has the address and the status of each peer.

pub mod gossip;
pub mod membership;
pub mod peer_registry;
pub mod publish;
pub mod resolver;
pub mod seeds;
