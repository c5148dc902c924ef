//! The forgotten stamps of some keys and of their elements, as a pass through the files gives them back.

use crate::base::key_table::KeyTable;
use crate::merge::reduced::Reduced;
use crate::model::effect::Effect;
use crate::model::entry::Entry;
use crate::model::position::Vector;

#[derive(Clone)]
pub struct Stamps {
    /// The keys that were asked for, without values. `reduced` has those that a dropped entry has written.
    keys: KeyTable,
    pub reduced: Reduced,
}

impl Stamps {
    /// The pass begins behind this position.
    pub fn new(keys: KeyTable, position: &Vector) -> Stamps {
        let mut reduced = Reduced::default();
        reduced.begin(position);
        Stamps { keys, reduced }
    }

    /// A flush has no key, and concerns all of them.
    pub fn concerns(&self, effect: &Effect) -> bool {
        !effect.has_key() || self.keys.get(&effect.key).is_some()
    }

    pub fn add(&mut self, entry: &Entry, effect: &Effect, bytes_max: usize) {
        if !self.concerns(effect) {
            return;
        }
        self.reduced.add(entry, effect);
        // The stamps of elements only spare a pass for their updates.
        if self.reduced.bytes() > bytes_max {
            self.reduced.forget_elements();
        }
    }
}
