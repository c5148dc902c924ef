//! Recognizes the repetitions of other nodes' reads. A read that waits for a busy datastore is sent again, and a second
//! execution would add to the load. Answers are not kept, so a read whose answer was lost must be executed again.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use dynomite_base::Moment;

use super::remote::REPEAT_AFTER;
use crate::model::position::NodeId;

/// A read that has taken this long may have a repetition on its way, which arrives within this time after the answer.
const CROSSING_TIME: Duration = REPEAT_AFTER.checked_div(2).unwrap();

/// The sender of a read, and its id there.
type Read = (NodeId, u64);

#[derive(Clone, Default)]
pub struct Reads {
    /// The reads in progress, and those in `answered_late`.
    known: BTreeSet<Read>,
    /// The reads whose repetitions may cross their answers, with the times of those answers.
    answered_late: VecDeque<(Moment, Read)>,
}

impl Reads {
    /// Returns true if the read must be executed.
    pub fn on_arrival(&mut self, read: Read, now: Moment) -> bool {
        while let Some((at, old)) = self.answered_late.front()
            && now.since(*at) >= CROSSING_TIME
        {
            self.known.remove(old);
            self.answered_late.pop_front();
        }
        self.known.insert(read)
    }

    /// `repeated_since` is the arrival of a call that its sender repeats periodically.
    pub fn on_end(&mut self, read: Read, repeated_since: Option<Moment>, now: Moment) {
        if repeated_since.is_some_and(|since| now.since(since) >= CROSSING_TIME) && self.known.contains(&read) {
            self.answered_late.push_back((now, read));
        } else {
            self.known.remove(&read);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repetition_is_executed_only_if_the_answer_must_have_been_lost() {
        let at = |millis| Moment::default() + Duration::from_millis(millis);
        let is_executed = |answered, repeated| {
            let (mut reads, read) = (Reads::default(), (NodeId(1), 7));
            assert!(reads.on_arrival(read, at(0)));
            assert!(!reads.on_arrival(read, at(answered)), "the read is still in progress");
            reads.on_end(read, Some(at(0)), at(answered));
            reads.on_arrival(read, at(repeated))
        };
        assert!(is_executed(1, 500));
        assert!(!is_executed(499, 501));
        assert!(is_executed(499, 1001));
    }
}
