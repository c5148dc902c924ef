//! The entries of one worker, and the conversation in which the datastore fills them.
//! Owns: which keys have an entry, what an entry holds, and when it is asked for again.
//!
//! An entry is filled by two requests on one connection, for the value and for the time to live. If anything changes the key between them,
//! or after them, is reported on the same connection, so the order of frames there says what the entry is worth.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};
use std::mem::size_of;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::encode;

use super::SharedHotCache;
use super::candidates::Candidates;
use super::versions::KeyVersion;

/// The value of a string key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Text<'a> {
    Missing,
    /// A complete reply to GET, and the length of the value in it.
    Reply(&'a [u8], usize),
}

/// Asks the datastore to report changes of the keys that this connection reads.
const GREETING: [&[u8]; 2] =
    [b"*2\r\n$5\r\nHELLO\r\n$1\r\n3\r\n", b"*3\r\n$6\r\nCLIENT\r\n$8\r\nTRACKING\r\n$2\r\nON\r\n"];
/// Pause after the connection was lost, and after the datastore has refused to report changes.
const RETRY: Duration = Duration::from_millis(100);
const RETRY_REFUSED: Duration = Duration::from_secs(60);
/// The datastore must have answered on this connection for so long before lost writes may count as executed.
const PROVEN: Duration = Duration::from_secs(1);
/// An entry is removed if it had fewer than `REQUESTS_MIN` requests in this time. Refilling it costs eight requests a second.
const UNUSED: Duration = Duration::from_secs(2);
const REQUESTS_MIN: u32 = 32;
/// A key that is no string, or too long, is looked at again after this time.
const UNFIT: Duration = Duration::from_secs(10);
/// An entry that has answered fewer requests until the key was written was not worth the two requests that filled it.
const WORTH: u32 = 8;
/// After how many requests at most such a key is tried again.
const TIMEOUT_MAX: u32 = 1024;
const ENTRIES_MAX: usize = 1 << 14;
/// Entries of which the least useful one makes room.
const COMPARED: usize = 8;
/// Never.
const FOREVER: u64 = u64::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tracking {
    Off {
        until: Moment,
    },
    /// Waits for this many replies to the greeting.
    Greeted {
        missing: usize,
    },
    On {
        since: Moment,
    },
}

#[derive(Debug)]
struct CacheEntry {
    key: Box<[u8]>,
    content: Option<CachedContent>,
    /// Position in `HotCache::order`.
    at: usize,
    /// Requests answered since it was filled.
    hits: u32,
    /// Requests not answered since it has no content.
    misses: u32,
    /// It is filled again after so many of them.
    patience: u32,
    is_asked_for: bool,
    not_before: Moment,
    used_at: Moment,
    /// When it was last sampled as hot or completed `REQUESTS_MIN` requests, and the requests towards the next time.
    hot_at: Moment,
    requests: u32,
}

#[derive(Debug)]
struct CachedContent {
    /// `None`: there is no such key.
    reply: Option<Box<[u8]>>,
    length: usize,
    version: KeyVersion,
    until: Moment,
    refresh_at: Moment,
    /// In microseconds since 1970, like the datastore's own times.
    expires_at: u64,
}

/// An entry that is being filled.
#[derive(Debug)]
struct Fill {
    hash: u64,
    /// `None`: the value will not be kept.
    version: Option<KeyVersion>,
    asked_at: Moment,
    asked_micros: u64,
    /// The first reply, once it is here.
    value: Option<FetchedValue>,
    /// The key was changed meanwhile.
    is_void: bool,
}

#[derive(Debug)]
enum FetchedValue {
    Bytes(Vec<u8>),
    /// It is no string, or too long.
    Unfit,
}

/// The keys are hashes already.
#[derive(Default)]
struct AsIs(u64);

impl Hasher for AsIs {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("only numbers are hashed");
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }
}

