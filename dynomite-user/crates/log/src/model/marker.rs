//! The position of a datastore in the log of one shard. It is stored in the datastore, in the same transaction as the effects.

use dynomite_ring::TokenSet;
use serde::{Deserialize, Serialize};

use crate::base::encoding::write_value;
use crate::model::entry::{Entry, Term};
use crate::model::position::{GENERATION, NodeId, Origin, Vector};

const VERSION: u8 = 1;
/// The start of the field with the keys of a shard's last batch, and its value if that batch may have written any key.
pub const WRITTEN: &[u8] = b"written:";
pub const ANY_KEY_WRITTEN: &[u8] = b"0$-1\r\n";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    pub lineage: Lineage,
    pub is_whole: bool,
    /// The replica has stopped in order and without a dirty key. So a process without its log may go on from here.
    pub is_sealed: bool,
    pub applied: Vector,
    pub executed: Option<Executed>,
    /// It follows the other fields. `None`: no replica has written the marker, or the bytes end before it.
    #[serde(skip)]
    pub author: Option<Author>,
    /// The greatest stamp of a replica that has stopped in order. It follows the author.
    #[serde(skip)]
    pub last_stamp: Option<u64>,
}

/// The process that has written a marker, and what it knew of the datastore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Author {
    /// `Settings::cluster`.
    pub cluster: u32,
    pub node: NodeId,
    /// The stream of the node's own entries.
    pub stream: Origin,
    /// No reader uses the reserved bytes. They keep the other fields at their stored positions.
    pub reserved: bool,
    /// Some keys are known to be wrong, and only the log says which.
    pub has_wrong_keys: bool,
    pub also_reserved: bool,
    /// The era of the stamps.
    pub era: u16,
    /// See `Clocks::ahead_until`.
    pub ahead_until: u64,
    /// The datastore may have a part of the next batch. See `batch::stages`.
    pub is_open: bool,
    pub flushes: FlushNote,
}

/// The facts by which the next process notices that another client has flushed the datastore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlushNote {
    /// The datastore's count of flushes. `None`: it does not tell.
    pub count: Option<u64>,
    /// No reader uses these bytes. They keep the next field at its stored position.
    pub reserved: [u8; 2],
    /// A flush has taken keys, and the datastore has not got them back.
    pub is_suspect: bool,
}

/// The part of a datastore's history that a replay cannot repeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// Identifies the log.
    pub log: u64,
    /// Counts the batches that have copied keys from another replica.
    pub copies: u64,
}

/// The last decision that this replica has executed as the leader. A leader executes a decision before it is committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Executed {
    pub stream: Origin,
    pub term: Term,
    pub number: u64,
}

impl Executed {
    /// Returns `None` for an entry that is no decision.
    pub fn of(entry: &Entry) -> Option<Executed> {
        Some(Executed { stream: entry.origin, term: entry.term()?, number: entry.number })
    }

    pub fn includes(self, entry: &Entry) -> bool {
        entry.origin == self.stream && entry.term() == Some(self.term) && entry.number <= self.number
    }
}

/// Returns the field and the marker with which each datastore of a plain cluster begins a log. `generation` must be the same at all
/// of them, and greater than that of any earlier log.
pub fn first_marker(owned: &TokenSet, generation: u64) -> [Vec<u8>; 2] {
    let applied = Vector::of(GENERATION, generation);
    [Place::of(owned).field, Marker { is_whole: true, is_sealed: true, applied, ..Marker::default() }.encode()]
}

/// The names under which the datastore keeps the state of one shard.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Place {
    /// The field of the marker in the hash `positions`: the ranges of tokens, such as `0-9,20-29`.
    pub field: Vec<u8>,
    /// The field with the keys of the last batch that made an entry.
    pub written: Vec<u8>,
    /// The end of the name of the list with the records of that batch.
    pub recorded: String,
}

impl Place {
    pub fn of(tokens: &TokenSet) -> Place {
        let ranges: Vec<String> = tokens.ranges().iter().map(|(first, last)| format!("{first}-{last}")).collect();
        let id = format!("{:016x}", tokens.id());
        let (written, recorded) = ([WRITTEN, id.as_bytes()].concat(), format!("recorded:{id}"));
        Place { field: ranges.join(",").into_bytes(), written, recorded }
    }
}

pub fn tokens_of_field(field: &[u8]) -> Option<TokenSet> {
    let range = |text: &str| text.split_once('-').and_then(|(first, last)| first.parse().ok().zip(last.parse().ok()));
    str::from_utf8(field).ok()?.split(',').map(range).collect::<Option<Vec<_>>>().map(TokenSet::new)
}

/// A field beside the markers. It exists if the further databases had keys of another program when the log began.
pub const ONLY_FIRST_DATABASE: &str = "only-first-database";

impl Marker {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(160);
        write_value(&(VERSION, self), &mut bytes);
        if let Some(author) = &self.author {
            write_value(author, &mut bytes);
            self.last_stamp.iter().for_each(|stamp| write_value(stamp, &mut bytes));
        }
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Option<Marker> {
        let (marker, rest) = postcard::take_from_bytes(bytes.strip_prefix(&[VERSION])?).ok()?;
        let Ok((author, rest)) = postcard::take_from_bytes(rest) else { return Some(marker) };
        Some(Marker { author: Some(author), last_stamp: postcard::from_bytes(rest).ok(), ..marker })
    }

    /// Returns the vector with the decisions that were executed before their commit.
    pub fn reached(&self) -> Vector {
        let mut reached = self.applied.clone();
        self.executed.into_iter().for_each(|executed| reached.raise(executed.stream, executed.number));
        reached
    }
}
