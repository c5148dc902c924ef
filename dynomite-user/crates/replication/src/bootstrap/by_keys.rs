//! Fills a datastore that cannot become the replica of another one. The node takes writes meanwhile, in the state RESUMING.

use dynomite_base::Stat;
use dynomite_ring::NodeState;
use dynomite_state::{JobKind, MissingData};

use super::informed::call_informed_members;
use crate::conversation::Conversation;
use crate::healing::absence::can_wait;
use crate::member_jobs::MemberJobs;
use crate::runner::{JobError, PERIOD};

impl MemberJobs {
    /// Copies a range that is divided among several nodes in every other rack: see `healing::rebuild`.
    pub(super) fn fill_by_keys(&self, own: &mut Conversation) -> Result<(), JobError> {
        let shared = self.cluster.shared();
        // A member that sends its writes to the previous owner would keep no hints for this node.
        call_informed_members(&*self.cluster)?;
        // A seed may have seemed to have the whole range.
        own.ask(&["REPLICAOF", "NO", "ONE"]).map_err(|error| format!("this node's datastore: {error}"))?;
        self.credentials.reset(own);
        tracing::info!("no node has the whole range of this one: its keys are copied one by one from another rack");
        shared.lack(MissingData::Keys);
        shared.node.set_state(NodeState::Resuming);
        shared.fetch_gained();
        // The healer shows its own progress.
        self.cluster.stats().sub(Stat::filling, 1);
        while shared.node.state() == NodeState::Resuming && !shared.node.is_leaving() {
            if self.is_cancelled() {
                shared.jobs.cancel_kind(JobKind::Compare);
                break;
            }
            self.cluster.sleep(PERIOD);
        }
        self.cluster.stats().bump(Stat::filling);
        if shared.lacks(MissingData::Keys) { Err(JobError::Stopped(shared.node.state())) } else { Ok(()) }
    }

    /// Lets memcached get the items that clients read: see `healing::warming`. Returns false if that was cancelled.
    pub(crate) fn warm(&self) -> bool {
        let (shared, time, started) =
            (self.cluster.shared(), self.cluster.member_settings().warm_time, self.cluster.now());
        tracing::info!("the datastore gets the items that clients read; other racks answer for {time:?}");
        shared.lack(MissingData::Keys);
        shared.node.set_state(NodeState::Resuming);
        // A miss is better than an error, so it is read as soon as no other rack can be.
        while self.cluster.elapsed(started) < time
            && !self.is_cancelled()
            && shared.node.state() == NodeState::Resuming
            && can_wait(&*self.cluster)
        {
            self.cluster
                .stats()
                .set(Stat::fill_percent, (self.cluster.elapsed(started).div_duration_f64(time) * 100.0) as u64);
            self.cluster
                .stats()
                .set(Stat::fill_seconds_left, time.saturating_sub(self.cluster.elapsed(started)).as_secs());
            self.cluster.sleep(PERIOD);
        }
        shared.has(MissingData::Keys);
        self.cluster.stats().set(Stat::fill_percent, 100);
        self.cluster.stats().bump(Stat::fills);
        tracing::info!("warming has ended after {:?}", self.cluster.elapsed(started));
        !self.is_cancelled()
    }
}
