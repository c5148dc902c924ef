//! Fills the datastore of a node that joins a plain cluster with several racks. The node takes writes, and copies its range as a
//! rebuild does (`healing::rebuild`). A second rack first offers to enter the log, which then makes the copy.

mod informed;

use std::io;
use std::time::Duration;

use dynomite_base::Stat;
use dynomite_protocol::resp::info_fields::keys_in;
use dynomite_ring::{Node, NodeState, PeerId, Place};
use dynomite_state::identity::address_of;
use dynomite_state::{JobKind, JobPhase, MissingData, Phase, Replicates};

use crate::commands::CleanupScope;
use crate::conversation::Conversation;
use crate::environment::Environment;
use crate::healing::absence::can_wait;
use crate::healing::pass::other_racks;
use crate::member_jobs::MemberJobs;
use crate::runner::{Attempts, PERIOD};
use informed::call_informed_members;

/// A ring that has not changed for so long has all nodes that were started together.
const RING_SETTLED: Duration = Duration::from_secs(2);
/// A second rack waits so long for the log while all members are up.
const LOG_TIMEOUT: Duration = Duration::from_secs(15);
/// If all replicas join for so long, the one with the most keys gives up its join.
const ALL_JOIN_MAX: Duration = Duration::from_secs(2);

/// Returns the key that a datastore has until its join is complete. A node that finds it at its start joins again.
pub(crate) fn marker_of(Place { datacenter, rack, token }: &Place) -> String {
    format!("dyn_o_mite:joining:{datacenter}:{rack}:{}", token.0)
}

/// Returns true if the datastore follows another one. Its join is then incomplete.
pub(crate) fn is_replica(datastore: &mut Conversation) -> io::Result<bool> {
    Ok(dynomite_stored::join::is_interrupted(&datastore.ask(&["INFO", "replication"])?))
}

impl MemberJobs {
    /// Returns true if the datastore was filled.
    pub(crate) fn join(&self) -> bool {
        let (shared, started) = (self.cluster.shared(), self.cluster.now());
        shared.node.change_state(NodeState::Standby, NodeState::Joining);
        let before = shared.node.state();
        if before != NodeState::Joining
            && let Err(why) = self.begin_copy()
        {
            self.cluster.stats().bump(Stat::fill_failures);
            tracing::warn!("the datastore is not filled, and the node stays as it is: {why}");
            return false;
        }
        let has_begun = before != NodeState::Joining || self.joins_by_log() || self.begin_copy_when_possible();
        if !has_begun || !self.await_copy(before.is_complete()) {
            self.give_up();
            return false;
        }
        self.cluster.stats().bump(Stat::fills);
        self.cluster.stats().set(Stat::fill_percent, 100);
        let time = self.cluster.elapsed(started);
        tracing::info!("the datastore is filled, and this node is in the state NORMAL, after {time:?}");
        // A node of this rack may have come during the copy.
        if !shared.mode.has_log() && self.cluster.topology().own_rack().count() > 1 {
            self.await_neighbours();
            // The racks from which these keys were just copied still have them.
            self.report_clean_up(CleanupScope::All);
        }
        true
    }

    fn stays(&self, state: NodeState) -> bool {
        let node = &self.cluster.shared().node;
        node.state() == state && !node.is_draining() && !self.is_cancelled()
    }

    /// Lets a cluster with one complete rack change to the log. Returns true when the log has copied the range.
    fn joins_by_log(&self) -> bool {
        let (mode, verifier, mut since) = (&self.cluster.shared().mode, self.cluster.verifier(), self.cluster.now());
        let is_always_plain = |node: &Node| {
            let replicates = verifier.replicates_at(&address_of(node));
            self.cluster.peer(node).has_links && matches!(replicates, None | Some(Replicates::Plain))
        };
        let mut suited_at = since;
        let mut is_possible = || {
            let topology = self.cluster.topology();
            let status = |peer| self.cluster.status(topology.node(peer).filter(|_| peer != PeerId::SELF)?);
            let is_down = |peer| status(peer).is_some_and(|status| !status.has_links());
            if self.cluster.gets_first_replicas(&topology) && topology.nodes().any(|(peer, _)| is_down(peer)) {
                since = self.cluster.now();
            }
            // The file may name further new nodes that have not started yet.
            let may_be_new =
                |peer| is_down(peer) || status(peer).is_none_or(|status| status.state() == NodeState::Joining);
            if self.cluster.gets_first_replicas(&topology) || topology.has_one_copy_without(may_be_new) {
                suited_at = self.cluster.now();
            }
            // The state of a node that starts is unknown for a moment.
            self.cluster.elapsed(since) < LOG_TIMEOUT
                && self.cluster.elapsed(suited_at) < RING_SETTLED
                && !topology.nodes().skip(1).any(|(_, node)| is_always_plain(node))
        };
        if !self.cluster.member_settings().may_have_log || !matches!(self.look_at_datastore(), Ok((false, true, _))) {
            return false;
        }
        let logs = mode.logs();
        mode.set_newcomer(true);
        while self.stays(NodeState::Joining) && (mode.phase() != Phase::Plain || mode.logs() == logs && is_possible()) {
            self.cluster.sleep(PERIOD / 10);
        }
        mode.set_newcomer(false);
        mode.logs() != logs && self.cluster.shared().node.state() != NodeState::Joining
    }

