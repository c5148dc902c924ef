//! Empties a database. FLUSHDB would also delete the keys of other shards that share the datastore.
//!
//! One batch lists the keys as its last step, and the next one deletes those of the shard. Only this replica writes them, so it
//! adds the keys that the second batch has written so far.

use bytes::Bytes;
use dynomite_protocol::Database;

use super::Replica;
use super::execute::written_keys;
use super::flight::Flight;
use super::readings::Reading;
use super::steps::Step;
use crate::context::Context;
use crate::effect::FUNCTIONS;
use crate::message::Trouble;
use crate::scan::{START, Scan};
use crate::view::View;

/// A script, in which a datastore without memory gets the batch, cannot pass many more words to a command.
const KEYS_MAX: usize = 1000;

#[derive(Clone, Default)]
pub struct Listing {
    /// A flush waits for a list of all keys.
    is_needed: bool,
    /// The list that the last batch has made. It is true only for the next one.
    keys: Option<Vec<Bytes>>,
}

impl Listing {
    pub fn is_needed(&self) -> bool {
        self.is_needed
    }

    pub fn set(&mut self, keys: Option<Vec<Bytes>>, view: &View) {
        self.keys = keys;
        self.retain(view);
    }

    /// Leaves out the keys of other shards.
    pub fn retain(&mut self, view: &View) {
        self.keys.iter_mut().for_each(|keys| keys.retain(|key| view.is_in_range(key)));
    }

    pub fn take(&mut self) -> Option<Vec<Bytes>> {
        self.keys.take()
    }
}

impl Flight {
    /// Adds the commands that delete this shard's keys in a database, and returns their number. `flush` is a FLUSHDB.
    pub fn push_flush(&mut self, database: Database, flush: &[u8], view: &View) -> usize {
        if view.is_alone {
            self.batch.select(database);
            self.batch.push(flush);
            return 1;
        }
        self.push_unlinks(&self.keys_to_flush(database, view))
    }

    /// Returns the number of commands.
    pub fn push_unlinks(&mut self, keys: &[Bytes]) -> usize {
        let first = self.batch.count();
        for (database, keys) in Database::runs(&keys.iter().map(|key| &key[..]).collect::<Vec<_>>()) {
            self.batch.select(database);
            keys.chunks(KEYS_MAX).for_each(|keys| self.batch.push_words(&[&[&b"UNLINK"[..]], keys].concat()));
        }
        self.batch.count() - first
    }

    /// Returns the keys that the shard may have in a database at this point of the batch.
    fn keys_to_flush(&self, database: Database, view: &View) -> Vec<Bytes> {
        let applied = self.steps.iter().filter_map(|step| match step {
            Step::Effect { key, .. } | Step::Restored { key, .. } => Some(key.clone()),
            _ => None,
        });
        let written = applied.chain(written_keys(&self.written).flatten().map(Bytes::copy_from_slice));
        let keys = self.listed.iter().flatten().cloned().chain(written.filter(|key| view.is_in_range(key)));
        keys.filter(|key| Database::of_name(key).0 == database && key != FUNCTIONS).collect()
    }
}

impl Replica {
    /// Returns true if this batch knows the keys of the shard. Otherwise a later one does.
    pub(super) fn knows_keys(&mut self, flight: &Flight) -> bool {
        // A script may have written keys that it has not declared.
        let is_ready = flight.listed.is_some() && flight.scripts.is_none();
        self.listing.is_needed |= !is_ready;
        is_ready
    }

    /// Replaces a flush that could delete later writes, which the log no longer has. The keys stay, and their images
    /// undo the flush at the replicas that have executed it. No request waits for those images.
    pub(super) fn doubt_database(&self, database: Database, flight: &mut Flight, cx: &mut Context) {
        let keys = flight.keys_to_flush(database, cx);
        if !keys.is_empty() {
            tracing::warn!("a flush is older than writes that the log has dropped, so {} keys stay", keys.len());
            cx.counts.conflicts += keys.len() as u64;
        }
        let trouble = if self.phase.is_whole() { Trouble::Differs } else { Trouble::Tainted };
        flight.steps.extend(keys.into_iter().map(|key| Step::Raise(key, trouble)));
    }

    /// Lists the keys if that is needed, and if the batch writes nothing behind its readings.
    pub(super) fn plan_listing(&mut self, flight: &mut Flight, view: &View) {
        if flight.jobs.is_empty() && flight.imaged.is_empty() && std::mem::take(&mut self.listing.is_needed) {
            // Many datastores forbid KEYS.
            let scan = Scan::push(&START, b"1000000000000", view.settings.databases, &mut flight.batch);
            flight.readings.push(Reading::Listing(scan));
        }
    }
}
