//! The writes that this node has acknowledged. No later call may overtake them, whichever replica executes it.
//! That holds for those in this node's log. The others hold up only their own clients, through `Call::follows`.

use crate::model::call::Level;
use crate::model::position::Vector;

#[derive(Clone, Default)]
pub struct Acknowledged {
    /// Those of `Level::One`, which a leader need not have, and all of them.
    plain: Vector,
    all: Vector,
}

impl Acknowledged {
    /// Returns the entries that a call of this level must name.
    pub fn before(&self, level: Level) -> &Vector {
        if level == Level::One { &self.all } else { &self.plain }
    }

    pub fn add(&mut self, level: Level, entries: &Vector) {
        self.all.join(entries);
        if level == Level::One {
            self.plain.join(entries);
        }
    }
}
