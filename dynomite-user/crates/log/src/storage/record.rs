//! The log of one shard on disk: files of records. A file begins with `header` and with all state apart from the entries, so older files are
//! needed only for their entries.
//!
//! A frame is a length of four bytes, records in the format of `postcard`, and the CRC-32 of both. Numbers are little-endian.
//! The records of one step share a frame, so a write that a crash or a full disk cuts leaves all of them or none.

mod reader;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use dynomite_ring::TokenSet;
use serde::{Deserialize, Serialize};

use crate::base::chain::Chain;
use crate::base::encoding::{LENGTH_BYTES, if_same, set_length, split_framed, write_sharing};
use crate::merge::reduced::{self, Reduced};
use crate::model::entry::{Base, Entry, Term};
use crate::model::loss::Loss;
use crate::model::marker::Lineage;
use crate::model::position::{NodeId, Origin, Vector};
use crate::model::trouble::Trouble;
use crate::model::version::Version;
use crate::storage::ancestors::Ancestor;
use crate::storage::file_start::FileStart;
use crate::storage::stale::{self, StaleKeys};
pub use reader::FilePiece;
pub(crate) use reader::Reader;

/// The number of the format follows.
const HEADER_START: &str = "dynomite log ";

/// Returns the first line of a file.
pub(crate) fn header(version: Version) -> Vec<u8> {
    format!("{HEADER_START}{}\n", version.of_files()).into_bytes()
}

