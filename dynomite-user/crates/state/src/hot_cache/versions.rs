//! Counts writes by the hash of their keys. All threads that write to the datastore share the table; a write takes no lock.
//! Owns: the numbers, and the writes that may or may not be executed yet. `hot_cache` says what they prove.

use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use dynomite_base::{Moment, lock};

use super::writes::Touched;

/// Half a megabyte. At 50 000 writes of different keys a second, an entry is asked for again about every second without need.
const PLACES: usize = 1 << 16;
/// A datastore that has answered other requests for so long has executed or lost what was sent on connections that are closed.
pub(crate) const DOUBT: Duration = Duration::from_secs(10);

/// Two numbers that only grow.
#[derive(Default)]
struct WriteCount {
    begun: AtomicU32,
    ended: AtomicU32,
}

impl WriteCount {
    fn begin(&self) {
        self.begun.fetch_add(1, Ordering::SeqCst);
    }

    fn end(&self) {
        self.ended.fetch_add(1, Ordering::SeqCst);
    }

    fn begun(&self) -> u32 {
        self.begun.load(Ordering::SeqCst)
    }

    /// `None`: a write is under way.
    fn settled(&self) -> Option<u32> {
        // In this order: if the numbers are equal, every write that `begun` counts had ended when `ended` was read.
        let ended = self.ended.load(Ordering::SeqCst);
        Some(self.begun()).filter(|begun| *begun == ended)
    }
}

/// All workers read it for every answer from memory, so it has cache lines of its own.
#[derive(Default)]
#[repr(align(128))]
struct PaddedCount(WriteCount);

pub struct Versions {
    /// So that clients cannot choose keys with the same hash.
    seed: u64,
    keys: Box<[WriteCount]>,
    everything: PaddedCount,
    /// Writes on connections that were lost, and since when one of the workers knows.
    doubts: Mutex<VecDeque<(Option<Moment>, Touched)>>,
    has_doubts: AtomicBool,
    /// The number of entries of all workers. It only selects how writes are counted: both ways are correct at any time.
    pub(super) entries: AtomicUsize,
    on_change: OnceLock<OnChange>,
}

/// Invalidates copies of values: those of the keys at a place, or with `None` all.
type OnChange = Box<dyn Fn(Option<u32>) + Send + Sync>;

/// The version of a key: equal as long as no write of it has begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyVersion {
    key: u32,
    everything: u32,
}

impl fmt::Debug for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Versions").finish_non_exhaustive()
    }
}

impl Versions {
    pub fn new(seed: u64) -> Versions {
        Versions::with_places(seed, PLACES)
    }

    /// `places`: a power of two.
    pub(super) fn with_places(seed: u64, places: usize) -> Versions {
        Versions {
            seed,
            keys: (0..places).map(|_| WriteCount::default()).collect(),
            everything: PaddedCount::default(),
            doubts: Mutex::default(),
            has_doubts: AtomicBool::new(false),
            entries: AtomicUsize::new(0),
            on_change: OnceLock::new(),
        }
    }

    /// Eight bytes at a time are multiplied to 128 bits, whose halves are joined.
    #[inline]
    pub fn hash(&self, key: &[u8]) -> u64 {
        const FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;
        let mix = |hash: u64, word: u64| {
            let product = u128::from(hash ^ word) * u128::from(FACTOR);
            product as u64 ^ (product >> 64) as u64
        };
        let (words, rest) = key.as_chunks::<8>();
        let hash = words.iter().fold(self.seed ^ key.len() as u64, |hash, word| mix(hash, u64::from_le_bytes(*word)));
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        mix(mix(hash, u64::from_le_bytes(last)), self.seed)
    }

    /// Returns the place of a hash in the table.
    #[inline]
    pub fn place(&self, hash: u64) -> u32 {
        (hash >> 32) as u32 & (self.keys.len() as u32 - 1)
    }

    fn each(&self, touched: &Touched, act: impl Fn(&WriteCount)) {
        match touched {
            Touched::Nothing => {}
            Touched::Keys(places) => places.iter().for_each(|place| act(&self.keys[*place as usize])),
            Touched::Everything => act(&self.everything.0),
        }
    }

    /// Call this before the datastore can get the write.
    pub fn begin(&self, touched: &Touched) {
        self.each(touched, WriteCount::begin);
        // Second: a copy that is made in between must not look current.
        match touched {
            Touched::Nothing => {}
            Touched::Keys(places) => places.iter().for_each(|place| self.report_change(Some(*place))),
            Touched::Everything => self.report_change(None),
        }
    }

