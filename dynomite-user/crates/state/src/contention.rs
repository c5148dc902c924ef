//! The last sender of a transaction or script for each key, at the replica that executes them first.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use dynomite_base::{Moment, lock};
use dynomite_common::token::Token;

/// Keys that are remembered. With more, each counts as contended.
const KEYS_MAX: usize = 100_000;

/// The keys of all workers. Only transactions and scripts take the lock.
#[derive(Default)]
pub struct Contention {
    last: Mutex<HashMap<Token, (u64, Moment)>>,
}

impl Contention {
    /// Notes that `sender` executes something on the key. Returns true if another one did so less than `window` ago.
    pub fn note(&self, token: Token, sender: u64, window: Duration, now: Moment) -> bool {
        let mut last = lock(&self.last);
        if last.len() >= KEYS_MAX && !last.contains_key(&token) {
            last.retain(|_, (_, at)| *at + window > now);
            if last.len() >= KEYS_MAX {
                return true;
            }
        }
        let before = last.insert(token, (sender, now));
        before.is_some_and(|(other, at)| other != sender && at + window > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_of_different_senders_within_the_time_limit_are_contended() {
        let (contention, second) = (Contention::default(), Duration::from_secs(1));
        let note =
            |token, sender, millis: u64| contention.note(Token(token), sender, second, Moment(millis * 1_000_000));
        assert_eq!([note(1, 7, 0), note(1, 7, 1), note(2, 8, 1)], [false; 3]);
        assert_eq!([note(1, 8, 999), note(1, 7, 1000), note(1, 8, 2000)], [true, true, false]);
    }
}
