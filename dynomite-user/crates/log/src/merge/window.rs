//! The index of the applied effects by key. It is built on demand, so entries without concurrency cost nothing.

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use dynomite_base::Moment;
use dynomite_protocol::Database;
use smallvec::SmallVec;

use super::reduced::{FromFiles, Reduced, Summary};
use super::{History, Merged, collection_of};
use crate::model::effect::{Effect, FUNCTIONS, Kind};
use crate::model::entry::Entry;
use crate::model::position::{Origin, Stamp, Vector};

/// Adding so many effects holds up the writer only briefly.
const STEP_EFFECTS: usize = 20_000;
const STEP_ENTRIES: u64 = 16;

/// The histories of the keys of some applied entries. It may be cleared at any time.
#[derive(Clone, Default)]
pub struct Window {
    /// The position of each key's history. A short key is in the table itself, so a lookup does not read the entry that it came
    /// from. The table has nothing else, because it holds up the writer while it grows.
    keys: HashMap<SmallVec<u8, 24>, usize>,
    histories: Vec<History>,
    /// The keys of void decisions. Their histories are built again when an entry needs one of them.
    spoiled: HashSet<Bytes>,
    /// The last flush of each database.
    flushed: [Stamp; Database::COUNT_MAX as usize],
    /// The first and the last entry of each stream that the histories contain.
    covered: BTreeMap<Origin, (u64, u64)>,
    effects: usize,
    cleared_at: Moment,
    /// The most entries of the log that one entry has needed since that time.
    needed: u64,
}

