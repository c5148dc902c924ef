//! Finds keys that are asked for often, from a sample of the requests.
//! Owns: a fixed number of counters, so memory is bounded whatever clients send.

use std::time::Duration;

use dynomite_base::Moment;

/// A key that was sampled so often within a window is hot. One request in 32 is sampled, so it is about a hundred requests a second.
const HOT: u16 = 4;
const WINDOW: Duration = Duration::from_secs(1);
const CELLS: usize = 1024;

#[derive(Clone, Copy, Debug, Default)]
struct CandidateCount {
    hash: u64,
    count: u16,
}

/// Each hash has one cell. Keys that share it compete: the one with most requests keeps it (the majority vote of Boyer and Moore).
#[derive(Debug)]
pub struct Candidates {
    cells: Box<[CandidateCount]>,
    began_at: Moment,
}

impl Default for Candidates {
    fn default() -> Candidates {
        Candidates { cells: vec![CandidateCount::default(); CELLS].into(), began_at: Moment(0) }
    }
}

impl Candidates {
    /// Starts a new window if it is time for one, and returns true then.
    pub(crate) fn roll(&mut self, now: Moment) -> bool {
        let is_over = now.since(self.began_at) >= WINDOW;
        if is_over {
            self.began_at = now;
            self.cells.fill(CandidateCount::default());
        }
        is_over
    }

    /// Counts a sampled request. Returns true if its key is hot.
    pub fn count(&mut self, hash: u64) -> bool {
        let cell = &mut self.cells[hash as usize % CELLS];
        match cell.count {
            0 => *cell = CandidateCount { hash, count: 1 },
            count if cell.hash == hash => cell.count = count.saturating_add(1),
            count => cell.count = count - 1,
        }
        cell.hash == hash && cell.count >= HOT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_frequent_keys_are_hot() {
        let mut candidates = Candidates::default();
        let hot = 77;
        let mut found_after = None;
        for number in 0..20_000_u64 {
            let other = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            assert!(!candidates.count(other | 1 << 60) || other % 2 == 0, "{number} was seen once");
            if number % 50 == 0 && candidates.count(hot) {
                found_after.get_or_insert(number / 50);
            }
        }
        assert!(found_after.is_some_and(|count| count < 20), "{found_after:?}");
    }

    #[test]
    fn a_window_ends() {
        let mut candidates = Candidates::default();
        assert!(candidates.roll(Moment(0) + WINDOW));
        assert_eq!([1, 1, 1, 1].map(|hash| candidates.count(hash)), [false, false, false, true]);
        assert!(!candidates.roll(Moment(1) + WINDOW));
        assert!(candidates.count(1));
        assert!(candidates.roll(Moment(0) + 2 * WINDOW));
        assert!(!candidates.count(1));
    }
}
