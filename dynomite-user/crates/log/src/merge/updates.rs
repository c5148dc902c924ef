//! Finds the applied updates of one key that a merge repeats. A merge of one element must not take longer in a larger key.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use super::Changes;
use crate::base::rules::Rule;
use crate::model::effect::Effect;
use crate::model::position::Stamp;

type InStampOrder = std::vec::IntoIter<(Stamp, Effect)>;

pub(super) struct Updates<'a> {
    /// Those that the files have given back, and those in memory. An entry may be in both parts.
    pub parts: [Option<&'a Changes>; 2],
    /// Further ones with later stamps than the merged effect are reduced.
    pub lacks_later: bool,
}

impl<'a> Updates<'a> {
    /// Returns the parts that have an effect with a greater stamp.
    fn parts_after(&self, stamp: Stamp) -> impl Iterator<Item = &'a Changes> {
        let has_later = move |part: &&Changes| part.latest.iter().any(|latest| *latest > stamp) && Rule::Redo.holds();
        self.parts.into_iter().flatten().filter(has_later)
    }

    /// Returns the effects with a greater stamp.
    pub fn later(&self, stamp: Stamp) -> InStampOrder {
        self.select(stamp, |part| part.effects.iter())
    }

    /// The same for the updates that read one of these elements.
    pub fn later_readers(&self, stamp: Stamp, elements: &HashSet<&[u8]>) -> InStampOrder {
        self.select(stamp, |part| {
            let positions: BTreeSet<&usize> =
                elements.iter().filter_map(|name| part.readers.get(*name)).flatten().collect();
            positions.into_iter().map(|position| &part.effects[*position])
        })
    }

    fn select<I>(&self, stamp: Stamp, effects_of: impl Fn(&'a Changes) -> I) -> InStampOrder
    where
        I: Iterator<Item = &'a (Stamp, Effect)>,
    {
        let mut later: Vec<(Stamp, Effect)> = Vec::new();
        for part in self.parts_after(stamp) {
            let known = later.len();
            for (at, effect) in effects_of(part) {
                if *at > stamp && later[..known].binary_search_by_key(at, |(other, _)| *other).is_err() {
                    later.push((*at, effect.clone()));
                }
            }
            later.sort_by_key(|(at, _)| *at);
        }
        later.into_iter()
    }

    /// Returns each origin's last change of the deadline, and its last one before the key was `created`, if they are later.
    pub fn last_deadlines(&self, stamp: Stamp, created: Stamp) -> BTreeMap<Stamp, Option<u64>> {
        let mut last = BTreeMap::new();
        for changes in self.parts_after(stamp).flat_map(|part| part.deadlines.values()) {
            last.extend(changes.last_key_value());
            last.extend(changes.range(..created).next_back());
        }
        last.retain(|at, _| *at > stamp);
        last
    }
}
