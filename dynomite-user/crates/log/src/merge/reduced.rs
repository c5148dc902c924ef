//! The entries that have left the memory although a replica lacks them, *reduced* to the keys that they have written.
//!
//! The stamps of those keys serve two purposes. A concurrent effect that arrives later is merged by them (`summary`). And a replica
//! that can get the entries from no file copies only these keys (`repair::bridge`). All of it ends when the entries are stable.

mod summary;
mod written;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use dynomite_protocol::Database;
use serde::{Deserialize, Serialize};

use self::written::Streams;
use crate::base::key_table::{KeyTable, Part};
use crate::model::effect::{Effect, FUNCTIONS, Kind, move_into, write_flush};
use crate::model::entry::Entry;
use crate::model::position::{Stamp, Vector};
pub use summary::{Dropped, FromFiles, Summary};
pub use written::Written;

/// The state apart from the tables.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    /// The tables have every dropped entry behind these.
    pub keys_from: Vector,
    /// So have the files, unless the first ones were deleted.
    pub files_from: Vector,
    /// No reduced entry is behind these.
    to: Vector,
    /// The last flush of each database, alone in its entry.
    flushes: BTreeMap<u8, Arc<Entry>>,
    streams: Streams,
    /// The table of the elements has taken too much room.
    lacks_elements: bool,
    /// The part of the tables that has come from other replicas. It counts toward their limits.
    borrowed_bytes: usize,
}

#[derive(Clone, Debug, Default)]
pub struct Reduced {
    /// `None`: no replica lacks a dropped entry.
    extent: Option<Extent>,
    keys: KeyTable,
    /// The stamps of fields and members, by a digest.
    elements: KeyTable,
}

/// A part of the state, as the files have it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Saved {
    Extent(Box<Extent>),
    Keys(Part),
    Elements(Part),
    /// The earlier parts no longer count.
    Nothing,
}

impl Reduced {
    pub fn extent(&self) -> Option<&Extent> {
        self.extent.as_ref()
    }

    pub fn is_active(&self) -> bool {
        self.extent.is_some()
    }

    pub fn all_bytes(&self) -> usize {
        self.keys.bytes() + self.elements.bytes()
    }

    /// Returns the size that counts toward this replica's limit.
    pub fn bytes(&self) -> usize {
        self.extent.as_ref().map_or(0, |extent| self.all_bytes().saturating_sub(extent.borrowed_bytes))
    }

    /// Begins behind the log's floor, unless it has begun before.
    pub fn begin(&mut self, floor: &Vector) {
        let extent = || Extent { keys_from: floor.clone(), files_from: floor.clone(), ..Extent::default() };
        self.extent.get_or_insert_with(extent);
    }

    pub fn get(&self, key: &[u8]) -> Option<Written> {
        self.extent.as_ref()?.streams.unpack(self.keys.get(key)?)
    }

    /// Adds an effect of an entry. Returns true if it is the last write of its key.
    pub fn add(&mut self, entry: &Entry, effect: &Effect) -> bool {
        if effect.head.kind == Kind::Flush {
            let mut effects = Vec::new();
            write_flush(&mut effects);
            move_into(effect.database, &mut effects, 0);
            self.add_flush(Entry { decision: None, effects: effects.into(), ..entry.clone() }.into());
        }
        let Some(written) = Written::of(entry, effect) else { return false };
        if !effect.is_image() && self.extent.as_ref().is_some_and(|extent| !extent.lacks_elements) {
            self.add_elements(entry.stamp(), effect);
        }
        self.join(&effect.key, written, Some(&entry.seen)) == entry.stamp()
    }

    /// Adds what another replica has reduced, and this one never gets.
    pub fn borrow(&mut self, key: &[u8], written: Written) {
        let before = self.keys.bytes();
        self.join(key, written.without_elements(), None);
        let grown = self.keys.bytes().saturating_sub(before);
        self.extent.iter_mut().for_each(|extent| extent.borrowed_bytes += grown);
    }

    /// Returns the stamp of the key's last write.
    fn join(&mut self, key: &[u8], mut written: Written, seen: Option<&Vector>) -> Stamp {
        let earlier = self.get(key);
        let Some(extent) = &mut self.extent else { return Stamp::default() };
        extent.to.join(&written.writers);
        earlier.iter().for_each(|earlier| written.join(earlier, seen));
        self.keys.insert(key, &extent.streams.pack(&written));
        written.last
    }