    /// Call this once, before the first copy of a value is made.
    pub fn report_changes_to(&self, on_change: OnChange) {
        let _ = self.on_change.set(on_change);
    }

    #[inline]
    pub(super) fn report_change(&self, place: Option<u32>) {
        if let Some(on_change) = self.on_change.get() {
            on_change(place);
        }
    }

    /// Call this when the datastore has answered.
    pub fn end(&self, touched: &Touched) {
        self.each(touched, WriteCount::end);
    }

    /// Another process writes for this node: nothing is answered from memory until `end_rest`.
    pub fn begin_rest(&self) {
        self.begin(&Touched::Everything);
    }

    pub fn end_rest(&self) {
        self.everything.0.end();
    }

    /// The connection is lost, and the datastore may execute the writes yet.
    pub fn doubt(&self, writes: impl Iterator<Item = Touched>) {
        let mut doubts = self.doubts();
        doubts.extend(writes.filter(|touched| *touched != Touched::Nothing).map(|touched| (None, touched)));
        self.has_doubts.store(!doubts.is_empty(), Ordering::Relaxed);
    }

    /// Returns true if writes on lost connections may be executed yet.
    pub(crate) fn has_doubts(&self) -> bool {
        self.has_doubts.load(Ordering::Relaxed)
    }

    /// Ends writes on lost connections, if they are old enough. Call this only while the datastore answers.
    pub fn settle(&self, now: Moment) {
        if !self.has_doubts() {
            return;
        }
        let mut doubts = self.doubts();
        for (since, _) in doubts.iter_mut().rev().take_while(|(since, _)| since.is_none()) {
            *since = Some(now);
        }
        while let Some((Some(since), touched)) = doubts.front()
            && *since + DOUBT <= now
        {
            self.end(touched);
            doubts.pop_front();
        }
        self.has_doubts.store(!doubts.is_empty(), Ordering::Relaxed);
    }

    fn doubts(&self) -> MutexGuard<'_, VecDeque<(Option<Moment>, Touched)>> {
        lock(&self.doubts)
    }

    /// Returns the version of a key if no write of it is under way.
    pub fn settled(&self, place: u32) -> Option<KeyVersion> {
        let everything = self.everything.0.settled()?;
        Some(KeyVersion { key: self.keys[place as usize].settled()?, everything })
    }

    /// Returns true if no write of the key has begun since.
    #[inline]
    pub fn is_current(&self, place: u32, version: KeyVersion) -> bool {
        self.keys[place as usize].begun() == version.key && self.everything.0.begun() == version.everything
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_has_no_version_while_it_is_written() {
        let versions = Versions::new(7);
        let place = |key: &str| versions.place(versions.hash(key.as_bytes()));
        let (a, b) = (place("a"), place("b"));
        let keys = |places: &[u32]| Touched::Keys(places.into());
        let before = versions.settled(a).expect("nothing was written");
        versions.begin(&keys(&[a]));
        assert!(versions.settled(a).is_none() && versions.settled(b).is_some() && !versions.is_current(a, before));
        versions.end(&keys(&[a]));
        let after = versions.settled(a).expect("the write is answered");
        assert!(before != after && versions.is_current(a, after));
        versions.begin(&Touched::Everything);
        assert!(versions.settled(a).is_none() && !versions.is_current(a, after));
        versions.end(&Touched::Everything);
        assert!(versions.settled(a).is_some_and(|version| version != after));
    }

    #[test]
    fn a_lost_write_ends_when_it_cannot_be_executed_any_more() {
        let versions = Versions::new(7);
        let touched = Touched::Keys([5].as_slice().into());
        versions.begin(&touched);
        versions.doubt([Touched::Nothing, touched].into_iter());
        let first = Moment(1_000);
        versions.settle(first);
        versions.settle(Moment(999) + DOUBT);
        assert!(versions.settled(5).is_none());
        versions.settle(first + DOUBT);
        assert!(versions.settled(5).is_some() && !versions.has_doubts());
    }

    #[test]
    fn keys_are_spread_over_the_table() {
        for seed in [0, 1, u64::MAX] {
            let versions = Versions::new(seed);
            let places = (0..10_000).map(|number| versions.place(versions.hash(format!("key:{number:06}").as_bytes())));
            let places: std::collections::HashSet<u32> = places.collect();
            assert!(places.len() > 9_000, "{}", places.len());
            assert_ne!(versions.hash(b"a"), versions.hash(b"a\0"));
        }
    }
}
