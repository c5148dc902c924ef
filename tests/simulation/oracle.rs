//! Checks every reply, and the content of all replicas at the end.
//! Owns: the versions of registers. Knows nothing of: the inside of nodes. `excuses` has the only exceptions.
//!
//! Each write has a version. The versions of a key increase in the order of its writes, and every replica receives them
//! in that order. A write that was acknowledged at a quorum is held by a majority from then on, so a read that asks a
//! majority must find it. Only a write whose client disconnected before the reply may take effect at any later time.

mod counters;
mod excuses;
mod ledger;
mod lists;
mod locks;
mod replicas;
#[cfg(test)]
mod tests;
mod transactions;

use std::collections::BTreeSet;

use dynomite_base::Moment;
use dynomite_ring::ConsistencyLevel;
use dynomite_tests::random::Random;
use dynomite_tests::resp::Value;

use self::excuses::Excuses;
use self::ledger::Ledger;
pub use self::ledger::{Check, Counts};
pub use self::replicas::{Content, Replica};
use crate::history::{History, STRAGGLERS, WriteId};
use crate::node::Levels;
use crate::updates::Action;
use crate::workload::{KeyToRead, Operation, Outstanding, Span, Style};

pub type KeyId = usize;

/// The message for a reply that belongs to another request.
pub const ANOTHER_KEY: &str = "the value of another key";

/// A node's datacenter and rack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stand {
    pub datacenter: usize,
    pub rack: usize,
}

struct Key {
    name: String,
    /// A field of a hash instead of a string.
    is_field: bool,
    /// The last version that was requested, and the last one that was acknowledged.
    asked: u64,
    acknowledged: u64,
    /// The node that acknowledged it.
    acknowledged_by: usize,
    /// Until then a write that others acknowledged may be on its way to a replica.
    busy_until: Moment,
    /// Versions that are removals.
    removals: BTreeSet<u64>,
    /// Versions that may take effect at any time.
    loose: BTreeSet<u64>,
}

/// The content of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seen {
    Nothing,
    Version(u64),
}

pub struct Oracle {
    levels: Levels,
    /// A run without faults: every replica receives every write.
    is_calm: bool,
    /// All faults have ended. The only error allowed is that replicas differ.
    is_over: bool,
    keys: Vec<Key>,
    pub answers: u64,
    pub errors: u64,
    pub acknowledged: u64,
    /// The last number that `unique` has returned.
    unique: u64,
    pub history: History,
    pub ledger: Ledger,
}

impl Oracle {
    pub fn new(levels: Levels, is_calm: bool, history: History) -> Oracle {
        Oracle {
            levels,
            is_calm,
            is_over: is_calm,
            keys: Vec::new(),
            answers: 0,
            errors: 0,
            acknowledged: 0,
            unique: 0,
            history,
            ledger: Ledger::default(),
        }
    }

    /// Returns a number that is higher than all earlier ones.
    pub fn unique(&mut self) -> u64 {
        self.unique += 1;
        self.unique
    }

    /// Adds the writes of a request to the history.
    pub fn record_request(&mut self, what: &Operation, node: usize, connection: u32, now: Moment) -> Vec<WriteId> {
        let mut record = |key: &str, action| self.history.record_request(key, action, node, connection, now);
        match what {
            Operation::Write(keys) => {
                keys.iter().map(|(key, version)| record(&self.keys[*key].name, Action::Version(*version))).collect()
            }
            Operation::Update(update) => vec![record(&update.key, update.action)],
            Operation::Read(..) | Operation::Echo(_) | Operation::Queue => Vec::new(),
        }
    }

    pub fn over(&mut self) {
        self.is_over = true;
    }

    pub fn new_key(&mut self, client: usize, node: usize) -> KeyId {
        let number = self.keys.len();
        let name = format!("key{number}:client{client}");
        self.history.add_key(&name);
        self.keys.push(Key {
            name,
            is_field: number % 3 == 2,
            asked: 0,
            acknowledged: 0,
            acknowledged_by: node,
            busy_until: Moment(0),
            removals: BTreeSet::new(),
            loose: BTreeSet::new(),
        });
        number
    }

    pub fn keys(&self) -> usize {
        self.keys.len()
    }

    pub fn any_key(&self, random: &mut Random) -> KeyId {
        random.below(self.keys.len())
    }

    pub fn name(&self, key: KeyId) -> &str {
        &self.keys[key].name
    }

    pub fn is_text(&self, key: KeyId) -> bool {
        !self.keys[key].is_field
    }

    /// Returns the command that reads the key.
    pub fn read(&self, key: KeyId) -> Vec<&[u8]> {
        let Key { name, is_field, .. } = &self.keys[key];
        if *is_field { vec![b"HGET", name.as_bytes(), b"f"] } else { vec![b"GET", name.as_bytes()] }
    }

