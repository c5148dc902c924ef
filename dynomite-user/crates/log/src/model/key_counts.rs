//! The numbers of keys that replicas report, and the rule by which one of them suspects that its datastore has lost keys.
//!
//! A count proves nothing: it includes expired keys, those of other shards and those of other programs, and it is up to a second
//! old. So it only says when a sample is worth its cost, and `replica::audit` decides by the sample.

use dynomite_protocol::Databases;
use dynomite_protocol::resp::info_fields::keyspace_with_deadlines;
use dynomite_ring::TokenSet;
use serde::{Deserialize, Serialize};

use crate::model::position::NodeId;

/// A replica that lacks fewer keys is left to `admin repair`, so that a few direct writes to a datastore start no rebuild.
pub const MISSING_MIN: u64 = 10;

/// The keys of one database: all, or those with a deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Class {
    pub database: u8,
    pub has_deadline: bool,
}

impl Class {
    pub fn all(databases: u8) -> impl Iterator<Item = Class> {
        (0..databases).flat_map(|database| [false, true].map(|has_deadline| Class { database, has_deadline }))
    }
}

/// The keys of each class that the whole ring would have if it were as full as one datastore. Empty databases at the end are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyCounts(Vec<[u64; 2]>);

/// Converts a datastore's number of keys to that of the whole ring.
pub fn scale(count: u64, owned: &TokenSet) -> u64 {
    (u128::from(count) << 32).checked_div(owned.size().into()).unwrap_or(0).try_into().unwrap_or(u64::MAX)
}

impl KeyCounts {
    /// Reads the reply to `INFO keyspace`. `None`: the datastore has denied it.
    pub fn read(reply: &[u8], databases: Databases, owned: &TokenSet) -> Option<KeyCounts> {
        let (info, mut counts) = (String::from_utf8_lossy(reply), Vec::new());
        for (number, keys, with_deadline) in keyspace_with_deadlines(&info) {
            let Some(at) = databases.of_datastore(number).map(|database| usize::from(database.number())) else {
                continue;
            };
            counts.resize(counts.len().max(at + 1), [0; 2]);
            counts[at] = [keys, with_deadline].map(|count| scale(count, owned));
        }
        info.contains("# Keyspace").then_some(KeyCounts(counts))
    }

    /// Returns the number of databases up to the last one with keys.
    pub fn databases(&self) -> u8 {
        self.0.len().try_into().unwrap_or(u8::MAX)
    }

    pub fn total(&self) -> u64 {
        self.0.iter().map(|[keys, _]| *keys).fold(0, u64::saturating_add)
    }

    pub fn of(&self, class: Class) -> u64 {
        self.0.get(usize::from(class.database)).map_or(0, |counts| counts[usize::from(class.has_deadline)])
    }
}

/// The counts of one class at this replica.
#[derive(Clone, Copy, Debug)]
pub struct OwnCount {
    pub now: u64,
    /// The greatest count since this replica has last agreed with the others.
    pub before: u64,
    /// The connection is new, so the datastore may have restarted.
    pub is_new: bool,
    /// The keys that the datastore may lack by eviction. `None`: it has never evicted any.
    pub evicted: Option<u64>,
}

impl OwnCount {
    pub fn has_fallen(self) -> bool {
        self.now < self.before.div_ceil(2)
    }

    pub fn is_under_half_of(self, other: u64) -> bool {
        other >= MISSING_MIN && self.now.saturating_add(self.evicted.unwrap_or(0)) < other.div_ceil(2)
    }

    /// Returns the replicas whose samples must all show a loss. `others` has the count of each complete replica.
    ///
    /// One datastore may have keys of another program. So a single witness counts only if it has about as many keys as this
    /// replica had, or if this datastore may have restarted and no other replica disagrees. After evictions a datastore may rightly
    /// have had few keys all along, so only a fall counts.
    pub fn witnesses(self, others: &[(NodeId, u64)]) -> Vec<NodeId> {
        let richer = || others.iter().filter(|(_, count)| self.is_under_half_of(*count));
        let has_kept = |count: u64| (self.before / 2..=self.before.saturating_mul(2)).contains(&count);
        let is_majority = richer().count() >= 2 && 2 * richer().count() > others.len();
        match richer().find(|(_, count)| self.has_fallen() && has_kept(*count)) {
            Some((id, _)) => vec![*id],
            None if self.evicted.is_some() => Vec::new(),
            None if is_majority || self.is_new && richer().count() == others.len() => {
                richer().map(|(id, _)| *id).take(2).collect()
            }
            None => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_richer_replica_is_a_witness_only_with_further_evidence() {
        type Case = (u64, u64, bool, &'static [u64], &'static [u64]);
        let cases: [Case; 10] = [
            (0, 0, false, &[1000, 1000], &[0, 1]),
            (499, 499, false, &[1000, 1000], &[0, 1]),
            (500, 1000, false, &[1000, 1000], &[]),
            (0, 9, true, &[9, 9], &[]),
            (0, 1000, false, &[0, 1000], &[1]),
            (0, 0, true, &[1000], &[0]),
            // The second datastore has keys of another program.
            (100, 100, true, &[100, 5000], &[]),
            (0, 100, false, &[0, 5000], &[]),
            (0, 1000, false, &[0, 50], &[]),
            (100, 100, false, &[5000], &[]),
        ];
        for (now, before, is_new, counts, expected) in cases {
            let others: Vec<_> = (0..).map(NodeId).zip(counts.iter().copied()).collect();
            let witnesses: Vec<u64> =
                OwnCount { now, before, is_new, evicted: None }.witnesses(&others).iter().map(|id| id.0).collect();
            assert_eq!(witnesses, expected, "{now} after {before} against {counts:?}");
        }
    }
}
