//! Decisions that this replica has executed as the leader, and that do not count. A datastore cannot undo them, so their keys
//! need the values of another replica.
//!
//! A write that is repeated after a void attempt would count twice at a replica with a tainted key. So its
//! acknowledgement needs a majority of *clean* replicas, which have no void write or have its images in their logs. If
//! no replica had a clean value, the repeated write fails.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::written_keys;
use crate::base::rules::Rule;
use crate::consensus::speculation::Suspects;
use crate::context::Context;
use crate::model::effect::{Effects, Kind};
use crate::model::entry::Entry;
use crate::repair::key::Cause;
use crate::repair::resync::ResyncCause;
use crate::replica::Replica;
use crate::transport::message::Message;

impl Replica {
    /// Call this in the step that has replaced decisions, so that the files get their dirty keys in the same frame.
    pub fn take_void(&mut self, cx: &mut Context) {
        let mut void = self.state.election.take_void();
        if void.is_empty() {
            return;
        }
        // Each one lowers `executed`, so the last one goes first.
        void.sort_by_key(|entry| entry.number);
        void.iter().rev().for_each(|entry| self.on_void(entry, cx));
    }

    /// A decision was replaced by that of a later leader. If this replica has executed it, its keys are wrong here.
    fn on_void(&mut self, entry: &Entry, cx: &mut Context) {
        self.window.take_back(entry);
        let executed = self.state.speculation.executed.as_mut().filter(|executed| executed.includes(entry));
        let is_own = executed.is_some() || entry.term().is_some_and(|term| term.1 == self.state.election.origin());
        executed.into_iter().for_each(|executed| executed.number = entry.number - 1);
        // Before the marker is read it is unknown what the datastore has.
        if entry.effects.is_empty() || !is_own && self.session.has_answered() || !Rule::Void.holds() {
            return;
        }
        cx.counts.decisions_void += 1;
        self.taint(&entry.effects, cx);
    }

    pub fn taint(&mut self, effects: &Bytes, cx: &mut Context) {
        if let Some(flight) = self.session.flight_mut() {
            flight.is_overtaken = true;
        }
        cx.out.has_rollback |= !effects.is_empty();
        for effect in Effects::of(effects) {
            match effect.head.kind {
                Kind::Flush => self.require_full_resync(ResyncCause::RolledBackFlush, cx),
                Kind::Message => {}
                // The image has cleaned the key here, and no other replica gets it.
                Kind::Image | Kind::ElementImage => self.repair.queue.suspect(&effect.key, Cause::Unlogged, cx),
                _ => self.repair.queue.suspect(&effect.key, Cause::WrongValue, cx),
            }
        }
    }

    /// The datastore may have a void decision, and cannot take copies now. Yet this replica goes on to confirm decisions, and
    /// may outlive all others. So it asks the next leader for images, with which its own log corrects those keys.
    pub fn report_suspects(&mut self, cx: &mut Context) {
        let written = match self.session.flight_mut() {
            Some(flight) if flight.decides() && flight.is_overdue(cx.now) => &mut flight.written,
            _ => &mut self.state.speculation.unanswered,
        };
        if let Some((scripts, declared)) = written.split_first()
            && let Some(leader) = self.state.election.leader(cx).filter(|leader| *leader != cx.id)
        {
            let keys: BTreeSet<Bytes> = written_keys(declared).flatten().map(Bytes::copy_from_slice).collect();
            let has_more = *scripts != b'0' || written_keys(declared).any(|key| key.is_none());
            if !keys.is_empty() && Rule::Suspects.holds() {
                cx.send(leader, Message::Suspects { keys: keys.iter().cloned().collect() });
            }
            written.clear();
            self.state.speculation.suspects =
                Some(Suspects { keys, searched: self.state.log.logged().clone(), has_more });
        }
    }

    /// Returns true if the datastore has no void write, or gets rid of it by this replica's own log. Otherwise a write that
    /// the next leader repeats would count twice here after the loss of all other replicas.
    pub fn is_clean(&mut self) -> bool {
        let is_answered = match (&mut self.state.speculation.suspects, self.session.flight()) {
            (Some(Suspects { keys, searched, has_more }), _) => {
                let effects = self.state.log.beyond(searched).flat_map(|entry| entry.effects());
                effects.filter(|effect| effect.head.kind == Kind::Image).for_each(|image| _ = keys.remove(&image.key));
                *searched = self.state.log.logged().clone();
                keys.is_empty() && !*has_more
            }
            (None, Some(flight)) => !(flight.decides() && flight.has_writes),
            (None, None) => self.state.speculation.unanswered.is_empty() && self.session.has_answered(),
        };
        is_answered && self.is_untainted()
    }

    pub fn is_untainted(&self) -> bool {
        self.state.phase.is_whole() && !self.repair.queue.has_tainted()
    }
}
