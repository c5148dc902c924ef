//! Empties a shard that shares its datastore with others, which FLUSHDB would empty too.
//!
//! One batch lists the keys as its last step, and the next one deletes those of the shard. Only this replica writes them, so it
//! adds the keys that the second batch has written so far.

use bytes::Bytes;

use super::Replica;
use super::apply::Step;
use super::batches::Flight;
use super::copying::Reading;
use super::execute::written_keys;
use crate::context::Context;

/// A script, in which a datastore without memory gets the batch, cannot pass many more words to a command.
const KEYS_MAX: usize = 1000;

impl Flight {
    /// Adds commands that delete these keys, as steps.
    pub fn push_deletions<'a>(&mut self, keys: impl Iterator<Item = &'a [u8]>) {
        let count = self.push_unlinks(&keys.collect::<Vec<_>>());
        self.steps.extend((0..count).map(|_| Step::Deleted));
    }

    /// Returns the number of commands.
    pub fn push_unlinks(&mut self, keys: &[impl AsRef<[u8]>]) -> usize {
        for chunk in keys.chunks(KEYS_MAX) {
            self.batch
                .push_words(&[&b"UNLINK"[..]].into_iter().chain(chunk.iter().map(AsRef::as_ref)).collect::<Vec<_>>());
        }
        keys.len().div_ceil(KEYS_MAX)
    }

    /// Returns the keys that the shard may have at this point of the batch.
    pub fn keys_to_flush(&self, cx: &Context) -> Vec<Bytes> {
        let applied = self.steps.iter().filter_map(|step| match step {
            Step::Effect { key, .. } | Step::Restored { key, .. } => Some(key.clone()),
            _ => None,
        });
        let written = applied.chain(written_keys(&self.written).flatten().map(Bytes::copy_from_slice));
        self.listed.iter().flatten().cloned().chain(written.filter(|key| cx.is_in_range(key))).collect()
    }
}

impl Replica {
    /// Returns true if this batch can empty the shard. Otherwise a later one can.
    pub(super) fn may_flush(&mut self, flight: &Flight, cx: &Context) -> bool {
        // A script may have written keys that it has not declared.
        let is_ready = cx.is_alone || flight.listed.is_some() && !flight.has_scripts;
        self.needs_listing |= !is_ready;
        is_ready
    }

    /// Lists the keys if that is needed, and if the batch writes nothing behind its readings.
    pub(super) fn plan_listing(&mut self, flight: &mut Flight) {
        if flight.jobs.is_empty() && flight.imaged.is_empty() && std::mem::take(&mut self.needs_listing) {
            // Many datastores forbid KEYS.
            flight.batch.push_words(&[b"SCAN", b"0", b"COUNT", b"1000000000000"]);
            flight.readings.push(Reading::Listing);
        }
    }
}
