//! The position of a datastore in the log. It is stored in the datastore, in the same transaction as the effects.

use serde::{Deserialize, Serialize};

use crate::entry::{Entry, Term};
use crate::position::{GENERATION, Origin, Vector};

const VERSION: u8 = 1;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    pub lineage: Lineage,
    pub is_whole: bool,
    /// The replica has stopped in order and without a doubt. So a process without its log may go on from here.
    pub is_sealed: bool,
    pub applied: Vector,
    pub executed: Option<Executed>,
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
    pub fn includes(self, entry: &Entry) -> bool {
        entry.origin == self.stream && entry.term() == Some(self.term) && entry.number <= self.number
    }
}

/// Returns the marker with which each datastore of a plain cluster begins a log. `generation` must be the same at all of them,
/// and greater than that of any earlier log.
pub fn first_marker(generation: u64) -> Vec<u8> {
    let applied = Vector::of(GENERATION, generation);
    Marker { is_whole: true, is_sealed: true, applied, ..Marker::default() }.encode()
}

impl Marker {
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_allocvec(&(VERSION, self)).expect("a marker can be serialized")
    }

    pub fn decode(bytes: &[u8]) -> Option<Marker> {
        postcard::from_bytes(bytes.strip_prefix(&[VERSION])?).ok()
    }

    /// Returns the vector with the decisions that were executed before their commit.
    pub fn reached(&self) -> Vector {
        let mut reached = self.applied.clone();
        self.executed.into_iter().for_each(|executed| reached.raise(executed.stream, executed.number));
        reached
    }
}
