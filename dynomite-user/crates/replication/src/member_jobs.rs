//! The state that the jobs of one node share when they change its range. `commands` starts these jobs; `join` and
//! `range_transfer` have their steps.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use dynomite_ring::Place;
use dynomite_state::JobKind;

use crate::environment::ClusterEnvironment;

/// The time between two calls to all members during a pause of writes.
pub(crate) const ROUND_PAUSE: Duration = Duration::from_millis(1);

pub struct MemberJobs {
    pub(crate) cluster: Arc<dyn ClusterEnvironment>,
    pub(crate) is_running: AtomicBool,
}

impl MemberJobs {
    pub fn new(cluster: Arc<dyn ClusterEnvironment>) -> Arc<MemberJobs> {
        Arc::new(MemberJobs { cluster, is_running: AtomicBool::new(false) })
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        [JobKind::Fill, JobKind::Cleanup].into_iter().any(|kind| self.cluster.shared().jobs.is_cancelled(kind))
    }

    pub(crate) fn place(&self) -> Place {
        Place::of(self.cluster.topology().own())
    }
}
