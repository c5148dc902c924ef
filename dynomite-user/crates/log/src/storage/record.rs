//! The log of one shard on disk: files of records. A file begins with `header` and with all state apart from the entries, so older files are
//! needed only for their entries.
//!
//! A frame is a length of four bytes, records in the format of `postcard`, and the CRC-32 of both. Numbers are little-endian.
//! The records of one step share a frame, so a write that a crash or a full disk cuts leaves all of them or none.

mod reader;
mod recovered;

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::base::chain::Chain;
use crate::base::encoding::{LENGTH_BYTES, if_same, set_length, split_framed, write_sharing};
use crate::merge::reduced;
use crate::model::entry::{Base, Entry, Term};
use crate::model::loss::Loss;
use crate::model::marker::Lineage;
use crate::model::position::{NodeId, Origin, Vector};
use crate::model::trouble::Trouble;
use crate::model::version::Version;
use crate::storage::ancestors::Ancestor;
use crate::storage::file_start::FileStart;
use crate::storage::stale;
pub use reader::FilePiece;
pub(crate) use reader::Reader;
pub(crate) use recovered::RecordedKey;
pub use recovered::{NewerFormat, Recovered};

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

/// Returns true if these first bytes are those of a file from before `Version::SYNCS`.
pub fn precedes_syncs(start: &[u8]) -> bool {
    split_header(start).is_ok_and(|header| header.is_some_and(|(version, _)| version < Version::SYNCS))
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

    // Format 6.
    /// The replica syncs before each vote and confirmation. This record ends the start of a file, and is repeated when its flag
    /// changes. The flag: the datastore may have writes that a power failure has taken from the files.
    Durable {
        may_lag_datastore: bool,
    },
    /// A sync begins behind this frame, and the previous one has ended.
    Sync,
}

/// So many `Record::Sync` behind a frame prove that the disk had it: the last one shows that the sync of the first one has ended.
pub(crate) const MARKS_AS_PROOF: usize = 2;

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
