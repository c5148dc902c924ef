//! Keeps keys alive while a datastore gets entries again, or gets those of its absence.
//!
//! Many deadlines of such entries have passed. A key must not expire by one that a later entry has found and has replaced: after
//! a power failure no replica would have the key. So the replica looks ahead, in one pass through the files and the memory.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use super::{Applier, is_remote};
use crate::base::rules::Rule;
use crate::merge::probes::may_have_expired;
use crate::model::effect::Effect;
use crate::model::effect::deadlines::{Replacement, Timed, replacements};
use crate::model::entry::Entry;
use crate::model::position::{Origin, Vector};
use crate::transport::view::View;

/// An entry that has taken so long to reach the datastore is treated like one that is applied again.
const LATE_AFTER: Duration = Duration::from_millis(500);

/// The last effect that has replaced a deadline.
#[derive(Clone, Copy)]
struct Place {
    origin: Origin,
    number: u64,
    micros: u64,
    offset: usize,
}

#[derive(Clone, Default)]
pub struct Replay {
    /// By the hash of the key with the deadline, so that the table holds neither keys nor entries.
    places: HashMap<u64, Place>,
    /// `None`: no deadline has passed yet.
    covered: Option<Covered>,
}

/// The table has the replacements of these entries, and is dropped behind them.
#[derive(Clone)]
struct Covered {
    entries: Vector,
    /// The table is from a search, and so also has deadlines that may pass during the replay.
    is_searched: bool,
}

fn hash_of(timed: &Timed, view: &View) -> u64 {
    let mut hasher = DefaultHasher::new();
    (view.process, timed).hash(&mut hasher);
    hasher.finish()
}

/// Returns the replacements of an entry that concern this replica. `end_source` gives a source its deadline back.
pub fn own_replacements<'a>(entry: &'a Entry, view: &'a View) -> impl Iterator<Item = Replacement> + 'a {
    let is_own = entry.shard == view.tokens.id();
    let concerns = move |one: &Replacement| is_own || !one.is_source && view.is_in_range(&one.found.key);
    replacements(&entry.effects).filter(concerns).filter(|_| Rule::Replay.holds())
}

impl Replay {
    /// The datastore gets an entry.
    #[inline]
    pub fn on_entry(&mut self, entry: &Entry) {
        if self.covered.as_ref().is_some_and(|covered| !entry.is_within(&covered.entries)) {
            *self = Replay::default();
        }
    }

    pub fn add(&mut self, entry: &Entry, Replacement { found, offset, .. }: &Replacement, view: &View) {
        let place = Place { origin: entry.origin, number: entry.number, micros: entry.micros, offset: *offset };
        self.places.insert(hash_of(found, view), place);
    }

    /// A search has added the replacements of these entries.
    pub fn on_searched(&mut self, entries: Vector) {
        self.covered = Some(Covered { entries, is_searched: true });
    }

    pub fn has_searched(&self, entries: &Vector) -> bool {
        self.covered.as_ref().is_some_and(|covered| covered.is_searched && covered.entries.includes(entries))
    }
}

impl Applier<'_> {
    /// Returns true if an effect that is applied again or late sets a deadline that may pass before a later effect replaces it.
    /// The datastore has the entries of `applied` before the effect.
    pub fn is_replaced_later(&mut self, entry: &Entry, effect: &Effect, applied: &Vector, view: &View) -> bool {
        let Some(timed) = effect.timed() else { return false };
        let is_late = || {
            !self.streams.is_new(entry)
                || self.state.source().age_of(entry, view.now) >= LATE_AFTER
                || entry.millis() + LATE_AFTER.as_millis() as u64 <= view.wall_micros / 1000
                || is_remote(entry, view)
        };
        let has_passed = may_have_expired(timed.deadline.cast_signed(), view.wall_micros / 1000);
        let is_searched = self.replay.covered.as_ref().is_some_and(|covered| covered.is_searched);
        if !(is_searched || has_passed && is_late()) {
            return false;
        }
        if self.replay.covered.is_none() {
            let log = self.state.source();
            for later in log.beyond(applied) {
                own_replacements(later, view).for_each(|one| self.replay.add(later, &one, view));
            }
            self.replay.covered = Some(Covered { entries: log.logged().clone(), is_searched: false });
        }
        self.replay.places.get(&hash_of(&timed, view)).is_some_and(|later| {
            if (later.origin, later.number) == (entry.origin, entry.number) {
                later.offset > effect.offset_in(&entry.effects)
            } else {
                later.micros > entry.micros && later.number > applied.get(later.origin)
            }
        })
    }
}
