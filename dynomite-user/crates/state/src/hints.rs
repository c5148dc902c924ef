//! The keys of which replicas have missed writes, as far as this node has noticed.
//! Owns: the hints of this node, and their limit. Knows nothing of: files, clocks; `hint_log` has the form in which they are saved.
//!
//! Beyond the limits a replica's keys are dropped, and only their hashes stay. The replica must then be compared to find the keys, but it is
//! still known to be complete for all others. Without that, two sides of a long partition could not tell which of them wrote a key.
//!
//! Beyond the limit of the hashes, the majority decides every differing key, and deleted keys may return.

pub(crate) mod failed_keys;
pub mod hint_log;
mod keys;
pub(crate) mod missed;
pub mod written;

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use dynomite_base::lock;
use dynomite_ring::Place;

use self::keys::MissedKeys;
use hint_log::HintRecord;

/// Memory for a hint beside its key.
const HINT_BYTES: usize = 64;
/// The hashes of dropped keys may take half as much memory as the hints, and at least this.
const DROPPED_BYTES_MIN: usize = 1 << 20;

/// Of 1 000 other keys, two have the hash of one of 8 million dropped keys. They count as missed, too.
type KeyHash = [u8; 4];

fn hash(key: &[u8]) -> KeyHash {
    crc32fast::hash(key).to_be_bytes()
}

/// A write that a replica has missed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Missed {
    /// `is_certain`: it has not executed the write. Otherwise it did not answer.
    Key { key: Box<[u8]>, is_certain: bool },
    /// The client got an error, because too many replicas could not be asked.
    Refused(Box<[u8]>),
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
    /// Older than any time: a replica that lacks only refused writes is preferred to one that may lack an acknowledged write.
    pub const REFUSED: MissedAt = MissedAt { certainly: 0, perhaps: 1 };

    pub fn new(at: u64, is_certain: bool) -> MissedAt {
        if is_certain { MissedAt { certainly: at, perhaps: 0 } } else { MissedAt { certainly: 0, perhaps: at } }
    }

    /// The replica may lack any key, so what it holds under this one proves nothing.
    pub fn of_any_key(at: u64) -> MissedAt {
        MissedAt { certainly: at, perhaps: u64::MAX }
    }

    pub fn is_of_any_key(self) -> bool {
        self.perhaps == u64::MAX
    }

    /// The form in which nodes send it: both times, big-endian.
    pub fn to_bytes(self) -> [u8; 16] {
        (u128::from(self.certainly) << 64 | u128::from(self.perhaps)).to_be_bytes()
    }

    pub fn from_bytes(bytes: [u8; 16]) -> MissedAt {
        let both = u128::from_be_bytes(bytes);
        MissedAt { certainly: (both >> 64) as u64, perhaps: both as u64 }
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
        HintLimits { bytes_max: 64 << 20, age_max: Duration::from_hours(3) }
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
    keys: MissedKeys,
    /// Sorted. If the replica must be rebuilt and there are none, any key may differ.
    dropped: Vec<KeyHash>,
    backlog: Backlog,
    counts: HintCounts,
}

impl ReplicaHints {
    fn set_known(&mut self) {
        (self.backlog.unknown_at, self.backlog.cause, self.dropped) = Default::default();
    }

    fn clear(&mut self) {
        (self.keys, self.dropped, self.backlog) = Default::default();
    }

    fn may_lack_any_key(&self) -> bool {
        self.backlog.needs_rebuild() && self.dropped.is_empty()
    }

    /// Returns the keys that are not kept any more.
    fn set_unknown(&mut self, cause: UnknownCause, now: u64) -> MissedKeys {
        if self.backlog.is_empty() {
            self.backlog.since = now;
        }
        (self.backlog.unknown_at, self.backlog.cause) = (now, self.backlog.cause.max(Some(cause)));
        if cause != UnknownCause::MissedWrites {
            return MissedKeys::default();
        }
        (self.backlog.keys, self.backlog.bytes) = (0, 0);
        self.counts.dropped += self.keys.len() as u64;
        std::mem::take(&mut self.keys)
    }

    fn missed_at(&self, key: &[u8]) -> MissedAt {
        let unknown = match self.backlog.unknown_at {
            at if self.may_lack_any_key() => MissedAt::of_any_key(at),
            at if at != 0 && self.dropped.binary_search(&hash(key)).is_ok() => MissedAt::new(at, true),
            _ => MissedAt::default(),
        };
        self.keys.get(key).map_or(unknown, |known| known.or(unknown))
    }

