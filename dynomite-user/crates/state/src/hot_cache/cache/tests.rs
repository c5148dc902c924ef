//! The conversation of one worker with its datastore, in text.

use std::sync::Arc;

use super::*;
use crate::hot_cache::{HotCacheSettings, Versions, WriteTracker};

const LEASE: Duration = Duration::from_millis(500);

struct Worker {
    cache: HotCache,
    versions: Arc<Versions>,
    now: Moment,
}

impl Worker {
    fn new(memory: usize) -> Worker {
        let versions = Arc::new(Versions::new(1));
        let settings = HotCacheSettings { memory, value_max: 100, lease: LEASE };
        let cache = HotCache::new(Some(SharedHotCache { settings, versions: versions.clone() }));
        Worker { cache, versions, now: Moment(1_000_000_000) }
    }

    /// Asked often enough to have an entry.
    fn heat(&mut self, key: &str) {
        (0..4).for_each(|_| self.cache.sample(key.as_bytes(), self.now));
    }

    /// Returns the answer to GET, `nil`, or `-` if the datastore must answer.
    fn get(&mut self, key: &str) -> String {
        let micros = self.now.0 / 1000;
        match self.cache.get(key.as_bytes(), self.now, || micros) {
            None => "-".to_owned(),
            Some(Text::Missing) => "nil".to_owned(),
            Some(Text::Reply(reply, _)) => String::from_utf8_lossy(bulk(reply).expect("a string")).into_owned(),
        }
    }

    /// The requests to the datastore.
    fn asked(&mut self) -> String {
        let mut said = Vec::new();
        while let Some(frames) = self.cache.ask(self.now, self.now.0 / 1000) {
            said.extend(
                frames.map(|frame| Arguments::of(&frame).map(String::from_utf8_lossy).collect::<Vec<_>>().join(" ")),
            );
        }
        said.join(", ")
    }

    fn answer(&mut self, frames: &[&str]) {
        for frame in frames {
            let frame = frame.replace('|', "\r\n");
            match frame.starts_with('>') {
                true => self.cache.on_push(frame.as_bytes()),
                false => _ = self.cache.on_reply(frame.as_bytes(), frame.starts_with('-'), self.now),
            }
        }
    }

    /// The key has an entry, and the datastore has answered with these frames.
    fn fill(&mut self, key: &str, frames: &[&str]) {
        self.heat(key);
        assert_eq!(self.get(key), "-");
        if self.asked().starts_with("HELLO") {
            self.answer(&["%0|", "+OK|"]);
            assert_eq!(self.get(key), "-");
            self.asked();
        }
        self.answer(frames);
    }
}

#[test]
fn a_hot_key_is_asked_for_and_answered() {
    let mut worker = Worker::new(1 << 20);
    worker.cache.sample(b"k", worker.now);
    assert!(worker.cache.is_empty() && worker.get("k") == "-" && !worker.cache.wants());
    worker.heat("k");
    assert_eq!(worker.get("k"), "-");
    assert_eq!(worker.asked(), "HELLO 3, CLIENT TRACKING ON");
    assert_eq!((worker.get("k"), worker.asked()), ("-".to_owned(), String::new()));
    worker.answer(&["%0|", "+OK|"]);
    assert_eq!(worker.asked(), "GETRANGE k 0 100, PTTL k");
    worker.answer(&["$5|hello|"]);
    assert_eq!(worker.get("k"), "-");
    worker.answer(&[":-1|"]);
    assert_eq!(worker.get("k"), "hello");
    worker.answer(&[">2|$10|invalidate|*1|$1|k|"]);
    assert_eq!(worker.get("k"), "-");
}

/// Replies and reports, and what a client gets then.
#[track_caller]
fn check(frames: &[&str], expected: &str) {
    let mut worker = Worker::new(1 << 20);
    worker.fill("k", frames);
    assert_eq!(worker.get("k"), expected, "{frames:?}");
}

#[test]
fn datastore_replies_about_a_key() {
    check(&["$0||", ":-2|"], "nil");
    check(&["$0||", ":-1|"], "");
    check(&["$1|v|", ":-2|"], "nil");
    check(&["$1|v|", ":5000|"], "v");
    check(&["$1|v|", ":0|"], "-");
    check(&["-WRONGTYPE no string|", ":-1|"], "-");
    check(&["-BUSY a script|", "-BUSY a script|"], "-");
    let long = "x".repeat(101);
    check(&[&format!("$101|{long}|"), ":-1|"], "-");
    check(&["$1|v|", ">2|$10|invalidate|*1|$1|k|", ":-1|"], "-");
    check(&[">2|$10|invalidate|*2|$1|a|$1|k|", "$1|v|", ":-1|"], "-");
    check(&["$1|v|", ":-1|", ">2|$10|invalidate|*1|$1|other|"], "v");
    check(&["$1|v|", ":-1|", ">2|$10|invalidate|_|"], "-");
    check(&["$1|v|", ":-1|", ">2|$10|invalidate|*-1|"], "-");
    check(&["$1|v|", ":-1|", ">3|$7|message|$1|c|$1|k|"], "v");
}