pub struct HotCache {
    /// `None`: it is off.
    shared: Option<SharedHotCache>,
    tracking: Tracking,
    entries: HashMap<u64, CacheEntry, BuildHasherDefault<AsIs>>,
    /// The hashes of all entries, to choose some of them.
    order: Vec<u64>,
    bytes: usize,
    /// Hashes of entries to be filled.
    wanted: Vec<u64>,
    /// In the order in which the datastore was asked.
    fills: VecDeque<Fill>,
    /// When the last reply came.
    answered_at: Moment,
    candidates: Candidates,
    random: u64,
    counts: CacheCounts,
}

/// Events since they were last taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheCounts {
    pub fills: u64,
    /// Changes that the datastore has reported.
    pub invalidations: u64,
}

impl HotCache {
    pub fn new(shared: Option<SharedHotCache>) -> HotCache {
        HotCache {
            shared,
            tracking: Tracking::Off { until: Moment(0) },
            entries: HashMap::default(),
            order: Vec::new(),
            bytes: 0,
            wanted: Vec::new(),
            fills: VecDeque::new(),
            answered_at: Moment(0),
            candidates: Candidates::default(),
            random: 0x9e37_79b9_7f4a_7c15,
            counts: CacheCounts::default(),
        }
    }

    pub fn is_on(&self) -> bool {
        self.shared.is_some()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Bytes of keys and values, with overhead.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn take_counts(&mut self) -> CacheCounts {
        std::mem::take(&mut self.counts)
    }

    // Requests ---------------------------------------------------------------------------------------------------

    /// Counts the key of a sampled read that could be answered from memory. A hot key gets an entry.
    pub fn sample(&mut self, key: &[u8], now: Moment) {
        let Some(shared) = self.shared.as_ref().filter(|shared| key.len() <= shared.settings.value_max) else { return };
        let hash = shared.versions.hash(key);
        if self.candidates.roll(now) {
            self.remove_unused(now);
        }
        if self.candidates.count(hash) {
            match self.entries.get_mut(&hash) {
                Some(entry) => entry.hot_at = now,
                None => self.admit(key, hash, now),
            }
        }
    }

    /// Returns what is in memory of a key. `epoch_micros`: a clock; a key may expire within a wake-up of the worker.
    #[inline]
    pub fn get(&mut self, key: &[u8], now: Moment, epoch_micros: impl Fn() -> u64) -> Option<Text<'_>> {
        let versions = &self.shared.as_ref()?.versions;
        let hash = versions.hash(key);
        let entry = self.entries.get_mut(&hash).filter(|entry| *entry.key == *key)?;
        entry.used_at = now;
        entry.requests = entry.requests.saturating_add(1);
        if entry.requests >= REQUESTS_MIN {
            (entry.hot_at, entry.requests) = (now, 0);
        }
        let is_valid = |content: &CachedContent| {
            versions.is_current(versions.place(hash), content.version)
                && now < content.until
                && (content.expires_at == FOREVER || epoch_micros() < content.expires_at)
        };
        if !entry.content.as_ref().is_some_and(is_valid) {
            if entry.content.as_ref().is_some_and(|content| now < content.until) {
                // It was written before its time was up.
                self.bytes -= entry.invalidate();
            }
            entry.misses = entry.misses.saturating_add(1);
            if entry.misses >= entry.patience && !entry.is_asked_for && entry.not_before <= now {
                entry.is_asked_for = true;
                self.wanted.push(hash);
            }
            return None;
        }
        entry.hits = entry.hits.saturating_add(1);
        let content = entry.content.as_ref()?;
        if content.refresh_at <= now && !entry.is_asked_for {
            entry.is_asked_for = true;
            self.wanted.push(hash);
        }
        Some(content.reply.as_ref().map_or(Text::Missing, |reply| Text::Reply(reply, content.length)))
    }

    /// Counts requests for a key that the kernel has served, as `get` would have.
    pub fn count_requests(&mut self, key: &[u8], requests: u32) {
        let hash = self.shared.as_ref().map(|shared| shared.versions.hash(key));
        if let Some(entry) = hash.and_then(|hash| self.entries.get_mut(&hash)) {
            let count = if entry.content.is_some() { &mut entry.hits } else { &mut entry.misses };
            *count = count.saturating_add(requests);
            entry.requests = entry.requests.saturating_add(requests);
        }
    }

