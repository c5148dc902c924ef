//! Replication by log. One replica executes a write and appends its effects to a log; the other replicas apply the log.
//! Pure: the caller passes time, messages and the datastore's replies to a `Writer`, and performs its `Output`.
//! `docs/internals/log.md` explains the rules.
//!
//! A *key* is a name that includes its database (`Database::name`), except within requests and commands.
//!
//! In reading order:
//!
//! | module | job |
//! |---|---|
//! | `position`, `entry`, `effect`, `store` | the log in memory |
//! | `call`, `router`, `executed`, `cached_reads` | a client's requests, the replica that executes them, and their repetitions |
//! | `waiters`, `watches`, `census` | blocking commands, WATCH and WAIT |
//! | `replica`, `batch`, `scan`, `marker`, `recorder` | the transactions on this node's datastore |
//! | `merge`, `dirty`, `stale` | concurrent writes, and keys that need a copy |
//! | `reduced`, `key_table` | what remains of the entries that an absent replica lacks |
//! | `clocks`, `stamps` | the time that orders concurrent writes |
//! | `history`, `identity`, `phase`, `key_counts`, `loss` | whose data count, and what a datastore is good for |
//! | `election` | the leader of a datacenter, and its decisions |
//! | `fault`, `health`, `status`, `observation` | what keeps a replica from serving, and what operators see |
//! | `shard`, `members`, `view`, `context`, `writer` | the replicas of one shard, and all shards of a node |
//! | `message`, `outbox`, `peers`, `record`, `encoding`, `version` | the wire and the disk |

mod batch;
mod cached_reads;
pub mod call;
mod census;
mod clocks;
mod context;
mod dirty;
mod effect;
mod election;
mod encoding;
mod entry;
mod executed;
mod fault;
mod health;
mod history;
mod identity;
mod key_counts;
mod key_table;
mod loss;
mod marker;
mod members;
pub mod memcached;
mod merge;
pub mod message;
mod observation;
pub mod outbox;
mod peers;
mod phase;
mod portion;
mod position;
pub mod record;
mod recorder;
mod reduced;
mod replica;
mod request;
mod router;
pub mod rules;
mod scan;
mod settings;
mod shard;
mod stale;
mod stamps;
mod status;
mod stopwatch;
mod store;
mod version;
mod view;
mod waiters;
mod watches;
mod writer;

pub use batch::Frames;
pub use clocks::DIFFERENCE_MAX as CLOCK_DIFFERENCE_MAX;
pub use effect::{FUNCTIONS, Value};
pub use fault::NodeFacts;
pub use loss::Loss;
#[cfg(feature = "testing")]
pub use marker::may_have_wrong_keys;
pub use marker::{ONLY_FIRST_DATABASE, first_marker};
pub use members::Ring;
pub use observation::{CallEnd, Observation};
pub use position::{NodeId, Vector};
pub use record::FilePiece;
pub use recorder::bare_libraries;
pub use replica::{Left, Remainder, WRITTEN_LATER};
pub use request::needs_leader;
pub use settings::{Limits, Settings};
pub use status::{Counts, Impairment, PeerLag, Status};
pub use version::Version;
pub use writer::{EndTimer, EndsLog, FileChange, Output, Writer};