    /// Returns false if an operator has ended the join.
    fn begin_copy_when_possible(&self) -> bool {
        let (mut attempts, mut epoch, mut since) = (Attempts::default(), None, self.cluster.now());
        while self.stays(NodeState::Joining) {
            let present = Some(self.cluster.topology().epoch());
            if std::mem::replace(&mut epoch, present) != present {
                since = self.cluster.now();
            }
            if self.cluster.elapsed(since) < RING_SETTLED {
                self.cluster.sleep(PERIOD);
                continue;
            }
            let Err(why) = self.begin_copy() else { return true };
            self.cluster.stats().bump(Stat::fill_failures);
            if self.is_best_of_joining() {
                self.keep_data();
            } else if attempts.is_news(&why) {
                tracing::warn!("the datastore is not filled yet: {why}; retrying");
            }
            attempts.back_off(&*self.cluster, JobKind::Fill, 1.0);
        }
        false
    }

    fn begin_copy(&self) -> Result<(), String> {
        let (shared, topology) = (self.cluster.shared(), self.cluster.topology());
        // A member that sends its writes to the previous owner would keep no hints for this node.
        call_informed_members(&*self.cluster)?;
        let is_source = |peer: &PeerId| {
            let view = topology.node(*peer).map_or_default(|node| self.cluster.peer(node));
            view.is_up && view.is_normal && (!view.is_c || topology.is_near(*peer))
        };
        if !other_racks(&topology).iter().any(|nodes| nodes.iter().all(is_source)) {
            return Err("no replica can be the source: each is down, not NORMAL, or C Dynomite in another datacenter"
                .to_owned());
        }
        let mark = |mut own: Conversation| {
            if is_replica(&mut own)? {
                own.ask(&dynomite_stored::join::STOP_FOLLOWING)?;
            }
            own.ask(&["SET", &marker_of(&self.place()), "1"])
        };
        self.cluster.datastore().and_then(mark).map_err(|error| format!("this node's datastore: {error}"))?;
        tracing::info!("the keys are copied from another rack");
        shared.lack(MissingData::Keys);
        shared.node.set_state(NodeState::Resuming);
        // A member that has not learned this state may still write other databases than the first, which have no hints.
        let _ = call_informed_members(&*self.cluster);
        shared.fetch_gained();
        Ok(())
    }

    /// Returns true when the datastore has its range.
    fn await_copy(&self, was_read: bool) -> bool {
        let (shared, mut had_source_at) = (self.cluster.shared(), self.cluster.now());
        while self.stays(NodeState::Resuming) {
            if !was_read || !self.is_best_of_joining() {
                had_source_at = self.cluster.now();
            } else if self.cluster.elapsed(had_source_at) > ALL_JOIN_MAX {
                self.keep_data();
            }
            self.cluster.sleep(PERIOD / 4);
        }
        // The healer's job fails if it leaves a key out.
        let mut since_join = shared.jobs.all().into_iter().rev().take_while(|job| job.kind != JobKind::Fill);
        let has_failed = since_join.any(|job| job.phase == JobPhase::Failed);
        shared.node.state().is_complete() && !shared.lacks(MissingData::Keys) && !has_failed
    }

    /// Returns true if all other replicas wait for a source too, and this datastore has the most keys.
    fn is_best_of_joining(&self) -> bool {
        let (environment, topology): (&dyn Environment, _) = (&*self.cluster, self.cluster.topology());
        let peers = other_racks(&topology).into_iter().flatten();
        let replicas: Vec<(PeerId, &Node)> = peers.filter_map(|peer| Some((peer, topology.node(peer)?))).collect();
        let rank = |called: io::Result<Conversation>, node: &Node| {
            Some((keys_in(&called.ok()?.ask(&["INFO", "keyspace"]).ok()?), marker_of(&Place::of(node))))
        };
        replicas.iter().map(|(_, node)| environment.peer(node)).all(|view| view.is_up && !view.is_normal)
            && rank(environment.datastore(), topology.own()).filter(|(keys, _)| *keys > 0).is_some_and(|own| {
                replicas
                    .iter()
                    .all(|(peer, node)| rank(environment.node(*peer, node), node).is_some_and(|one| one < own))
            })
    }

    fn keep_data(&self) {
        tracing::warn!("all replicas are to be filled at the same time: this one keeps its data");
        self.cluster.shared().node.set_state(NodeState::Normal);
    }

    fn give_up(&self) {
        let shared = self.cluster.shared();
        // The next start goes on with the join.
        if shared.node.is_draining() {
            return;
        }
        shared.jobs.cancel_kind(JobKind::Compare);
        for state in [NodeState::Joining, NodeState::Resuming] {
            shared.node.change_state(state, NodeState::Standby);
        }
        shared.has(MissingData::Keys);
        let _ = self.cluster.datastore().and_then(|mut own| own.ask(&["DEL", &marker_of(&self.place())]));
        tracing::warn!("the join has ended in the state {}: this node may miss data", shared.node.state());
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
