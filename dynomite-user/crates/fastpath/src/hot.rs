//! The kernel's table of replies for hot keys. `dynomite_common::hot` says when an entry is valid.
//! Owns: its maps. Knows nothing of: which keys are hot, and their values.

use std::sync::Arc;
use std::time::Duration;

use aya::Ebpf;
use aya::maps::{MapData, RingBuf};
use dynomite_common::abi::map;
use dynomite_common::flow::Count;
use dynomite_common::hot::{ENTRIES, Entry, KEY_COUNTERS, SAMPLES_BYTES, Validity};
pub use dynomite_common::hot::{SAMPLE_ONE_IN, Sample};

use super::LoadError;
use super::sys::Mapping;
use crate::object::{shared, take};

pub struct HotTable {
    entries: Mapping<Entry>,
    counters: Arc<Mapping<Count>>,
    samples: RingBuf<MapData>,
    /// The time of the newest sample. The daemon's own clock may be in another time namespace.
    sampled_at: u64,
}

impl HotTable {
    pub(super) fn of(object: &mut Ebpf) -> Result<HotTable, LoadError> {
        Ok(HotTable {
            entries: shared(object, map::HOT_ENTRIES, ENTRIES as usize)?,
            counters: Arc::new(shared(object, map::HOT_COUNTERS, KEY_COUNTERS as usize + 1)?),
            samples: take(object, map::HOT_SAMPLES)?,
            sampled_at: 0,
        })
    }

    /// Returns a function that invalidates the entries of all keys with a hash, or with `None` all entries. Any thread may call it.
    pub fn invalidator(&self) -> impl Fn(Option<u32>) + Send + Sync + use<> {
        let counters = Arc::clone(&self.counters);
        move |hash| counters[hash.map_or(KEY_COUNTERS, |hash| hash % KEY_COUNTERS) as usize].add(1)
    }

    /// Returns the requests that were sampled since the last call, equal ones next to each other.
    pub fn take_samples(&mut self) -> Vec<Sample> {
        let next = || Sample::read(&self.samples.next()?);
        let mut samples: Vec<_> = std::iter::from_fn(next).take(SAMPLES_BYTES as usize / size_of::<Sample>()).collect();
        self.sampled_at = samples.last().map_or(self.sampled_at, |sample| sample.at);
        samples.sort_unstable();
        samples
    }

    /// Lets the kernel answer a request. `hash`: of its key. `current` returns the reply, and for how long it is valid, counted from
    /// a moment after `take_samples`.
    pub fn publish<'a>(&mut self, sample: &Sample, hash: u32, current: impl FnOnce() -> Option<(&'a [u8], Duration)>) {
        let counter = hash % KEY_COUNTERS;
        // Read before the reply is checked.
        let counts = [counter, KEY_COUNTERS].map(|index| self.counters[index as usize].get());
        if let Some((reply, lifetime)) = current() {
            let until = self.sampled_at + lifetime.as_nanos() as u64;
            self.entries[sample.index() as usize].write(sample, reply, Validity { counter, counts, until });
        }
    }
}
