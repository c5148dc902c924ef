//! The state of a writer, for operators.

use std::time::Duration;

use crate::position::NodeId;

/// Totals since the start of the process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub batches: u64,
    pub entries_made: u64,
    pub entries_received: u64,
    /// Effects that came after a concurrent effect on their key.
    pub conflicts: u64,
    pub images_logged: u64,
    pub keys_copied: u64,
    /// Effects and images that the datastore has refused.
    pub effects_failed: u64,
    pub terms_won: u64,
    pub decisions_void: u64,
    pub calls_forwarded: u64,
    pub calls_failed: u64,
    /// Entries that were dropped at the size limit, although a replica lacks them.
    pub entries_overflowed: u64,
    pub rebuilds: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerLag {
    pub id: NodeId,
    pub is_reachable: bool,
    /// The entries of this node's log that the peer had not applied at its last report, and the age of the oldest one.
    pub entries: u64,
    pub age: Duration,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// Why this node's datastore must not be read. `None`: it may.
    pub obstacle: Option<String>,
    pub leader: Option<NodeId>,
    pub term: u64,
    /// Without a leader: the replicas of this datacenter that an election needs and cannot reach.
    pub awaited: Vec<NodeId>,
    pub bytes: usize,
    pub is_full: bool,
    /// The datastore has keys that are not from the log, and the writer leaves it alone.
    pub has_foreign_keys: bool,
    /// Entries in the log that the datastore does not have yet.
    pub unapplied: u64,
    pub keys_in_doubt: usize,
    pub peers: Vec<PeerLag>,
    pub counts: Counts,
}
