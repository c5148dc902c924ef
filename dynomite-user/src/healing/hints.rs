//! The keys of which replicas have missed writes, as far as this node has noticed.
//! Owns: the hints of this node, and their limit. Knows nothing of: files, clocks; `hint_log` has the form in which they are saved.

use std::collections::HashMap;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::hint_log::{self, HintRecord};
use crate::control::write_pause::Place;

/// Memory for a hint beside its key.
const HINT_BYTES: usize = 64;

/// A write that a replica has missed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Missed {
    /// `is_certain`: it has not executed the write. Otherwise it did not answer.
    Key { key: Box<[u8]>, is_certain: bool },
    /// Any key may differ.
    Unknown(UnknownCause),
}

/// Why a replica may differ in unknown keys. Of several causes the last one in this list counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UnknownCause {
    /// This node has lost its file. Any replica may be the one that is behind, so most of them decide, unless this one was away.
    LostHints = 1,
    /// Its datastore was restarted. The comparison may delete nothing then, so the hints for known keys are still needed.
    LostData,
    /// It has missed FLUSHALL or the like, or more than the limits allow.
    MissedWrites,
}

/// When a replica has missed the last write of a key, in milliseconds since 1970; 0: never.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct MissedAt {
    pub certainly: u64,
    pub perhaps: u64,
}

impl MissedAt {
    pub fn new(at: u64, is_certain: bool) -> MissedAt {
        if is_certain { MissedAt { certainly: at, perhaps: 0 } } else { MissedAt { certainly: 0, perhaps: at } }
    }

    fn last(self) -> u64 {
        self.certainly.max(self.perhaps)
    }

    pub fn or(self, other: MissedAt) -> MissedAt {
        MissedAt { certainly: self.certainly.max(other.certainly), perhaps: self.perhaps.max(other.perhaps) }
    }
}

/// Limits. Beyond them a replica is compared with another one, instead of copying the keys that are known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HintLimits {
    /// Of all hints together. 0: none are kept.
    pub bytes_max: usize,
    pub age_max: Duration,
}

impl Default for HintLimits {
    fn default() -> HintLimits {
        HintLimits { bytes_max: 64 << 20, age_max: Duration::from_secs(3 * 3600) }
    }
}

/// How far a replica is behind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    pub keys: usize,
    pub bytes: usize,
    /// When it began to be behind, in milliseconds since 1970.
    pub since: u64,
    /// It has missed writes of unknown keys, the last ones at this time; 0: no. It must be compared with another replica.
    pub unknown_at: u64,
    /// That of `unknown_at`.
    pub cause: Option<UnknownCause>,
}

impl Backlog {
    /// In the reply to `dyno_hints … list`, the keys follow these.
    pub const NUMBERS: usize = 5;

    pub fn numbers(&self) -> [u64; Backlog::NUMBERS] {
        [self.keys as u64, self.bytes as u64, self.since, self.unknown_at, self.cause.map_or(0, |cause| cause as u64)]
    }

    pub fn of_numbers([keys, bytes, since, unknown_at, cause]: [u64; Backlog::NUMBERS]) -> Backlog {
        let causes = [UnknownCause::LostHints, UnknownCause::LostData, UnknownCause::MissedWrites];
        let cause = causes.into_iter().find(|known| *known as u64 == cause);
        Backlog { keys: keys as usize, bytes: bytes as usize, since, unknown_at, cause }
    }

    /// Returns true if the replica must get all keys that differ from another one.
    pub fn needs_rebuild(&self) -> bool {
        self.cause > Some(UnknownCause::LostHints)
    }

    pub fn is_empty(&self) -> bool {
        self.keys == 0 && self.unknown_at == 0
    }
}

#[derive(Default)]
struct ReplicaHints {
    place: Place,
    keys: HashMap<Box<[u8]>, MissedAt>,
    backlog: Backlog,
}

impl ReplicaHints {
    fn set_known(&mut self) {
        (self.backlog.unknown_at, self.backlog.cause) = Default::default();
    }

    fn missed_at(&self, key: &[u8]) -> MissedAt {
        let unknown = MissedAt::new(if self.backlog.needs_rebuild() { self.backlog.unknown_at } else { 0 }, true);
        self.keys.get(key).map_or(unknown, |known| known.or(unknown))
    }

    fn remove(&mut self, key: &[u8]) -> bool {
        let is_there = self.keys.remove(key).is_some();
        if is_there {
            self.backlog.bytes -= key.len() + HINT_BYTES;
            self.backlog.keys = self.keys.len();
        }
        if self.keys.is_empty() {
            self.keys = HashMap::new();
        }
        if self.backlog.is_empty() {
            self.backlog.since = 0;
        }
        is_there
    }
}

