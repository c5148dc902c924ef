//! Deletes keys that the datastore has but this node does not own: the rest of a copy, or what another node of the rack owns now.
//! Owns: which keys may go. A key stays until its owner is there with the data.

use std::collections::BTreeSet;
use std::time::Duration;

use dynomite_base::Stat;
use dynomite_protocol::Database;
use dynomite_ring::{Node, NodeState, PeerId, Topology};
use dynomite_state::{JobKind, LinkDirection};

use crate::conversation::Conversation;
use crate::member_jobs::MemberJobs;

/// Keys that are looked at before clients of the datastore have their turn again, and for how long.
const STEP: &str = "500";
const HOLD_PAUSE: Duration = Duration::from_millis(100);
const STEP_PAUSE: Duration = Duration::from_millis(2);

impl MemberJobs {
    /// Returns true if all keys were looked at.
    pub(crate) fn report_clean_up(&self) -> bool {
        let done = self.clean_up_now();
        match &done {
            Ok(deleted) => tracing::info!("{deleted} keys that other nodes of this rack own were deleted"),
            Err(why) => {
                tracing::warn!("the keys of other nodes are not all deleted: {why}; see dynomite admin cleanup");
            }
        }
        done.is_ok()
    }

    /// Looks at all keys once. Returns how many were deleted.
    fn clean_up_now(&self) -> Result<u64, String> {
        let mut own = self.cluster.datastore().map_err(|error| error.to_string())?;
        // A new owner of an earlier release has not copied the keys of other databases.
        let is_served = self.cluster.shared().mode.has_log() || self.cluster.topology().has_one_copy();
        let used = own.used_databases().map_err(|error| error.to_string())?;
        let mut served = used.into_iter().filter(|database| is_served || database.is_first());
        served.try_fold(0, |deleted, database| Ok(deleted + self.clean_up_in(database, &mut own)?))
    }

    fn clean_up_in(&self, database: Database, own: &mut Conversation) -> Result<u64, String> {
        let (mut cursor, mut deleted) = (b"0".to_vec(), 0);
        let (all, mut seen) = (own.within(database, |own| Ok(own.key_count())).ok().flatten().unwrap_or(0), 0);
        loop {
            if self.is_cancelled() {
                return Err("the job was cancelled".to_owned());
            }
            if self.cluster.shared().node.is_draining() || self.cluster.shared().node.state() != NodeState::Normal {
                return Err("the node's state is not NORMAL any more".to_owned());
            }
            let (next, keys) = own.scan_in(database, &cursor, STEP).map_err(|error| error.to_string())?;
            if self.cluster.shared().fence.has_transfer() || !self.cluster.shared().fence.knows_ring() {
                return Err("keys are being moved between nodes, or the ring is not known yet".to_owned());
            }
            self.check_agreement()?;
            seen += keys.len() as u64;
            self.cluster.shared().jobs.set_percent(JobKind::Cleanup, seen * 100 / all.max(1));
            let topology = self.cluster.topology();
            // Until the log has deleted its keys, other replicas may need them.
            if self.cluster.shared().mode.handover().holds_shards {
                (cursor, seen) = (b"0".to_vec(), 0);
                self.cluster.sleep(HOLD_PAUSE);
                continue;
            }
            let others = self.neighbours_in(&[NodeState::Normal], &topology);
            let foreign: Vec<&[u8]> =
                keys.iter().map(Vec::as_slice).filter(|key| self.is_of(key, &topology, &others)).collect();
            if !foreign.is_empty() {
                deleted += self.delete(own, &foreign)?;
            }
            if next == b"0" {
                return Ok(deleted);
            }
            cursor = next;
            self.cluster.sleep(STEP_PAUSE);
        }
    }

    /// Returns an error while this node and a member disagree. It may then be wrong about the owners of keys.
    pub(super) fn check_agreement(&self) -> Result<(), String> {
        let is_excluded = self.cluster.shared().fence.is_excluded();
        let mut refusals = self.cluster.verifier().refusals(self.cluster.now()).into_iter();
        match refusals.find(|refusal| is_excluded || refusal.direction == LinkDirection::Outgoing) {
            Some(refusal) => Err(format!("a link is refused, so no key is deleted: {}", refusal.mismatch)),
            None => Ok(()),
        }
    }

    /// The nodes of a new rack are filled together, and a key stays until its owner is complete.
    pub(crate) fn await_neighbours(&self) {
        let filling = [NodeState::Joining, NodeState::WritesOnly, NodeState::Resuming];
        let goes_on = || !self.is_cancelled() && !self.cluster.shared().node.is_draining();
        while goes_on() && !self.neighbours_in(&filling, &self.cluster.topology()).is_empty() {
            self.cluster.sleep(HOLD_PAUSE);
        }
    }

    /// Returns the other nodes of this rack that are up, and in one of these states.
    fn neighbours_in(&self, states: &[NodeState], topology: &Topology) -> BTreeSet<PeerId> {
        let fits =
            |node: &Node| self.cluster.status(node).is_some_and(|peer| peer.is_up() && states.contains(&peer.state()));
        topology.own_rack().filter(|peer| *peer != PeerId::SELF && topology.node(*peer).is_some_and(fits)).collect()
    }

    /// Returns true if one of `others` owns the key in this rack.
    fn is_of(&self, key: &[u8], topology: &Topology, others: &BTreeSet<PeerId>) -> bool {
        let token = self.cluster.token(key);
        let rack = topology.own_datacenter().racks_from_nearest().find(|rack| rack.name == topology.own().rack);
        rack.and_then(|rack| rack.continuum.owner(token)).is_some_and(|owner| others.contains(&owner))
    }

    fn delete(&self, own: &mut Conversation, keys: &[&[u8]]) -> Result<u64, String> {
        let deleted = own.unlink(keys).map_err(|error| error.to_string())?;
        self.cluster.stats().add(Stat::foreign_keys_deleted, deleted);
        Ok(deleted)
    }
}
