//! An entry of the log: the effects of one batch at its origin.

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize};
use smallvec::SmallVec;

use crate::base::encoding::copy_replies;
use crate::base::rules::Rule;
use crate::model::effect::Effects;
use crate::model::position::{NodeId, Origin, Stamp, Vector};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub origin: Origin,
    /// The position in the stream, from 1.
    pub number: u64,
    /// The stamp: an era, and the microseconds since 1970.
    pub micros: u64,
    /// The id of the shard in which it was made. The parts of that shard inherit it, and each applies the effects on its keys.
    pub shard: u64,
    /// The entries that the origin had applied before.
    pub seen: Vector,
    pub decision: Option<Decision>,
    pub effects: Bytes,
}

/// The additional fields of an entry that a leader has made at a quorum level.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    pub term: Term,
    /// The voters from this entry on, if they change.
    pub voters: Option<Vec<Voter>>,
    /// The calls of other nodes that it contains, with their replies if these are short. So those nodes know the outcome
    /// even if the leader dies.
    #[serde(deserialize_with = "read_calls")]
    pub calls: DecidedCalls,
    /// A client waits until other datacenters have it.
    pub is_awaited_everywhere: bool,
}

type DecidedCalls = SmallVec<(u64, Option<Bytes>), 1>;

fn read_calls<'de, D: Deserializer<'de>>(from: D) -> Result<DecidedCalls, D::Error> {
    let calls = SmallVec::<(u64, Option<&[u8]>), 4>::deserialize(from)?;
    Ok(calls.iter().map(|(id, replies)| (*id, replies.map(copy_replies))).collect())
}

/// The period of one leader. The candidate's incarnation makes it unique.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Term(pub u64, pub Origin);

/// A replica in one incarnation. A replica that has lost state is another voter. A node that has moved has another id, and is the
/// same voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voter(pub NodeId, pub Origin);

impl Voter {
    pub fn is(self, other: Voter) -> bool {
        self.1 == other.1 || self.0 == other.0 && !Rule::Admission.holds()
    }
}

/// The state after the last committed decision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Base {
    pub stream: Origin,
    pub term: Term,
    /// It is empty if the voters are unknown.
    pub voters: SmallVec<Voter, 3>,
}

/// The memory of an entry apart from its effects, roughly.
const OVERHEAD_BYTES: usize = 256;

impl Entry {
    pub fn stamp(&self) -> Stamp {
        Stamp(self.micros, self.origin)
    }

    /// Returns the wall time of the stamp.
    pub fn millis(&self) -> u64 {
        self.stamp().millis()
    }

    pub fn is_within(&self, vector: &Vector) -> bool {
        self.number <= vector.get(self.origin)
    }

    pub fn term(&self) -> Option<Term> {
        self.decision.as_ref().map(|decision| decision.term)
    }

    pub fn effects(&self) -> Effects<'_> {
        Effects::of(&self.effects)
    }

    pub fn bytes(&self) -> usize {
        let calls = self.decision.iter().flat_map(|decision| &decision.calls);
        OVERHEAD_BYTES + self.effects.len() + calls.flat_map(|(_, replies)| replies).map(Bytes::len).sum::<usize>()
    }
}
