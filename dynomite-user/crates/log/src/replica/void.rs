//! Decisions that this replica has executed as the leader, and that do not count. A datastore cannot undo them, so their keys
//! need the values of another replica.
//!
//! A write that is repeated after a void attempt would count twice at a replica with a tainted key. So its
//! acknowledgement needs a majority of *clean* replicas, which have no void write or have its images in their logs. If
//! no replica had a clean value, the repeated write fails.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use dynomite_base::Moment;

use super::execute::written_keys;
use super::{Connection, Replica};
use crate::call::{CALL_LIFETIME, Call};
use crate::context::Context;
use crate::doubts::Trouble;
use crate::effect::{Effects, Kind};
use crate::entry::Entry;
use crate::message::Message;
use crate::position::Vector;
use crate::rules::Rule;

/// The keys of a decision that the datastore has not answered.
#[derive(Clone)]
pub struct Suspects {
    /// Those of which the entries in `searched` have no image.
    keys: BTreeSet<Bytes>,
    searched: Vector,
    /// A script or a flush may have written other keys.
    has_more: bool,
}

impl Replica {
    /// Call this in the step that has replaced decisions, so that the files get their doubts in the same frame.
    pub(super) fn take_void(&mut self, cx: &mut Context) {
        let mut void = std::mem::take(&mut self.election.void);
        // Each one lowers `executed`, so the last one goes first.
        void.sort_by_key(|entry| entry.number);
        void.iter().rev().for_each(|entry| self.on_void(entry, cx));
    }

    /// A decision was replaced by that of a later leader. If this replica has executed it, its keys are wrong here.
    fn on_void(&mut self, entry: &Entry, cx: &mut Context) {
        let executed = self.executed.as_mut().filter(|executed| executed.includes(entry));
        let is_own = executed.is_some() || entry.term().is_some_and(|term| term.1 == self.election.origin);
        executed.into_iter().for_each(|executed| executed.number = entry.number - 1);
        // Before the marker is read it is unknown what the datastore has.
        if entry.effects.is_empty() || !is_own && self.session != 0 || !Rule::Void.holds() {
            return;
        }
        cx.counts.decisions_void += 1;
        self.taint(&entry.effects, cx);
    }

    pub(super) fn taint(&mut self, effects: &Bytes, cx: &mut Context) {
        self.window.clear();
        if let Connection::Busy(flight) = &mut self.connection {
            flight.is_overtaken = true;
        }
        for effect in Effects::of(effects) {
            match effect.head.kind {
                Kind::Flush => self.lose_wholeness("a flush of its datastore was not confirmed", cx),
                Kind::Message => {}
                // The image has ended a doubt here, and no other replica gets it.
                Kind::Image => self.raise(&effect.key, Trouble::Differs, cx),
                _ => self.raise(&effect.key, Trouble::Tainted, cx),
            }
        }
    }

    /// The datastore may have a void decision, and cannot take copies now. Yet this replica goes on to confirm decisions, and
    /// may outlive all others. So it asks the next leader for images, with which its own log corrects those keys.
    pub(super) fn report_suspects(&mut self, cx: &mut Context) {
        let written = match &mut self.connection {
            Connection::Busy(flight) if flight.decides() && flight.is_overdue(cx.now) => &mut flight.written,
            _ => &mut self.unanswered,
        };
        if let Some((scripts, declared)) = written.split_first()
            && let Some(leader) = self.election.leader(cx).filter(|leader| *leader != cx.id)
        {
            let keys: BTreeSet<Bytes> = written_keys(declared).flatten().map(Bytes::copy_from_slice).collect();
            let has_more = *scripts != b'0' || written_keys(declared).any(|key| key.is_none());
            if !keys.is_empty() && Rule::Suspects.holds() {
                cx.send(leader, Message::Suspects { keys: keys.iter().cloned().collect() });
            }
            self.suspects = Some(Suspects { keys, searched: self.store.logged().clone(), has_more });
            written.clear();
        }
    }

    /// Returns true if the first attempt of a repeated write may count after all.
    pub(super) fn may_have_executed(&self, call: &Call, now: Moment) -> bool {
        call.is_repeated && call.has_writes && self.kept_void_at.is_some_and(|at| now.since(at) < CALL_LIFETIME)
    }

    /// Returns true if the datastore has no void write, or gets rid of it by this replica's own log. Otherwise a write that
    /// the next leader repeats would count twice here after the loss of all other replicas.
    pub(super) fn is_clean(&mut self) -> bool {
        let is_answered = match (&mut self.suspects, &self.connection) {
            (Some(Suspects { keys, searched, has_more }), _) => {
                let effects = self.store.beyond(searched).flat_map(|entry| entry.effects());
                effects.filter(|effect| effect.head.kind == Kind::Image).for_each(|image| _ = keys.remove(&image.key));
                *searched = self.store.logged().clone();
                keys.is_empty() && !*has_more
            }
            (None, Connection::Busy(flight)) => !(flight.decides() && flight.has_writes),
            (None, _) => self.unanswered.is_empty() && self.session != 0,
        };
        is_answered && self.is_untainted()
    }

    pub(super) fn is_untainted(&self) -> bool {
        self.is_whole && self.doubts.count(Trouble::Tainted) == 0
    }

    /// A read within this time has seen no write that is known to be void.
    pub fn untainted_for(&self, now: Moment) -> Duration {
        self.untainted_since.map_or(Duration::ZERO, |since| now.since(since))
    }
}
