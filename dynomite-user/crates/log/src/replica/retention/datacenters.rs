//! Finds the entries that a store keeps for other datacenters. Without them, the two sides of a partition could not merge all
//! their writes, and one side's quorum writes would be lost. So only `Limits::room` limits their files, and writes fail there.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::rules::Rule;
use crate::model::position::{NodeId, Vector};
use crate::replica::Replica;
use crate::transport::view::View;

/// For each replica of another datacenter, its synced entries when this datastore last had all of its entries. No entry that it makes later is
/// concurrent with those.
#[derive(Clone, Default)]
pub struct Levels(BTreeMap<NodeId, Vector>);

impl Replica {
    /// Returns the position from which another datacenter may need the files. Half of its replicas speak for it, because each of
    /// its majorities has one of them.
    pub fn remote_floor(&mut self, view: &View) -> Option<Vector> {
        let has_others = self.state.is_store(view) && view.ring.datacenters() > 1;
        if !has_others || !self.state.phase.is_whole() || !Rule::Datacenters.holds() {
            return None;
        }
        let remote = || view.others().filter(|member| member.datacenter != view.members.datacenter);
        self.levels.0.retain(|id, _| view.members.is_replica(*id));
        for member in remote() {
            if let Some(report) =
                view.peers.last_report(member.id).filter(|one| self.state.applied.includes(&one.logged))
            {
                self.levels.0.entry(member.id).or_default().clone_from(report.durable());
            }
        }
        // A datacenter that has never had the shard has no write to merge.
        let known = remote().filter(|member| self.known_replicas().any(|id| id == member.id));
        let mut floor: Option<Vector> = None;
        for datacenter in known.map(|member| member.datacenter).collect::<BTreeSet<_>>() {
            let floor = floor.get_or_insert_with(|| self.state.log.logged().clone());
            for (origin, last) in floor.clone().iter() {
                let members = remote().filter(|member| member.datacenter == datacenter);
                let mut numbers: Vec<u64> =
                    members.map(|member| self.levels.0.get(&member.id).map_or(0, |level| level.get(origin))).collect();
                numbers.sort_unstable();
                floor.set(origin, last.min(numbers[numbers.len() / 2]));
            }
        }
        floor
    }
}
