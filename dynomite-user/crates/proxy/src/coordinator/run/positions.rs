//! A set of up to 64 requests, by their positions in their series.

#[derive(Clone, Copy, Default)]
pub(crate) struct Positions(u64);

impl Positions {
    pub fn of(at: u8) -> Positions {
        Positions(1 << at)
    }

    #[inline]
    pub fn insert(&mut self, at: u8) {
        self.0 |= 1 << at;
    }

    pub fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    #[inline]
    pub fn contains(self, at: u8) -> bool {
        self.0.unbounded_shr(at.into()) & 1 == 1
    }

    /// Removes so many positions from `first` on, if they are the lowest ones and another one follows them directly.
    pub fn remove_run(&mut self, first: u8, count: usize) -> bool {
        let is_run = self.0.trailing_zeros() == u32::from(first) && (self.0 >> first).trailing_ones() as usize > count;
        if is_run {
            self.0 &= u64::MAX << (usize::from(first) + count);
        }
        is_run
    }

    #[inline]
    pub fn remove(&mut self, at: u8) -> bool {
        let found = self.0 & 1_u64.unbounded_shl(at.into());
        self.0 ^= found;
        found != 0
    }
}

impl Iterator for Positions {
    type Item = u8;

    #[inline]
    fn next(&mut self) -> Option<u8> {
        let at = std::num::NonZero::new(self.0)?.trailing_zeros() as u8;
        self.0 &= self.0 - 1;
        Some(at)
    }
}
