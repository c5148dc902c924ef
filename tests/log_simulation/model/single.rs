//! Keys that must behave as in one Redis: some order of the requests that respects real time explains every reply and the outcome.

use std::collections::HashSet;

use super::commands::{changes, guesses, normalized, replies};
use super::value::{Change, Update};
use super::{Key, Level, Outcome, Request, Rules};

struct Search<'a> {
    history: &'a [Request],
    rules: Rules,
    outcome: &'a Outcome,
    /// For each request those that must come first, as bits.
    before: Vec<u32>,
    /// The requests that cannot be left out.
    required: u32,
    visited: HashSet<(u32, Key)>,
}

pub fn allows(history: &[Request], rules: Rules, outcome: &Outcome) -> bool {
    let bits = |selects: &dyn Fn(&Request) -> bool| {
        history.iter().enumerate().filter(|(_, one)| selects(one)).map(|(at, _)| 1 << at).sum()
    };
    let before = history.iter().map(|later| bits(&|earlier| precedes(earlier, later))).collect();
    let required = bits(&Request::is_certain);
    Search { history, rules, outcome, before, required, visited: HashSet::new() }.goes_on(0, &Key::default())
}

/// A read in another datacenter sees every acknowledged write. It need not see a write in progress that a reply has shown.
fn precedes(earlier: &Request, later: &Request) -> bool {
    let has_written = || {
        let replies = earlier.reply.iter().flat_map(|reply| &reply.words);
        earlier.commands.iter().zip(replies).any(|(words, reply)| !changes(words, reply).is_empty())
    };
    earlier.ended() <= later.began && (earlier.datacenter == later.datacenter || !later.is_read() || has_written())
}

impl Search<'_> {
    fn goes_on(&mut self, done: u32, key: &Key) -> bool {
        if done & self.required == self.required && key.ends_as(self.outcome, self.history) {
            return true;
        }
        if !self.visited.insert((done, key.clone())) {
            return false;
        }
        (0..self.history.len()).any(|at| {
            done & 1 << at == 0
                && self.before[at] & !done == 0
                && self.results(at, key).iter().any(|next| self.goes_on(done | 1 << at, next))
        })
    }

    /// Returns what a request can make of the key.
    fn results(&self, at: usize, key: &Key) -> Vec<Key> {
        let (request, deadline) = (&self.history[at], key.deadline.filter(|deadline| deadline.is_short()));
        let mut results = Vec::new();
        if deadline.is_none_or(|deadline| request.earliest <= deadline.latest(self.history)) {
            results = self.execute(at, key.clone());
        }
        if deadline.is_some_and(|deadline| request.latest() >= deadline.earliest(self.history)) {
            let after_expiry = self.execute(at, Key::default());
            // A leader with a slower clock still has a key that the last one has only found expired.
            results.extend(after_expiry.contains(&Key::default()).then(|| key.clone()));
            results.extend(after_expiry);
        }
        results
    }

    fn execute(&self, at: usize, key: Key) -> Vec<Key> {
        let request = &self.history[at];
        let is_unchecked = self.rules == Rules::OwnWrites && request.level == Level::One && request.may_fail_over;
        let mut keys = vec![key];
        for (number, words) in request.commands.iter().enumerate() {
            let got = request.reply.as_ref().map(|reply| normalized(words, &reply.words[number]));
            let possible = |key: &Key| match &got {
                Some(got) if is_unchecked => vec![got.clone()],
                None if is_unchecked => guesses(words),
                Some(got) => replies(key, words).into_iter().filter(|reply| reply == got).collect(),
                None => replies(key, words),
            };
            let after = |key: &Key, reply: &[String]| {
                let mut key = key.clone();
                for change in changes(words, reply) {
                    assert!(
                        !matches!(change, Change::Update(_, Update::RemoveAny)),
                        "a connection's own key has no pops"
                    );
                    key.apply(&change, at);
                }
                key
            };
            keys = keys.iter().flat_map(|key| possible(key).into_iter().map(|reply| after(key, &reply))).collect();
        }
        keys
    }
}
