//! A *checkpoint* is an RDB file of the datastore that the node keeps beside its log. With the later entries it makes the
//! datastore again. This file has its stored description, and the words in which a writer and its caller speak of it.

use bytes::Bytes;
use dynomite_ring::TokenSet;
use serde::{Deserialize, Serialize};

use crate::base::encoding::write_value;
use crate::model::position::Vector;

/// The first line of a manifest. `postcard` and a CRC-32 follow.
const HEADER: &[u8] = b"dynomite checkpoint 1\n";

/// The deadline that stands for one which a later effect replaces.
pub const FAR: i64 = 9_000_000_000_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RdbFile {
    /// A random number, which is a part of its name.
    pub number: u64,
    pub bytes: u64,
    pub crc32: u32,
}

/// Says which file is the checkpoint, and for which shards it counts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub file: RdbFile,
    pub(crate) parts: Vec<(Vec<(u32, u32)>, Start)>,
}

/// The position of a replica when a checkpoint was begun. The marker in the RDB file has the exact one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Start {
    /// The files keep the entries behind these.
    pub floor: Vector,
    pub applied: Vector,
}

impl Manifest {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = HEADER.to_vec();
        write_value(self, &mut bytes);
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        bytes
    }

    /// Returns `None` for a damaged file, and for one of a newer release.
    pub fn decode(bytes: &[u8]) -> Option<Manifest> {
        let (body, _) = bytes.split_last_chunk().filter(|(body, crc)| crc32fast::hash(body).to_le_bytes() == **crc)?;
        postcard::from_bytes(body.strip_prefix(HEADER)?).ok()
    }

    /// Returns `None` unless the checkpoint has all these tokens. A merged shard needs all entries of its ancestors.
    pub(crate) fn start_of(&self, tokens: &TokenSet) -> Option<Start> {
        let own = self.parts.iter().find(|(ranges, _)| TokenSet::new(ranges.iter().copied()).includes(tokens));
        let all = TokenSet::new(self.parts.iter().flat_map(|(ranges, _)| ranges.iter().copied()));
        own.map(|(_, start)| start.clone()).or(all.includes(tokens).then(Start::default))
    }
}

/// A key or a field of a hash that gets the deadline `FAR`, if it has this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revival {
    /// The name includes the database.
    pub key: Bytes,
    pub field: Option<Bytes>,
    pub deadline: u64,
}

/// The caller performs these in their order, and answers each one but `Discard` and `Revive` by `Writer::on_checkpoint_answer`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// Fetch an RDB file from the datastore, and sync it.
    Take {
        number: u64,
    },
    /// Delete a file that has not become the checkpoint.
    Discard {
        number: u64,
    },
    /// Make the datastore a replica of this file. A replica keeps its expired keys.
    Load(RdbFile),
    Revive(Vec<Revival>),
    /// Make the datastore a master again.
    Promote,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Taken(RdbFile),
    Done,
    /// The connection to the datastore has ended, so the next one may do better.
    Interrupted,
    Failed(String),
    /// The node can keep no checkpoint of this datastore, or the present one is damaged.
    Impossible(String),
}

/// Whether a replica of this node can get a reload now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Reloads {
    /// The last one has failed, or it would take the keys of a shard that the checkpoint lacks.
    #[default]
    Blocked,
    Possible,
    /// The datastore is a replica, so it gets no batch.
    InProgress,
}

/// The news of a replica's checkpoint for the other replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Saving {
    /// The datastore has the only copy of the keys at that node, and a checkpoint will follow.
    pub awaits_first: bool,
    pub is_taking: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::position::Origin;

    fn manifest() -> Manifest {
        let start = |number| Start { floor: Vector::of(Origin(7), number), applied: Vector::of(Origin(7), 9) };
        let parts = vec![(vec![(0, 9)], start(1)), (vec![(10, 19)], start(2))];
        Manifest { file: RdbFile { number: 3, bytes: 4, crc32: 5 }, parts }
    }

    #[test]
    fn a_manifest_keeps_its_format_and_any_damage_is_noticed() {
        let bytes = manifest().encode();
        let body = [3, 4, 5, 2, 1, 0, 9, 1, 7, 1, 1, 7, 9, 1, 10, 19, 1, 7, 2, 1, 7, 9];
        assert_eq!(bytes[..bytes.len() - 4], [b"dynomite checkpoint 1\n", &body[..]].concat());
        assert_eq!(Manifest::decode(&bytes), Some(manifest()));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!([&damaged[..], &bytes[..at]].map(Manifest::decode), [None, None], "byte {at}");
        }
    }

    #[test]
    fn a_checkpoint_counts_for_the_parts_of_its_shards_and_for_their_merge() {
        let floor = |range| manifest().start_of(&TokenSet::new([range])).map(|start| start.floor.get(Origin(7)));
        assert_eq!([(0, 9), (12, 13), (5, 15), (15, 20)].map(floor), [Some(1), Some(2), Some(0), None]);
    }
}
