//! Replication by log. One replica executes a write and appends its effects to a log; the other replicas apply the log.
//! Pure: the caller passes time, messages and the datastore's replies to a `Writer`, and performs its `Output`.
//! `docs/internals/log.md` explains the rules.
//!
//! In reading order:
//!
//! | module | job |
//! |---|---|
//! | `position`, `entry`, `effect`, `store` | the log in memory |
//! | `call`, `router` | a client's requests, and the replica that executes them |
//! | `replica`, `batch`, `recorder` | the transactions on this node's datastore |
//! | `merge`, `doubts` | concurrent writes, and keys that need a copy |
//! | `election` | the leader of a datacenter, and its decisions |
//! | `message`, `peers`, `record` | the wire and the disk |

mod batch;
pub mod call;
mod context;
mod doubts;
mod effect;
mod election;
mod entry;
mod marker;
mod members;
mod merge;
pub mod message;
mod peers;
mod position;
pub mod record;
mod recorder;
mod replica;
mod router;
pub mod rules;
mod status;
mod store;
mod watches;
mod writer;

pub use context::{Output, Settings};
pub use effect::{FUNCTIONS, Value};
pub use marker::first_marker;
pub use members::{Member, Members};
pub use position::{NodeId, Vector};
pub use recorder::bare_libraries;
pub use replica::{Left, Remainder};
pub use status::{Counts, PeerLag, Status};
pub use writer::Writer;
