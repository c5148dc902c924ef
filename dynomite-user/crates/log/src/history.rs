//! Compares histories. The history of a datastore or a log is the vector of the entries whose writes it has.
//!
//! Streams have random names, so a vector also identifies its log: logs that have begun apart share no stream. A log that has
//! begun in a plain cluster is named by its generation, which is only ever compared for equality.

use crate::position::{GENERATION, Vector};

/// Returns the streams in which `history` has entries that `other` lacks, each with its last number in `history`.
pub fn beyond(history: &Vector, other: &Vector) -> Vector {
    let lacks =
        |origin, number| if origin == GENERATION { other.get(origin) != number } else { other.get(origin) < number };
    history.filtered(lacks)
}

pub fn includes(history: &Vector, other: &Vector) -> bool {
    beyond(other, history).is_empty()
}

/// The entries that a log has had, and those among them that it has dropped.
#[derive(Clone, Copy)]
pub struct Span<'a> {
    pub floor: &'a Vector,
    pub logged: &'a Vector,
}

impl Span<'_> {
    /// Returns true if one of two logs can get all entries of the other one. Its replica then has both histories, and
    /// the other replica is rebuilt from it if need be.
    pub fn can_merge_with(self, other: Span<'_>) -> bool {
        includes(self.logged, other.floor) || includes(other.logged, self.floor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::position::Origin;

    /// The first number is the generation.
    fn vector(numbers: [u64; 3]) -> Vector {
        let mut vector = Vector::default();
        (0..3).for_each(|at| vector.set(Origin(GENERATION.0 + at as u64), numbers[at]));
        vector
    }

    #[test]
    fn two_logs_merge_unless_each_has_dropped_entries_that_the_other_one_lacks() {
        let cases = [
            ([[0, 5, 0], [0, 9, 0]], [[0, 0, 0], [0, 0, 4]], true),
            ([[0, 5, 0], [0, 9, 0]], [[0, 0, 1], [0, 0, 4]], false),
            ([[0, 5, 0], [0, 9, 1]], [[0, 0, 1], [0, 0, 4]], true),
            ([[7, 0, 0], [7, 0, 0]], [[0, 0, 0], [0, 0, 4]], true),
            ([[7, 0, 0], [7, 0, 0]], [[0, 0, 1], [0, 0, 4]], false),
            // A later generation does not include an earlier one.
            ([[7, 0, 0], [7, 0, 0]], [[8, 0, 0], [8, 0, 0]], false),
        ];
        for (one, other, can_merge) in cases {
            let ([floor, logged], [their_floor, their_logged]) = (one.map(vector), other.map(vector));
            let (own, theirs) =
                (Span { floor: &floor, logged: &logged }, Span { floor: &their_floor, logged: &their_logged });
            assert_eq!([own.can_merge_with(theirs), theirs.can_merge_with(own)], [can_merge; 2], "{one:?} {other:?}");
        }
    }
}
