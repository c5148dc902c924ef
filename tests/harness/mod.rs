//! Shared by the end-to-end tests and benchmarks: nodes, datastores, clients, network namespaces.
//! Everything started here listens on its own loopback addresses. It ends when its value is dropped, or with the test
//! process.

pub mod address;
pub mod boot;
pub mod client;
pub mod cluster;
pub mod datastore;
mod edges;
pub mod exposition;
pub mod fake;
pub mod gossip;
pub mod init_cluster;
pub mod memcache;
pub mod need;
pub mod netns;
pub mod node;
pub mod order;
pub mod peer;
pub mod preconditions;
pub mod process;
pub mod random;
pub mod resp;
pub mod samples;
pub mod seeds;
pub mod site;
pub mod stateful;
pub mod until;

pub use dynomite_tls::testing as certificates;

pub use address::Host;
pub use client::Client;
pub use cluster::{Cluster, Shape};
pub use datastore::{Datastore, Kind};
pub use fake::{Answer, Fake};
pub use need::need;
pub use netns::{Lan, Netns};
pub use node::{Node, NodeOptions};
pub use random::Random;
pub use resp::Value;
pub use until::{SetOnDrop, TIMEOUT, until};