/// Counters since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HintCounts {
    pub recorded: u64,
    pub healed: u64,
    /// Given up because of the limits.
    pub dropped: u64,
}

/// Records for the file. `None`: there is no file.
struct Unsaved(Option<Vec<u8>>);

impl Unsaved {
    fn write(&mut self, place: &Place, record: HintRecord<'_>) {
        if let Some(bytes) = &mut self.0 {
            hint_log::write(place, record, bytes);
        }
    }

    fn take(&mut self) -> Vec<u8> {
        self.0.as_mut().map(std::mem::take).unwrap_or_default()
    }
}

struct HintTable {
    limits: HintLimits,
    replicas: Vec<ReplicaHints>,
    counts: HintCounts,
    unsaved: Unsaved,
    is_damaged: bool,
}

pub struct Hints {
    book: Mutex<HintTable>,
    news: Condvar,
}

impl Default for Hints {
    fn default() -> Hints {
        Hints::new(HintLimits::default())
    }
}

impl Hints {
    pub fn new(limits: HintLimits) -> Hints {
        let book = HintTable {
            limits,
            replicas: Vec::new(),
            counts: HintCounts::default(),
            unsaved: Unsaved(Some(Vec::new())),
            is_damaged: false,
        };
        Hints { book: Mutex::new(book), news: Condvar::new() }
    }

    pub fn set_limits(&self, limits: HintLimits) {
        self.lock().limits = limits;
    }

    /// Stops collecting records for `unsaved`, because there is no file.
    pub fn keep_in_memory(&self) {
        self.lock().unsaved = Unsaved(None);
    }

    /// Takes what was saved before this node was stopped. Returns false if the file is damaged, so that some may be missing.
    pub fn load(&self, saved: &[u8]) -> bool {
        let mut book = self.lock();
        let records = saved.strip_prefix(hint_log::MAGIC);
        let end = hint_log::read(records.unwrap_or_default(), |place, record| book.apply(place, record));
        book.counts = HintCounts::default();
        book.unsaved.take();
        book.is_damaged = records.is_none_or(|records| end < records.len());
        !book.is_damaged
    }

    /// Returns true once if hints were lost with the file.
    pub fn take_damaged(&self) -> bool {
        std::mem::take(&mut self.lock().is_damaged)
    }

    /// Keeps hints for writes that were missed at `now`, in milliseconds since 1970.
    pub fn add(&self, missed: impl IntoIterator<Item = (Arc<Place>, Missed)>, now: u64) {
        let mut book = self.lock();
        if book.limits.bytes_max == 0 {
            return;
        }
        for (place, missed) in missed {
            match missed {
                Missed::Key { key, is_certain } => book.add_key(&place, key, is_certain, now),
                Missed::Unknown(cause) => book.set_unknown(&place, cause, now),
            }
        }
        self.news.notify_one();
    }

    /// Gives up the keys of replicas that have been away too long. Returns the places of all replicas that are behind.
    pub fn places(&self, now: u64) -> Vec<(Place, Backlog)> {
        let mut book = self.lock();
        let age_max = book.limits.age_max.as_millis() as u64;
        let is_old =
            |replica: &&ReplicaHints| replica.backlog.keys > 0 && now.saturating_sub(replica.backlog.since) > age_max;
        let old: Vec<Place> = book.replicas.iter().filter(is_old).map(|replica| replica.place.clone()).collect();
        old.iter().for_each(|place| book.set_unknown(place, UnknownCause::MissedWrites, now));
        let behind = book.replicas.iter().filter(|replica| !replica.backlog.is_empty());
        behind.map(|replica| (replica.place.clone(), replica.backlog)).collect()
    }

    pub fn backlog(&self, place: &Place) -> Backlog {
        self.lock().find(place).map_or_else(Backlog::default, |replica| replica.backlog)
    }

    /// Returns some of the keys.
    pub fn some(&self, place: &Place, max: usize) -> Vec<Box<[u8]>> {
        let book = self.lock();
        book.find(place).map_or_else(Vec::new, |replica| replica.keys.keys().take(max).cloned().collect())
    }

    /// Returns the replicas that have missed writes of this key.
    pub fn behind(&self, key: &[u8]) -> Vec<(Place, MissedAt)> {
        let book = self.lock();
        let all = book.replicas.iter().map(|replica| (&replica.place, replica.missed_at(key)));
        all.filter(|(_, at)| *at != MissedAt::default()).map(|(place, at)| (place.clone(), at)).collect()
    }

