//! Decides whether a node replicates by log or in the plain way, and changes a plain cluster to the log. `state::Mode` holds the
//! result. The code blocks, and gets its connections, files and time from a `ModeEnvironment`, so `cargo xtask sim --modes` runs
//! the same code as the daemon.
//!
//! A log is *provisional* until all members have had it together. It may have begun only because its nodes were empty, or in a
//! change that some member has missed, so it yields to any plain member. After that it is the *cluster's log*, and never ends.
//!
//! In reading order:
//!
//! | module | job |
//! |---|---|
//! | `start` | decides from the configuration whether the node must choose at all |
//! | `follower` | the thread that takes all further steps, and starts the writer |
//! | `members`, `datastore`, `memcached` | find out how the other members replicate, and what the datastore has |
//! | `choice` | chooses at the start, and follows the members while the node has the log |
//! | `switch`, `comparison` | change a plain node to the log |
//! | `rejoin` | takes a plain node that meets the cluster's log back to the choice, or stops it |
//! | `node` | the node as the writer sees it |
//! | `plain` | hands the node over to plain replication, at its start or from a provisional log |

mod choice;
mod comparison;
mod datastore;
mod environment;
mod follower;
mod members;
mod memcached;
mod node;
mod plain;
mod rejoin;
mod start;
mod switch;
mod view;

pub use choice::has_common_log;
pub use comparison::Comparisons;
pub use datastore::has_clusters_log;
pub use environment::{ModeEnvironment, Note, WriterThread};
pub use follower::Follower;
pub use memcached::delete_own_items;
pub use node::NodeOfLog;
pub use rejoin::must_have_log;
pub use start::{Configured, Start};
pub use view::{LogView, id_of};
