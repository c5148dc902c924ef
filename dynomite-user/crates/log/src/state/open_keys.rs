//! The keys that open decisions have written. A read of other keys has seen only what is committed, and need not wait for them.

use std::collections::HashSet;

use bytes::Bytes;

use super::ReplicaState;
use crate::model::effect::Kind;
use crate::model::marker::Executed;

/// `None`: the decisions may have written any key.
pub struct OpenKeys(Option<HashSet<Bytes>>);

impl OpenKeys {
    pub fn may_include(&self, name: &[u8]) -> bool {
        self.0.as_ref().is_none_or(|keys| keys.contains(name))
    }

    /// Returns `None` if the decisions may have written any key.
    pub fn into_names(self) -> Option<Vec<Bytes>> {
        let mut names = Vec::from_iter(self.0?);
        // The order of a hash table would differ between two runs of a simulation.
        names.sort();
        Some(names)
    }
}

impl ReplicaState {
    /// Returns the keys of the open decisions up to `last`.
    pub fn open_keys(&self, last: Executed) -> OpenKeys {
        let mut keys = HashSet::new();
        for number in self.log.logged().get(last.stream) + 1..=last.number {
            let Some(entry) = self.entry(last.stream, number) else { return OpenKeys(None) };
            for effect in entry.effects().with_sources() {
                if effect.head.kind == Kind::Flush {
                    return OpenKeys(None);
                }
                keys.insert(effect.key);
            }
        }
        OpenKeys(Some(keys))
    }
}