    /// Returns for how long a value that `get` has returned stays valid if it is not written.
    pub fn lifetime(&self, key: &[u8], now: Moment, epoch_micros: u64) -> Option<Duration> {
        let content = self.entries.get(&self.shared.as_ref()?.versions.hash(key))?.content.as_ref()?;
        Some(content.until.since(now).min(Duration::from_micros(content.expires_at.saturating_sub(epoch_micros))))
    }

    // The datastore ----------------------------------------------------------------------------------------------

    /// Returns true if there is something to ask the datastore.
    #[inline]
    pub fn wants(&self) -> bool {
        !self.wanted.is_empty()
    }

    /// Returns the next two requests for the datastore, to be sent at once on a connection of this worker's own. Their replies go to
    /// `on_reply`, other frames on that connection to `on_push`.
    pub fn ask(&mut self, now: Moment, epoch_micros: u64) -> Option<[Vec<u8>; 2]> {
        let shared = self.shared.as_ref()?;
        match self.tracking {
            Tracking::Off { until } if until <= now && self.wants() => {
                self.tracking = Tracking::Greeted { missing: GREETING.len() };
                return Some(GREETING.map(<[u8]>::to_vec));
            }
            Tracking::Off { .. } => {
                self.forget_wanted();
                return None;
            }
            Tracking::Greeted { .. } => return None,
            Tracking::On { .. } => {}
        }
        while let Some(hash) = self.wanted.pop() {
            let Some(entry) = self.entries.get_mut(&hash) else { continue };
            let version = shared.versions.settled(shared.versions.place(hash));
            // While the key is written, its value would be worth nothing. But an answer shows that the datastore works.
            let is_sign_of_life = shared.versions.has_doubts() && now.since(self.answered_at) >= PROVEN;
            if version.is_none() && !is_sign_of_life {
                // The next request for the key tries again.
                entry.is_asked_for = false;
                continue;
            }
            self.fills.push_back(Fill {
                hash,
                version,
                asked_at: now,
                asked_micros: epoch_micros,
                value: None,
                is_void: false,
            });
            self.counts.fills += 1;
            // One byte more than is kept shows that a value is too long.
            let end = shared.settings.value_max.to_string();
            return Some([request(&[b"GETRANGE", &entry.key, b"0", end.as_bytes()]), request(&[b"PTTL", &entry.key])]);
        }
        None
    }

    /// Handles the next reply on the connection. Returns false if the datastore does not report changes.
    pub fn on_reply(&mut self, frame: &[u8], is_error: bool, now: Moment) -> bool {
        match self.tracking {
            Tracking::Off { .. } => {}
            Tracking::Greeted { .. } if is_error => {
                self.on_lost(now);
                self.tracking = Tracking::Off { until: now + RETRY_REFUSED };
                return false;
            }
            Tracking::Greeted { missing: 1 } => self.tracking = Tracking::On { since: now },
            Tracking::Greeted { missing } => self.tracking = Tracking::Greeted { missing: missing - 1 },
            Tracking::On { since } => {
                self.answered_at = now;
                if let Some(shared) = self.shared.as_ref().filter(|_| now.since(since) >= PROVEN) {
                    shared.versions.settle(now);
                }
                self.on_answer(frame, is_error, now);
            }
        }
        true
    }