impl Window {
    /// Adds the applied entries that `seen` does not include. Returns false if there are none.
    pub fn cover<'a>(
        &mut self,
        seen: &Vector,
        applied: &Vector,
        get: impl Fn(Origin, u64) -> Option<&'a Entry>,
    ) -> bool {
        let mut has_any = false;
        for (origin, last) in applied.iter().filter(|(origin, last)| *last > seen.get(*origin)) {
            has_any = true;
            let first = seen.get(origin) + 1;
            let (from, to) = self.covered.get(&origin).copied().unwrap_or((first, first - 1));
            self.covered.insert(origin, (from.min(first), to.max(last)));
            // The walk goes backwards, so that it ends at the first entry that was dropped.
            (first..from).rev().map_while(|number| get(origin, number)).for_each(|entry| self.add(entry));
            (to + 1..=last).rev().map_while(|number| get(origin, number)).for_each(|entry| self.add(entry));
        }
        has_any
    }

    /// Covers the entries of a long partition in steps. Returns true if `cover` has little left to add.
    pub fn prepare<'a>(
        &mut self,
        (seen, floor): (&Vector, &Vector),
        applied: &Vector,
        get: impl Fn(Origin, u64) -> Option<&'a Entry>,
    ) -> bool {
        let (end, mut needed) = (self.effects + STEP_EFFECTS, 0);
        for (origin, last) in applied.iter() {
            let lowest = seen.get(origin).max(floor.get(origin));
            needed += last.saturating_sub(lowest);
            let mut below = self.covered.get(&origin).map_or(last, |(from, _)| from - 1);
            while below.min(last) > lowest + STEP_ENTRIES && self.effects < end {
                below = below.min(last) - STEP_ENTRIES;
                self.cover(&Vector::of(origin, below), &Vector::of(origin, last), &get);
            }
        }
        self.needed = self.needed.max(needed);
        self.effects < end
    }

    fn add(&mut self, entry: &Entry) {
        for effect in entry.effects() {
            self.effects += 1;
            match effect.head.kind {
                Kind::Flush => {
                    self.flushed[usize::from(effect.database.number())] = self.flushed(&effect).max(entry.stamp());
                }
                Kind::Message => {}
                _ => self.history_mut(&effect.key).add(entry, &effect),
            }
        }
    }

    fn history(&self, key: &[u8]) -> Option<&History> {
        self.keys.get(key).map(|at| &self.histories[*at])
    }

    fn history_mut(&mut self, key: &[u8]) -> &mut History {
        let at = *self.keys.entry(SmallVec::from(key)).or_insert(self.histories.len());
        if at == self.histories.len() {
            self.histories.push(History::default());
        }
        &mut self.histories[at]
    }

    /// This decision does not count, and another one may take its number. The histories of all other keys stay, because those of
    /// a long partition take seconds to build.
    pub fn take_back(&mut self, void: &Entry) {
        let Some((from, to)) = self.covered.get_mut(&void.origin).filter(|(_, to)| void.number <= *to) else { return };
        if void.number <= *from || void.effects().any(|effect| effect.head.kind == Kind::Flush) {
            return self.clear();
        }
        *to = void.number - 1;
        self.spoiled.extend(void.effects().map(|effect| effect.key));
    }

    /// Mends the histories that void decisions have spoiled, if this entry writes one of their keys.
    #[inline]
    pub fn mend_for<'a>(&mut self, entry: &Entry, get: impl Fn(Origin, u64) -> Option<&'a Entry>) {
        if self.spoiled.is_empty() || !entry.effects().with_sources().any(|one| self.spoiled.contains(&one.key)) {
            return;
        }
        let spoiled = std::mem::take(&mut self.spoiled);
        spoiled.iter().for_each(|key| *self.history_mut(key) = History::default());
        for (origin, (from, to)) in self.covered.clone() {
            for entry in (from..=to).rev().map_while(|number| get(origin, number)) {
                let own = entry.effects().filter(|effect| effect.has_key() && spoiled.contains(&effect.key));
                own.for_each(|effect| self.history_mut(&effect.key).add(entry, &effect));
            }
        }
    }

    /// Returns the stamp of the last flush of an effect's database.
    pub fn flushed(&self, effect: &Effect) -> Stamp {
        self.flushed[usize::from(effect.database.number())]
    }

    pub fn merge(&self, entry: &Entry, effect: Effect, now: u64) -> Merged {
        self.merge_with(None, self.flushed(&effect), entry, effect, now)
    }

    /// The same for an entry that has not seen some reduced ones.
    pub fn merge_with_reduced(
        &self,
        reduced: &Reduced,
        from_files: FromFiles<'_>,
        entry: &Entry,
        effect: Effect,
        now: u64,
    ) -> Merged {
        let flushed = reduced.unseen_flush(entry, effect.database).map_or_default(Entry::stamp);
        self.merge_with(
            reduced.summary(entry, &effect, from_files),
            flushed.max(self.flushed(&effect)),
            entry,
            effect,
            now,
        )
    }

    fn merge_with(
        &self,
        summary: Option<Summary<'_>>,
        flushed: Stamp,
        entry: &Entry,
        effect: Effect,
        now: u64,
    ) -> Merged {
        let is_flushed = flushed > entry.stamp() && effect.key != FUNCTIONS;
        let mut merged = match (summary, self.history(&effect.key)) {
            (Some(summary), history) => summary.merge(history, entry, effect, now),
            (None, Some(history)) => history.merge(entry, effect, now),
            (None, None) => Merged::unopposed(entry, effect),
        };
        if is_flushed {
            merged = Merged {
                setting: merged.setting,
                is_skipped_creation: merged.is_skipped_creation,
                ..Merged::default()
            };
        }
        // A concurrent flush explains a key that is missing.
        if flushed != Stamp::default() {
            merged.assume_concurrent();
        }
        merged
    }

    /// Returns the entry that has last set the deadline of an update's key, if the update has not seen it. The window must cover
    /// that entry, too, since a later change that the update has seen may have replaced the deadline.
    pub fn unseen_deadline(&self, entry: &Entry, update: &Effect) -> Option<(Origin, u64)> {
        // Behind the removal of an element, the merge may repeat updates that create the key.
        let may_create = update.may_create() || collection_of(update).is_some();
        self.history(&update.key).filter(|_| may_create)?.lives.unseen_entry(entry)
    }

    /// Returns true if an applied effect that this entry has not seen may have written the key of an effect.
    pub fn has_concurrent(&self, entry: &Entry, effect: &Effect) -> bool {
        self.flushed(effect) != Stamp::default()
            || self.history(&effect.key).is_some_and(|history| history.has_concurrent(entry))
    }

    /// Returns true if an applied update of one element is a part of the key's value here, and so may be repeated behind an image
    /// of that element. The window must cover the update's entry.
    pub fn still_counts(&self, entry: &Entry, update: &Effect, now: u64) -> bool {
        let counts = |history: &History| history.still_counts(entry.stamp(), update, now);
        self.flushed(update) < entry.stamp() && self.history(&update.key).is_some_and(counts)
    }

    /// Forgets the histories from time to time, unless they are many and most of them would be built again.
    pub fn clear_if_old(&mut self, now: Moment) {
        if now.since(self.cleared_at).as_micros() > 500_000.max(5 * self.effects as u128) {
            let covered: u64 = self.covered.values().map(|(from, to)| to + 1 - from).sum();
            if self.effects < STEP_EFFECTS || 2 * self.needed < covered {
                self.clear();
            }
            (self.cleared_at, self.needed) = (now, 0);
        }
    }

    pub fn clear(&mut self) {
        self.keys.clear();
        self.keys.shrink_to(1 << 16);
        (self.histories, self.spoiled, self.covered, self.flushed, self.effects) = Default::default();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::model::effect::Head;

    #[test]
    fn a_void_decision_overwrites_nothing_and_leaves_the_other_histories() {
        let write = |origin, number, micros, key: &str| {
            let mut effects = Vec::new();
            Head::of(Kind::Overwrite).write_words(&[b"SET", key.as_bytes(), b"v"], &mut effects);
            let (origin, seen, effects) = (Origin(origin), Vector::default(), effects.into());
            Entry { origin, number, micros, shard: 0, seen, decision: None, effects }
        };
        let (mut window, none) = (Window::default(), Vector::default());
        let mut own = [write(1, 1, 10, "kept"), write(1, 2, 11, "twice"), write(1, 3, 30, "twice")];
        window.cover(&none, &Vector::of(Origin(1), 3), |_, number| own.get(number as usize - 1));
        window.take_back(&own[2]);
        own[2] = write(1, 3, 31, "next");
        for (micros, key, is_executed) in
            [(9, "kept", false), (9, "twice", false), (20, "twice", true), (20, "next", false)]
        {
            let (late, get) = (write(2, 1, micros, key), |_, number| own.get(number as usize - 1));
            window.cover(&none, &Vector::of(Origin(1), 3), get);
            window.mend_for(&late, get);
            let merged = window.merge(&late, late.effects().next().unwrap(), 0);
            assert_eq!(merged.effects.len(), usize::from(is_executed), "{key} at {micros}");
        }
        assert_eq!(window.effects, 4);
    }

    #[test]
    fn a_long_partition_is_indexed_in_steps_and_once() {
        let mut effects = Vec::new();
        (0..100).for_each(|_| Head::of(Kind::Overwrite).write_words(&[b"SET", b"k", b"v"], &mut effects));
        let (origin, none, effects) = (Origin(1), Vector::default(), effects.into());
        let entry = Entry { origin, number: 1, micros: 1, shard: 0, seen: none.clone(), decision: None, effects };
        let (mut window, applied, mut now) = (Window::default(), Vector::of(origin, 1000), Moment::default());
        let mut steps = |window: &mut Window, seen: &Vector| {
            let steps = (0..).position(|_| window.prepare((seen, &none), &applied, |_, _| Some(&entry)));
            now = now + Duration::from_secs(10);
            window.clear_if_old(now);
            steps
        };
        assert_eq!([0, 1].map(|_| steps(&mut window, &none)), [Some(4), Some(0)]);
        steps(&mut window, &Vector::of(origin, 990));
        assert_eq!(window.effects, 0);
    }
}
