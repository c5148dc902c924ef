//! Replies to requests for hot keys, which a local client gets within its own `write`.
//! Owns: the layout of the table, and when an entry is valid.
//!
//! An entry is a copy of what a worker has in memory (`hot_cache` in the daemon), and is valid no longer than that. Everything that
//! invalidates the worker's value also increments a counter in a map: that of the key's hash, or that of all keys. The worker reads
//! both counters first, then checks its value, then writes the entry with these counts. So a write that the check has missed
//! increments a counter after it was read, and the entry is invalid before that write reaches the datastore.

use crate::flow::Count;

/// Longer requests and replies are left to the datastore.
pub const REQUEST_BYTES_MAX: usize = 128;
pub const REPLY_BYTES_MAX: usize = 1024;
/// Entries of the table, 1.2 KB each. Each request has one possible entry.
pub const ENTRIES: u32 = 2048;
/// Counters of keys. The counter of all keys follows them.
pub const KEY_COUNTERS: u32 = 1 << 16;
/// One request in so many is sampled, as in the daemon.
pub const SAMPLE_ONE_IN: u32 = 32;
/// Bytes of the ring buffer for samples: 1 700 of them, of half a million requests a second between two readings.
pub const SAMPLES_BYTES: u32 = 256 << 10;

const REQUEST_WORDS: usize = REQUEST_BYTES_MAX / 8;

/// A request of a local client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(C)]
pub struct Sample {
    /// Its bytes, followed by zeros.
    pub request: [u64; REQUEST_WORDS],
    /// The client's protocol version and database. An entry answers only requests with the same number.
    pub version: u64,
    /// The kernel's monotonic clock, in nanoseconds.
    pub at: u64,
}

impl Sample {
    /// Reads a record of the ring buffer.
    pub fn read(bytes: &[u8]) -> Option<Sample> {
        let (words, []) = bytes.as_chunks::<8>() else { return None };
        let words: [[u8; 8]; REQUEST_WORDS + 2] = words.try_into().ok()?;
        let [request @ .., version, at] = words.map(u64::from_ne_bytes);
        Some(Sample { request, version, at })
    }

    /// Returns the index of the request's entry.
    #[inline(always)]
    pub fn index(&self) -> u32 {
        let mix = |hash: u64, word: &u64| (hash ^ hash >> 32 ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (self.request.iter().fold(self.version, mix) >> 32) as u32 % ENTRIES
    }
}

/// The conditions under which an entry is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The index of the key's counter.
    pub counter: u32,
    /// The values of that counter and of the counter of all keys.
    pub counts: [u64; 2],
    /// On the clock of `Sample::at`.
    pub until: u64,
}

/// Written by one worker, read by `local_request`.
#[derive(Debug)]
#[repr(C)]
pub struct Entry {
    /// A sequence lock: odd while the entry is written. A reader discards its copy if the number has changed.
    pub sequence: Count,
    request: [Count; REQUEST_WORDS],
    version: Count,
    counter: Count,
    counts: [Count; 2],
    until: Count,
    pub reply_len: Count,
    pub reply: [Count; REPLY_BYTES_MAX / 8],
}

impl Entry {
    /// Does nothing if the reply is too long.
    pub fn write(&self, sample: &Sample, reply: &[u8], validity: Validity) {
        if reply.len() > REPLY_BYTES_MAX {
            return;
        }
        self.sequence.add(1);
        self.request.iter().zip(sample.request).for_each(|(word, value)| word.set(value));
        self.version.set(sample.version);
        self.counter.set(validity.counter.into());
        self.counts.iter().zip(validity.counts).for_each(|(count, value)| count.set(value));
        self.until.set(validity.until);
        self.reply_len.set(reply.len() as u64);
        for (word, bytes) in self.reply.iter().zip(reply.chunks(8)) {
            let mut padded = [0; 8];
            padded[..bytes.len()].copy_from_slice(bytes);
            word.set(u64::from_ne_bytes(padded));
        }
        self.sequence.add(1);
    }

    /// Returns true if the entry has the current reply to this request. `count` reads a counter.
    #[inline(always)]
    pub fn answers(&self, sample: &Sample, count: impl Fn(u32) -> Option<u64>) -> bool {
        let differs = |bits: u64, (word, value): (&Count, &u64)| bits | word.get() ^ value;
        sample.at < self.until.get()
            && self.request.iter().zip(&sample.request).fold(self.version.get() ^ sample.version, differs) == 0
            && count(self.counter.get() as u32) == Some(self.counts[0].get())
            && count(KEY_COUNTERS) == Some(self.counts[1].get())
    }
}