    /// The replica has these keys now as the others have them.
    pub fn remove<'a>(&self, place: &Place, keys: impl IntoIterator<Item = &'a [u8]>) {
        self.remove_if(place, keys, |_, _| true);
    }

    /// The same without a pause of writes: a hint stays if the replica has missed another write since it was compared at `since`.
    pub fn remove_older<'a>(&self, place: &Place, keys: impl IntoIterator<Item = &'a [u8]>, since: u64) {
        self.remove_if(place, keys, |replica, key| replica.missed_at(key).last() < since);
    }

    fn remove_if<'a>(
        &self,
        place: &Place,
        keys: impl IntoIterator<Item = &'a [u8]>,
        is_healed: impl Fn(&ReplicaHints, &[u8]) -> bool,
    ) {
        let mut book = self.lock();
        let HintTable { replicas, counts, unsaved, .. } = &mut *book;
        let Some(replica) = replicas.iter_mut().find(|replica| replica.place == *place) else { return };
        for key in keys {
            if is_healed(replica, key) && replica.remove(key) {
                counts.healed += 1;
                unsaved.write(place, HintRecord::Healed { key });
            }
        }
        self.news.notify_one();
    }

    /// The replica was compared with another one after this time, and all keys that differed are known.
    pub fn remove_unknown(&self, place: &Place, unknown_at: u64) {
        let mut book = self.lock();
        let replica = book.of(place);
        if replica.backlog.unknown_at != unknown_at {
            return;
        }
        replica.set_known();
        book.unsaved.write(place, HintRecord::Known);
        self.news.notify_one();
    }

    /// The replica has everything that the others have.
    pub fn remove_all(&self, place: &Place) {
        let mut book = self.lock();
        let Some(backlog) = book.find(place).map(|replica| replica.backlog).filter(|backlog| !backlog.is_empty())
        else {
            return;
        };
        book.counts.healed += backlog.keys as u64;
        book.forget(place);
        book.unsaved.write(place, HintRecord::AllHealed);
        self.news.notify_one();
    }

    pub fn counts(&self) -> HintCounts {
        self.lock().counts
    }

    /// Waits until there are records to save, for at most `patience`, and returns them.
    pub fn unsaved(&self, patience: Duration) -> Vec<u8> {
        let waited = self
            .news
            .wait_timeout_while(self.lock(), patience, |book| book.unsaved.0.as_ref().is_none_or(Vec::is_empty));
        let (mut book, _) = waited.unwrap_or_else(PoisonError::into_inner);
        book.unsaved.take()
    }

    /// Returns everything in the form in which it is saved. It includes the unsaved records.
    pub fn snapshot(&self) -> Vec<u8> {
        self.lock().snapshot()
    }

    /// Returns everything, and forgets it: another process keeps the hints of this node now.
    pub fn hand_over(&self) -> Vec<u8> {
        let mut book = self.lock();
        let all = book.snapshot();
        book.replicas.clear();
        all
    }

    /// Keeps what `hand_over` has returned in another process.
    pub fn take_over(&self, all: &[u8]) {
        let mut book = self.lock();
        hint_log::read(all, |place, record| book.apply(place, record));
        self.news.notify_one();
    }

    /// Returns the bytes of all hints in memory.
    pub fn bytes(&self) -> usize {
        self.lock().bytes()
    }

    fn lock(&self) -> MutexGuard<'_, HintTable> {
        self.book.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl HintTable {
    fn apply(&mut self, place: &Place, record: HintRecord<'_>) {
        match record {
            HintRecord::Missed { key, at, is_certain } => self.add_key(place, key.into(), is_certain, at),
            HintRecord::Unknown { at, cause } => self.set_unknown(place, cause, at),
            HintRecord::Healed { key } => _ = self.of(place).remove(key),
            HintRecord::Known => self.of(place).set_known(),
            HintRecord::AllHealed => self.forget(place),
        }
    }

    fn snapshot(&mut self) -> Vec<u8> {
        let mut out = Vec::new();
        for replica in &self.replicas {
            let place = &replica.place;
            if let Some(cause) = replica.backlog.cause {
                let at = replica.backlog.unknown_at;
                hint_log::write(place, HintRecord::Unknown { at, cause }, &mut out);
            }
            for (key, at) in &replica.keys {
                let (at, is_certain) = (at.last(), at.certainly != 0);
                hint_log::write(place, HintRecord::Missed { key, at, is_certain }, &mut out);
            }
        }
        self.unsaved.take();
        out
    }

    fn find(&self, place: &Place) -> Option<&ReplicaHints> {
        self.replicas.iter().find(|replica| replica.place == *place)
    }

    fn of(&mut self, place: &Place) -> &mut ReplicaHints {
        let at = self.replicas.iter().position(|replica| replica.place == *place).unwrap_or_else(|| {
            self.replicas.push(ReplicaHints { place: place.clone(), ..ReplicaHints::default() });
            self.replicas.len() - 1
        });
        &mut self.replicas[at]
    }

    fn bytes(&self) -> usize {
        self.replicas.iter().map(|replica| replica.backlog.bytes).sum()
    }

    fn add_key(&mut self, place: &Place, key: Box<[u8]>, is_certain: bool, now: u64) {
        let is_known = self.of(place).keys.contains_key(&key);
        // The file has the key already. The time matters only if all replicas miss writes.
        if !is_known {
            let needed = key.len() + HINT_BYTES;
            while self.bytes() + needed > self.limits.bytes_max {
                let largest = self.replicas.iter().max_by_key(|replica| replica.backlog.bytes);
                let largest = largest.filter(|largest| largest.backlog.bytes > 0).map(|largest| largest.place.clone());
                self.set_unknown(largest.as_ref().unwrap_or(place), UnknownCause::MissedWrites, now);
                if largest.is_none_or(|largest| largest == *place) {
                    self.counts.dropped += 1;
                    return;
                }
            }
            self.counts.recorded += 1;
            self.unsaved.write(place, HintRecord::Missed { key: &key, at: now, is_certain });
            self.of(place).backlog.bytes += needed;
        }
        let replica = self.of(place);
        if replica.backlog.is_empty() {
            replica.backlog.since = now;
        }
        let missed_at = replica.keys.entry(key).or_default();
        *missed_at = missed_at.or(MissedAt::new(now, is_certain));
        replica.backlog.keys = replica.keys.len();
    }

    fn set_unknown(&mut self, place: &Place, cause: UnknownCause, now: u64) {
        let replica = self.of(place);
        if replica.backlog.is_empty() {
            replica.backlog.since = now;
        }
        (replica.backlog.unknown_at, replica.backlog.cause) = (now, replica.backlog.cause.max(Some(cause)));
        if cause == UnknownCause::MissedWrites {
            (replica.backlog.keys, replica.backlog.bytes) = (0, 0);
            self.counts.dropped += std::mem::take(&mut replica.keys).len() as u64;
        }
        self.unsaved.write(place, HintRecord::Unknown { at: now, cause });
    }

    fn forget(&mut self, place: &Place) {
        self.replicas.retain(|replica| replica.place != *place);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dynomite_common::token::Token;

    fn place(rack: &str) -> Arc<Place> {
        Arc::new(Place { datacenter: "d".to_owned(), rack: rack.to_owned(), token: Token(7) })
    }

    fn of_time((place, at): (Arc<Place>, u64)) -> (Place, MissedAt) {
        ((*place).clone(), MissedAt::new(at, true))
    }

    fn key(name: &str) -> Missed {
        Missed::Key { key: name.as_bytes().into(), is_certain: true }
    }

    #[test]
    fn a_key_is_kept_once_until_it_is_healed() {
        let hints = Hints::default();
        hints.add([(place("a"), key("k")), (place("a"), key("l")), (place("b"), key("k"))], 5);
        hints.add([(place("a"), key("k"))], 9);
        let expected = Backlog { keys: 2, bytes: 2 * (1 + HINT_BYTES), since: 5, ..Backlog::default() };
        assert_eq!(hints.backlog(&place("a")), expected);
        assert_eq!(hints.behind(b"k"), [(place("a"), 9), (place("b"), 5)].map(of_time));
        assert_eq!((hints.some(&place("a"), 1).len(), hints.some(&place("a"), 9).len()), (1, 2));
        hints.remove_older(&place("a"), [&b"k"[..]], 9);
        assert_eq!(hints.backlog(&place("a")), expected);
        hints.remove(&place("a"), [&b"k"[..], b"unknown"]);
        assert_eq!(hints.some(&place("a"), 9), [b"l"[..].into()]);
        hints.remove(&place("a"), [&b"l"[..]]);
        assert!(hints.backlog(&place("a")).is_empty() && hints.backlog(&place("c")).is_empty());
        assert_eq!(hints.counts(), HintCounts { recorded: 3, healed: 2, dropped: 0 });
        assert_eq!(hints.places(9).len(), 1);
    }

    #[test]
    fn beyond_its_limits_a_replica_must_be_compared() {
        let limits = HintLimits { bytes_max: 3 * (1 + HINT_BYTES), age_max: Duration::from_secs(1) };
        let hints = Hints::new(limits);
        hints.add([(place("b"), key("k"))], 7);
        hints.add(["1", "2", "3"].map(|name| (place("a"), key(name))), 7);
        let backlog = hints.backlog(&place("a"));
        assert_eq!((backlog.unknown_at, backlog.keys, hints.bytes()), (7, 0, 1 + HINT_BYTES));
        assert_eq!(hints.counts().dropped, 3);
        // Missed writes are recorded again from now on.
        hints.add([(place("a"), key("4"))], 8);
        assert_eq!(hints.behind(b"4"), [of_time((place("a"), 8))]);
        assert_eq!(hints.behind(b"1"), [of_time((place("a"), 7))]);
        hints.remove_unknown(&place("a"), 6);
        assert_eq!(hints.backlog(&place("a")).unknown_at, 7);
        hints.remove_unknown(&place("a"), 7);
        assert_eq!((hints.backlog(&place("a")).unknown_at, hints.some(&place("a"), 9).len()), (0, 1));
        assert!(hints.places(1007).iter().all(|(_, backlog)| backlog.unknown_at == 0));
        assert!(hints.places(1008).iter().any(|(_, backlog)| backlog.unknown_at == 1008));
        hints.remove_all(&place("a"));
        hints.add([(place("a"), Missed::Unknown(UnknownCause::MissedWrites))], 2);
        assert_eq!(hints.backlog(&place("a")).unknown_at, 2);
        let none = Hints::new(HintLimits { bytes_max: 0, ..limits });
        none.add([(place("a"), key("k"))], 0);
        assert!(none.places(0).is_empty());
    }

    #[test]
    fn known_keys_are_kept_when_data_or_hints_are_lost() {
        let hints = Hints::default();
        hints.add([(place("a"), key("k")), (place("b"), key("k"))], 5);
        hints.add(
            [
                (place("a"), Missed::Unknown(UnknownCause::LostData)),
                (place("b"), Missed::Unknown(UnknownCause::LostHints)),
            ],
            9,
        );
        assert_eq!((hints.backlog(&place("a")).keys, hints.backlog(&place("b")).keys), (1, 1));
        assert_eq!(hints.behind(b"other"), [of_time((place("a"), 9))]);
        assert!(hints.places(9).iter().all(|(_, backlog)| Backlog::of_numbers(backlog.numbers()) == *backlog));
    }

    #[test]
    fn saved_hints_are_loaded_after_a_restart() {
        let hints = Hints::default();
        hints.add(
            [(place("a"), key("k")), (place("a"), key("l")), (place("b"), Missed::Unknown(UnknownCause::LostData))],
            5,
        );
        hints.add([(place("c"), key("k"))], 6);
        hints.remove(&place("a"), [&b"k"[..]]);
        hints.remove_all(&place("c"));
        let saved = hints.unsaved(Duration::ZERO);
        assert!(hints.unsaved(Duration::ZERO).is_empty());
        let other = Hints::default();
        other.take_over(&hints.snapshot());
        assert_eq!((other.places(6), hints.places(6).len()), (hints.places(6), 2));
        assert!(!other.hand_over().is_empty() && other.places(6).is_empty() && other.hand_over().is_empty());
        for saved in [saved, hints.snapshot()] {
            let loaded = Hints::default();
            assert!(loaded.load(&[hint_log::MAGIC, &saved].concat()) && !loaded.take_damaged());
            assert_eq!(loaded.places(6), hints.places(6));
            assert_eq!(loaded.some(&place("a"), 9), [b"l"[..].into()]);
            assert!(loaded.unsaved(Duration::ZERO).is_empty());
            // A node that is killed may be in the middle of a record.
            assert!(!loaded.load(&[hint_log::MAGIC, &saved[..saved.len() - 1]].concat()) && loaded.take_damaged());
            assert!(!loaded.load(b"") && loaded.take_damaged() && !loaded.take_damaged());
        }
    }

    #[test]
    fn without_a_file_no_records_pile_up() {
        let (hints, place) = (Hints::default(), Arc::new(Place::default()));
        hints.keep_in_memory();
        hints.add([(place.clone(), Missed::Key { key: [1].into(), is_certain: true })], 1);
        assert_eq!((hints.backlog(&place).keys, hints.unsaved(Duration::ZERO).len()), (1, 0));
    }
}
