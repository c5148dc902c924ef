//! This node's knowledge of the other nodes that the workers and the stats port read.

use std::sync::{Arc, Mutex};

use dynomite_base::lock;

use crate::ClusterView;
use crate::generations::Generations;
use crate::identity::Verifier;
use crate::peer_filter::PeerFilter;

#[derive(Default)]
pub struct MemberState {
    pub verifier: Arc<Verifier>,
    pub generations: Generations,
    pub peer_filter: PeerFilter,
    cluster: Mutex<Arc<ClusterView>>,
}

impl MemberState {
    /// The data of `/cluster_describe`.
    pub fn cluster(&self) -> Arc<ClusterView> {
        lock(&self.cluster).clone()
    }

    pub fn set_cluster(&self, view: ClusterView) {
        *lock(&self.cluster) = Arc::new(view);
    }
}
