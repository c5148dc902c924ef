//! Warms a memcached that joins, whose keys cannot be listed at a replica.
//! Owns: the keys that clients have read, and their copies.
//!
//! The joining node is in the state RESUMING: it takes writes, and other racks answer reads. Every node notes which keys its clients read, and
//! adds these items there. `add` never replaces what a client has written. A `delete` or an `incr` may reach the two datastores on different
//! sides of the copy, so a copy stays only if the source's item has not changed from some time before until some time after it.

use std::collections::HashSet;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use dynomite_base::Stat;
use dynomite_protocol::Key;
use dynomite_ring::{NodeState, PeerId, Place};
use dynomite_state::Missed;

use super::memcached::{ItemVersion, Replicas, SETTLED, source};
use crate::environment::Environment;

/// Keys that are remembered as copied. Beyond that they are looked at again.
const COPIED_MAX: usize = 1 << 20;

#[derive(Default)]
pub struct Warmer {
    /// Hashes of a target and a key.
    copied: HashSet<u64>,
}

impl Warmer {
    /// Copies the items that were read since the last round.
    pub fn round(&mut self, environment: &dyn Environment) {
        let (topology, shared) = (environment.topology(), environment.shared());
        let others = topology.nodes().skip(1).filter(|(_, node)| environment.is_resuming(node)).map(|(peer, _)| peer);
        let targets: Vec<PeerId> =
            others.chain((shared.node.state() == NodeState::Resuming).then_some(PeerId::SELF)).collect();
        let keys = shared.reads.take(!targets.is_empty());
        if targets.is_empty() || self.copied.len() > COPIED_MAX {
            self.copied = HashSet::new();
        }
        for target in targets {
            let is_owned = |key: &Key| topology.owners(environment.token(key)).any(|(_, _, owner)| owner == target);
            let wanted = keys.iter().filter(|key| is_owned(key) && !self.copied.contains(&hash(target, key)));
            let wanted: Vec<&Key> = wanted.take(environment.settings().keys_per_second as usize).collect();
            let mut unchecked = Vec::new();
            if let (Err(why), Some(node)) =
                (self.copy(environment, target, &wanted, &mut unchecked), topology.node(target))
            {
                tracing::debug!("{}:{} is not warmed now: {why}", node.host, node.port);
                let place = Arc::new(Place::of(node));
                let hint =
                    |copy: CopiedItem<'_>| (place.clone(), Missed::Key { key: copy.key.clone(), is_certain: false });
                shared.hints.add(unchecked.into_iter().map(hint), environment.wall_millis());
            }
        }
    }

    /// `unchecked` has the copies that may be out of date after a failure.
    fn copy<'k>(
        &mut self,
        environment: &dyn Environment,
        target: PeerId,
        keys: &[&'k Key],
        unchecked: &mut Vec<CopiedItem<'k>>,
    ) -> Result<(), String> {
        let (mut replicas, mut found) = (Replicas::new(environment), Vec::new());
        for key in keys {
            if let Some(source) = source(environment, key, target, false).filter(|source| *source != target) {
                found.extend(replicas.get(source, key)?.map(|item| CopiedItem {
                    key,
                    source,
                    version: item.version(),
                }));
            }
        }
        environment.sleep(SETTLED);
        for copy in found {
            let key = copy.key;
            let Some(item) = replicas.get(copy.source, key)?.filter(|item| item.version() == copy.version) else {
                continue;
            };
            unchecked.push(copy);
            if !replicas.add(target, key, &item)? {
                unchecked.pop();
                self.copied.insert(hash(target, key));
            }
        }
        environment.sleep(SETTLED);
        while let Some(CopiedItem { key, source, version }) = unchecked.last() {
            if replicas.get(*source, key)?.is_some_and(|item| item.version() == *version) {
                environment.stats().bump(Stat::keys_warmed);
                self.copied.insert(hash(target, key));
            } else {
                replicas.delete(target, key)?;
            }
            unchecked.pop();
        }
        Ok(())
    }
}

struct CopiedItem<'k> {
    key: &'k Key,
    source: PeerId,
    /// That of the source's item before the copy.
    version: ItemVersion,
}

fn hash(target: PeerId, key: &[u8]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one((target.0, key))
}
