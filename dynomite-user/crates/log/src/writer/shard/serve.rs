//! The way of a healthy request through its shard. An event runs only what it concerns.
//!
//! Calls, answers, entries, the appends of the current term and the datastore's replies to those are *routine*. While the
//! replica is steady they need only `serve`. Every other event, the period of the reports, and a replica that is not steady
//! need `Shard::review`. `serve` caches no verdict: terms, votes, the clock and dirty keys are checked for each call.

use std::collections::VecDeque;

use dynomite_base::Moment;

use super::{Shard, WATCHED_FOR};
use crate::context::Context;
use crate::replica::{Job, Replica};
use crate::transport::message::Message;

/// The memory keeps an entry until all replicas have reported it, so a report is also due after so many bytes.
const REPORT_BYTES: usize = 2 << 20;

impl Shard {
    /// An event has come that is not routine.
    pub fn require_review(&mut self) {
        self.is_steady = false;
        self.wakes_at = Moment(0);
    }

    #[inline]
    pub(super) fn is_routine(&self, message: &Message) -> bool {
        let term = match message {
            Message::Call { .. } | Message::Answer { .. } | Message::Appended(_) | Message::Syncing(..) => return true,
            Message::Entries { more, .. } => return more.is_none(),
            Message::Append(append) | Message::QuietAppend(append) => append.term,
            Message::QuotingAppend(short) => short.term(),
            _ => return false,
        };
        self.replica.as_ref().is_some_and(|replica| replica.election().voted() == term)
    }

    /// Passes replies of the datastore to the replica. Returns how many bytes that has used. `None`: there is no replica.
    #[inline]
    pub fn on_datastore(&mut self, inbox: &[u8]) -> Option<usize> {
        let _span = self.span();
        self.wakes_at = Moment(0);
        let replica = self.replica.as_mut()?;
        self.is_steady &= replica.session().has_routine_batch();
        Some(replica.on_datastore(inbox, &mut self.cx))
    }

    /// Handles the events so far. Returns true if that has needed a review.
    pub fn advance(&mut self) -> bool {
        let _span = self.span();
        if self.is_steady && self.bytes_appended().wrapping_sub(self.reported_bytes) >= REPORT_BYTES {
            self.reports_at = self.cx.now;
        }
        if self.is_steady && self.cx.now < self.reports_at {
            #[cfg(feature = "testing")]
            let twin = crate::base::rules::COMPARES_REVIEWS.get().then(|| self.clone());
            self.serve();
            if self.finds_steady() {
                self.save();
                #[cfg(feature = "testing")]
                self.assert_review_does_the_same(twin);
                return false;
            }
        }
        self.review();
        self.is_steady = self.finds_steady();
        true
    }

    fn finds_steady(&self) -> bool {
        self.is_unwatched() == self.reported.is_unwatched
            && !self.cx.is_merging
            && self.replica.as_ref().is_some_and(|replica| replica.is_steady(&self.cx))
    }

    fn serve(&mut self) {
        let Some(replica) = &mut self.replica else { return };
        replica.serve(&mut self.cx);
        self.router.advance(Some(replica), &mut self.cx);
        let collects_until = self.execute(Replica::send_batch_if_needed);
        self.sleep(collects_until);
    }

    /// Gives the datastore its next batch, or returns until when that waits for further entries.
    #[inline]
    pub(super) fn execute(&mut self, send: fn(&mut Replica, &mut VecDeque<Job>, &mut Context)) -> Option<Moment> {
        let is_unwatched = self.is_unwatched();
        let cx = &mut self.cx;
        let mut collects_until = None;
        if let Some(replica) = &mut self.replica {
            if !cx.waiters.is_empty() {
                self.watched_until = cx.now + WATCHED_FOR;
            } else if !self.router.needs_batch() {
                collects_until = replica.collect_entries(is_unwatched, cx.now);
            }
            if !cx.out.closes_datastore && collects_until.is_none() {
                send(replica, &mut self.router.jobs, cx);
            }
        }
        self.confirmations.answer(self.replica.as_ref().map(Replica::durable), cx);
        // The batch may have returned jobs, and entries may count as applied without one.
        self.router.advance(self.replica.as_mut(), cx);
        collects_until
    }

    /// Records what the step has changed. Call it once for each output.
    #[inline]
    pub(super) fn save(&mut self) {
        if let Some(replica) = &mut self.replica {
            replica.save(&mut self.cx);
        }
    }

    /// Sets the time of the next step without an event.
    #[inline]
    pub(super) fn sleep(&mut self, at_most_until: Option<Moment>) {
        let sends_at = self.replica.as_ref().and_then(|replica| replica.election().sends_at());
        let [first, second, third] =
            [self.router.wakes_at(), at_most_until, sends_at].map(|at| at.unwrap_or(self.reports_at));
        self.wakes_at = self.reports_at.min(first).min(second).min(third);
    }

    /// `twin` is this shard as it was before `serve`.
    #[cfg(feature = "testing")]
    fn assert_review_does_the_same(&self, twin: Option<Shard>) {
        let Some(mut twin) = twin else { return };
        twin.review();
        let result = |shard: &Shard| {
            let mut out = shard.cx.out.clone();
            let bytes = [out.records.finish().unwrap_or_default(), out.to_datastore].map(crate::Chain::into_vec);
            (bytes, out.messages, out.answers, shard.replica.as_ref().map(|one| one.report(&shard.cx)), shard.wakes_at)
        };
        assert_eq!(result(self), result(&twin), "a skipped review would have done something");
    }
}