/// Returns the version of a file, and the bytes behind its first line. `None`: that line is incomplete or damaged.
fn split_header(file: &[u8]) -> Result<Option<(Version, &[u8])>, NewerFormat> {
    let Some(rest) = file.strip_prefix(HEADER_START.as_bytes()) else { return Ok(None) };
    let Some(end) = rest.iter().position(|byte| *byte == b'\n') else { return Ok(None) };
    let number = str::from_utf8(&rest[..end]).ok().and_then(|number| number.parse().ok());
    let number = number.map(dynomite_stored::log::format_to_read);
    Ok(Some((number.and_then(Version::with_files).ok_or(NewerFormat)?, &rest[end + 1..])))
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Record {
    /// The first record of a file. The state, the proposed decisions and the dirty keys follow.
    Begin,
    State(Box<State>),
    /// An entry of another replica, or a plain entry of this one.
    Entry(Arc<Entry>),
    /// A decision that is not committed.
    Proposed(Arc<Entry>),
    /// The oldest proposed decision is committed.
    Committed,
    /// Only so many proposed decisions stay.
    Truncated(u64),
    /// `None`: the key is no longer dirty.
    Dirty(Bytes, Option<Trouble>),
    /// The keys that the batches up to here have made dirty are recorded.
    Applied(Vector),
    /// Another replica has logged these entries. `None`: its datastore needs a rebuild.
    Delivered(NodeId, Option<Vector>),
    /// The process has ended in order, and has synced all records before this one.
    Closed,
    /// The key of the previous record may have expired before an extension to this deadline.
    Extended(Bytes, u64),
    /// The datastore has refused a write of that key.
    Refused(Bytes),
    /// The history that the log stands for without having its entries.
    Parent(Vector),
    /// The files that are kept, up to this one.
    Files(Vec<FileStart>),
    /// The last loss, and the time up to which losses are accepted.
    Loss(Loss, u64),
    Reduced(reduced::Saved),
    /// A key is stale until a record says that it is no longer dirty.
    Stale(stale::Saved),
    Skip(Box<Skip>),
    /// The logs whose files precede those of `Files`.
    Ancestors(Vec<Ancestor>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct State {
    /// The tokens of the shard.
    pub ranges: Vec<(u32, u32)>,
    pub origin: Origin,
    pub boot: String,
    pub lineage: Lineage,
    pub is_whole: bool,
    /// The datastore had keys before the log knew it. The rebuild of a founder keeps those that no other replica has.
    pub has_own_keys: bool,
    pub founders: Vec<Origin>,
    pub floor: Vector,
    pub voted: Term,
    pub base: Base,
}

/// The last skip of a complete replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Skip {
    /// A datastore that has reached the first position counts as having the second one.
    pub from: Vector,
    pub to: Vector,
    /// The skipped flushes that the datastore has yet to execute.
    pub flushes: Vec<Arc<Entry>>,
}

/// The start of a new file.
#[derive(Clone, Debug)]
pub struct Segment {
    /// The first bytes of the file.
    pub start: Vec<u8>,
    /// The entries of all files before it.
    pub logged: Vector,
    /// A start no longer reads the files whose entries this vector includes.
    pub floor: Vector,
    /// Such a file is deleted, unless it is among so many last ones before the new file.
    pub files_kept: usize,
    /// Files of other shards that precede the new one, the oldest first. A start does not read them.
    pub inherited: Vec<InheritedFile>,
}

#[derive(Clone, Copy, Debug)]
pub struct InheritedFile {
    pub shard: u64,
    /// The number of later files of that shard.
    pub age: u64,
}

impl Record {
    /// Appends a frame with this record alone.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let mut frame = Frame::default();
        frame.push(self);
        out.extend(frame.finish().unwrap_or_default().into_vec());
    }
}

/// The frame of a small write fits this size.
const FIRST_BYTES: usize = 1 << 10;

/// Records that a file gets together or not at all.
#[derive(Clone, Debug, Default)]
pub(crate) struct Frame(Chain);

impl Frame {
    pub fn bytes(&self) -> usize {
        self.0.len()
    }

    pub fn push(&mut self, record: &Record) {
        let entry = if let Record::Entry(entry) | Record::Proposed(entry) = record { Some(entry) } else { None };
        if self.0.is_empty() {
            self.0.tail().reserve(FIRST_BYTES);
            self.0.tail().extend([0; LENGTH_BYTES]);
        }
        write_sharing(record, &|bytes| if_same(&entry?.effects, bytes), &mut self.0);
    }

    /// Takes the records so far as a frame. `None`: there is no record.
    #[inline]
    pub fn finish(&mut self) -> Option<Chain> {
        let body = self.0.len().checked_sub(LENGTH_BYTES)?;
        let mut frame = std::mem::take(&mut self.0);
        set_length(frame.tail(), body);
        let mut checksum = crc32fast::Hasher::new();
        for slice in frame.slices() {
            checksum.update(slice);
        }
        frame.tail().extend(checksum.finalize().to_le_bytes());
        Some(frame)
    }

    /// Returns true if the bytes end before the end of their first frame.
    fn is_incomplete(bytes: &[u8]) -> bool {
        split_framed(bytes).is_none_or(|(_, after)| after.len() < 4)
    }

    /// Returns true if a whole frame ends these bytes. Then a frame before it that seems incomplete has a damaged length.
    fn ends(bytes: &[u8]) -> bool {
        /// A value may hold any bytes, and each candidate costs a checksum.
        const CANDIDATES_MAX: usize = 64;
        let has_length =
            |tail: &&[u8]| split_framed(tail).is_some_and(|(body, rest)| !body.is_empty() && rest.len() == 4);
        let tails = (0..bytes.len()).rev().map(|at| &bytes[at..]);
        tails.filter(has_length).take(CANDIDATES_MAX).any(|tail| Frame::decode(tail).is_some())
    }

    /// Returns the bytes from the first whole frame behind a damaged one.
    fn behind_damage(bytes: &[u8]) -> Option<&[u8]> {
        const CANDIDATES_MAX: usize = 256;
        let by_length = split_framed(bytes).and_then(|(_, rest)| rest.get(4..));
        let has_length =
            |tail: &&[u8]| split_framed(tail).is_some_and(|(body, rest)| !body.is_empty() && rest.len() >= 4);
        let tails = (1..bytes.len()).map(|at| &bytes[at..]).filter(has_length).take(CANDIDATES_MAX);
        by_length.into_iter().chain(tails).find(|tail| Frame::decode(tail).is_some())
    }

    /// Returns the records of the first frame, and the rest. `None`: the frame is incomplete or damaged.
    fn decode(bytes: &[u8]) -> Option<(Vec<Record>, &[u8])> {
        let (mut body, rest) = split_framed(bytes)?;
        let expected = crc32fast::hash(&bytes[..bytes.len() - rest.len()]);
        let (after, mut records) = (rest.strip_prefix(&expected.to_le_bytes())?, Vec::new());
        while !body.is_empty() {
            let (record, next) = postcard::take_from_bytes(body).ok()?;
            records.push(record);
            body = next;
        }
        Some((records, after))
    }
}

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
}

/// A file was written by a newer release.
#[derive(Debug, PartialEq, Eq)]
pub struct NewerFormat;

