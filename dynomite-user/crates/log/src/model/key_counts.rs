//! The numbers of keys that replicas report. They include expired keys and those of other shards, so they are only estimates.

use dynomite_ring::TokenSet;
use serde::{Deserialize, Serialize};

/// For each database, the keys that the whole ring would have if it were as full as one datastore. No reader uses the second
/// number of a database, which keeps the form of the reports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyCounts(Vec<[u64; 2]>);

impl KeyCounts {
    /// Takes the keys of each database of a datastore that has these tokens.
    pub fn new(keys: impl Iterator<Item = u64>, owned: &TokenSet) -> KeyCounts {
        let scale = |count| (u128::from(count) << 32).checked_div(owned.size().into()).unwrap_or(0);
        let mut counts: Vec<[u64; 2]> = keys.map(|count| [scale(count).try_into().unwrap_or(u64::MAX), 0]).collect();
        while counts.pop_if(|[keys, _]| *keys == 0).is_some() {}
        KeyCounts(counts)
    }

    pub fn total(&self) -> u64 {
        self.0.iter().map(|[keys, _]| *keys).fold(0, u64::saturating_add)
    }
}