    fn on_answer(&mut self, frame: &[u8], is_error: bool, now: Moment) {
        let Some(shared) = &self.shared else { return };
        let Some(fill) = self.fills.front_mut() else { return };
        if fill.value.is_none() {
            let text = (!is_error).then(|| bulk(frame)).flatten();
            let text = text.filter(|text| text.len() <= shared.settings.value_max);
            fill.value = Some(text.map_or(FetchedValue::Unfit, |text| FetchedValue::Bytes(text.to_vec())));
            return;
        }
        let Some(Fill { hash, version, asked_at, asked_micros, value: Some(value), is_void }) = self.fills.pop_front()
        else {
            return;
        };
        let lease = shared.settings.lease;
        let Some(entry) = self.entries.get_mut(&hash) else { return };
        entry.is_asked_for = false;
        let lifetime = integer(frame).filter(|_| !is_error && !is_void);
        let Some(version) = version else { return };
        let Some(lifetime) = lifetime else {
            // Others are writing the key.
            self.bytes -= entry.invalidate();
            return;
        };
        let (reply, length) = match (lifetime, value) {
            (MISSING, _) => (None, 0),
            (_, FetchedValue::Unfit) => {
                entry.not_before = now + UNFIT;
                self.bytes -= entry.invalidate();
                return;
            }
            (_, FetchedValue::Bytes(bytes)) => {
                let mut reply = Vec::with_capacity(bytes.len() + 16);
                encode::bulk(&bytes, &mut reply);
                (Some(reply.into_boxed_slice()), bytes.len())
            }
        };
        // The datastore counts whole milliseconds.
        let expires_at = match lifetime {
            millis @ 0.. => asked_micros.saturating_add((millis as u64).saturating_sub(1).saturating_mul(1000)),
            _ => FOREVER,
        };
        let (until, refresh_at) = (asked_at + lease, asked_at + lease / 2);
        self.bytes -= entry.bytes();
        entry.content = Some(CachedContent { reply, length, version, until, refresh_at, expires_at });
        (entry.hits, entry.misses) = (0, 0);
        self.bytes += entry.bytes();
        self.make_room(hash);
    }

    /// Handles a frame that is no reply: the datastore reports changed keys.
    pub fn on_push(&mut self, frame: &[u8]) {
        let Some(shared) = &self.shared else { return };
        let mut head = Arguments::of(frame);
        if head.next() != Some(b"invalidate") {
            return;
        }
        self.counts.invalidations += 1;
        let start =
            memchr::memmem::find(frame, b"invalidate\r\n").map_or(frame.len(), |at| at + b"invalidate\r\n".len());
        let keys = &frame[start..];
        if !keys.starts_with(b"*") || keys.starts_with(b"*-") {
            return self.clear();
        }
        for key in Arguments::of(keys) {
            let hash = shared.versions.hash(key);
            shared.versions.report_change(Some(shared.versions.place(hash)));
            self.fills.iter_mut().filter(|fill| fill.hash == hash).for_each(|fill| fill.is_void = true);
            if let Some(entry) = self.entries.get_mut(&hash).filter(|entry| entry.content.is_some()) {
                self.bytes -= entry.invalidate();
            }
        }
    }

    /// The connection is lost: nothing reports changes any more.
    pub fn on_lost(&mut self, now: Moment) {
        self.clear();
        self.fills.clear();
        self.forget_wanted();
        self.entries.values_mut().for_each(|entry| entry.is_asked_for = false);
        self.tracking = Tracking::Off { until: now + RETRY };
    }

    /// Nothing that is known counts any more, for example because this node has other keys now.
    pub fn clear(&mut self) {
        self.shared.iter().for_each(|shared| shared.versions.report_change(None));
        self.fills.iter_mut().for_each(|fill| fill.is_void = true);
        self.entries.values_mut().for_each(|entry| entry.content = None);
        self.bytes = self.entries.values().map(CacheEntry::bytes).sum();
    }

    /// The same, and the keys have no entries any more.
    pub fn forget(&mut self) {
        self.clear();
        self.count_entries(-(self.entries.len() as isize));
        self.entries.clear();
        self.order.clear();
        self.wanted.clear();
        self.bytes = 0;
    }

    /// Behaves like a simple cache when a write is answered, for the simulation.
    #[cfg(test)]
    pub fn remove_value(&mut self, key: &[u8]) {
        let hash = self.shared.as_ref().map_or(0, |shared| shared.versions.hash(key));
        if let Some(entry) = self.entries.get_mut(&hash) {
            self.bytes -= entry.invalidate();
        }
    }

    fn forget_wanted(&mut self) {
        for hash in self.wanted.drain(..) {
            if let Some(entry) = self.entries.get_mut(&hash) {
                entry.is_asked_for = false;
            }
        }
    }