    fn remove(&mut self, key: &[u8]) -> bool {
        let is_there = self.keys.remove(key);
        if is_there {
            self.backlog.bytes -= key.len() + HINT_BYTES;
            self.backlog.keys = self.keys.len();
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
        self.0.as_mut().map_or_default(std::mem::take)
    }
}

struct HintTable {
    limits: HintLimits,
    replicas: Vec<ReplicaHints>,
    unsaved: Unsaved,
    is_damaged: bool,
    /// No hint counts as older than this.
    ages_from: u64,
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
            unsaved: Unsaved(Some(Vec::new())),
            is_damaged: false,
            ages_from: 0,
        };
        Hints { book: Mutex::new(book), news: Condvar::new() }
    }

    pub fn set_limits(&self, limits: HintLimits) {
        lock(&self.book).limits = limits;
    }

    /// Returns false if the limits allow no hint.
    pub fn are_kept(&self) -> bool {
        lock(&self.book).limits.bytes_max > 0
    }

    /// Stops collecting records for `unsaved`, because there is no file.
    pub fn keep_in_memory(&self) {
        lock(&self.book).unsaved = Unsaved(None);
    }

    /// Takes what was saved before this node was stopped. Returns false if the file is damaged, so that some may be missing.
    pub fn load(&self, saved: &[u8]) -> bool {
        let mut book = lock(&self.book);
        let records = saved.strip_prefix(hint_log::MAGIC);
        let end = hint_log::read(records.unwrap_or_default(), |place, record| book.apply(place, record));
        book.replicas.iter_mut().for_each(|replica| replica.counts = HintCounts::default());
        book.unsaved.take();
        book.is_damaged = records.is_none_or(|records| end < records.len());
        !book.is_damaged
    }

    /// Returns true once if hints were lost with the file.
    pub fn take_damaged(&self) -> bool {
        std::mem::take(&mut lock(&self.book).is_damaged)
    }

    /// Keeps hints for writes that were missed at `now`, in milliseconds since 1970.
    pub fn add(&self, missed: impl IntoIterator<Item = (Arc<Place>, Missed)>, now: u64) {
        let mut book = lock(&self.book);
        if book.limits.bytes_max == 0 {
            return;
        }
        for (place, missed) in missed {
            match missed {
                Missed::Key { key, is_certain } => book.add_key(&place, key, MissedAt::new(now, is_certain), now),
                Missed::Refused(key) => book.add_key(&place, key, MissedAt::REFUSED, now),
                Missed::Unknown(cause) => book.set_unknown(&place, cause, now),
            }
        }
        self.news.notify_one();
    }

    /// This node is cut off from most others. They are not the ones that are away, so its hints for them do not expire.
    pub fn reset_age(&self, now: u64) {
        lock(&self.book).ages_from = now;
    }

    /// Gives up the keys of replicas that have been away too long. Returns the places of all replicas that are behind.
    pub fn places(&self, now: u64) -> Vec<(Place, Backlog)> {
        let mut book = lock(&self.book);
        let age_max = book.limits.age_max.as_millis() as u64;
        let is_old = |replica: &&ReplicaHints| {
            replica.backlog.keys > 0 && now.saturating_sub(replica.backlog.since.max(book.ages_from)) > age_max
        };
        let old: Vec<Place> = book.replicas.iter().filter(is_old).map(|replica| replica.place.clone()).collect();
        old.iter().for_each(|place| book.drop_keys(place, &[], now));
        let behind = book.replicas.iter().filter(|replica| !replica.backlog.is_empty());
        behind.map(|replica| (replica.place.clone(), replica.backlog)).collect()
    }

    pub fn is_empty(&self) -> bool {
        !self.any_backlog(|backlog| !backlog.is_empty())
    }

    pub fn any_backlog(&self, selects: impl Fn(&Backlog) -> bool) -> bool {
        lock(&self.book).replicas.iter().any(|replica| selects(&replica.backlog))
    }

    pub fn backlog(&self, place: &Place) -> Backlog {
        lock(&self.book).find(place).map_or_else(Backlog::default, |replica| replica.backlog)
    }

    /// Returns some of the keys.
    pub fn some(&self, place: &Place, max: usize) -> Vec<Box<[u8]>> {
        let book = lock(&self.book);
        book.find(place)
            .map_or_else(Vec::new, |replica| replica.keys.iter().take(max).map(|(key, _)| key.into()).collect())
    }

    /// Returns the replicas that have missed writes of this key.
    pub fn behind(&self, key: &[u8]) -> Vec<(Place, MissedAt)> {
        self.behind_in(&[key]).into_iter().map(|(place, times)| (place, times[0])).collect()
    }

    /// Returns the replicas that have missed writes of any of these keys, with a time for each key.
    pub fn behind_in(&self, keys: &[&[u8]]) -> Vec<(Place, Vec<MissedAt>)> {
        let of_replica = |replica: &ReplicaHints| {
            let times: Vec<_> = keys.iter().map(|key| replica.missed_at(key)).collect();
            times.iter().any(|at| *at != MissedAt::default()).then(|| (replica.place.clone(), times))
        };
        lock(&self.book).replicas.iter().filter(|replica| !replica.backlog.is_empty()).filter_map(of_replica).collect()
    }

    /// The replica has these keys now as the others have them.
    pub fn remove<'a>(&self, place: &Place, keys: impl IntoIterator<Item = &'a [u8]>) {
        self.remove_if(place, keys, |_, _| true);
    }

    /// The same without a pause of writes: a hint stays if the replica has missed another write since it was compared at `since`.
    pub fn remove_older<'a>(&self, place: &Place, keys: impl IntoIterator<Item = &'a [u8]>, since: u64) {
        self.remove_if(place, keys, |replica, key| replica.keys.get(key).is_some_and(|at| at.last() < since));
    }

    fn remove_if<'a>(
        &self,
        place: &Place,
        keys: impl IntoIterator<Item = &'a [u8]>,
        is_healed: impl Fn(&ReplicaHints, &[u8]) -> bool,
    ) {
        let mut book = lock(&self.book);
        let HintTable { replicas, unsaved, .. } = &mut *book;
        let Some(replica) = replicas.iter_mut().find(|replica| replica.place == *place) else { return };
        for key in keys {
            if is_healed(replica, key) && replica.remove(key) {
                replica.counts.healed += 1;
                unsaved.write(place, HintRecord::Healed { key });
            }
        }
        self.news.notify_one();
    }

    /// The replica was compared with another one after this time, and all keys that differed are known.
    pub fn remove_unknown(&self, place: &Place, unknown_at: u64) {
        let mut book = lock(&self.book);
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
        let mut book = lock(&self.book);
        let Some(backlog) = book.find(place).map(|replica| replica.backlog).filter(|backlog| !backlog.is_empty())
        else {
            return;
        };
        book.of(place).counts.healed += backlog.keys as u64;
        book.of(place).clear();
        book.unsaved.write(place, HintRecord::AllHealed);
        self.news.notify_one();
    }

    /// Returns the counters of all replicas together.
    pub fn counts(&self) -> HintCounts {
        lock(&self.book).replicas.iter().fold(HintCounts::default(), |all, ReplicaHints { counts, .. }| HintCounts {
            recorded: all.recorded + counts.recorded,
            healed: all.healed + counts.healed,
            dropped: all.dropped + counts.dropped,
        })
    }

    /// Returns those of each replica for which there have been hints.
    pub fn counts_by_place(&self) -> Vec<(Place, HintCounts)> {
        let book = lock(&self.book);
        let counted = book.replicas.iter().filter(|replica| replica.counts != HintCounts::default());
        counted.map(|replica| (replica.place.clone(), replica.counts)).collect()
    }

    /// Waits until there are records to save, for at most `patience`, and returns them.
    pub fn unsaved(&self, patience: Duration) -> Vec<u8> {
        let waited = self
            .news
            .wait_timeout_while(lock(&self.book), patience, |book| book.unsaved.0.as_ref().is_none_or(Vec::is_empty));
        let (mut book, _) = waited.unwrap_or_else(PoisonError::into_inner);
        book.unsaved.take()
    }

    /// Returns everything in the form in which it is saved. It includes the unsaved records.
    pub fn snapshot(&self) -> Vec<u8> {
        lock(&self.book).snapshot()
    }

    /// Returns everything, and forgets it: another process keeps the hints of this node now.
    pub fn hand_over(&self) -> Vec<u8> {
        let mut book = lock(&self.book);
        let all = book.snapshot();
        book.replicas.iter_mut().for_each(ReplicaHints::clear);
        all
    }

    /// Keeps what `hand_over` has returned in another process.
    pub fn take_over(&self, all: &[u8]) {
        let mut book = lock(&self.book);
        hint_log::read(all, |place, record| book.apply(place, record));
        self.news.notify_one();
    }

    /// Returns the bytes of all hints in memory, with the hashes of dropped keys.
    pub fn bytes(&self) -> usize {
        let book = lock(&self.book);
        book.bytes() + book.dropped_bytes()
    }
}

