//! Finds the effects between two positions of the log, and says what is known of dropped ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use dynomite_protocol::Database;

use super::ReplicaState;
use crate::merge::reduced::Dropped;
use crate::model::effect::{Effect, FUNCTIONS, Kind};
use crate::model::entry::Entry;
use crate::model::position::Vector;

pub type Applied = Vec<(Arc<Entry>, Effect)>;

impl ReplicaState {
    /// Returns the selected effects of the entries that `to` includes and `from` does not, in stamp order.
    pub fn effects_between(&self, from: &Vector, to: &Vector, selects: impl Fn(&Effect) -> bool) -> Applied {
        let mut found = Vec::new();
        for (origin, last) in to.iter() {
            let numbers = from.get(origin).max(self.source().floor().get(origin)) + 1..=last;
            for entry in numbers.filter_map(|number| self.entry(origin, number)) {
                found.extend(entry.effects().filter(&selects).map(|effect| (entry.clone(), effect)));
            }
        }
        found.sort_by_key(|(entry, _)| entry.stamp());
        found
    }

    /// The same for each of these keys. A flush counts as the deletion of each.
    pub fn effects_by_key(&self, from: &Vector, to: &Vector, keys: &[Bytes]) -> BTreeMap<Bytes, Applied> {
        let mut by_key: BTreeMap<Bytes, Applied> = keys.iter().map(|key| (key.clone(), Vec::new())).collect();
        let selects = |effect: &Effect| match effect.head.kind {
            Kind::Message => false,
            kind => kind == Kind::Flush || by_key.contains_key(&effect.key),
        };
        for (entry, effect) in self.effects_between(from, to, selects) {
            if effect.head.kind == Kind::Flush {
                let is_flushed = |key: &[u8]| Database::of_name(key).0 == effect.database && key != FUNCTIONS;
                let keys = by_key.iter_mut().filter(|(key, _)| is_flushed(key));
                keys.for_each(|(key, effects)| effects.push((entry.clone(), Effect::restoring(key, None))));
            } else if let Some(effects) = by_key.get_mut(&effect.key) {
                effects.push((entry, effect));
            }
        }
        by_key
    }

    /// Returns what is known of the dropped writes that an entry has not seen.
    pub fn dropped_unseen_by(&self, entry: &Entry) -> Dropped {
        match self.source().reduced.unseen_by(entry, self.source().floor()) {
            Dropped::Reduced if self.applied.includes(&self.source().reduction.described) => Dropped::Reduced,
            _ if entry.seen.includes(self.source().floor()) => Dropped::Nothing,
            _ => Dropped::Unknown,
        }
    }

    /// Returns true if an entry has not seen dropped writes of which only the files know.
    pub fn needs_files_for(&self, entry: &Entry) -> bool {
        self.may_recall() && self.dropped_unseen_by(entry) == Dropped::Unknown && self.log.has_files_after(&entry.seen)
    }

    /// Returns true if an entry has not seen reduced writes, and only the files still know the elements of those.
    pub fn has_elements_only_in_files(&self, entry: &Entry) -> bool {
        self.source().reduced.lacks_elements()
            && self.may_recall()
            && self.dropped_unseen_by(entry) == Dropped::Reduced
            && self.log.has_files_after(&entry.seen)
    }

    /// Returns true if the merge of an entry needs stamps of keys or of elements that the log has forgotten.
    pub fn needs_stamps_for(&self, entry: &Entry) -> bool {
        let meets_later_elements = |effect: Effect| {
            effect.elements().next().is_some()
                && self.source().reduced.get(&effect.key).is_some_and(|written| written.last > entry.stamp())
        };
        self.needs_files_for(entry)
            || self.has_elements_only_in_files(entry) && entry.effects().any(meets_later_elements)
    }

    /// Returns true if a merge can read dropped entries back from the files. The files of an ancestor have another log.
    #[inline]
    pub fn may_recall(&self) -> bool {
        self.log.reduced.is_active()
            && self.phase.is_whole()
            && self.rewind.as_ref().is_none_or(|rewind| rewind.end.is_none())
    }

    /// Returns true if the log has forgotten keys in a long outage. Millions of writes may meet them, so their keys wait as stale ones.
    pub fn has_forgotten_keys(&self) -> bool {
        self.source().reduced.is_active() && self.phase.is_whole()
    }

    /// Returns true if an effect on this key cannot be merged into a copy, which may have concurrent writes that the log has dropped.
    pub fn meets_dropped(&self, entry: &Entry, key: &[u8]) -> bool {
        match self.dropped_unseen_by(entry) {
            Dropped::Nothing => false,
            Dropped::Reduced => self.source().reduced.is_concurrent(entry, key),
            Dropped::Unknown => true,
        }
    }
}
