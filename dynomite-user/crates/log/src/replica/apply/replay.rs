//! Keeps keys alive while a datastore that has restarted gets entries again, or gets those of its absence.
//!
//! Those entries may be as old as the datastore's last save, so many of their deadlines have passed. A key must not expire by such a
//! deadline if a later entry has found the key with it and has extended it: after a power failure no replica would have the key.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::{Applier, is_remote};
use crate::base::rules::Rule;
use crate::merge::probes::may_have_expired;
use crate::model::effect::{Effect, Kind};
use crate::model::entry::Entry;
use crate::model::position::Vector;
use crate::state::ReplicaState;
use crate::transport::view::View;

/// An entry that has taken so long to reach the datastore is treated like one that is applied again.
const LATE_AFTER: Duration = Duration::from_millis(500);

/// For each key and deadline the last effect that has replaced it: its entry, and the offset of its command in that entry.
type Replacements = HashMap<(Bytes, u64), (Arc<Entry>, usize)>;

#[derive(Clone, Default)]
pub struct Replay {
    /// It is built when the first deadline has passed, and dropped behind the entries that the log had then.
    replacements: Option<(Replacements, Vector)>,
}

impl Replay {
    /// The datastore gets an entry.
    #[inline]
    pub fn on_entry(&mut self, entry: &Entry) {
        self.replacements.take_if(|(_, logged)| !entry.is_within(logged));
    }
}

impl Applier<'_> {
    /// Returns true if an effect that is applied again or late sets a deadline that may have passed, and that a later effect replaces.
    pub fn is_replaced_later(&mut self, entry: &Entry, effect: &Effect, view: &View) -> bool {
        let has_passed = |deadline: &u64| may_have_expired(deadline.cast_signed(), view.wall_micros / 1000);
        let is_late = |_: &u64| {
            !self.streams.is_new(entry)
                || self.state.source().age_of(entry, view.now) >= LATE_AFTER
                || entry.millis() + LATE_AFTER.as_millis() as u64 <= view.wall_micros / 1000
                || is_remote(entry, view)
        };
        let Some(deadline) = effect.head.deadline.filter(has_passed).filter(is_late) else { return false };
        let (replacements, _) = self.replay.replacements.get_or_insert_with(|| {
            let mut all = Replacements::new();
            let ReplicaState { log, rewind, applied, .. } = self.state;
            let in_files = rewind.iter().flat_map(|rewind| rewind.log.beyond(applied));
            for later in in_files.chain(log.beyond(applied)).filter(|_| Rule::Replay.holds()) {
                // The key is needed as a source, too. `end_source` gives it its deadline back.
                let is_own = later.shard == view.tokens.id();
                let needs_key =
                    |one: &Effect| one.head.kind == Kind::Deadline || one.head.kind == Kind::Source && is_own;
                for change in later.effects().with_sources().filter(needs_key) {
                    let place = (later.clone(), offset_in(later, &change));
                    all.extend(u64::try_from(change.head.probe).ok().map(|found| ((change.key, found), place)));
                }
            }
            (all, rewind.as_ref().map_or(log.logged(), |rewind| rewind.halfway(applied)).clone())
        });
        replacements.get(&(effect.key.clone(), deadline)).is_some_and(|(later, offset)| {
            let is_same = (later.origin, later.number) == (entry.origin, entry.number);
            if is_same { *offset > offset_in(entry, effect) } else { entry.is_within(&later.seen) }
        })
    }
}

fn offset_in(entry: &Entry, effect: &Effect) -> usize {
    effect.command.as_ptr().addr().wrapping_sub(entry.effects.as_ptr().addr())
}
