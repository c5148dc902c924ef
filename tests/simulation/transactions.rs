//! The clients' transactions. Each adds two members to a set that all clients share. In the end every replica must have both of them or
//! neither, whatever has failed, and those that were acknowledged must be there.

use std::collections::BTreeSet;

use dynomite_tests::resp::Value;
use dynomite_user::coordinator::ConsistencyLevel;

use crate::oracle::Stand;

/// Number of sets.
pub const SETS: usize = 3;

#[derive(Default)]
pub struct Transactions {
    /// For each transaction: its set, and where it was acknowledged.
    all: Vec<(usize, Option<Stand>)>,
    /// For each set: a hint for it was lost with a disk or a process.
    has_lost_hint: [bool; SETS],
}

/// One replica of a set at the end of a run.
pub struct Members {
    pub stand: Stand,
    /// The datastore's reply to SMEMBERS.
    pub reply: Vec<u8>,
}

pub fn set_name(set: usize) -> String {
    format!("set{set}")
}

impl Transactions {
    /// Returns the number of a new transaction.
    pub fn begin(&mut self, set: usize) -> usize {
        self.all.push((set, None));
        self.all.len() - 1
    }

    /// Returns the commands of a transaction.
    pub fn commands(&self, number: usize) -> [Vec<String>; 4] {
        let set = set_name(self.all[number].0);
        let add = |half: &str| vec!["SADD".to_owned(), set.clone(), format!("{half}{number}")];
        [vec!["MULTI".to_owned()], add("a"), add("b"), vec!["EXEC".to_owned()]]
    }

    pub fn acknowledged(&mut self, number: usize, by: Stand) {
        self.all[number].1 = Some(by);
    }

    /// Replicas that have missed writes of these keys count as complete from now on, so others may copy an old state from them.
    pub fn lose_hints(&mut self, is_lost: impl Fn(&[u8]) -> bool) {
        for (set, has_lost_hint) in self.has_lost_hint.iter_mut().enumerate() {
            *has_lost_hint |= is_lost(set_name(set).as_bytes());
        }
    }

    /// Checks all replicas of a set.
    pub fn judge(
        &self,
        set: usize,
        replicas: Vec<Members>,
        level: ConsistencyLevel,
        is_lossy: bool,
    ) -> Result<(), String> {
        let mut halves = Vec::new();
        for Members { stand, reply } in replicas {
            let members = Value::parse(&reply).map_or_else(Vec::new, |(value, _)| value.elements().to_vec());
            let members: Vec<String> = members.iter().map(Value::text).collect();
            let half = |half: char| -> BTreeSet<usize> {
                members.iter().filter_map(|member| member.strip_prefix(half)?.parse().ok()).collect()
            };
            let (one, other) = (half('a'), half('b'));
            if let Some(number) = one.symmetric_difference(&other).next() {
                return Err(format!("{stand:?} has half of transaction {number}"));
            }
            halves.push((stand, one));
        }
        for (number, by) in self.all.iter().enumerate().filter(|(_, (of, _))| *of == set).map(|(n, (_, by))| (n, by)) {
            let Some(by) = by else { continue };
            let near = || halves.iter().filter(|(stand, _)| stand.datacenter == by.datacenter);
            let have = near().filter(|(_, members)| members.contains(&number)).count();
            let needed = if level == ConsistencyLevel::DcOne { 1 } else { near().count() / 2 + 1 };
            if have < needed && !is_lossy && !self.has_lost_hint[set] {
                return Err(format!(
                    "transaction {number} was acknowledged in {by:?}, and {have} replicas there have it"
                ));
            }
        }
        Ok(())
    }
}
