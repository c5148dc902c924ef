//! Keys that this node's datastore has computed from keys of which it had missed writes.
//! Owns: the keys of recent writes that may read one key and write another.
//!
//! A replica R executes writes while it is behind. No replica misses such a write, so no node keeps a hint for it:
//!
//! | | S | R |
//! |---|---|---|
//! | R is away. `SET a 2` | a = 2 | a = 1 |
//! | R is back. `COPY a b` | b = 2 | b = 1 |
//! | R copies `a`, for which there is a hint | a = 2, b = 2 | a = 2, b = **1** |
//!
//! R cannot know that it is behind when the write arrives. So it logs the keys of every such write. After it has copied keys, it goes through
//! the log in order: if a write names a key that was wrong, all its keys may be wrong, and are copied as well.
//!
//! The log is in memory and has a limit. The comparison of replicas finds what was lost with it.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Mutex;
use std::time::Duration;

use dynomite_base::{Moment, lock};
use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::encode;
use dynomite_protocol::resp::repair::holds_times;
use dynomite_protocol::{Across, Key, Request};
use smallvec::SmallVec;

/// A replica learns of a missed write within this time: the timeout for another datacenter, and a round of the sender's healer.
const NOTICE_TIME: Duration = Duration::from_secs(10);
/// Of all entries. The oldest ones are dropped first.
const BYTES_MAX: usize = 16 << 20;

#[derive(Default)]
pub struct DerivedKeys(Mutex<WriteLog>);

#[derive(Default)]
struct WriteLog {
    /// The time of each write, and its keys as an array of RESP.
    entries: VecDeque<(Moment, Vec<u8>)>,
    bytes: usize,
}

impl WriteLog {
    fn drop_oldest_while(&mut self, is_dropped: impl Fn(&WriteLog, Moment) -> bool) {
        while self.entries.front().is_some_and(|(at, _)| is_dropped(self, *at)) {
            self.bytes -= self.entries.pop_front().as_ref().map_or(0, bytes_of);
        }
    }
}

fn bytes_of(entry: &(Moment, Vec<u8>)) -> usize {
    size_of_val(entry) + entry.1.capacity()
}

/// Returns true if a write may compute one of its keys from another. The keys of MSET and DEL are independent.
#[inline]
pub fn derives_keys(write: &Request<'_>) -> bool {
    write.command.across == Across::OneOwner && write.has_many_keys()
}

impl DerivedKeys {
    /// This node's datastore is about to execute such a write.
    pub fn on_write(&self, write: &Request<'_>, now: Moment) {
        self.log(&write.keys().filter(|key| !holds_times(key)).collect::<SmallVec<[_; 8]>>(), now);
    }

    fn log(&self, keys: &[&[u8]], now: Moment) {
        if keys.iter().all(|key| *key == keys[0]) {
            return;
        }
        let mut entry = (now, Vec::new());
        encode::command(keys, &mut entry.1);
        let mut log = lock(&self.0);
        log.bytes += bytes_of(&entry);
        log.entries.push_back(entry);
        log.drop_oldest_while(|log, _| log.bytes > BYTES_MAX);
    }

    /// Forgets the writes that are older than `NOTICE_TIME`. To be called while this node is known to have missed nothing.
    pub fn expire(&self, now: Moment) {
        lock(&self.0).drop_oldest_while(|_, at| now.since(at) > NOTICE_TIME);
    }

    pub fn is_empty(&self) -> bool {
        lock(&self.0).entries.is_empty()
    }

    /// Returns the keys that may have been computed from these wrong ones, and forgets their writes.
    pub fn take(&self, wrong: &BTreeSet<Key>) -> BTreeSet<Key> {
        // Workers do not wait for the search.
        let WriteLog { mut entries, .. } = std::mem::take(&mut *lock(&self.0));
        let mut derived = BTreeSet::<Key>::new();
        entries.retain(|(_, keys)| {
            let is_affected = Arguments::of(keys).any(|key| wrong.contains(key) || derived.contains(key));
            if is_affected {
                derived.extend(Arguments::of(keys).map(Key::from));
            }
            !is_affected
        });
        let bytes: usize = entries.iter().map(bytes_of).sum();
        let mut log = lock(&self.0);
        entries.append(&mut log.entries);
        *log = WriteLog { entries, bytes: bytes + log.bytes };
        derived
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(names: &str) -> BTreeSet<Key> {
        names.bytes().map(|name| Key::from([name])).collect()
    }

    /// Each word is a write, each letter a key.
    fn logged(writes: &str) -> DerivedKeys {
        let log = DerivedKeys::default();
        writes.split(' ').for_each(|write| log.log(&write.as_bytes().chunks(1).collect::<Vec<_>>(), Moment(0)));
        log
    }

    #[test]
    fn a_wrong_key_affects_the_keys_of_later_writes() {
        for (writes, wrong, expected) in
            [("ab cd", "a", "ab"), ("ab bc", "a", "abc"), ("bc ab", "a", "ab"), ("ab", "c", ""), ("aa", "a", "")]
        {
            assert_eq!(logged(writes).take(&keys(wrong)), keys(expected), "{writes}");
        }
    }

    #[test]
    fn a_write_is_forgotten_when_it_was_returned_or_is_old() {
        let log = logged("ab cd ef");
        assert_eq!([log.take(&keys("a")), log.take(&keys("ac"))], [keys("ab"), keys("cd")]);
        log.expire(Moment(0) + NOTICE_TIME);
        assert!(!log.is_empty());
        log.expire(Moment(1) + NOTICE_TIME);
        assert_eq!((log.is_empty(), lock(&log.0).bytes), (true, 0));
    }

    #[test]
    fn the_oldest_writes_are_dropped_at_the_limit() {
        let (log, long) = (logged("ab"), vec![b'x'; BYTES_MAX / 8]);
        (0..8).for_each(|_| log.log(&[b"c", &long], Moment(0)));
        assert!(lock(&log.0).bytes <= BYTES_MAX && log.take(&keys("a")).is_empty() && !log.take(&keys("c")).is_empty());
    }
}
