//! Assigns timestamps to writes and remembers those of writes in progress.
//! Owns: the order of the writes of one key. Knows nothing of: replicas.

use std::collections::{BTreeMap, VecDeque};

use dynomite_protocol::Reply;

use crate::coordinator::plain::repair::Repair;

/// Assigns timestamps: milliseconds since 1970. Those of one key increase with each write, and are later than those
/// seen from other nodes, whose clocks may be ahead of ours.
#[derive(Default)]
pub(super) struct Times {
    /// Indexed by the key's token; empty until the first write. Keys that share a slot share its timestamps. (If one
    /// key replaced the other, the next write of the first could get a timestamp that is too early.)
    slots: Vec<TimeBucket>,
}

#[derive(Clone, Copy, Default)]
struct TimeBucket {
    /// The last timestamp assigned.
    last: u64,
    /// The latest timestamp seen from another node.
    seen: u64,
}

const SLOTS: usize = 1024;
/// Maximum time by which timestamps may run ahead of the clock, for keys that are written more than once per
/// millisecond. Beyond it, writes share a timestamp. Other nodes that write the key may have to wait this long before
/// their writes win.
const AHEAD_MILLIS: u64 = 100;

impl Times {
    /// Returns the timestamp for a write of these keys.
    pub fn next(&mut self, tokens: &[u32], clock: u64) -> u64 {
        let time = tokens.iter().map(|token| self.slot(*token).next(clock)).max().unwrap_or(clock);
        tokens.iter().for_each(|token| self.slot(*token).last = time);
        time
    }

    /// Remembers a timestamp that another node has assigned.
    pub fn see(&mut self, tokens: &[u32], time: u64) {
        for token in tokens {
            let slot = self.slot(*token);
            slot.seen = slot.seen.max(time);
        }
    }

    fn slot(&mut self, token: u32) -> &mut TimeBucket {
        if self.slots.is_empty() {
            self.slots = vec![TimeBucket::default(); SLOTS];
        }
        &mut self.slots[token as usize % SLOTS]
    }
}

impl TimeBucket {
    fn next(&self, clock: u64) -> u64 {
        // After the clock was set back, the old timestamps are treated like those of a node whose clock is ahead.
        let was_set_back = self.last > clock.max(self.seen) + AHEAD_MILLIS;
        let ahead = clock.max(self.seen).max(if was_set_back { self.last } else { 0 });
        let next = (self.last.max(self.seen) + 1).min(ahead + AHEAD_MILLIS);
        clock.max(next).max(self.last)
    }
}

/// Writes in progress, by the tokens of their keys.
#[derive(Default)]
pub(super) struct PendingWrites {
    pub keys: BTreeMap<u32, KeyWrites>,
}

/// The writes of one key, in the order of their requests. Writes after one that is still in progress are kept, which
/// takes milliseconds, so there are only few.
#[derive(Default)]
pub(super) struct KeyWrites {
    pub asked: VecDeque<Write>,
    /// Writes that were repeated with a later timestamp: the original and the new timestamp.
    again: Vec<(u64, u64)>,
}

/// All writes with the same original timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Write {
    pub first: u64,
    /// Number of them in progress.
    pub count: usize,
    /// Executing them again has no visible effect: their replies do not depend on it, and no client has received one
    /// yet.
    may_come_again: bool,
}

impl PendingWrites {
    pub fn begin(&mut self, repair: &Repair) {
        let time = repair.script_call.call.time();
        for token in &repair.tokens {
            let writes = self.keys.entry(*token).or_default();
            let may_come_again = repair.rewrite.says_ok;
            match writes.asked.binary_search_by_key(&repair.first, |write| write.first) {
                Ok(at) => {
                    writes.asked[at].count += 1;
                    writes.asked[at].may_come_again &= may_come_again;
                }
                Err(at) => writes.asked.insert(at, Write { first: repair.first, count: 1, may_come_again }),
            }
            if time != repair.first {
                writes.again.push((repair.first, time));
            }
        }
    }