    /// Returns the command that writes this version.
    pub fn write<'a>(&'a self, key: KeyId, version: u64, value: &'a str) -> Vec<&'a [u8]> {
        let Key { name, is_field, removals, .. } = &self.keys[key];
        match (is_field, removals.contains(&version)) {
            (false, false) => vec![b"SET", name.as_bytes(), value.as_bytes()],
            (false, true) => vec![b"DEL", name.as_bytes()],
            (true, false) => vec![b"HSET", name.as_bytes(), b"f", value.as_bytes()],
            (true, true) => vec![b"HDEL", name.as_bytes(), b"f"],
        }
    }

    pub fn begin_write(&mut self, key: KeyId, removes: bool) -> u64 {
        let key = &mut self.keys[key];
        key.asked += 1;
        if removes {
            key.removals.insert(key.asked);
        }
        key.asked
    }

    /// The connection on which these were written is lost.
    pub fn lost_sight(&mut self, keys: &[(KeyId, u64)]) {
        keys.iter().for_each(|&(key, version)| _ = self.keys[key].loose.insert(version));
    }

    /// Returns true if only this version is not acknowledged yet.
    pub fn awaits_only(&self, key: KeyId, version: u64) -> bool {
        let Key { asked, acknowledged, .. } = self.keys[key];
        asked == version && acknowledged + 1 == version
    }

    /// Is nothing on its way to a replica that others acknowledged?
    pub fn is_settled(&self, key: KeyId, now: Moment) -> bool {
        self.keys[key].busy_until <= now
    }

    /// Returns true if reads are compared with the content of the replicas.
    pub fn is_held_to_replicas(&self) -> bool {
        self.levels.read == ConsistencyLevel::DcOne
    }

    /// Returns the oldest version that a read through `node` may return now.
    pub fn floor(&self, key: KeyId, node: usize) -> u64 {
        use ConsistencyLevel::{DcEachSafeQuorum, DcOne, DcQuorum, DcSafeQuorum};
        let Key { acknowledged_by: writer, acknowledged, .. } = self.keys[key];
        let (here, there) = (self.history.stands[node], self.history.stands[writer]);
        let Levels { read, write, .. } = self.levels;
        let has_majority = write > DcOne && (here.datacenter == there.datacenter || write == DcEachSafeQuorum);
        let held = match read {
            DcSafeQuorum | DcEachSafeQuorum => has_majority,
            // If the answers of a quorum differ, any of them may be returned. Without faults all replicas answer,
            // and a majority has the version.
            DcQuorum => self.is_calm && has_majority,
            // The rack that acknowledged the write answers.
            DcOne => self.is_calm && write == DcOne && here == there,
        };
        if held { acknowledged } else { 0 }
    }

    /// Checks a reply. Returns the reason if it is wrong.
    pub fn judge(
        &mut self,
        asked: &Outstanding,
        reply: &Value,
        node: usize,
        span: Span<'_>,
        now: Moment,
    ) -> Result<(), String> {
        self.answers += 1;
        asked.writes.iter().for_each(|write| self.history.record_reply(write, reply, now));
        if let Value::Error(text) = reply {
            self.errors += 1;
            if let Operation::Write(keys) = &asked.what {
                // Of several keys some may have been acknowledged.
                let some = keys.iter().filter(|_| keys.len() > 1);
                some.for_each(|(key, _)| self.keys[*key].busy_until = now + STRAGGLERS);
            }
            return self.judge_error(text);
        }
        match (&asked.what, reply) {
            (Operation::Echo(word), Value::Bulk(back)) if back == word.as_bytes() => Ok(()),
            (Operation::Queue, Value::Simple(_)) => Ok(()),
            (Operation::Update(update), reply) if update.is_answered_by(reply) => Ok(()),
            (Operation::Write(keys), reply) if self.is_done(keys, reply) => {
                self.acknowledged += 1;
                for &(key, version) in keys {
                    let key = &mut self.keys[key];
                    key.busy_until = now + STRAGGLERS;
                    if version > key.acknowledged {
                        (key.acknowledged, key.acknowledged_by) = (version, node);
                    }
                }
                Ok(())
            }
            (Operation::Read(keys, Style::Get), value) => self.judge_value(keys[0], value, (node, asked.at), span),
            (Operation::Read(keys, Style::Mget), Value::Array(values)) if values.len() == keys.len() => {
                let mut pairs = keys.iter().zip(values);
                pairs.try_for_each(|(key, value)| self.judge_value(*key, value, (node, asked.at), span))
            }
            _ => Err("the reply does not fit the request".to_owned()),
        }
    }

    fn is_done(&self, keys: &[(KeyId, u64)], reply: &Value) -> bool {
        let is_count = |(key, version): (KeyId, u64)| {
            let key = &self.keys[key];
            key.is_field || key.removals.contains(&version)
        };
        match reply {
            Value::Simple(ok) => ok == "OK" && !is_count(keys[0]),
            Value::Integer(0 | 1) => keys.len() == 1 && is_count(keys[0]),
            _ => false,
        }
    }

