//! Reads the files of a shard at a start, and tells a damaged file from one whose end a crash has taken.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use dynomite_ring::TokenSet;

use super::{Frame, MARKS_AS_PROOF, Record, Skip, State, split_header};
use crate::merge::reduced::Reduced;
use crate::model::entry::Entry;
use crate::model::loss::Loss;
use crate::model::position::{NodeId, Vector};
use crate::model::trouble::Trouble;
use crate::model::version::Version;
use crate::storage::ancestors::Ancestor;
use crate::storage::file_start::FileStart;
use crate::storage::stale::StaleKeys;

/// A dirty key as the files have it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordedKey {
    pub trouble: Trouble,
    pub extended_to: u64,
    pub is_refused: bool,
}

/// The content of the files of a shard.
#[derive(Clone, Debug, Default)]
pub struct Recovered {
    tokens: TokenSet,
    /// The newest version among the files.
    pub(crate) version: Version,
    pub(crate) state: Option<State>,
    pub(crate) entries: Vec<Arc<Entry>>,
    pub(crate) proposed: VecDeque<Arc<Entry>>,
    pub(crate) dirty: BTreeMap<Bytes, RecordedKey>,
    pub(crate) stale: StaleKeys,
    pub(crate) reduced: Reduced,
    pub(crate) skip: Skip,
    pub(crate) parent: Vector,
    pub(crate) files: Vec<FileStart>,
    pub(crate) ancestors: Vec<Ancestor>,
    pub(crate) loss: Loss,
    pub(crate) accepted_micros: u64,
    pub(crate) applied: Vector,
    pub(crate) delivered: BTreeMap<NodeId, Option<Vector>>,
    pub(crate) is_closed: bool,
    pub(crate) is_copy: bool,
    /// The last file ends in zeros, which may have replaced records that the replica has acknowledged.
    pub(crate) has_zeroed_tail: bool,
    /// A record before the end is unreadable, so the records behind it are lost.
    pub(crate) is_damaged: bool,
    /// The last entries among those records.
    pub(crate) unread: Vector,
    /// The flag of the last file's `Record::Durable`. `None`: that file is relaxed.
    pub(crate) may_lag_datastore: Option<bool>,
    /// See `Settings::boot`. `None`: no file counts as torn.
    boot: Option<String>,
    torn_at: Option<usize>,
}

/// A file was written by a newer release.
#[derive(Debug, PartialEq, Eq)]
pub struct NewerFormat;

impl Recovered {
    /// Begins to read the files at a start in this boot of the host.
    pub fn in_boot(boot: &str) -> Recovered {
        Recovered { boot: Some(boot.to_owned()), ..Recovered::default() }
    }

