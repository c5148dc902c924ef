//! Checks the replicas of every key at the end of a run.

use dynomite_ring::ConsistencyLevel;
use dynomite_tests::resp::Value;

use super::excuses::Excuses;
use super::ledger::Check;
use super::{KeyId, Oracle, Seen, Stand, counters, lists, locks, transactions, version_of};
use crate::updates::Action;

/// One replica of a register.
#[derive(Clone, Debug)]
pub struct Replica {
    pub node: usize,
    pub stand: Stand,
    pub reply: Vec<u8>,
}

/// One replica of any key.
#[derive(Clone, Debug)]
pub struct Content {
    pub node: usize,
    /// The value, or the elements. Empty if the key does not exist.
    pub words: Vec<String>,
}

impl Oracle {
    /// Checks that the replicas of a key are equal, and agree with the clients' history. Returns true if they differ.
    pub fn judge_content(&mut self, name: &str, replicas: &[Content]) -> bool {
        self.history.add_key(name);
        let excuses = Excuses::of(&self.history, name, self.levels);
        let differ = replicas.iter().any(|replica| replica.words != replicas[0].words);
        self.ledger.record(Check::ReplicasEqual, name, excuses.divergence(), differ.then(|| format!("{replicas:?}")));
        match excuses.key.writes.first().map(|write| write.action) {
            Some(Action::Transaction(_)) => transactions::judge(excuses, replicas, &mut self.ledger),
            Some(Action::Increment) => counters::judge(excuses, replicas, &mut self.ledger),
            Some(Action::Push(_) | Action::Pop) => lists::judge(excuses, replicas, &mut self.ledger),
            Some(Action::Acquire(_) | Action::Release(_)) => locks::judge(excuses, replicas, &mut self.ledger),
            Some(Action::Version(_)) | None => {}
        }
        differ
    }

    /// Checks that a register has its last acknowledged version.
    pub fn judge_register(&mut self, key: KeyId, replicas: &[Replica]) -> Result<(), String> {
        let register = &self.keys[key];
        let name = &register.name;
        let mut held = Vec::new();
        for replica in replicas {
            let seen = match Value::parse(&replica.reply).map(|(value, _)| value) {
                Some(Value::Null) => Seen::Nothing,
                Some(Value::Bulk(bytes)) => {
                    Seen::Version(version_of(name, &bytes).ok_or("a replica holds another key's value")?)
                }
                other => return Err(format!("a replica of {name} says {other:?}")),
            };
            held.push((replica, seen));
        }
        let details = |what: &str| {
            let held: Vec<_> = held.iter().map(|(replica, seen)| (replica.node, seen)).collect();
            let (acknowledged, asked, loose) = (register.acknowledged, register.asked, &register.loose);
            format!("{what}; acknowledged {acknowledged}, asked {asked}, loose {loose:?}, nodes have {held:?}")
        };
        let excuses = Excuses::of(&self.history, name, self.levels);
        let write = excuses.key.acknowledged(register.acknowledged);
        let has_it = |seen: Seen| register.may_be(seen, register.acknowledged);
        for racks in held.chunk_by(|(one, _), (next, _)| one.stand.datacenter == next.stand.datacenter) {
            let (node, quorum) = (racks[0].0.node, racks.len() / 2 + 1);
            if let Some(write) = write {
                let is_promised =
                    self.levels.write == ConsistencyLevel::DcEachSafeQuorum || self.history.is_near(node, write.node);
                // A single replica that has confirmed a write is outvoted if the hints of the others are missing.
                let (needed, excuse) = match self.levels.write {
                    ConsistencyLevel::DcOne => (1, excuses.lost(write)),
                    _ => (quorum, excuses.erased(write)),
                };
                if is_promised {
                    let have = racks.iter().filter(|(_, seen)| has_it(*seen)).count();
                    let failure = (have < needed).then(|| details("too few replicas have it"));
                    self.ledger.record(Check::RegisterKept, name, excuse, failure);
                }
                // Without healers a replica never gets a write that it has missed.
                let must_have = |node| self.levels.heals || !self.history.may_miss(excuses.key, write, node);
                for (replica, seen) in racks.iter().filter(|(replica, _)| must_have(replica.node)) {
                    let failure = (!has_it(*seen)).then(|| details(&format!("node {} lacks it", replica.node)));
                    self.ledger.record(Check::RegisterKept, name, excuses.lost(write), failure);
                }
            }
        }
        Ok(())
    }
}