impl Recovered {
    /// Reads the next file. Returns the entries of all files so far.
    pub fn read(&mut self, file: &[u8]) -> Result<Vector, NewerFormat> {
        let (version, mut rest) = split_header(file)?.unwrap_or((Version::OLDEST, file));
        self.version = self.version.max(version);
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
        if !is_intact || Frame::ends(rest) || Frame::ends(written) {
            self.is_damaged = true;
            self.note_unread(rest);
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

    /// Finds the entries behind a damaged frame. They cannot be used, but show what may be lost.
    fn note_unread(&mut self, mut rest: &[u8]) {
        let mut behind = Recovered { proposed: self.proposed.clone(), ..Recovered::default() };
        while let Some((records, after)) = Frame::decode(rest).or_else(|| Frame::decode(Frame::behind_damage(rest)?)) {
            records.into_iter().for_each(|record| behind.add(record));
            rest = after;
        }
        behind.entries.iter().for_each(|entry| self.unread.raise(entry.origin, entry.number));
    }

    /// Returns the tokens of the shard. They are empty if no file has a readable start.
    pub fn tokens(&self) -> &TokenSet {
        &self.tokens
    }

    pub fn is_damaged(&self) -> bool {
        self.is_damaged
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
            Record::Closed => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: &[u8] = b"dynomite log 5\n";

    fn file() -> Vec<u8> {
        let mut file = HEADER.to_vec();
        let entry = Entry {
            origin: Origin(7),
            number: 1,
            micros: 9,
            shard: 1,
            seen: Vector::default(),
            decision: None,
            effects: "e".into(),
        };
        for record in [Record::Begin, Record::Entry(entry.into()), Record::Dirty("k".into(), Some(Trouble::Lacks))] {
            record.encode(&mut file);
        }
        file
    }

    #[test]
    fn a_cut_file_keeps_its_complete_records_and_is_not_damaged() {
        let file = file();
        for len in HEADER.len()..file.len() {
            let mut recovered = Recovered::default();
            recovered.read(&file[..len]).unwrap();
            assert!(!recovered.is_damaged && recovered.dirty.is_empty(), "{len}");
        }
        let mut recovered = Recovered::default();
        assert_eq!(recovered.read(&file), Ok(Vector::of(Origin(7), 1)));
        assert_eq!((recovered.dirty.len(), recovered.is_damaged), (1, false));
    }

    #[test]
    fn zeros_are_damage_only_within_the_start_or_before_a_record() {
        let (mut start, mut frame) = (HEADER.to_vec(), Vec::new());
        let applied = Record::Applied(Vector::default());
        for record in [Record::Begin, Record::State(Box::default()), applied.clone()] {
            record.encode(&mut start);
        }
        let mut used = start.clone();
        applied.encode(&mut used);
        Record::Dirty("k".into(), Some(Trouble::Lacks)).encode(&mut frame);
        let read = |parts: &[&[u8]]| {
            let mut recovered = Recovered::default();
            recovered.read(&parts.concat()).unwrap();
            recovered
        };
        for len in 0..=frame.len() {
            let recovered = read(&[&used, &frame[..len], &[0; 64]]);
            assert!(recovered.has_zeroed_tail && !recovered.is_damaged, "{len}");
            assert_eq!(recovered.dirty.len(), usize::from(len == frame.len()));
        }
        assert!(!read(&[&start, &[0; 64]]).is_damaged);
        assert!(read(&[&start, &frame[..6], &[0; 64]]).is_damaged);
        assert!(read(&[&used, &[0; 64], &frame, &[0; 64]]).is_damaged);
    }

    #[test]
    fn a_cut_frame_leaves_none_of_its_records() {
        let mut frame = Frame::default();
        ["a", "b"].into_iter().for_each(|key| frame.push(&Record::Dirty(key.into(), Some(Trouble::Tainted))));
        let file = [HEADER, &frame.finish().unwrap().into_vec()].concat();
        for len in HEADER.len()..=file.len() {
            let mut recovered = Recovered::default();
            recovered.read(&file[..len]).unwrap();
            assert_eq!((recovered.dirty.len(), recovered.is_damaged), (if len < file.len() { 0 } else { 2 }, false));
        }
    }

    #[test]
    fn a_damaged_length_before_the_last_frame_is_no_cut() {
        let (mut file, mut recovered) = (file(), Recovered::default());
        file[HEADER.len() + 2] = 1;
        recovered.read(&file).unwrap();
        assert!(recovered.is_damaged);
    }

    #[test]
    fn a_file_of_each_format_is_read() {
        for format in 2..=5 {
            let (mut recovered, header) = (Recovered::default(), format!("{HEADER_START}{format}\n"));
            recovered
                .read(&[header.as_bytes(), b"\x05\x00\x00\x00\x06\x01\x6b\x01\x01\x32\xe6\xfc\xb1"].concat())
                .unwrap();
            assert_eq!((recovered.dirty[&b"k"[..]].trouble, recovered.is_damaged), (Trouble::Lacks, false));
            assert_eq!(recovered.version, Version::OLDEST);
        }
    }

    #[test]
    fn a_changed_record_is_damage_and_a_newer_format_is_refused() {
        let (mut file, mut recovered) = (file(), Recovered::default());
        file[HEADER.len() + 15] ^= 1;
        recovered.read(&file).unwrap();
        assert!(recovered.is_damaged && recovered.entries.is_empty());
        assert_eq!(Recovered::default().read(b"dynomite log 6\nrecords"), Err(NewerFormat));
        assert_eq!(header(Version::NEWEST), HEADER);
    }
}