    /// Reads the next file. Returns the entries of all files so far.
    pub fn read(&mut self, file: &[u8]) -> Result<Vector, NewerFormat> {
        let (version, mut rest) = split_header(file)?.unwrap_or((Version::OLDEST, file));
        self.version = self.version.max(version);
        // The disk had all of a file before the next one got its name.
        self.is_damaged |= self.torn_at.take().is_some();
        self.may_lag_datastore = None;
        let earlier = self.entries.len();
        // The start of a file has one `State` and one `Applied`, so a third such record shows that it is complete.
        let mut state_records = 0;
        let has_header = rest.len() < file.len();
        while has_header && let Some((records, after)) = Frame::decode(rest) {
            for record in records {
                state_records += usize::from(matches!(record, Record::State(_) | Record::Applied(_)));
                self.add(record);
            }
            rest = after;
        }
        // A process that dies within a write leaves an incomplete frame. It has sent nothing that depends on it.
        let is_cut = Frame::is_incomplete(rest);
        // After a power failure a file can have its new length, and zeros in place of the bytes that were not synced.
        let written = &rest[..rest.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)];
        let has_start = state_records > 2 || state_records == 2 && written.is_empty();
        self.has_zeroed_tail = !is_cut && has_start && Frame::is_incomplete(written);
        let is_intact = has_header && (is_cut || self.has_zeroed_tail);
        let is_broken = !is_intact || Frame::ends(rest) || Frame::ends(written);
        if is_broken || !rest.is_empty() && self.is_durable() {
            let (entries, marks) = self.read_behind_damage(rest);
            // The pages that were not synced reach the disk in any order.
            let may_be_torn = self.is_durable() && self.boot.is_some() && !self.is_of_this_boot();
            if marks >= MARKS_AS_PROOF || is_broken && !may_be_torn {
                self.is_damaged = true;
                self.unread.join(&entries);
            } else if is_broken {
                self.torn_at = Some(file.len() - rest.len());
            }
        }
        let bytes = self.entries[earlier..].iter().map(|entry| entry.bytes()).sum::<usize>().max(file.len());
        self.files
            .last_mut()
            .into_iter()
            .for_each(|last| (last.bytes, last.disk_bytes) = (bytes as u64, file.len() as u64));
        let mut logged = Vector::default();
        self.entries.iter().for_each(|entry| logged.raise(entry.origin, entry.number));
        Ok(logged)
    }

    /// Returns the entries and the number of `Record::Sync` behind a damaged frame. Those entries cannot be used, but show what
    /// may be lost.
    fn read_behind_damage(&self, mut rest: &[u8]) -> (Vector, usize) {
        let (mut behind, mut marks) = (Recovered { proposed: self.proposed.clone(), ..Recovered::default() }, 0);
        while let Some((records, after)) = Frame::decode(rest).or_else(|| Frame::decode(Frame::behind_damage(rest)?)) {
            marks += usize::from(records.contains(&Record::Sync));
            records.into_iter().for_each(|record| behind.add(record));
            rest = after;
        }
        let mut entries = Vector::default();
        behind.entries.iter().for_each(|entry| entries.raise(entry.origin, entry.number));
        (entries, marks)
    }

    /// Returns true if the host has not restarted since the last file so far was written. Then later files lack nothing.
    pub fn is_of_this_boot(&self) -> bool {
        self.state.as_ref().is_some_and(|state| Some(&state.boot) == self.boot.as_ref())
    }

    /// Returns the length to which the caller must cut the last file, because a power failure has torn the rest.
    pub fn torn_at(&self) -> Option<usize> {
        self.torn_at
    }

    /// Returns the tokens of the shard. They are empty if no file has a readable start.
    pub fn tokens(&self) -> &TokenSet {
        &self.tokens
    }

    pub fn is_damaged(&self) -> bool {
        self.is_damaged
    }

    /// Returns true if the replica of the last file has synced before each vote and confirmation.
    pub fn is_durable(&self) -> bool {
        self.may_lag_datastore.is_some()
    }

    /// The files were restored from a copy, so the replica may have voted and logged more than they say.
    pub fn mark_as_copy(&mut self) {
        self.is_copy = true;
    }

    fn add(&mut self, record: Record) {
        self.is_closed = record == Record::Closed;
        match record {
            Record::Begin => {
                (self.proposed, self.dirty, self.files, self.stale, self.reduced, self.skip) = Default::default();
                self.ancestors.clear();
            }
            Record::State(state) => (self.tokens, self.state) = (TokenSet::new(state.ranges.clone()), Some(*state)),
            Record::Entry(entry) => self.entries.push(entry),
            Record::Proposed(entry) => self.proposed.push_back(entry),
            Record::Committed => self.entries.extend(self.proposed.pop_front()),
            Record::Truncated(len) => self.proposed.truncate(len as usize),
            Record::Dirty(key, Some(trouble)) => {
                self.dirty.insert(key, RecordedKey { trouble, extended_to: 0, is_refused: false });
            }
            Record::Refused(key) => _ = self.dirty.entry(key).and_modify(|key| key.is_refused = true),
            Record::Extended(key, deadline) => {
                self.dirty.entry(key).and_modify(|key| key.extended_to = deadline);
            }
            Record::Dirty(key, None) => _ = (self.dirty.remove(&key), self.stale.remove(&key)),
            Record::Reduced(saved) => self.reduced.load(saved),
            Record::Stale(saved) => self.stale.load(saved),
            Record::Skip(skip) => self.skip = *skip,
            Record::Applied(applied) => self.applied = applied,
            Record::Delivered(id, applied) => _ = self.delivered.insert(id, applied),
            Record::Parent(parent) => self.parent = parent,
            Record::Files(files) => self.files = files,
            Record::Ancestors(ancestors) => self.ancestors = ancestors,
            Record::Loss(loss, accepted) => (self.loss, self.accepted_micros) = (loss, accepted),
            Record::Durable { may_lag_datastore } => self.may_lag_datastore = Some(may_lag_datastore),
            Record::Closed | Record::Sync => {}
        }
    }
}

#[cfg(test)]
mod tests;
