//! The writes of a node that has begun empty and alone, and may belong to a cluster that it has not met yet.
//! Owns: the deletions of its clients. Its datastore has the other writes, but shows no trace of a deletion that found no key.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::Duration;

use dynomite_base::lock;
use dynomite_protocol::{Command, Database, Flags, Kind, Request};

use crate::{Change, Changes};

/// Limits the memory here and in the datastore to about 10 MB each.
const DELETIONS_MAX: usize = 100_000;
const BYTES_MAX: usize = 8 << 20;
/// These names stand for no key, because `Database::name` changes every key that begins like them.
const FLUSH: &[u8] = b"\0dyn_o_mite:flush";
const UNRECORDED: &[u8] = b"\0dyn_o_mite:unrecorded";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deletion {
    /// The key was deleted at this time, in milliseconds since 1970.
    Whole(u64),
    /// A request would have changed the cluster's key, or may have deleted it.
    Possible,
    /// The cluster has not taken it, and an operator must know that.
    Unmerged,
}

pub struct LoneWrites {
    /// Workers read this for every write.
    is_recording: AtomicBool,
    changes: Changes,
    state: Mutex<LoneState>,
    is_changed: Condvar,
}

#[derive(Default)]
pub struct LoneState {
    /// When the node has begun, in milliseconds since 1970. `None`: the datastore's keys are not only those of its own clients.
    pub since: Option<u64>,
    /// By the name of the key.
    pub deletions: BTreeMap<Vec<u8>, Deletion>,
    /// The names of the deletions that the datastore does not have yet.
    pub unsaved: Vec<Vec<u8>>,
    /// The datastore's copy must be written anew.
    pub is_rewritten: bool,
    /// The number of keys for which the cluster has other values, and the names of the first ones.
    pub conflicts: (u64, Vec<Vec<u8>>),
    bytes: usize,
}

/// Returns true if the key that a command leaves may not show what the command would have done to the cluster's key. A removal
/// leaves no key, and an increment or a push on each side can leave equal ones.
pub fn may_be_hidden(command: &Command) -> bool {
    const REMOVALS: [&str; 7] = ["del", "rem", "trim", "expire", "rename", "unlink", "forget"];
    const ADDITIONS: [&str; 6] = ["incr", "decr", "push", "append", "insert", "bitfield"];
    let is_named = || REMOVALS.iter().chain(&ADDITIONS).any(|part| command.name.contains(part));
    command.kind == Kind::Write && (command.has(Flags::WRITES_ALL_KEYS) || command.runs_script() || is_named())
}

/// Describes a key or a deletion for an operator.
pub fn describe(name: &[u8]) -> String {
    match (name.strip_prefix(FLUSH), Database::of_name(name)) {
        _ if name == UNRECORDED => "further ones that the node has not recorded".to_owned(),
        (Some([number]), _) => format!("FLUSHDB of database {number}"),
        (Some(_), _) => "FLUSHALL".to_owned(),
        (None, (Database::FIRST, key)) => format!("'{}'", key.escape_ascii()),
        (None, (database, key)) => format!("'{}' in database {}", key.escape_ascii(), database.number()),
    }
}

/// Returns false for the names of flushes and of unrecorded deletions.
pub fn is_key(name: &[u8]) -> bool {
    !name.starts_with(FLUSH) && name != UNRECORDED
}

impl LoneState {
    pub fn insert(&mut self, name: &[u8], deletion: Deletion) {
        let is_full = self.deletions.len() >= DELETIONS_MAX || self.bytes + name.len() > BYTES_MAX;
        let name = match self.deletions.get(name) {
            Some(before) if *before == deletion => return,
            // The datastore shows what has happened to the key since its deletion.
            Some(Deletion::Whole(_)) if deletion == Deletion::Possible => return,
            None if is_full && name != UNRECORDED => return self.insert(UNRECORDED, Deletion::Possible),
            _ => name.to_vec(),
        };
        let is_new = self.deletions.insert(name.clone(), deletion).is_none();
        self.bytes += if is_new { name.len() } else { 0 };
        // A datastore that is away must not make the list grow.
        self.is_rewritten |= self.unsaved.len() >= DELETIONS_MAX;
        self.unsaved.extend((!self.is_rewritten).then_some(name));
    }

