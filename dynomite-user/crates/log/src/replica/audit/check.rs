//! One check of a class of keys: it asks each witness for samples in turn, and counts the keys that the datastore lacks.

use bytes::Bytes;
use dynomite_base::Moment;

use crate::context::Context;
use crate::datastore::scan::START;
use crate::model::key_counts::{Class, MISSING_MIN, OwnCount};
use crate::model::position::NodeId;
use crate::repair::resync::ResyncCause;
use crate::transport::message::{Message, Sample};
use crate::transport::pull::{ANSWER_TIMEOUT, Pull};
use crate::transport::view::View;

/// A witness has shown enough with so many keys.
const KEYS_ENOUGH: u64 = 64;

/// Why the keys are checked.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Suspicion {
    /// Another client has flushed the datastore.
    Flush,
    /// The witnesses have far more keys.
    LowCount,
    /// Only the replicas of other datacenters have far more keys.
    LowCountInDatacenter,
}

#[derive(Clone)]
pub struct Check {
    pub class: Class,
    pub own: OwnCount,
    suspicion: Suspicion,
    pub since: Moment,
    pub witnesses: Vec<NodeId>,
    pub step: Step,
    /// The position of the witness of which the fields below speak.
    at: usize,
    cursor: Bytes,
    found: u64,
    missing: u64,
}

#[derive(Clone)]
pub enum Step {
    /// A sample is requested, or is about to be.
    Pulling(Pull),
    /// The sample waits until the datastore has its entries.
    Answered(Box<Sample>, Moment),
    /// Each witness has shown a loss.
    Proven,
}

/// The result of one sample.
#[derive(PartialEq, Eq)]
pub enum Tally {
    NoLoss,
    /// The check goes on with its next `Step`.
    Open,
}

impl Check {
    pub fn new(class: Class, own: OwnCount, witnesses: Vec<NodeId>, since: Moment) -> Check {
        let (cursor, step) = (START, Step::Pulling(Pull::default()));
        Check {
            class,
            own,
            suspicion: Suspicion::LowCount,
            since,
            witnesses,
            at: 0,
            cursor,
            found: 0,
            missing: 0,
            step,
        }
    }

    pub fn after_flush(class: Class, own: OwnCount, witness: NodeId, since: Moment) -> Check {
        Check { suspicion: Suspicion::Flush, ..Check::new(class, own, vec![witness], since) }
    }

    pub fn follows_flush(&self) -> bool {
        self.suspicion == Suspicion::Flush
    }

    pub fn witness(&self) -> NodeId {
        self.witnesses[self.at]
    }

    /// Returns true while a key that the datastore lacks may be a lost one.
    pub fn doubts_absence(&self) -> bool {
        match self.suspicion {
            Suspicion::Flush => true,
            Suspicion::LowCount => self.own.is_new || self.own.has_fallen(),
            Suspicion::LowCountInDatacenter => self.own.is_new,
        }
    }

    /// Keys that expire lower the counts of all replicas nearby, and a distant witness may just be ahead. Its sample waits for
    /// its backlog, and the requests of this datacenter must get their copies meanwhile. `now` is the present count.
    pub fn compare_nearby(&mut self, now: u64, view: &View) {
        let own = OwnCount { now, ..self.own };
        let mut near = view.sources().filter(|(member, _)| view.is_near(member.id)).peekable();
        if self.suspicion == Suspicion::LowCount
            && !view.is_near(self.witness())
            && near.peek().is_some()
            && near.all(|(_, report)| !own.is_under_half_of(report.history.keys.of(self.class)))
        {
            self.suspicion = Suspicion::LowCountInDatacenter;
        }
    }

    /// Short-lived keys come and go in bursts, and the search for them scans all keys. So a check of those needs new counts.
    pub fn may_be_low_point(&self) -> bool {
        self.class.has_deadline && !self.own.is_new && self.own.has_fallen() && self.missing == 0
    }