    fn judge_error(&self, text: &str) -> Result<(), String> {
        let known = [
            "ERR Peer: ",
            "ERR Storage: ",
            "ERR Dynomite: Failed to achieve Quorum",
            // A replica whose datastore has lost its data is not read until it has them again.
            "ERR Dynomite: Dynomite's current state does not allow",
        ];
        let may_differ = self.levels.read >= ConsistencyLevel::DcSafeQuorum;
        match known.iter().position(|known| text.starts_with(known)) {
            None => Err("an unexpected error".to_owned()),
            // Replicas may differ for a short time during a write.
            Some(2) if may_differ => Ok(()),
            Some(_) if self.is_over => Err("an error without a fault".to_owned()),
            Some(_) => Ok(()),
        }
    }

    fn judge_value(
        &mut self,
        wanted: KeyToRead,
        value: &Value,
        (node, asked_at): (usize, Moment),
        span: Span<'_>,
    ) -> Result<(), String> {
        let KeyToRead { floor, lowest, .. } = wanted;
        let key = &self.keys[wanted.key];
        let seen = match value {
            Value::Null => Seen::Nothing,
            Value::Bulk(bytes) => Seen::Version(version_of(&key.name, bytes).ok_or(ANOTHER_KEY)?),
            _ => return Err("no value".to_owned()),
        };
        if let Seen::Version(version) = seen
            && (version > key.asked || key.removals.contains(&version))
        {
            return Err(format!("{} was never given version {version}", key.name));
        }
        // During a later write there may be no majority.
        let decides = self.levels.read != ConsistencyLevel::DcQuorum;
        let excuses = Excuses::of(&self.history, &key.name, self.levels);
        if let Some(write) = excuses.key.acknowledged(floor).filter(|_| decides || key.asked == floor) {
            let quorum = excuses.near(node).count() / 2 + 1;
            let excuse = excuses.erased(write).or_else(|| excuses.wiped_answer(write, node, quorum));
            let details =
                || format!("node {node} returned {seen:?} to a request at {asked_at:?}, after version {floor}");
            self.ledger.record(Check::FreshRead, &key.name, excuse, (!key.may_be(seen, floor)).then(details));
        }
        if self.is_held_to_replicas() {
            let version = if let Seen::Version(version) = seen { version } else { 0 };
            // Writes over different links may arrive in another order. So a replica may return to an older version
            // while the reply is in transit.
            let highest = span(&key.name, asked_at).1;
            // All replicas had the lowest version at the time of the request, so only a loss can remove it.
            let write = excuses.key.writes.iter().find(|write| write.action == Action::Version(lowest));
            let excuse = write
                .filter(|_| version <= highest)
                .and_then(|write| excuses.erased(write).or_else(|| excuses.wiped_answer(write, node, 1)));
            let details = || format!("node {node} returned {seen:?} at {asked_at:?}, not {lowest} to {highest}");
            let failure = (version < lowest || version > highest).then(details);
            self.ledger.record(Check::ReadOfReplica, &key.name, excuse, failure);
        }
        Ok(())
    }

    pub fn say(&self, what: &Operation) -> String {
        let list = |keys: Vec<String>| keys.join(", ");
        let write = |(key, version): &(KeyId, u64)| {
            let key = &self.keys[*key];
            let how = if key.removals.contains(version) { ", a removal" } else { "" };
            format!("{} (version {version}{how})", key.name)
        };
        match what {
            Operation::Echo(word) => format!("to echo {word}"),
            Operation::Queue => "to queue a command".to_owned(),
            Operation::Update(update) => update.commands().join(", "),
            Operation::Read(all, style) => {
                let read = |wanted: &KeyToRead| format!("{} (version {})", self.name(wanted.key), wanted.floor);
                format!("to {style:?} {}", list(all.iter().map(read).collect()))
            }
            Operation::Write(all) => format!("to write {}", list(all.iter().map(write).collect())),
        }
    }
}

impl Key {
    /// Returns true if the key may have this content after version `floor` was acknowledged.
    fn may_be(&self, seen: Seen, floor: u64) -> bool {
        match seen {
            Seen::Version(version) => version >= floor || self.loose.contains(&version),
            Seen::Nothing => self.removals.iter().any(|version| *version >= floor || self.loose.contains(version)),
        }
    }
}

/// Returns the version in a replica's reply; 0 if the key does not exist.
pub fn version_held(name: &str, reply: &[u8]) -> u64 {
    match Value::parse(reply) {
        Some((Value::Bulk(bytes), _)) => version_of(name, &bytes).unwrap_or_default(),
        _ => 0,
    }
}

fn version_of(name: &str, value: &[u8]) -> Option<u64> {
    name_and_version(value).filter(|(key, _)| *key == name).map(|(_, version)| version)
}

/// Parses a value: `<key>=<version>=<padding>`.
pub fn name_and_version(value: &[u8]) -> Option<(&str, u64)> {
    let (name, rest) = std::str::from_utf8(value).ok()?.split_once('=')?;
    let (version, padding) = rest.split_once('=')?;
    padding.bytes().all(|byte| byte == b'.').then_some(())?;
    Some((name, version.parse().ok()?))
}
