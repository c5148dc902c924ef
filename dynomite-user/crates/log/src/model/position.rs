//! Names for nodes and streams, and positions in the streams.

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

/// Identifies a place in the ring. A node that replaces another one has the same id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(pub u64);

/// Identifies a stream of entries: that of one incarnation of a replica, or the decisions of a datacenter. It is random.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Origin(pub u64);

impl Origin {
    pub(crate) fn random(random: &mut fastrand::Rng) -> Origin {
        Origin(random.u64(1..))
    }
}

/// A stream without entries. Its number names a log that has begun in a plain cluster, by the time of that change.
pub(crate) const GENERATION: Origin = Origin(1);

/// The order of concurrent entries: a hybrid logical clock, and the origin to break ties.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Stamp(pub u64, pub Origin);

/// The top bits of a stamp are its era (`stamps`). The others have the microseconds since 1970, which fit until the year 2112.
pub const TIME_BITS: u32 = 52;

impl Stamp {
    /// Returns its wall time.
    pub fn millis(self) -> u64 {
        self.0 % (1 << TIME_BITS) / 1000
    }
}

/// The number of the last entry of each stream, sorted by origin. A stream that is not listed is at 0.
/// A vector never forgets a stream, so each new one adds about 12 bytes to every later entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vector(SmallVec<(Origin, u64), 4>);

impl Vector {
    pub(crate) fn of(origin: Origin, number: u64) -> Vector {
        let mut vector = Vector::default();
        vector.set(origin, number);
        vector
    }

    pub(crate) fn get(&self, origin: Origin) -> u64 {
        self.0.iter().find(|(one, _)| *one == origin).map_or(0, |(_, number)| *number)
    }

    pub(crate) fn set(&mut self, origin: Origin, number: u64) {
        match (self.0.binary_search_by_key(&origin, |(one, _)| *one), number) {
            (Ok(at), 0) => _ = self.0.remove(at),
            (Ok(at), _) => self.0[at].1 = number,
            (Err(_), 0) => {}
            (Err(at), _) => self.0.insert(at, (origin, number)),
        }
    }

    pub(crate) fn raise(&mut self, origin: Origin, number: u64) {
        if self.get(origin) < number {
            self.set(origin, number);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Origin, u64)> + '_ {
        self.0.iter().copied()
    }

    pub fn includes(&self, other: &Vector) -> bool {
        other.iter().all(|(origin, number)| self.get(origin) >= number)
    }

    pub fn join(&mut self, other: &Vector) {
        other.iter().for_each(|(origin, number)| self.raise(origin, number));
    }

    pub(crate) fn meet(&mut self, other: &Vector) {
        self.0.retain_mut(|(origin, number)| {
            *number = other.get(*origin).min(*number);
            *number > 0
        });
    }

    /// Returns the number of entries that this vector includes and the other one does not.
    pub(crate) fn beyond(&self, other: &Vector) -> u64 {
        self.iter().map(|(origin, number)| number.saturating_sub(other.get(origin))).sum()
    }

    pub(crate) fn filtered(&self, keeps: impl Fn(Origin, u64) -> bool) -> Vector {
        Vector(self.iter().filter(|(origin, number)| keeps(*origin, *number)).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vector(numbers: [u64; 3]) -> Vector {
        let mut vector = Vector::default();
        (0..3).rev().for_each(|at| vector.set(Origin(at as u64), numbers[at]));
        vector
    }

    #[test]
    fn vectors_form_a_lattice() {
        let (one, other) = (vector([3, 0, 5]), vector([1, 2, 0]));
        let (mut join, mut meet) = (one.clone(), one.clone());
        join.join(&other);
        meet.meet(&other);
        assert_eq!((&join, &meet), (&vector([3, 2, 5]), &vector([1, 0, 0])));
        assert!(join.includes(&one) && one.includes(&meet) && !one.includes(&other) && !other.includes(&one));
        assert_eq!((one.beyond(&other), other.beyond(&one)), (7, 2));
    }
}
