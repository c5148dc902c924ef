//! Assigns slots to flows. A used slot becomes free again only when no kernel program can still be using it.
//! Owns: the slot numbers. Knows nothing of: the content of a slot, clocks.

use std::collections::VecDeque;

/// Additional slots: for flows that start while used slots are still being retired, and for the self-test.
pub(crate) const SPARE: u32 = 64;

/// All slots: free, in use, and retired.
#[derive(Debug)]
pub struct Slots {
    free: VecDeque<u32>,
    in_use: u32,
    /// Counts flows. A slot's `life` is the number of its flow.
    lives: u64,
}

impl Slots {
    pub fn new(count: u32) -> Slots {
        Slots { free: (0..count).collect(), in_use: 0, lives: 0 }
    }

    /// Returns a slot and the number of its new flow, unless `most` slots are already in use.
    pub fn take(&mut self, most: u32) -> Option<(u32, u64)> {
        if self.in_use >= most {
            return None;
        }
        let slot = self.free.pop_front()?;
        self.in_use += 1;
        self.lives += 1;
        Some((slot, self.lives))
    }

    /// The slot was removed from all maps. It stays unavailable until `recycle`, because a program may still be using
    /// it.
    pub(crate) fn retire(&mut self, _slot: u32) {
        self.in_use -= 1;
    }

    /// All programs that ran when the slot was retired have ended: the slot is free.
    pub(crate) fn recycle(&mut self, slot: u32) {
        self.free.push_back(slot);
    }

    pub fn in_use(&self) -> u32 {
        self.in_use
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_is_reused_only_after_a_delay() {
        let mut slots = Slots::new(2);
        assert_eq!(slots.take(2), Some((0, 1)));
        assert_eq!(slots.take(2), Some((1, 2)));
        assert_eq!(slots.take(3), None);
        slots.retire(0);
        assert_eq!(slots.take(2), None);
        slots.recycle(0);
        assert_eq!(slots.take(1), None, "as many in use as there may be");
        assert_eq!(slots.take(2), Some((0, 3)));
        assert_eq!(slots.in_use(), 2);
    }
}
