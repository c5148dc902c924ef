//! The members of the cluster, and how they become known.
//! In reading order: `seeds` names nodes, `gossip` exchanges them, `membership` decides who is a member, `publish` lets
//! a change take effect, `resolver` looks up names. `peer_registry` has the address and the status of each peer.

pub mod gossip;
pub mod membership;
mod peer_registry;
pub mod publish;
mod resolver;
pub mod seeds;

pub use gossip::discovery::{Discovery, MemberList, RingKnowledge};
pub use gossip::gaining::Gaining;
pub use gossip::newcomers::Newcomers;
pub use gossip::reports::MemberReports;
pub use gossip::rounds::{Round, Rounds};
pub use gossip::text::{GossipEntry, GossipFormat};
pub use membership::{Announcement, ClaimRefusal, Membership, Observed, OperatorDecision};
pub use peer_registry::PeerRegistry;
pub use publish::Consumers;
pub use resolver::Resolver;
pub use seeds::seed::Seed;
pub use seeds::source::{ProviderSettings, SeedProvider};
pub use seeds::{Provider, Variable};
