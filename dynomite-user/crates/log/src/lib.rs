//! Replication by log. One replica executes a write and appends its effects to a log; the other replicas apply the log.
//! Pure: the caller passes time, messages and the datastore's replies to a `Writer`, and performs its `Output`.
//! `docs/internals/log.md` explains the rules.
//!
//! A *key* is a name that includes its database (`Database::name`), except within requests and commands.
//!
//! Each module uses only those above it, which `cargo xtask tidy` checks.
//!
//! | module | job |
//! |---|---|
//! | `base` | containers, encodings, and the hooks of the simulation |
//! | `model` | positions, entries with their effects, calls, markers and settings |
//! | `merge` | the conflict rules, also for entries that are reduced to their keys |
//! | `transport` | messages, links, requests to peers, and the view of the other nodes |
//! | `storage` | the log in memory and in files |
//! | `datastore` | batches; `redis` has scripts, waiters and watches, and `memcached` the driver for meta commands |
//! | `context` | the state that a shard's router and replica share, and their output |
//! | `consensus` | the leader of a datacenter, and its decisions |
//! | `state` | what a replica's datastore has, and whose data count |
//! | `repair` | the keys that may differ, and which value survives |
//! | `replica` | connects those parts, and runs the batches on this node's datastore |
//! | `router` | takes a call to the replica that must execute it |
//! | `writer` | all shards of a node |
//!
//! The *core* knows no datastore: to consensus, the records, the messages and the repair queue, an effect is a key, a kind and
//! opaque bytes. The rest writes its commands in RESP, and `datastore::memcached::operation` lists those that it needs.

mod base;
mod consensus;
mod context;
mod datastore;
mod merge;
mod model;
mod repair;
mod replica;
mod router;
mod state;
mod storage;
mod transport;
mod writer;

pub use base::chain::Chain;
pub use base::{coverage, rules};
pub use consensus::speculation::OpenBatches;
pub use context::observation::{CallEnd, Observation};
pub use context::status::{CheckpointStatus, Counts, Impairment, Inflow, Obstacle, PeerLag, Status};
pub use datastore::batch::Frames;
pub use datastore::memcached;
pub use datastore::redis::recorder::bare_libraries;
pub use datastore::redis::waiters::{is_pop, sources};
pub use datastore::request::{is_costly, needs_leader};
pub use model::clocks::{Alarms, DIFFERENCE_MAX as CLOCK_DIFFERENCE_MAX};
pub use model::effect::{FUNCTIONS, Value};
pub use model::fault::NodeFacts;
pub use model::loss::Loss;
#[cfg(feature = "testing")]
pub use model::marker::Marker;
pub use model::marker::{ONLY_FIRST_DATABASE, first_marker};
pub use model::members::Ring;
pub use model::position::{NodeId, Vector};
pub use model::settings::{Limits, Settings};
pub use model::version::Version;
pub use model::{call, checkpoint};
pub use replica::{COSTLY_SHARERS_MAX, Left, REPLY_BYTES, Remainder, WRITTEN_LATER, limit_by_size};
pub use storage::record;
pub use storage::record::FilePiece;
pub use transport::{message, outbox};
pub use writer::{EndTimer, EndsLog, FileChange, Output, Writer};