impl HintTable {
    fn apply(&mut self, place: &Place, record: HintRecord<'_>) {
        match record {
            HintRecord::Missed { key, at, is_certain } => {
                self.add_key(place, key.into(), MissedAt::new(at, is_certain), at);
            }
            HintRecord::Unknown { at, cause } => self.set_unknown(place, cause, at),
            HintRecord::Dropped { at, hashes } => self.drop_keys(place, hashes.as_chunks().0, at),
            HintRecord::Healed { key } => _ = self.of(place).remove(key),
            HintRecord::Known => self.of(place).set_known(),
            HintRecord::AllHealed => self.of(place).clear(),
        }
    }

    fn snapshot(&mut self) -> Vec<u8> {
        let mut out = Vec::new();
        for replica in &self.replicas {
            let place = &replica.place;
            if let Some(cause) = replica.backlog.cause {
                let at = replica.backlog.unknown_at;
                let record = match replica.dropped.as_flattened() {
                    [] => HintRecord::Unknown { at, cause },
                    hashes => HintRecord::Dropped { at, hashes },
                };
                hint_log::write(place, record, &mut out);
            }
            for (key, at) in replica.keys.iter() {
                // The time is the hint's age when it is loaded.
                let time = if at == MissedAt::REFUSED { replica.backlog.since } else { at.last() };
                let (at, is_certain) = (time, at.certainly != 0);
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

    fn dropped_bytes(&self) -> usize {
        self.replicas.iter().map(|replica| size_of_val(&*replica.dropped)).sum()
    }

    fn add_key(&mut self, place: &Place, key: Box<[u8]>, at: MissedAt, now: u64) {
        // The file has the key already. The time matters only if all replicas miss writes.
        if let Some(known) = self.of(place).keys.get_mut(&key) {
            *known = known.or(at);
            return;
        }
        let needed = key.len() + HINT_BYTES;
        while self.bytes() + needed > self.limits.bytes_max {
            let largest = self.replicas.iter().max_by_key(|replica| replica.backlog.bytes);
            let largest = largest.filter(|largest| largest.backlog.bytes > 0).map(|largest| largest.place.clone());
            let Some(other) = largest.filter(|largest| largest != place) else {
                self.of(place).counts.dropped += 1;
                return self.drop_keys(place, &[hash(&key)], now);
            };
            self.drop_keys(&other, &[], now);
        }
        self.unsaved.write(place, HintRecord::Missed { key: &key, at: now, is_certain: at.certainly != 0 });
        let replica = self.of(place);
        if replica.backlog.is_empty() {
            replica.backlog.since = now;
        }
        replica.keys.insert(key, at);
        replica.counts.recorded += 1;
        replica.backlog.bytes += needed;
        replica.backlog.keys = replica.keys.len();
    }

    fn set_unknown(&mut self, place: &Place, cause: UnknownCause, now: u64) {
        let replica = self.of(place);
        replica.dropped = Vec::new();
        replica.set_unknown(cause, now);
        self.unsaved.write(place, HintRecord::Unknown { at: now, cause });
    }

    /// Keeps only the hashes of a replica's keys, together with `more`.
    fn drop_keys(&mut self, place: &Place, more: &[KeyHash], now: u64) {
        let free = (self.limits.bytes_max / 2).max(DROPPED_BYTES_MIN).saturating_sub(self.dropped_bytes());
        let replica = self.of(place);
        if replica.may_lack_any_key() || (replica.keys.len() + more.len()) * size_of::<KeyHash>() > free {
            return self.set_unknown(place, UnknownCause::MissedWrites, now);
        }
        let keys = replica.set_unknown(UnknownCause::MissedWrites, now);
        replica.dropped.reserve_exact(keys.len() + more.len());
        replica.dropped.extend(keys.iter().map(|(key, _)| hash(key)).chain(more.iter().copied()));
        // The stable sort makes use of the part that is sorted.
        replica.dropped.sort_by_key(|hash| u32::from_be_bytes(*hash));
        replica.dropped.dedup();
        self.unsaved.write(place, HintRecord::Dropped { at: now, hashes: more.as_flattened() });
    }
}

#[cfg(test)]
mod tests;
