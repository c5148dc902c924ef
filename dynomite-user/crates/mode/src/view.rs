//! The names of the log's nodes, and the state of the writer as other threads see it.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

use dynomite_base::lock;
use dynomite_log::{NodeId, Status};
use dynomite_ring::Node;
use sha2::{Digest as _, Sha256};

/// All clones show the same writer.
#[derive(Clone, Default)]
pub struct LogView {
    pub status: Arc<Mutex<Status>>,
    /// The members of the writer's ring.
    pub nodes: Arc<Mutex<BTreeMap<NodeId, Node>>>,
    /// The datastore's foreign keys are on their way to the cluster: see `WriterThread::merge_own_keys`.
    pub merges_keys: Arc<AtomicBool>,
}

impl LogView {
    /// Returns true for a replica that the writer does not hear.
    pub(crate) fn misses(&self, node: &Node) -> bool {
        lock(&self.status).peers.iter().any(|peer| peer.id == id_of(node) && !peer.is_reachable)
    }
}

/// Returns a hash of the node's datacenter, rack and lowest token.
pub fn id_of(node: &Node) -> NodeId {
    let token = node.tokens.iter().min().map_or(0, |token| token.0);
    let digest = Sha256::digest(format!("{}\n{}\n{token}", node.datacenter, node.rack));
    NodeId(digest.iter().take(8).fold(0, |id, byte| id << 8 | u64::from(*byte)))
}
