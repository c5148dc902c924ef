//! Accepted connections that have not sent a complete valid request yet. They cost as much as any other but may be
//! useless, so they are closed first.
//! Owns: their order. Knows nothing of: sockets, and what a valid request is: the caller reports which connections are
//! still unproven.

use std::collections::VecDeque;
use std::time::Duration;

use dynomite_base::Moment;

/// An entry stays until it is checked, even if its connection is proven or closed by then.
#[derive(Debug, Default)]
pub struct Unproven {
    /// Oldest first.
    entries: VecDeque<UnprovenConnection>,
    /// The number of entries at which those that are proven or closed are removed.
    entries_max: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnprovenConnection {
    pub accepted_at: Moment,
    /// The connection's index.
    pub index: usize,
}

const ENTRIES_MIN: usize = 64;

impl Unproven {
    pub fn add(&mut self, index: usize, now: Moment, is_unproven: impl Fn(&UnprovenConnection) -> bool) {
        if self.entries.len() >= self.entries_max.max(ENTRIES_MIN) {
            self.entries.retain(is_unproven);
            self.entries_max = self.entries.len() * 2;
        }
        self.entries.push_back(UnprovenConnection { accepted_at: now, index });
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the newest one. Older ones more likely belong to a client that opens its connections in advance.
    pub fn newest(&mut self, is_unproven: impl Fn(&UnprovenConnection) -> bool) -> Option<UnprovenConnection> {
        while self.entries.back().is_some_and(|entry| !is_unproven(entry)) {
            self.entries.pop_back();
        }
        self.entries.back().copied()
    }

    /// Removes and returns the oldest one if there are more than `count_max`.
    pub fn excess(
        &mut self,
        count_max: usize,
        is_unproven: impl Fn(&UnprovenConnection) -> bool,
    ) -> Option<UnprovenConnection> {
        if self.entries.len() <= count_max {
            return None;
        }
        self.entries.retain(is_unproven);
        (self.entries.len() > count_max).then(|| self.entries.pop_front()).flatten()
    }

    /// Removes and returns one that has been unproven for too long.
    pub fn expired(
        &mut self,
        patience: Duration,
        now: Moment,
        is_unproven: impl Fn(&UnprovenConnection) -> bool,
    ) -> Option<UnprovenConnection> {
        while self.entries.front().is_some_and(|entry| !is_unproven(entry)) {
            self.entries.pop_front();
        }
        let is_over = self.entries.front().is_some_and(|entry| entry.accepted_at + patience <= now);
        is_over.then(|| self.entries.pop_front()).flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unproven(indices: std::ops::Range<usize>) -> Unproven {
        let mut unproven = Unproven::default();
        indices.for_each(|index| unproven.add(index, Moment(index as u64), |_| true));
        unproven
    }

    #[test]
    fn the_newest_goes_first_when_there_is_no_room() {
        let mut unproven = unproven(0..10);
        let newest = |unproven: &mut Unproven, below| unproven.newest(|entry| entry.index < below).map(|it| it.index);
        assert_eq!(newest(&mut unproven, 10), Some(9));
        assert_eq!(newest(&mut unproven, 5), Some(4));
        assert_eq!(newest(&mut unproven, 0), None);
        assert!(unproven.is_empty());
    }

    #[test]
    fn the_oldest_goes_first_when_its_time_is_over() {
        let mut unproven = unproven(0..10);
        let patience = Duration::from_nanos(100);
        let mut expired = |now| unproven.expired(patience, Moment(now), |entry| entry.index != 1).map(|it| it.index);
        assert_eq!(expired(99), None);
        assert_eq!([expired(102), expired(102), expired(102)], [Some(0), Some(2), None]);
    }

    #[test]
    fn the_oldest_goes_first_when_there_are_too_many() {
        let mut unproven = unproven(0..10);
        let mut excess = |from| unproven.excess(5, |entry| entry.index >= from).map(|it| it.index);
        assert_eq!([excess(3), excess(0), excess(0)], [Some(3), Some(4), None]);
    }

    #[test]
    fn proven_connections_are_forgotten_even_behind_an_old_unproven_one() {
        let mut unproven = Unproven::default();
        for index in 0..100_000 {
            unproven.add(index, Moment(0), |entry| entry.index == 0);
        }
        assert!(unproven.entries.len() <= ENTRIES_MIN + 1, "{}", unproven.entries.len());
        assert_eq!(unproven.newest(|entry| entry.index == 0).map(|entry| entry.index), Some(0));
    }
}