    pub fn add_flush(&mut self, flush: Arc<Entry>) {
        let (Some(extent), Some(effect)) = (&mut self.extent, flush.effects().next()) else { return };
        extent.to.raise(flush.origin, flush.number);
        let last = extent.flushes.entry(effect.database.number()).or_insert_with(|| flush.clone());
        if last.stamp() < flush.stamp() {
            *last = flush;
        }
    }

    pub fn flushes(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.extent.iter().flat_map(|extent| extent.flushes.values())
    }

    pub fn flush_of(&self, database: Database) -> Option<&Entry> {
        self.extent.as_ref()?.flushes.get(&database.number()).map(|flush| &**flush)
    }

    /// Returns true if a flush is later than this stamp of a key.
    pub fn is_flushed(&self, key: &[u8], stamp: Stamp) -> bool {
        key != FUNCTIONS && self.flush_of(Database::of_name(key).0).is_some_and(|flush| flush.stamp() > stamp)
    }

    /// Returns the keys in the buckets from `first` on with writes that `logged` lacks, and the next bucket.
    pub fn page(&self, first: u16, logged: &Vector, bytes_max: usize) -> (Vec<(Bytes, Written)>, Option<u16>) {
        /// A page also ends when so many keys were read for it.
        const KEYS_MAX: usize = 50_000;
        let (mut keys, mut bytes, mut read) = (Vec::new(), 0, 0);
        for (number, rows) in self.keys.buckets(first) {
            if bytes >= bytes_max || read >= KEYS_MAX {
                return (keys, Some(number));
            }
            for (key, packed) in rows.inspect(|_| read += 1) {
                let written = self.extent.as_ref().and_then(|extent| extent.streams.unpack(packed));
                if let Some(written) = written.filter(|written| !logged.includes(&written.writers)) {
                    bytes += key.len() + 2 * packed.len();
                    keys.push((Bytes::copy_from_slice(key), written));
                }
            }
        }
        (keys, None)
    }

    /// Returns all keys with writes that `logged` lacks. `None`: any key may have such writes.
    pub fn keys_beyond(&self, logged: &Vector) -> Option<Vec<Bytes>> {
        self.extent.as_ref().filter(|extent| logged.includes(&extent.keys_from))?;
        let (mut keys, mut next) =
            (Vec::new(), self.flushes().all(|flush| flush.is_within(logged)).then_some(Some(0))?);
        while let Some((page, after)) = next.map(|bucket| self.page(bucket, logged, usize::MAX)) {
            keys.extend(page.into_iter().map(|(key, _)| key));
            next = after;
        }
        Some(keys)
    }

    /// The log has dropped entries that all replicas have, and with which no further entry is concurrent.
    pub fn on_stable(&mut self, stable: &Vector, floor: &Vector) {
        let Some(extent) = &mut self.extent else { return };
        extent.keys_from.join(stable);
        extent.files_from.join(stable);
        if stable.includes(floor) && stable.includes(&extent.to) {
            *self = Reduced::default();
        }
    }

    pub fn lacks_elements(&self) -> bool {
        self.extent.as_ref().is_some_and(|extent| extent.lacks_elements)
    }

    /// Returns false if there were no stamps of elements.
    pub fn forget_elements(&mut self) -> bool {
        self.extent.iter_mut().for_each(|extent| extent.lacks_elements = true);
        !std::mem::take(&mut self.elements).is_empty()
    }

    /// Begins again behind this floor. The files and the flushes stay.
    pub fn forget_keys(&mut self, floor: &Vector) {
        let extent = |Extent { files_from, flushes, .. }| Extent {
            keys_from: floor.clone(),
            files_from,
            flushes,
            ..Extent::default()
        };
        *self = Reduced { extent: self.extent.take().map(extent), ..Reduced::default() };
    }

    /// The files lack some entries up to this floor.
    pub fn forget_files(&mut self, floor: &Vector) {
        self.extent.iter_mut().for_each(|extent| extent.files_from.join(floor));
    }

    pub fn saved(&self) -> impl Iterator<Item = Saved> {
        let extent = self.extent.iter().map(|extent| Saved::Extent(Box::new(extent.clone())));
        extent.chain(self.keys.parts().map(Saved::Keys)).chain(self.elements.parts().map(Saved::Elements))
    }

    pub fn load(&mut self, saved: Saved) {
        match saved {
            Saved::Extent(extent) => self.extent = Some(*extent),
            Saved::Keys(part) => self.keys.load(part),
            Saved::Elements(part) => self.elements.load(part),
            Saved::Nothing => *self = Reduced::default(),
        }
    }
}
