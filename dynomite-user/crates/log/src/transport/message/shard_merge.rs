//! The message of `writer::shard_merge`.

use serde::{Deserialize, Serialize};

use crate::model::position::Vector;

/// How far the sender is with a merge of shards. It is sent when it changes, and takes no relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MergeNotice {
    /// A random number that identifies the attempt.
    pub attempt: u64,
    /// The fingerprint of the sender's ring, and the id of the merged shard.
    pub ring: u64,
    pub shard: u64,
    pub step: MergeStep,
    /// From `MergeStep::Level` on: the id of each part, with its entries.
    pub parts: Vec<(u64, Vector)>,
}

/// A node that is no owner goes from `Quiet` to `Ready`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MergeStep {
    Aborted,
    /// New calls of the node's workers wait.
    Holding,
    /// Their earlier calls have ended. An owner also speaks for the linked nodes that are no owners.
    Quiet,
    /// The datastore has a sealed marker for each part, and one for the merged shard that does not count yet.
    Level,
    /// The owner has ended the logs of the parts.
    Closed,
    /// The owner deletes the markers of the parts, and starts the replica of the merged shard.
    Merged,
    Ready,
}