    /// Returns true if no further deletion can be recorded.
    pub fn is_incomplete(&self) -> bool {
        self.deletions.contains_key(UNRECORDED)
    }

    /// Replaces the deletions that wait for a cluster by the fact that there may have been some.
    pub fn give_up(&mut self) {
        self.deletions.retain(|_, deletion| *deletion == Deletion::Unmerged);
        self.deletions.insert(UNRECORDED.to_vec(), Deletion::Possible);
        self.is_rewritten = true;
    }

    /// The node is a member of a cluster, so its keys are not only its own any more.
    pub fn end(&mut self) {
        self.deletions.retain(|_, deletion| *deletion == Deletion::Unmerged);
        (self.since, self.conflicts, self.is_rewritten) = (None, Default::default(), true);
    }

    pub fn unmerged(&self) -> impl Iterator<Item = &[u8]> {
        self.deletions.iter().filter(|(_, deletion)| **deletion == Deletion::Unmerged).map(|(name, _)| &name[..])
    }
}

impl LoneWrites {
    pub(crate) fn new(changes: Changes) -> LoneWrites {
        LoneWrites {
            is_recording: AtomicBool::new(false),
            changes,
            state: Mutex::default(),
            is_changed: Condvar::new(),
        }
    }

    #[inline]
    pub fn is_recording(&self) -> bool {
        self.is_recording.load(Ordering::Relaxed)
    }

    /// The fast path must leave the commands of `may_be_hidden` to the workers meanwhile.
    pub fn set_recording(&self, is_on: bool) {
        if self.is_recording.swap(is_on, Ordering::Relaxed) != is_on {
            self.changes.notify(&Change::Levels);
        }
    }

    /// `at`: the time in milliseconds since 1970. `None`: the request is in a transaction, which may never be executed.
    pub fn record(&self, request: &Request<'_>, database: Database, at: Option<u64>) {
        if !may_be_hidden(request.command) {
            return;
        }
        let is_whole = ["del", "unlink", "getdel"].contains(&request.command.name);
        let deletion = at.filter(|_| is_whole).map_or(Deletion::Possible, Deletion::Whole);
        self.change(|state| match request.command.name {
            "flushall" => state.insert(FLUSH, deletion),
            "flushdb" => state.insert(&[FLUSH, &[database.number()]].concat(), deletion),
            _ => request.keys().for_each(|key| state.insert(&database.name(key), deletion)),
        });
    }

    /// Changes that the datastore must get need `change`.
    pub fn state(&self) -> MutexGuard<'_, LoneState> {
        lock(&self.state)
    }

    pub fn change(&self, change: impl FnOnce(&mut LoneState)) {
        change(&mut self.state());
        self.is_changed.notify_one();
    }

    /// Waits for at most this time while the datastore has everything.
    pub fn await_change(&self, time: Duration) {
        let is_saved = |state: &mut LoneState| state.unsaved.is_empty() && !state.is_rewritten;
        drop(self.is_changed.wait_timeout_while(self.state(), time, is_saved));
    }

    /// An operator accepts that the cluster lacks the deletions that it has not taken.
    pub fn accept_loss(&self) {
        self.change(|state| {
            let before = state.deletions.len();
            state.deletions.retain(|_, deletion| *deletion != Deletion::Unmerged);
            state.is_rewritten |= state.deletions.len() < before;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletions_beyond_the_limit_are_one_entry_and_known_keys_still_change() {
        let mut state = LoneState::default();
        (0..DELETIONS_MAX + 9).for_each(|key| state.insert(key.to_string().as_bytes(), Deletion::Whole(1)));
        assert!(state.is_incomplete() && state.deletions.len() == DELETIONS_MAX + 1);
        [Deletion::Whole(2), Deletion::Possible].into_iter().for_each(|deletion| state.insert(b"0", deletion));
        assert_eq!(state.deletions[&b"0"[..]], Deletion::Whole(2));
        state.give_up();
        assert!(state.deletions.keys().map(|name| is_key(name)).eq([false]));
    }
}
