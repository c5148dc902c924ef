//! Decides whether a node replicates by log or in the plain way, and takes it from one mode to the other. `state::Mode` holds the
//! result. The code blocks, and gets its connections, files and time from a `ModeEnvironment`, so `cargo xtask sim --modes` runs
//! the same code as the daemon.
//!
//! In reading order:
//!
//! | module | job |
//! |---|---|
//! | `start` | decides from the configuration whether the node must choose at all |
//! | `follower` | the thread that takes all further steps, and starts the writer |
//! | `members`, `datastore`, `memcached` | find out how the other members replicate, and what the datastore has |
//! | `choice` | chooses at the start, and watches for a reason to leave the log |
//! | `switch`, `comparison` | change a plain node to the log |
//! | `rejoin` | takes a node that has become plain alone back to the choice |
//! | `node` | the node as the writer sees it |
//! | `plain` | hands the node over to plain replication |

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

pub use choice::{has_common_log, on_next_ring};
pub use comparison::Comparisons;
pub use environment::{ModeEnvironment, Note, WriterThread};
pub use follower::Follower;
pub use node::NodeOfLog;
pub use start::{Configured, Start};
pub use view::{LogView, id_of};
