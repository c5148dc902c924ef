//! Checks every reply, and the content of all replicas at the end.
//! Owns: the history of every key. Knows nothing of: the inside of nodes.
//!
//! Each write has a version. The versions of a key increase in the order of its writes, and every replica receives them
//! in that order. A write that was acknowledged at a quorum is held by a majority from then on, so a read that asks a
//! majority must find it. Only a write whose client disconnected before the reply may take effect at any later time.

use std::collections::BTreeSet;
use std::time::Duration;

use dynomite_tests::random::Random;
use dynomite_tests::resp::Value;
use dynomite_user::coordinator::ConsistencyLevel;
use dynomite_user::moment::Moment;

use crate::node::Levels;
use crate::tallies::Tallies;
use crate::transactions::{Members, Transactions};
use crate::workload::{KeyToRead, Operation, Outstanding, Span, Style};

pub type KeyId = usize;

/// A link with something unanswered on it is reset by then.
const STRAGGLERS: Duration = Duration::from_secs(7);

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
    /// The node to which the key's writer is connected.
    node: usize,
    /// The last version that was requested, and the last one that was acknowledged.
    asked: u64,
    acknowledged: u64,
    /// The node that acknowledged it.
    acknowledged_by: usize,
    /// Until then a write that others acknowledged may be on its way to a replica.
    busy_until: Moment,
    /// It was written through another node before.
    has_moved: bool,
    /// Versions that are removals.
    removals: BTreeSet<u64>,
    /// Versions answered with an error, which may have been executed all the same. Only those after the last
    /// acknowledged one.
    refused: BTreeSet<u64>,
    /// Versions that may take effect at any time.
    loose: BTreeSet<u64>,
}

/// The content of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seen {
    Nothing,
    Version(u64),
}

/// One replica of a key at the end of a run.
#[derive(Clone, Debug)]
pub struct Replica {
    pub stand: Stand,
    pub reply: Vec<u8>,
    /// No fault has ever affected the path from the writer's node to this replica.
    pub was_reached: bool,
    /// The key was read through this datacenter after all faults had ended.
    pub was_read: bool,
}

pub struct Oracle {
    levels: Levels,
    /// A run without faults: every replica receives every write.
    is_calm: bool,
    /// All faults have ended. The only error allowed is that replicas differ.
    is_over: bool,
    stands: Vec<Stand>,
    keys: Vec<Key>,
    pub answers: u64,
    pub errors: u64,
    pub acknowledged: u64,
    /// Number of reads that had to return a certain version.
    pub held: u64,
    /// Number of replicas that had to hold an acknowledged version.
    pub compared: u64,
    pub transactions: Transactions,
    pub tallies: Tallies,
    /// A datastore has lost its data, or both sides of a partition have written a key.
    pub is_lossy: bool,
}

impl Oracle {
    pub fn new(levels: Levels, is_calm: bool, stands: Vec<Stand>) -> Oracle {
        Oracle {
            levels,
            is_calm,
            is_over: is_calm,
            stands,
            keys: Vec::new(),
            answers: 0,
            errors: 0,
            acknowledged: 0,
            held: 0,
            compared: 0,
            transactions: Transactions::default(),
            tallies: Tallies::default(),
            is_lossy: false,
        }
    }

    pub fn over(&mut self) {
        self.is_over = true;
    }

