//! The decisions that a leader's datastore has executed before their commit.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use dynomite_base::Moment;

use crate::base::rules::invariant;
use crate::model::entry::Entry;
use crate::model::marker::Executed;
use crate::model::position::Vector;

#[derive(Clone, Default)]
pub struct Speculation {
    /// The last one that may count.
    pub executed: Option<Executed>,
    /// `Flight::written` of one that the datastore has not answered, until the next leader is told.
    pub unanswered: Vec<u8>,
    pub suspects: Option<Suspects>,
    /// Those with effects whose fate is unknown, each with the moment at which its batch was sent.
    pub open: VecDeque<(Moment, Executed)>,
    /// Since when this process has known of no wrong value in the datastore.
    untainted_since: Option<Moment>,
}

impl Speculation {
    pub fn executed(&self) -> Option<Executed> {
        self.executed
    }

    /// Returns true if the datastore has executed this decision as the leader.
    pub fn includes(&self, entry: &Entry) -> bool {
        self.executed.is_some_and(|executed| executed.includes(entry))
    }

    /// The marker says what the datastore has, so no decision is unanswered.
    pub fn on_located(&mut self, executed: Option<Executed>) {
        (self.executed, self.unanswered, self.suspects) = (executed, Vec::new(), None);
    }

    pub fn on_executed(&mut self, next: Executed) {
        let follows =
            |last: Executed| (last.stream, last.term) != (next.stream, next.term) || last.number < next.number;
        invariant!(self.executed.is_none_or(follows), "a leader executes each number of its term once");
        self.executed = Some(next);
    }

    pub fn on_unanswered(&mut self, written: Vec<u8>) {
        self.unanswered = written;
    }

    /// The datastore has answered a batch.
    pub fn on_answer(&mut self) {
        self.suspects = None;
    }

    pub fn set_untainted(&mut self, is_untainted: bool, now: Moment) {
        self.untainted_since = is_untainted.then(|| self.untainted_since.unwrap_or(now));
    }

    /// A read within this time has seen no write that is known to be void.
    pub fn untainted_for(&self, now: Moment) -> Duration {
        self.untainted_since.map_or(Duration::ZERO, |since| now.since(since))
    }
}

/// The keys of a decision that the datastore has not answered.
#[derive(Clone)]
pub struct Suspects {
    /// Those of which the entries in `searched` have no image.
    pub keys: BTreeSet<Bytes>,
    pub searched: Vector,
    /// A script or a flush may have written other keys.
    pub has_more: bool,
}

/// The batches with decisions that a datastore has got, and that may be rolled back. Each is named by the moment at which it was sent.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct OpenBatches {
    /// The oldest and the newest one.
    pub range: Option<(Moment, Moment)>,
    /// The newest one that the datastore has answered.
    pub answered: Moment,
    /// Counts the times that a datastore has got writes which may not count.
    pub rollbacks: u64,
}

impl OpenBatches {
    pub(crate) fn add(&mut self, batch: Moment, is_answered: bool) {
        self.range = Some(self.range.map_or((batch, batch), |(oldest, newest)| (oldest.min(batch), newest.max(batch))));
        self.answered = if is_answered { self.answered.max(batch) } else { self.answered };
    }
}
