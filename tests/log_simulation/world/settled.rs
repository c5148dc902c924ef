//! Finds out whether the replicas have caught up, and whether the racks have the same keys.

use std::collections::BTreeMap;

use dynomite_log::Writer;
use dynomite_protocol::Database;

use super::{HAND_OVER, World, settings};
use crate::datastore::Datastore;
use crate::ring::Place;

impl World {
    /// Returns the keys of a rack in one datastore, after `check` has seen them. An error also names a key in which racks differ,
    /// or that is not at its owner.
    pub fn equal_racks(
        &mut self,
        millis: u64,
        check: impl Fn(&mut Datastore) -> Result<(), String>,
    ) -> Result<Datastore, String> {
        let mut racks: BTreeMap<usize, Datastore> = BTreeMap::new();
        for at in self.members() {
            let (owned, node) = (self.owned_tokens(at), &mut self.nodes[at]);
            let is_foreign = |key: &String| {
                !owned.as_ref().is_some_and(|own| own.contains(settings().token(Database::of_name(key.as_bytes()).1)))
            };
            if let Some(key) = node.datastore.keys(millis).into_iter().find(is_foreign) {
                return Err(format!("a node has a key that it does not own\n{key} at node {at}"));
            }
            racks.entry(node.place.rack).or_default().absorb(&mut node.datastore, millis);
        }
        racks.values_mut().take(1).try_for_each(check)?;
        let contents: Vec<_> = racks.values_mut().map(|datastore| datastore.content(millis)).collect();
        for (at, content) in contents.iter().enumerate() {
            let is_in_both = |one: &&(String, String)| content.contains(one) && contents[0].contains(one);
            if let Some((key, _)) = content.iter().chain(&contents[0]).find(|one| !is_in_both(one)) {
                let value = |content: &[(String, String)]| {
                    content.iter().find(|(one, _)| one == key).map(|(_, value)| value.clone())
                };
                return Err(format!("{key} differs in rack {at}\n{:?}\n{:?}", value(&contents[0]), value(content)));
            }
        }
        Ok(racks.into_values().next().unwrap_or_default())
    }

    /// Returns true if a replica lacks an entry that is over a second old.
    pub fn has_old_backlog(&self) -> bool {
        let writers = self.members().into_iter().filter_map(|at| self.nodes[at].writer.as_ref());
        writers.flat_map(|writer| writer.status().peers).any(|peer| peer.age.as_secs() >= 1)
    }

    /// Returns true if the cluster is settled and equal after this time. The lead of a shard may just be moving to the preferred
    /// replica, whose first decision the others then get a moment later.
    pub fn rests_after(&mut self, millis: u64) -> bool {
        let terms = |world: &World| {
            world.nodes.iter().flat_map(|node| &node.writer).map(|writer| writer.status().counts.terms_won).sum::<u64>()
        };
        self.run(millis.saturating_sub(HAND_OVER));
        let mut before = terms(self);
        self.run(millis.min(HAND_OVER));
        for _ in 0..self.nodes.len() {
            if self.is_settled(true) {
                return true;
            }
            let now = terms(self);
            self.run(HAND_OVER);
            if std::mem::replace(&mut before, now) == terms(self) {
                break;
            }
        }
        false
    }

    /// Returns true if every replica is ready, has a leader and follows the ring, and if `is_equal` also has all entries and no doubt.
    pub fn is_settled(&self, is_equal: bool) -> bool {
        self.members().into_iter().map(|at| &self.nodes[at]).all(|node| {
            let Place { learns_at, moves, leaves, .. } = &node.place;
            node.writer.as_ref().map(Writer::status).is_some_and(|status| {
                let is_level = status.keys_in_doubt == 0
                    && status.unapplied == 0
                    && status.peers.iter().all(|peer| peer.entries == 0);
                let follows_ring = learns_at.is_none() && moves.is_none() && !leaves && status.shards_held == 0;
                follows_ring && status.obstacle.is_none() && status.leader.is_some() && (is_level || !is_equal)
            })
        })
    }
}
