//! Fills a datastore that cannot become the replica of another one. The node takes writes meanwhile, in the state RESUMING.

use std::time::Instant;

use dynomite_base::stats::Stat;
use dynomite_replication::conversation::Conversation;
use dynomite_replication::healing::absence::can_wait;
use dynomite_ring::NodeState;
use dynomite_state::MissingData;
use dynomite_state::jobs::JobKind;

use super::{FillError, Filler, PERIOD};

impl Filler {
    /// Copies a range that is divided among several nodes in every other rack: see `healing::rebuild`.
    pub(super) fn fill_by_keys(&self, own: &mut Conversation) -> Result<(), FillError> {
        let control = &self.cluster.control;
        // A member that sends its writes to the previous owner would keep no hints for this node.
        self.cluster.call_informed_members()?;
        // A seed may have seemed to have the whole range.
        own.ask(&["REPLICAOF", "NO", "ONE"]).map_err(|error| format!("this node's datastore: {error}"))?;
        self.credentials.reset(own);
        tracing::info!("no node has the whole range of this one: its keys are copied one by one from another rack");
        control.replication.lack(MissingData::Keys);
        control.node.set_state(NodeState::Resuming);
        control.replication.fetch_gained();
        // The healer shows its own progress.
        self.stats.sub(Stat::filling, 1);
        while control.node.state() == NodeState::Resuming && !control.node.is_leaving() {
            if self.is_cancelled() {
                control.replication.jobs.cancel_kind(JobKind::Compare);
                break;
            }
            std::thread::sleep(PERIOD);
        }
        self.stats.bump(Stat::filling);
        if control.replication.lacks(MissingData::Keys) {
            Err(FillError::Stopped(control.node.state()))
        } else {
            Ok(())
        }
    }

    /// Lets memcached get the items that clients read: see `healing::warming`. Returns false if that was cancelled.
    pub(super) fn warm(&self) -> bool {
        let (control, time, started) = (&self.cluster.control, self.cluster.config.warm_time, Instant::now());
        tracing::info!("the datastore gets the items that clients read; other racks answer for {time:?}");
        control.replication.lack(MissingData::Keys);
        control.node.set_state(NodeState::Resuming);
        // A miss is better than an error, so it is read as soon as no other rack can be.
        while started.elapsed() < time
            && !self.is_cancelled()
            && control.node.state() == NodeState::Resuming
            && can_wait(&*self.cluster)
        {
            self.stats.set(Stat::fill_percent, (started.elapsed().div_duration_f64(time) * 100.0) as u64);
            self.stats.set(Stat::fill_seconds_left, time.saturating_sub(started.elapsed()).as_secs());
            std::thread::sleep(PERIOD);
        }
        control.replication.has(MissingData::Keys);
        self.stats.set(Stat::fill_percent, 100);
        self.stats.bump(Stat::fills);
        tracing::info!("warming has ended after {:?}", started.elapsed());
        !self.is_cancelled()
    }
}