    // Room -------------------------------------------------------------------------------------------------------

    fn admit(&mut self, key: &[u8], hash: u64, now: Moment) {
        let entry = CacheEntry {
            key: key.into(),
            content: None,
            at: self.order.len(),
            hits: 0,
            misses: 0,
            patience: 1,
            is_asked_for: false,
            not_before: now,
            used_at: now,
            hot_at: now,
            requests: 0,
        };
        self.bytes += entry.bytes();
        self.entries.insert(hash, entry);
        self.order.push(hash);
        self.count_entries(1);
        self.make_room(hash);
    }

    /// Removes the least useful of a few entries, until the others fit. `kept` was just changed.
    fn make_room(&mut self, kept: u64) {
        let memory = self.shared.as_ref().map_or(0, |shared| shared.settings.memory);
        while self.bytes > memory || self.entries.len() > ENTRIES_MAX {
            let chosen = (0..COMPARED).map(|_| {
                self.random ^= self.random << 13;
                self.random ^= self.random >> 7;
                self.random ^= self.random << 17;
                self.order[(self.random >> 20) as usize % self.order.len()]
            });
            let others: Vec<u64> = chosen.filter(|hash| *hash != kept).collect();
            let least =
                others.into_iter().min_by_key(|hash| self.entries.get(hash).map(|entry| (entry.used_at, entry.hits)));
            self.remove(least.unwrap_or(kept));
            if self.order.is_empty() {
                return;
            }
        }
    }

    fn remove(&mut self, hash: u64) {
        let Some(entry) = self.entries.remove(&hash) else { return };
        self.bytes -= entry.bytes();
        self.count_entries(-1);
        self.order.swap_remove(entry.at);
        if let Some(moved) = self.order.get(entry.at).and_then(|hash| self.entries.get_mut(hash)) {
            moved.at = entry.at;
        }
    }

    fn count_entries(&self, change: isize) {
        if let Some(shared) = &self.shared {
            shared.versions.entries.fetch_add(change as usize, Ordering::Relaxed);
        }
    }

    fn remove_unused(&mut self, now: Moment) {
        let unused = |hash: &&u64| self.entries.get(hash).is_some_and(|entry| now.since(entry.hot_at) > UNUSED);
        let unused: Vec<u64> = self.order.iter().filter(unused).copied().collect();
        unused.into_iter().for_each(|hash| self.remove(hash));
    }
}

impl CacheEntry {
    /// Bytes that it takes, with its places in the map and in the list.
    fn bytes(&self) -> usize {
        let reply = self.content.as_ref().and_then(|content| content.reply.as_ref()).map_or(0, |reply| reply.len());
        size_of::<CacheEntry>() + 3 * size_of::<u64>() + self.key.len() + reply
    }

    /// The key was written. Returns how many bytes are free now. Keys that are written as often as they are read are not worth the
    /// requests that fill their entries.
    fn invalidate(&mut self) -> usize {
        let bytes = self.bytes();
        self.patience = if self.hits < WORTH { (self.patience * 2).min(TIMEOUT_MAX) } else { 1 };
        (self.content, self.hits, self.misses) = (None, 0, 0);
        bytes - self.bytes()
    }
}

/// The reply to PTTL if there is no such key.
const MISSING: i64 = -2;

fn request(words: &[&[u8]]) -> Vec<u8> {
    let mut frame = Vec::new();
    encode::command(words, &mut frame);
    frame
}

/// Returns the content of a string.
fn bulk(frame: &[u8]) -> Option<&[u8]> {
    let head = memchr::memchr(b'\n', frame)? + 1;
    frame.strip_suffix(b"\r\n").filter(|_| frame.starts_with(b"$") && !frame.starts_with(b"$-"))?.get(head..)
}

fn integer(frame: &[u8]) -> Option<i64> {
    std::str::from_utf8(frame.strip_prefix(b":")?.trim_ascii_end()).ok()?.parse().ok()
}

#[cfg(test)]
mod tests;