    pub fn new_key(&mut self, client: usize, node: usize) -> KeyId {
        let number = self.keys.len();
        self.keys.push(Key {
            name: format!("key{number}:client{client}"),
            is_field: number % 3 == 2,
            node,
            asked: 0,
            acknowledged: 0,
            acknowledged_by: node,
            busy_until: Moment(0),
            has_moved: false,
            removals: BTreeSet::new(),
            refused: BTreeSet::new(),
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

    /// Returns the node that acknowledged the last version.
    pub fn acknowledged_by(&self, key: KeyId) -> usize {
        self.keys[key].acknowledged_by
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

    /// Returns true if the writer may continue through this node. It must be in the same datacenter: an acknowledgement
    /// is valid only there.
    pub fn moves_to(&self, key: KeyId, node: usize) -> bool {
        self.stands[node].datacenter == self.stands[self.keys[key].node].datacenter
    }

    /// The key is written through this node from now on. A restarted node counts as a different one: it has forgotten
    /// the times of earlier writes.
    pub fn move_to(&mut self, key: KeyId, node: usize, is_same: bool) {
        let key = &mut self.keys[key];
        key.has_moved |= key.node != node;
        // An earlier write that failed may have a later time than the next write, and win.
        if !is_same && self.levels.repairs {
            key.loose.append(&mut key.refused);
        }
        key.node = node;
    }

    pub fn has_moved(&self, key: KeyId) -> bool {
        self.keys[key].has_moved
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
    pub fn floor(&self, key: KeyId, node: usize, style: Style) -> u64 {
        use ConsistencyLevel::{DcEachSafeQuorum, DcOne, DcQuorum, DcSafeQuorum};
        let Key { acknowledged_by: writer, acknowledged, .. } = self.keys[key];
        let (here, there) = (self.stands[node], self.stands[writer]);
        let Levels { read, write, repairs, .. } = self.levels;
        let has_majority = write > DcOne && (here.datacenter == there.datacenter || write == DcEachSafeQuorum);
        let held = match read {
            DcSafeQuorum | DcEachSafeQuorum => has_majority,
            // If the answers of a quorum differ, any of them may be returned, unless they carry times. Without faults
            // all replicas answer, and a majority has the version.
            DcQuorum => (self.is_calm || repairs && style == Style::Get) && has_majority,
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
        if let Value::Error(text) = reply {
            self.errors += 1;
            if let Operation::Write(keys) = &asked.what {
                keys.iter().for_each(|&(key, version)| _ = self.keys[key].refused.insert(version));
                // Of several keys some may have been acknowledged.
                let some = keys.iter().filter(|_| keys.len() > 1);
                some.for_each(|(key, _)| self.keys[*key].busy_until = now + STRAGGLERS);
            }
            return self.judge_error(text);
        }
        match (&asked.what, reply) {
            (Operation::Echo(word), Value::Bulk(back)) if back == word.as_bytes() => Ok(()),
            (Operation::Queue, Value::Simple(_)) => Ok(()),
            (Operation::Tally(tally), reply) if tally.is_answered_by(reply) => {
                self.tallies.acknowledge(*tally);
                Ok(())
            }
            (Operation::Execute(number), Value::Array(replies)) if replies.len() == 2 => {
                self.transactions.acknowledged(*number, self.stands[node]);
                Ok(())
            }
            (Operation::Write(keys), reply) if self.is_done(keys, reply) => {
                self.acknowledged += 1;
                for &(key, version) in keys {
                    let key = &mut self.keys[key];
                    key.busy_until = now + STRAGGLERS;
                    if version > key.acknowledged {
                        (key.acknowledged, key.acknowledged_by) = (version, node);
                    }
                    key.refused.retain(|refused| *refused > version);
                }
                Ok(())
            }
            (Operation::Read(keys, Style::Get), value) => self.judge_value(keys[0], Style::Get, value, asked.at, span),
            (Operation::Read(keys, style), Value::Array(values)) if values.len() == keys.len() => {
                let mut pairs = keys.iter().zip(values);
                pairs.try_for_each(|(key, value)| self.judge_value(*key, *style, value, asked.at, span))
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
        style: Style,
        value: &Value,
        asked_at: Moment,
        span: Span<'_>,
    ) -> Result<(), String> {
        // Keys that were lost with a datastore come back from the others, as far as they have them.
        let KeyToRead { floor, lowest, .. } =
            if self.is_lossy { KeyToRead { floor: 0, lowest: 0, ..wanted } } else { wanted };
        let key = &self.keys[wanted.key];
        let seen = match value {
            Value::Null => Seen::Nothing,
            Value::Bulk(bytes) => Seen::Version(version_of(&key.name, bytes).ok_or("the value of another key")?),
            _ => return Err("no value".to_owned()),
        };
        if let Seen::Version(version) = seen
            && (version > key.asked || key.removals.contains(&version))
        {
            return Err(format!("{} was never given version {version}", key.name));
        }
        // During a later write there may be no majority. With times the newest answer is returned anyway.
        let decides = self.levels.read != ConsistencyLevel::DcQuorum || self.levels.repairs && style == Style::Get;
        let is_held = floor > 0 && (decides || key.asked == floor);
        self.held += u64::from(is_held);
        if is_held && !key.may_be(seen, floor) {
            return Err(format!("{} had version {floor} acknowledged before; loose {:?}", key.name, key.loose));
        }
        if self.is_held_to_replicas() {
            let version = if let Seen::Version(version) = seen { version } else { 0 };
            // Writes over different links may arrive in another order. So a replica may return to an older version
            // while the reply is in transit.
            let highest = span(&key.name, asked_at).1;
            if version < lowest || version > highest {
                return Err(format!("no replica of {} held it: only versions {lowest} to {highest}", key.name));
            }
        }
        Ok(())
    }

    /// Checks the replicas of a key at the end of a run: no acknowledged write may be lost, and replicas that were
    /// repaired must be equal.
    pub fn judge_replicas(&mut self, key: KeyId, replicas: &[Replica]) -> Result<(), String> {
        let Key { name, acknowledged_by, acknowledged, asked, loose, .. } = &self.keys[key];
        let there = self.stands[*acknowledged_by];
        let mut seen = Vec::new();
        for replica in replicas {
            let value = Value::parse(&replica.reply).map(|(value, _)| value);
            seen.push(match value {
                Some(Value::Null) => Seen::Nothing,
                Some(Value::Bulk(bytes)) => {
                    Seen::Version(version_of(name, &bytes).ok_or("a replica holds another key's value")?)
                }
                other => return Err(format!("a replica of {name} says {other:?}")),
            });
        }
        let wrong = |what: &str| {
            let replicas: Vec<_> = replicas.iter().zip(&seen).map(|(replica, seen)| (replica.stand, seen)).collect();
            Err(format!(
                "{name}: {what}; acknowledged {acknowledged}, asked {asked}, loose {loose:?}, writer in {there:?}, replicas {replicas:?}"
            ))
        };
        let has_it = |seen: Seen| *acknowledged == 0 || self.keys[key].may_be(seen, *acknowledged);
        let datacenters = replicas.iter().map(|replica| replica.stand.datacenter).max().map_or(0, |last| last + 1);
        let mut compared = 0;
        for datacenter in 0..datacenters {
            let racks = || replicas.iter().zip(&seen).filter(|(replica, _)| replica.stand.datacenter == datacenter);
            let have = racks().filter(|(_, seen)| has_it(**seen)).count();
            let all = racks().count();
            let needed = match self.levels.write {
                _ if self.is_lossy => 0,
                _ if self.is_calm => all,
                ConsistencyLevel::DcEachSafeQuorum => all / 2 + 1,
                _ if datacenter != there.datacenter => 0,
                ConsistencyLevel::DcOne => 1,
                _ => all / 2 + 1,
            };
            if have < needed {
                return wrong("an acknowledged write is lost");
            }
            for (replica, seen) in racks().filter(|(replica, _)| replica.was_reached && !self.is_lossy) {
                compared += 1;
                if !has_it(*seen) {
                    return wrong(&format!("{:?} was always reached and does not have it", replica.stand));
                }
            }
            let read: Vec<_> = racks().filter(|(replica, _)| replica.was_read).collect();
            compared += read.len() as u64;
            if needed > 0 && read.iter().any(|(_, seen)| !has_it(**seen)) {
                return wrong("what was acknowledged was read and not repaired");
            }
            // A value that only a minority holds was not acknowledged. It may have been removed from the others.
            let is_like = |one: &Replica| read.iter().filter(|(other, _)| other.reply == one.reply).count();
            let most = read.iter().find(|(replica, _)| is_like(replica) > all / 2);
            if most.is_some_and(|(most, seen)| **seen != Seen::Nothing && is_like(most) < read.len()) {
                return wrong("what most replicas have was read and others were not repaired");
            }
        }
        self.compared += compared;
        // A read that asks all datacenters repairs one that missed a write.
        if self.levels.read == ConsistencyLevel::DcEachSafeQuorum && replicas.iter().all(|replica| replica.was_read) {
            let most_in = |datacenter: usize| {
                let racks = || replicas.iter().filter(move |replica| replica.stand.datacenter == datacenter);
                let is_like = |one: &&Replica| racks().filter(|other| other.reply == one.reply).count();
                racks().find(|replica| is_like(replica) > racks().count() / 2).map(|replica| &replica.reply)
            };
            let mut majorities = (0..datacenters).filter_map(most_in);
            let first = majorities.next();
            if majorities.any(|other| Some(other) != first) {
                return wrong("datacenters differ after a read that asked all of them");
            }
        }
        Ok(())
    }

    pub fn judge_transactions(&self, set: usize, replicas: Vec<Members>) -> Result<(), String> {
        self.transactions.judge(set, replicas, self.levels.write, self.is_lossy)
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
            Operation::Execute(number) => format!("to execute transaction {number}"),
            Operation::Tally(tally) => tally.words().join(" "),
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
