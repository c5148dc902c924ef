//! Fills a datastore that cannot become the replica of another one. The node takes writes meanwhile, in the state RESUMING.

use std::io;

use dynomite_base::Stat;
use dynomite_protocol::resp::dump::Format;
use dynomite_protocol::resp::info_fields::{keyspace, value_of};
use dynomite_ring::NodeState;
use dynomite_state::{JobKind, MissingData};

use super::Replication;
use super::informed::call_informed_members;
use super::snapshot::FillSource;
use crate::conversation::Conversation;
use crate::healing::absence::can_wait;
use crate::healing::required_commands::is_denial;
use crate::member_jobs::MemberJobs;
use crate::runner::{JobError, PERIOD};

/// Returns why the datastore must not replicate the source. It would delete all its keys before it reads the snapshot.
/// `has_choice`: the node can copy single keys instead.
pub(super) fn snapshot_obstacle(
    own: &mut Conversation,
    source: &mut FillSource,
    has_choice: bool,
) -> io::Result<Option<&'static str>> {
    let (info, theirs) = (own.ask(&["INFO"])?, source.node.ask(&["INFO", "server"])?);
    if Format::of_info(&theirs).is_some_and(|theirs| Format::of_info(&info).is_none_or(|own| !own.reads(theirs))) {
        return Ok(Some("the datastore cannot read a snapshot of the source's version"));
    }
    // Even patch releases may encode a listpack differently, and only single keys are converted.
    let differs = |name| value_of(&info, name) != value_of(&theirs, name);
    if has_choice && ["redis_version", "valkey_version"].into_iter().any(differs) {
        return Ok(Some("the datastore has another version than the source"));
    }
    // A replica has its source's databases.
    if Replication::parse(&info).is_replica {
        return Ok(None);
    }
    if keyspace(&info).any(|(number, _)| own.databases().of_datastore(number).is_none()) {
        return Ok(Some("the datastore has keys in a database that this node does not serve"));
    }
    let reply = own.send(&["REPLICAOF", "NO", "ONE"]).and_then(|()| own.receive_frame())?;
    Ok(is_denial(&reply).then_some("the datastore denies REPLICAOF"))
}

impl MemberJobs {
    /// Copies the range as a rebuild does: see `healing::rebuild`.
    pub(super) fn fill_by_keys(&self, own: &mut Conversation, why: &str) -> Result<(), JobError> {
        let shared = self.cluster.shared();
        // A member that sends its writes to the previous owner would keep no hints for this node.
        call_informed_members(&*self.cluster)?;
        // A seed may have seemed to have the whole range.
        let mut ask = |words: &[&str]| own.ask(words).map_err(|error| format!("this node's datastore: {error}"));
        if Replication::parse(&ask(&["INFO", "replication"])?).is_replica {
            ask(&["REPLICAOF", "NO", "ONE"])?;
        }
        self.credentials.reset(own);
        tracing::info!("{why}: the keys are copied one by one from another rack");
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