    /// The client has received the reply.
    pub fn delivered(&mut self, repair: &Repair) {
        for token in &repair.tokens {
            if let Some(writes) = self.keys.get_mut(token)
                && let Ok(at) = writes.asked.binary_search_by_key(&repair.first, |write| write.first)
            {
                writes.asked[at].may_come_again = false;
            }
        }
    }

    pub fn end(&mut self, repair: &Repair) {
        for token in &repair.tokens {
            let Some(writes) = self.keys.get_mut(token) else { continue };
            if let Ok(at) = writes.asked.binary_search_by_key(&repair.first, |write| write.first) {
                writes.asked[at].count -= 1;
            }
            while writes.asked.front().is_some_and(|write| write.count == 0) {
                writes.asked.pop_front();
            }
            match writes.asked.front() {
                // Everything in progress has a timestamp at or after its original one.
                Some(front) => writes.again.retain(|(_, time)| *time > front.first),
                None => _ = self.keys.remove(token),
            }
        }
    }

    /// Returns true if the write may be repeated with a later timestamp. It must not overwrite a later write of one of
    /// its keys.
    pub(crate) fn may_come_again(&self, repair: &Repair) -> bool {
        let writes = repair.tokens.iter().filter_map(|token| self.keys.get(token));
        let mut later = writes.flat_map(|writes| &writes.asked).filter(|write| write.first > repair.first);
        later.all(|write| write.may_come_again)
    }

    /// Returns the latest timestamp with which an earlier write was repeated, if it is after that of this write. The
    /// earlier write would then win.
    pub(crate) fn passed_by(&self, repair: &Repair) -> Option<u64> {
        let own = repair.script_call.call.time();
        let writes = repair.tokens.iter().filter_map(|token| self.keys.get(token));
        let again =
            writes.flat_map(|writes| &writes.again).filter(|(first, time)| *first < repair.first && *time > own);
        again.map(|(_, time)| *time).max()
    }

    /// Returns true if the replica skipped the write only because of later writes of ours.
    pub(crate) fn is_overtaken_at(&self, repair: &Repair, reply: Reply<'_>) -> bool {
        let Some(mut times) = repair.rewrite.late_behind(reply.frame) else { return false };
        let own = repair.script_call.call.time();
        times.all(|time| {
            let gave = |writes: &KeyWrites| {
                let is_first = writes.asked.binary_search_by_key(&time, |write| write.first).is_ok();
                is_first || writes.again.iter().any(|(first, again)| *again == time && *first > repair.first)
            };
            time > own && repair.tokens.iter().any(|token| self.keys.get(token).is_some_and(gave))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_of_one_key_grow() {
        let mut times = Times::default();
        let mut next = |token, clock| times.next(&[token], clock);
        assert_eq!([next(1, 1000), next(1, 1000), next(1, 1000)], [1000, 1001, 1002]);
        assert_eq!(next(2, 1000), 1000, "another key has times of its own");
        assert_eq!(next(1, 5000), 5000);
        assert_eq!(next(1, 4000), 5001, "a clock that was set back");
        let hot = (0..10_000).map(|_| next(3, 1000)).max();
        assert_eq!(hot, Some(1000 + AHEAD_MILLIS));
        assert_eq!(next(3, 1000), 1000 + AHEAD_MILLIS, "never back");
    }

    #[test]
    fn times_stay_ahead_of_what_was_seen() {
        let mut times = Times::default();
        times.see(&[1], 90_000);
        assert_eq!([times.next(&[1], 1000), times.next(&[1], 1000)], [90_001, 90_002]);
        times.see(&[1], 5);
        assert_eq!(times.next(&[1], 1000), 90_003);
        assert_eq!(times.next(&[1 + SLOTS as u32], 1000), 90_004, "a key that shares the place shares its times");
        let hot = (0..10_000).map(|_| times.next(&[1], 90_000)).max();
        assert_eq!(hot, Some(90_000 + AHEAD_MILLIS));
    }

    #[test]
    fn keys_that_are_written_together_have_one_time() {
        let mut times = Times::default();
        times.see(&[2], 5000);
        assert_eq!(times.next(&[1, 2], 1000), 5001);
        assert_eq!(times.next(&[2, 1], 1000), 5002);
        assert_eq!(times.next(&[1], 1000), 5003);
    }
}