    /// Returns true if the fall was only a low point. `now` and `witness_count` are the counts at the position of a sample.
    pub fn has_recovered(&self, now: u64, witness_count: u64) -> bool {
        self.may_be_low_point() && !OwnCount { now, ..self.own }.is_under_half_of(witness_count)
    }

    /// Asks the witness for its next sample, if that is due.
    pub fn request_sample(&mut self, cx: &mut Context) {
        let witness = self.witness();
        if let Step::Pulling(pull) = &mut self.step
            && !pull.is_pending()
        {
            let id = cx.random.u64(..);
            tracing::debug!("asks {} for a sample of keys: {:?} has {:?}", cx.ring.name(witness), self.class, self.own);
            pull.begin(witness, id, (), cx.now);
            cx.send(witness, Message::WantSample { id, class: self.class, cursor: self.cursor.clone() });
        }
    }

    /// Gives up a request or a sample that has waited for too long. Returns true if it has, which ends the check.
    pub fn expire(&mut self, cx: &Context) -> bool {
        // A witness that is no longer whole drops the request, and its rebuild may wait for the end of this check.
        let will_reply = |peer| cx.is_source(peer) && cx.peers.gives_samples(peer, cx.now);
        match &mut self.step {
            Step::Pulling(pull) => pull.expire(ANSWER_TIMEOUT, will_reply, cx),
            Step::Answered(_, at) => cx.now.since(*at) >= ANSWER_TIMEOUT,
            Step::Proven => false,
        }
    }

    /// Adds the keys of one sample, and chooses the next step.
    pub fn tally(&mut self, found: u64, missing: u64, sample: &Sample) -> Tally {
        self.found += found;
        self.missing += missing;
        self.step = Step::Pulling(Pull::default());
        if sample.cursor != START && self.found + self.missing < KEYS_ENOUGH {
            self.cursor = sample.cursor.clone();
        } else if !self.shows_loss(sample.counts.of(self.class)) {
            return Tally::NoLoss;
        } else if self.at + 1 < self.witnesses.len() {
            self.at += 1;
            self.cursor = START;
            self.found = 0;
            self.missing = 0;
        } else {
            self.step = Step::Proven;
        }
        Tally::Open
    }

    /// Returns the loss that every witness has shown.
    pub fn proven_loss(&self) -> Option<ResyncCause> {
        match self.step {
            Step::Proven if self.follows_flush() => Some(ResyncCause::OutsideFlush),
            Step::Proven if self.class.has_deadline => Some(ResyncCause::FewExpiringKeys),
            Step::Proven => Some(ResyncCause::FewKeys),
            Step::Pulling(_) | Step::Answered(..) => None,
        }
    }

    /// Returns true if the datastore lacks more keys than it had. A datastore that catches up has got further keys since its count.
    fn shows_loss(&self, witness_count: u64) -> bool {
        if self.follows_flush() {
            return self.missing > 0;
        }
        // A catch-up may have written most keys since a restart, so that the rest of a loss looks like a few direct writes.
        if self.own.is_new && self.missing > self.own.now {
            return true;
        }
        let lacking =
            u128::from(witness_count) * u128::from(self.missing) / u128::from(self.found + self.missing).max(1);
        self.missing >= MISSING_MIN
            && (self.missing > self.found
                || (self.own.is_new || self.own.has_fallen()) && lacking > self.own.now.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_fall_of_the_keys_with_deadlines_can_be_a_low_point() {
        let cases = [
            ((true, false, 0), 20, true),
            ((true, false, 0), 9, false),
            ((true, false, 1), 20, false),
            ((true, true, 0), 20, false),
            ((false, false, 0), 20, false),
        ];
        for (case @ (has_deadline, is_new, missing), now, expected) in cases {
            let own = OwnCount { now: 0, before: 20, is_new, evicted: None };
            let check = Check::new(Class { database: 0, has_deadline }, own, vec![NodeId(1)], Moment::default());
            assert_eq!(Check { missing, ..check }.has_recovered(now, 20), expected, "{case:?}, {now} keys");
        }
    }
}