#[test]
fn a_value_is_renewed_while_it_is_used() {
    let mut worker = Worker::new(1 << 20);
    worker.fill("k", &["$1|a|", ":-1|"]);
    worker.now = worker.now + LEASE / 2;
    assert_eq!((worker.get("k"), worker.asked()), ("a".to_owned(), "GETRANGE k 0 100, PTTL k".to_owned()));
    worker.answer(&["$1|b|", ":-1|"]);
    worker.now = worker.now + LEASE - Duration::from_nanos(1);
    assert_eq!(worker.get("k"), "b");
    worker.now = worker.now + Duration::from_nanos(1);
    assert_eq!(worker.get("k"), "-");
}

#[test]
fn a_key_that_expires_within_the_lease_is_not_answered() {
    let mut worker = Worker::new(1 << 20);
    worker.fill("k", &["$1|a|", ":100|"]);
    worker.now = worker.now + Duration::from_millis(98);
    assert_eq!(worker.get("k"), "a");
    worker.now = worker.now + Duration::from_millis(1);
    assert_eq!(worker.get("k"), "-");
}

#[test]
fn a_key_that_is_written_often_is_asked_for_less_and_less() {
    let mut worker = Worker::new(1 << 20);
    worker.fill("k", &["$1|a|", ":-1|", ">2|$10|invalidate|*1|$1|k|"]);
    let mut asked = 0;
    for _ in 0..10_000 {
        worker.get("k");
        if !worker.asked().is_empty() {
            asked += 1;
            worker.answer(&["$1|a|", ":-1|", ">2|$10|invalidate|*1|$1|k|"]);
        }
    }
    assert!((10..25).contains(&asked), "{asked}");
}

#[test]
fn nothing_is_answered_without_reports() {
    let mut worker = Worker::new(1 << 20);
    worker.fill("k", &["$1|a|", ":-1|"]);
    worker.cache.on_lost(worker.now);
    assert_eq!((worker.get("k"), worker.asked()), ("-".to_owned(), String::new()));
    worker.now = worker.now + RETRY;
    assert_eq!((worker.get("k"), worker.asked()), ("-".to_owned(), "HELLO 3, CLIENT TRACKING ON".to_owned()));
    assert!(!worker.cache.on_reply(b"-ERR unknown command\r\n", true, worker.now));
    worker.now = worker.now + RETRY_REFUSED / 2;
    assert_eq!((worker.get("k"), worker.asked()), ("-".to_owned(), String::new()));
}

#[test]
fn lost_writes_end_although_nothing_can_be_kept_meanwhile() {
    let mut worker = Worker::new(1 << 20);
    worker.fill("k", &["$1|a|", ":-1|"]);
    let mut writes = WriteTracker::new(Some(worker.versions.clone()));
    writes.begin(b"*1\r\n$8\r\nFLUSHALL\r\n", true);
    writes.lose();
    let is_kept = (0..20).any(|_| {
        worker.now = worker.now + Duration::from_secs(1);
        worker.heat("k");
        worker.get("k");
        if !worker.asked().is_empty() {
            worker.answer(&["$1|b|", ":-1|"]);
        }
        worker.get("k") == "b"
    });
    assert!(is_kept);
}

#[test]
fn memory_is_bounded_and_keeps_what_is_used() {
    const MEMORY: usize = 64 << 10;
    let mut worker = Worker::new(MEMORY);
    worker.fill("used", &["$1|a|", ":-1|"]);
    let value = format!("$100|{}|", "x".repeat(100));
    for number in 0..2000 {
        worker.now = worker.now + Duration::from_micros(10);
        assert_eq!(worker.get("used"), "a", "{number}");
        worker.fill(&format!("other:{number}"), &[&value, ":-1|"]);
        assert!(worker.cache.bytes() <= MEMORY);
        let bytes: usize = worker.cache.entries.values().map(CacheEntry::bytes).sum();
        assert_eq!((worker.cache.bytes(), worker.cache.order.len()), (bytes, worker.cache.entries.len()));
    }
    assert!(worker.cache.entries.len() > 100);
    worker.now = worker.now + UNUSED * 2;
    worker.cache.sample(b"new", worker.now);
    assert!(worker.cache.is_empty() && worker.cache.bytes() == 0);
}

#[test]
fn a_key_that_is_read_rarely_loses_its_entry() {
    for (per_second, is_kept) in [(5, false), (50, true)] {
        let mut worker = Worker::new(1 << 20);
        worker.heat("k");
        for number in 0..5 * per_second {
            worker.now = worker.now + Duration::from_secs(1) / per_second;
            worker.get("k");
            worker.cache.sample(&number.to_be_bytes(), worker.now);
        }
        assert_eq!(!worker.cache.is_empty(), is_kept, "{per_second}");
        assert_eq!(WriteTracker::new(Some(worker.versions)).begin_for_all_keys(), !is_kept);
    }
}

#[test]
fn the_first_hot_key_waits_for_all_earlier_writes() {
    let mut worker = Worker::new(1 << 20);
    let mut writes = WriteTracker::new(Some(worker.versions.clone()));
    assert!(writes.begin_for_all_keys() && writes.begin_for_all_keys());
    worker.fill("k", &[]);
    assert!(!writes.begin_for_all_keys());
    for is_asked_for in [false, true] {
        writes.end();
        assert_eq!(worker.get("k"), "-");
        assert_eq!(worker.asked().starts_with("GETRANGE"), is_asked_for);
    }
}
