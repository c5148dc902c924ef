//! The entries of one shard, wherever they are: in memory, in files, or reduced to their keys.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::time::Duration;

use bytes::Bytes;
use dynomite_base::Moment;

use crate::merge::reduced::Reduced;
use crate::model::effect::{Effect, Kind};
use crate::model::entry::Entry;
use crate::model::history::Offer;
use crate::model::position::{NodeId, Vector};
use crate::storage::archive::Archive;
use crate::storage::store::Store;
use crate::transport::view::View;

#[derive(Clone, Default)]
pub struct Log {
    pub store: Store,
    pub reduced: Reduced,
    pub reduction: Reduction,
    pub archive: Archive,
}

/// A change of the entries in memory must name the store, so there is no `DerefMut`.
impl Deref for Log {
    type Target = Store;

    #[inline]
    fn deref(&self) -> &Store {
        &self.store
    }
}

#[derive(Clone, Default)]
pub struct Reduction {
    /// The log goes on to reduce until it has room for a while. A floor that rests lets a returning replica get past it.
    pub is_under_way: bool,
    /// The reduced keys take all their room, and nothing else has their writes.
    pub is_blocked: bool,
    /// The reduced keys describe a datastore that has these entries. One that has restarted may get them again.
    pub described: Vector,
    /// When the first reduced entry has arrived.
    pub since: Option<Moment>,
}

impl Reduction {
    /// The log is about to take entries back from below this floor.
    pub fn on_replay(&mut self, floor: &Vector) {
        self.described.join(floor);
    }
}

/// Returns the memory that the reduced keys may take.
pub fn room_for_keys(view: &View) -> usize {
    view.bytes_max / 4 * 3
}

pub fn reduces_above(view: &View) -> usize {
    view.bytes_max / 8 * 7
}

impl Log {
    /// Returns those of these entries that another replica can fetch from this one, or has already.
    pub fn available_part(&self, entries: &Vector) -> Vector {
        let mut available = entries.clone();
        available.meet(self.store.logged());
        available
    }

    /// Returns the memory of the entries and of the reduced keys.
    pub fn memory(&self) -> usize {
        self.store.bytes() + self.reduced.bytes()
    }

    /// Returns true if writes must wait.
    pub fn is_full(&self, view: &View) -> bool {
        self.memory() > view.bytes_max && (!self.reduced.is_active() || self.reduction.is_blocked)
            || self.archive.is_full()
    }

    /// Returns how much of their room the entries take that another replica lacks. The files count once the memory is too small.
    pub fn backlog_percent(&self, view: &View) -> u64 {
        if let (bytes @ 1.., true) = (self.archive.remote_bytes(), self.reduced.is_active()) {
            return (bytes.saturating_mul(100) / view.share_of(view.settings.limits.room).max(1)).min(100);
        }
        let on_disk = view.share_of(view.settings.limits.disk);
        let room = if self.archive.first_logged().is_some() {
            on_disk.max(view.bytes_max as u64)
        } else {
            view.bytes_max as u64
        };
        let in_files = if self.reduced.is_active() { self.archive.disk_bytes() } else { 0 };
        (in_files.max(self.store.bytes() as u64).saturating_mul(100) / room.max(1)).min(100)
    }

    /// Returns when the files for another datacenter will fill their room, if they go on to grow as they have so far.
    pub fn time_until_full(&self, view: &View) -> Option<Duration> {
        let (bytes, room) = (self.archive.remote_bytes(), view.share_of(view.settings.limits.room));
        let age = view.now.since(self.reduction.since.filter(|_| bytes > 0 && self.reduced.is_active())?);
        Duration::try_from_secs_f64(age.as_secs_f64() * room.saturating_sub(bytes) as f64 / bytes as f64).ok()
    }

    /// Returns true if that replica can no longer catch up from this log's entries.
    pub fn has_dropped_entries_of(&self, id: NodeId, view: &View) -> bool {
        let Some(report) = view.peers.last_report(id).filter(|_| self.reduction.since.is_some()) else { return false };
        !report.logged.includes(self.store.floor())
            && self.files_from().is_none_or(|first| !report.logged.includes(&first))
    }

    pub fn has_room_in_memory(&self, view: &View) -> bool {
        self.memory() <= reduces_above(view) && !self.reduction.is_under_way
    }

    /// Returns true if entries must leave the memory. `is_paced`: the replica fetches entries, and limits them itself.
    pub fn overflows(&self, is_paced: bool, view: &View) -> bool {
        self.memory() > view.bytes_max && !(self.reduced.is_active() && is_paced)
    }

    pub fn is_reducing(&self) -> bool {
        self.reduction.is_under_way
    }

    /// Returns since when a replica lacks the reduced entries or their keys, at the latest.
    pub fn reduced_since(&self) -> Option<Moment> {
        self.reduction.since
    }

    /// Returns the position behind which the files have every entry.
    pub fn files_from(&self) -> Option<Vector> {
        let mut first = self.reduced.extent()?.files_from.clone();
        first.join(self.archive.first_logged()?);
        Some(first)
    }

    /// Returns true if the files have every reduced entry after a position.
    pub fn has_files_after(&self, position: &Vector) -> bool {
        self.files_from().is_some_and(|first| position.includes(&first))
    }

    /// Drops the entries up to this vector, and keeps their keys. `on_effect` also learns whether an effect is the last write
    /// of its key.
    pub fn reduce_to(&mut self, floor: &Vector, view: &View, mut on_effect: impl FnMut(&Entry, &Effect, bool)) {
        self.reduced.begin(self.store.floor());
        for entry in self.store.between(self.store.floor(), floor) {
            for effect in entry.effects().filter(|effect| !effect.has_key() || view.holds(&effect.key)) {
                let is_last = self.reduced.add(entry, &effect);
                on_effect(entry, &effect, is_last);
            }
        }
        self.store.drop_to(floor);
    }

    pub fn offer(&self) -> Option<Offer> {
        Some(Offer { keys: self.reduced.extent()?.keys_from.clone(), entries: self.files_from() })
    }

    /// Returns the keys of the selected entries that the vector does not include.
    pub fn keys_beyond(&self, vector: &Vector, selects: impl Fn(&Entry) -> bool) -> Option<BTreeSet<Bytes>> {
        let effects = self.store.beyond(vector).filter(|entry| selects(entry)).flat_map(|entry| entry.effects());
        let effects = effects.filter(|effect| effect.head.kind != Kind::Message);
        let mut keys: BTreeSet<_> =
            effects.map(|effect| effect.has_key().then_some(effect.key)).collect::<Option<_>>()?;
        if !vector.includes(self.store.floor()) {
            keys.extend(self.reduced.keys_beyond(vector)?);
        }
        Some(keys)
    }
}
