//! Applies an entry that is concurrent with entries which have left the memory.

use bytes::Bytes;

use super::steps::Step;
use super::{Applier, is_remote, mismatch};
use crate::base::coverage::Branch;
use crate::base::key_table::KeyTable;
use crate::base::rules::Rule;
use crate::context::Context;
use crate::merge::reduced::{Dropped, FromFiles, Reduced};
use crate::merge::{Merged, Need};
use crate::model::effect::{Effect, Kind};
use crate::model::entry::Entry;
use crate::model::members::Member;
use crate::repair::key::Cause;
use crate::replica::batches::flight::Flight;
use crate::storage::recall::{Wanted, room_for_recall};
use crate::storage::stale::Staleness;
use crate::storage::walk::Walk;
use crate::transport::view::View;

/// The search for the keys of one pass through the files ends after so many effects.
const LOOKAHEAD_EFFECTS: usize = 50_000;
/// A search for forgotten keys merges no effect, so it can go further in the same time.
const STAMPS_LOOKAHEAD_EFFECTS: usize = 200_000;

impl Applier<'_> {
    /// Returns the stamps for these effects of an entry, if the log has forgotten them and the files have given them back.
    fn recalled_stamps(&self, entry: &Entry, effects: impl Iterator<Item = Effect>) -> Option<&Reduced> {
        self.state.needs_files_for(entry).then(|| self.recall.stamps_for(effects)).flatten()
    }

    pub fn reduced_for(&self, entry: &Entry, effect: &Effect) -> &Reduced {
        self.recalled_stamps(entry, std::iter::once(effect.clone())).unwrap_or(&self.state.source().reduced)
    }

    /// Returns what the log and the recalled stamps say of the dropped writes that an entry has not seen.
    fn dropped_for(&self, entry: &Entry) -> Dropped {
        let dropped = self.state.dropped_unseen_by(entry);
        if dropped != Dropped::Unknown {
            return dropped;
        }
        let stamps = self.recalled_stamps(entry, entry.effects());
        stamps.map_or(dropped, |stamps| stamps.unseen_by(entry, self.state.source().floor()))
    }

    pub fn merge_with_reduced(&self, entry: &Entry, effect: Effect, now: u64) -> Merged {
        let mut from_files = FromFiles { updates: self.recall.get(entry.stamp(), &effect), elements: None };
        if self.state.has_elements_only_in_files(entry) {
            from_files.elements = self.recall.stamps_for(std::iter::once(effect.clone()));
        }
        self.window.merge_with_reduced(self.reduced_for(entry, &effect), from_files, entry, effect, now)
    }

    /// Returns why the merge of an effect needs updates that are reduced.
    fn need_of(&self, entry: &Entry, effect: &Effect, view: &View) -> Option<Need> {
        if !effect.has_key() || effect.is_image() {
            return None;
        }
        if self.reduced_for(entry, effect).get(&effect.key)?.last < entry.stamp() {
            return None;
        }
        self.merge_with_reduced(entry, effect.clone(), view.wall_micros / 1000).need
    }

    fn needs_recall(&self, entry: &Entry, effect: &Effect, view: &View) -> bool {
        self.recall.get(entry.stamp(), effect).is_none()
            && self.need_of(entry, effect, view).is_some_and(|need| self.recall.covers(need))
            && self.repair.queue.stale().get(&effect.key).is_none()
    }

    /// Asks the files for what the merge of an entry needs. Returns false while the entry must wait for that.
    #[inline]
    pub fn prepare_recall(&mut self, entry: &Entry, flight: &Flight, view: &View) -> bool {
        if !self.state.may_recall() {
            return true;
        }
        self.prepare_stamps(entry, flight, view) && self.prepare_updates(entry, flight, view)
    }

    fn prepare_stamps(&mut self, entry: &Entry, flight: &Flight, view: &View) -> bool {
        let (log, source) = (&self.state.log, self.state.source());
        if !self.recall.covers_stamps() || !self.state.needs_stamps_for(entry) {
            return true;
        }
        if !entry.effects().any(|effect| effect.has_key()) || self.recall.stamps_for(entry.effects()).is_some() {
            return true;
        }
        if self.recall.walk().is_some() {
            return false;
        }
        // The pass begins with the first reduced entry, because the waiting entries of other replicas may have seen less.
        let Some(walk) = log.files_from().and_then(|first| Walk::after(&first, &log.archive)) else { return true };
        let mut keys = KeyTable::default();
        for effect in entry.effects() {
            keys.insert(&effect.key, &[]);
        }
        let following = source.beyond(&flight.applied).filter(|late| self.state.needs_stamps_for(late));
        for effect in following.flat_map(|late| late.effects()).take(STAMPS_LOOKAHEAD_EFFECTS) {
            // The table of the stamps has these names again.
            if keys.bytes() > room_for_recall(view) / 3 {
                break;
            }
            keys.insert(&effect.key, &[]);
        }
        self.recall.begin_stamps(keys, walk, source.floor());
        false
    }

    fn prepare_updates(&mut self, entry: &Entry, flight: &Flight, view: &View) -> bool {
        let (log, source) = (&self.state.log, self.state.source());
        if self.dropped_for(entry) != Dropped::Reduced || !log.has_files_after(&entry.seen) {
            return true;
        }
        self.cover(entry, &self.state.reached(&flight.applied));
        if !entry.effects().any(|effect| self.needs_recall(entry, &effect, view)) {
            return true;
        }
        if self.recall.walk().is_some() {
            return false;
        }
        let Some(walk) = Walk::after(&entry.seen, &log.archive) else { return true };
        let following =
            source.beyond(&flight.applied).flat_map(|one| one.effects().map(move |effect| (&**one, effect)));
        self.recall.make_room(entry, view);
        let mut wanted = Wanted::default();
        for (late, effect) in entry.effects().map(|effect| (entry, effect)).chain(following.take(LOOKAHEAD_EFFECTS)) {
            if !self.recall.has_room(&wanted) && !std::ptr::eq(late, entry) {
                break;
            }
            // The pass leaves out the entries that the first one has seen.
            if late.stamp() >= entry.stamp() && self.needs_recall(late, &effect, view) {
                self.recall.want(&mut wanted, late.stamp(), &effect);
            }
        }
        self.recall.begin(wanted, walk, source.floor());
        false
    }

    /// Returns what is known of the dropped writes that the next entry has not seen. Its keys that need a copy become stale
    /// before any effect, so that no part of a transaction is left out.
    pub fn begin_entry(&mut self, entry: &Entry, cx: &mut Context) -> Dropped {
        let dropped = self.dropped_for(entry);
        if dropped == Dropped::Reduced {
            for effect in entry.effects() {
                if self.need_of(entry, &effect, cx).is_some_and(Need::is_for_copy) {
                    self.mark_as_ahead(&effect.key, entry, cx);
                }
            }
        }
        dropped
    }

    /// The key has a later write than this entry, and the two cannot be merged here. Unless another replica has merged them, the
    /// later stamp wins.
    pub fn mark_as_ahead(&mut self, key: &[u8], entry: &Entry, cx: &mut Context) {
        self.mark_with_stamp(key, entry, 0, cx);
    }

    /// The datastore gets this entry's write on top of forgotten ones. A replica that has kept its keys has the right value.
    pub fn on_unmerged(&mut self, key: Bytes, kind: Kind, entry: &Entry, flight: &mut Flight, cx: &mut Context) {
        let has_had_entries =
            self.state.source().reduced.extent().is_some_and(|one| entry.seen.includes(&one.files_from));
        let has_stamps = |member: &Member| {
            let offer = cx.peers.last_report(member.id).and_then(|report| report.history.offer.as_ref());
            offer.is_some_and(|offer| entry.seen.includes(&offer.keys))
        };
        let is_newcomer = !has_had_entries && cx.others().any(has_stamps) && Rule::Newcomer.holds();
        if is_newcomer && self.state.phase.is_whole() && cx.holds(&key) {
            // A replica that was rebuilt during the outage may have copied later writes, so this value must not prevail.
            self.repair.queue.mark_as_unmerged(&key, Staleness::Behind, entry, 0, cx);
        } else if !self.state.has_forgotten_keys() {
            flight.steps.push(Step::Raise(key, mismatch(is_remote(entry, cx))));
        } else if kind == Kind::Deadline && cx.settings.has_memcached() {
            // A deadline does not make the item of a cache any newer.
            self.mark_as_ahead(&key, entry, cx);
        } else {
            self.mark_with_stamp(&key, entry, entry.micros, cx);
        }
    }

    /// Returns why a key needs a repair after an image that is concurrent with dropped writes, and so is left out.
    pub fn cause_for_unmerged_image(&self, image: &Effect, dropped: Dropped, is_remote: bool) -> Cause {
        // The image of a key may have a write that no entry has, which an image of the local value would undo. The image of
        // an element only settles the order of logged writes.
        let needs_copy =
            image.head.kind == Kind::Image && dropped == Dropped::Unknown && !self.state.has_forgotten_keys();
        Branch::ImageMeetsUnknown.record_if(|| needs_copy);
        if needs_copy { mismatch(is_remote) } else { Cause::Conflict }
    }

    fn mark_with_stamp(&mut self, key: &[u8], entry: &Entry, ends_with: u64, cx: &mut Context) {
        if !self.state.phase.is_whole() {
            self.repair.queue.suspect(key, Cause::WrongValue, cx);
        } else if cx.holds(key) {
            // A key that lacks skipped writes does not get the last one by an earlier entry, so its value must not prevail.
            let stays_behind = ends_with == 0 && self.repair.queue.stale().get(key) == Some(Staleness::Behind);
            Branch::LateEffectAfterSkip.record_if(|| stays_behind);
            let staleness = if stays_behind { Staleness::Behind } else { Staleness::Ahead };
            self.repair.queue.mark_as_unmerged(key, staleness, entry, ends_with, cx);
        }
    }

    /// Returns what is known of the dropped writes that concern one effect of an entry. `None`: the effect is left out.
    #[inline]
    pub fn screen(&mut self, entry: &Entry, dropped: Dropped, effect: &Effect, cx: &mut Context) -> Option<Dropped> {
        if dropped == Dropped::Nothing || !effect.has_key() {
            return Some(Dropped::Nothing);
        }
        let reduced = self.reduced_for(entry, effect);
        let written = reduced.get(&effect.key).unwrap_or_default();
        let keeps_own_value = if dropped == Dropped::Reduced {
            self.repair.queue.stale().get(&effect.key) >= Some(Staleness::Ahead)
        } else {
            // The flushes outlast the keys. A known overwrite counts, too, whatever else is forgotten.
            let is_overwritten = written.overwritten > entry.stamp() && Rule::Reduction.holds();
            if !effect.is_image() && (is_overwritten || reduced.is_flushed(&effect.key, entry.stamp())) {
                return None;
            }
            // An overwrite would undo a known later update, which cannot be repeated.
            effect.overwrites() && Rule::LaterReduced.holds()
        };
        if keeps_own_value && written.last > entry.stamp() {
            cx.counts.conflicts += 1;
            self.mark_as_ahead(&effect.key, entry, cx);
            return None;
        }
        let is_unopposed = dropped == Dropped::Reduced && !reduced.is_concurrent(entry, &effect.key);
        Some(if is_unopposed { Dropped::Nothing } else { dropped })
    }
}
