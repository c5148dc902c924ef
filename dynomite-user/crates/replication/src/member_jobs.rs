//! The state that the jobs of one node share when they change its range. `commands` starts these jobs; `bootstrap` and
//! `range_transfer` have their steps.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use dynomite_ring::Place;
use dynomite_state::JobKind;

use crate::credentials::Credentials;
use crate::environment::ClusterEnvironment;

/// The time between two calls to all members during a pause of writes.
pub(crate) const ROUND_PAUSE: Duration = Duration::from_millis(1);

pub struct MemberJobs {
    pub(crate) cluster: Arc<dyn ClusterEnvironment>,
    pub(crate) is_running: AtomicBool,
    /// Since when every possible source has been waiting to be filled as well, in the units of `Moment`; 0: no.
    pub(crate) all_wait_since: AtomicU64,
    pub(crate) credentials: Credentials,
}

impl MemberJobs {
    pub fn new(cluster: Arc<dyn ClusterEnvironment>) -> Arc<MemberJobs> {
        let (is_running, all_wait_since, credentials) = Default::default();
        Arc::new(MemberJobs { cluster, is_running, all_wait_since, credentials })
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        [JobKind::Fill, JobKind::Cleanup].into_iter().any(|kind| self.cluster.shared().jobs.is_cancelled(kind))
    }

    /// Returns a key that the datastore has from before it leaves its source until all members know that. If the node finds it at its
    /// start, it was stopped in this moment and has missed writes.
    pub(crate) fn unfinished(&self) -> String {
        MemberJobs::unfinished_at(&self.place())
    }

    pub(crate) fn unfinished_at(Place { datacenter, rack, token }: &Place) -> String {
        format!("dyn_o_mite:joining:{datacenter}:{rack}:{}", token.0)
    }

    pub(crate) fn place(&self) -> Place {
        Place::of(self.cluster.topology().own())
    }
}
