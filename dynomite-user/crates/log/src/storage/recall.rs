//! Reads back from the files what the merge of late effects needs to know of the reduced entries: the updates that the
//! conflict rules repeat, and the stamps of keys and elements that the log has forgotten.
//!
//! One *pass* through the files serves as many keys of the waiting entries as fit in the memory. If the updates for a
//! single entry do not fit, or the passes take too long, only the updates of the fields and members that no copy can mend are
//! recalled, and at last none.

mod stamps;

use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;

use self::stamps::Stamps;
use crate::base::coverage::Branch;
use crate::base::key_table::KeyTable;
use crate::base::rules::Rule;
use crate::merge::reduced::Reduced;
use crate::merge::{History, Need};
use crate::model::effect::Effect;
use crate::model::entry::Entry;
use crate::model::position::{Stamp, Vector};
use crate::storage::archive::Archive;
use crate::storage::record::FilePiece;
use crate::storage::walk::Walk;
use crate::transport::view::View;

const BYTES_MIN: usize = 4 << 20;
/// The memory that an update takes beside its command.
const OVERHEAD_BYTES: usize = 256;
/// The passes may read so many times the size of the files, or of `FILES_BYTES_MIN`.
const PASSES_MAX: u64 = 256;
const FILES_BYTES_MIN: u64 = 256 << 20;

/// Returns the memory that the updates may take. The stamps may take as much.
pub fn room_for_recall(view: &View) -> usize {
    BYTES_MIN.max(view.bytes_max / 4)
}

#[derive(Clone, Copy, Debug, Default)]
enum Scope {
    #[default]
    All,
    Elements,
    Nothing,
}

#[derive(Clone, Default)]
enum RecalledStamps {
    #[default]
    Unasked,
    Reading(Stamps),
    Complete(Stamps),
    /// The files cannot give the stamps back.
    GivenUp,
}

#[derive(Clone)]
struct Recalled {
    /// The history has the reduced effects with later stamps than this one.
    after: Stamp,
    /// The history has only the updates of these fields or members. `None`: it has all.
    elements: Option<HashSet<Bytes>>,
    history: History,
    is_complete: bool,
}

impl Recalled {
    /// Returns the share of a pass that the key takes.
    fn count(&self) -> usize {
        self.elements.as_ref().map_or(1, HashSet::len)
    }

    fn serves(&self, stamp: Stamp, late: &Effect) -> bool {
        let has_elements = |elements: &HashSet<Bytes>| {
            late.elements().next().is_some() && late.elements().all(|element| elements.contains(element))
        };
        self.is_complete && self.after <= stamp && self.elements.as_ref().is_none_or(has_elements)
    }
}

/// The keys and elements whose updates the next pass reads.
#[derive(Default)]
pub struct Wanted {
    keys: BTreeMap<Bytes, Recalled>,
    count: usize,
}

#[derive(Clone, Default)]
pub struct Recall {
    /// The pass in progress, and the log's floor at its start. It reads either stamps or updates.
    pass: Option<(Walk, Vector)>,
    bytes_read: u64,
    stamps: RecalledStamps,
    keys: BTreeMap<Bytes, Recalled>,
    /// The memory of `keys`.
    bytes: usize,
    /// The limit for the keys or elements of one pass for updates. `None`: all updates have fitted so far.
    keys_max: Option<usize>,
    scope: Scope,
}

impl Recall {
    /// Returns the reduced effects on a key, if they include all that the merge of a late effect with this stamp needs.
    pub fn get(&self, stamp: Stamp, late: &Effect) -> Option<&History> {
        self.keys.get(&late.key).filter(|one| one.serves(stamp, late)).map(|one| &one.history)
    }

    /// Returns a table of reduced keys that is complete for these effects.
    pub fn stamps_for(&self, mut effects: impl Iterator<Item = Effect>) -> Option<&Reduced> {
        let RecalledStamps::Complete(stamps) = &self.stamps else { return None };
        effects.all(|effect| stamps.concerns(&effect)).then_some(&stamps.reduced)
    }

    pub fn covers(&self, need: Need) -> bool {
        match self.scope {
            Scope::All => Rule::Recall.holds(),
            Scope::Elements => need == Need::Elements,
            Scope::Nothing => false,
        }
    }

    pub fn covers_stamps(&self) -> bool {
        !matches!(self.stamps, RecalledStamps::GivenUp) && Rule::RecallStamps.holds()
    }

    /// Returns true if a merge has needed forgotten stamps. The entries that follow will probably need further passes.
    pub fn has_stamps(&self) -> bool {
        matches!(self.stamps, RecalledStamps::Reading(_) | RecalledStamps::Complete(_))
    }

    pub fn has_room(&self, wanted: &Wanted) -> bool {
        self.keys_max.is_none_or(|max| wanted.count < max)
    }

    /// Adds what the merge of a late effect with this stamp needs.
    pub fn want(&self, wanted: &mut Wanted, stamp: Stamp, late: &Effect) {
        let recalled = wanted.keys.entry(Bytes::copy_from_slice(&late.key)).or_insert_with(|| {
            let elements = matches!(self.scope, Scope::Elements).then(HashSet::new);
            wanted.count += usize::from(elements.is_none());
            Recalled { after: stamp, elements, history: History::default(), is_complete: false }
        });
        recalled.after = recalled.after.min(stamp);
        if let Some(elements) = &mut recalled.elements {
            for element in late.elements() {
                wanted.count += usize::from(elements.insert(Bytes::copy_from_slice(element)));
            }
        }
    }

    pub fn walk(&self) -> Option<&Walk> {
        self.pass.as_ref().map(|(walk, _)| walk)
    }

    /// Call this before `want`, so that one pass gets everything for the next entry. Otherwise two passes could displace
    /// each other's updates without end.
    pub fn make_room(&mut self, next: &Entry, view: &View) {
        // Earlier updates may spare a pass, but must leave room for this one.
        if self.bytes > room_for_recall(view) / 4 {
            self.forget_updates();
        }
        for effect in next.effects() {
            self.keys.remove(&effect.key);
        }
    }

    /// Begins a pass for updates.
    pub fn begin(&mut self, wanted: Wanted, walk: Walk, floor: &Vector) {
        tracing::debug!("reads the updates of {} keys back from the files", wanted.keys.len());
        for (key, recalled) in wanted.keys {
            self.bytes += key.len() + recalled.count() * OVERHEAD_BYTES;
            self.keys.insert(key, recalled);
        }
        self.pass = Some((walk, floor.clone()));
    }

    /// Begins a pass for the stamps of these keys, which replace the earlier ones.
    pub fn begin_stamps(&mut self, keys: KeyTable, walk: Walk, floor: &Vector) {
        tracing::debug!("reads the stamps of {} keys back from the files", keys.len());
        Branch::RecalledStamps.record_if(|| true);
        self.stamps = RecalledStamps::Reading(Stamps::new(keys, walk.position()));
        self.pass = Some((walk, floor.clone()));
    }

    /// Takes an effect that leaves the memory.
    pub fn add(&mut self, entry: &Entry, effect: &Effect, view: &View) {
        if let RecalledStamps::Reading(stamps) | RecalledStamps::Complete(stamps) = &mut self.stamps {
            stamps.add(entry, effect, room_for_recall(view));
        }
        self.add_update(entry, effect, view);
    }

    fn add_update(&mut self, entry: &Entry, effect: &Effect, view: &View) {
        let Some(recalled) = self.keys.get_mut(&effect.key) else { return };
        if !effect.has_key() || effect.overwrites() || effect.is_image() || entry.stamp() <= recalled.after {
            return;
        }
        if recalled.elements.as_ref().is_some_and(|wanted| !effect.elements().any(|one| wanted.contains(one))) {
            return;
        }
        // A slice would keep the whole entry in memory.
        let [key, command] = [&effect.key, &effect.command].map(|bytes| Bytes::copy_from_slice(bytes));
        self.bytes += command.len() + OVERHEAD_BYTES;
        recalled.history.add(entry, &Effect { key, command, ..*effect });
        if self.bytes > room_for_recall(view) {
            self.on_overflow();
        }
    }

    /// The updates take too much memory, so the next pass takes fewer keys.
    fn on_overflow(&mut self) {
        let asked: usize = self.keys.values().filter(|one| !one.is_complete).map(Recalled::count).sum();
        self.forget_updates();
        if asked == 0 {
            return;
        }
        if self.keys_max == Some(0) {
            return self.give_up();
        }
        self.pass = None;
        self.keys_max = Some(asked.min(self.keys_max.unwrap_or(asked)) / 2);
    }

    fn forget_updates(&mut self) {
        self.keys.clear();
        self.bytes = 0;
    }

    /// Ends the pass in progress, and recalls fewer keys from now on.
    pub fn give_up(&mut self) {
        self.pass = None;
        if let RecalledStamps::Reading(_) = self.stamps {
            tracing::debug!("the files cannot give the stamps back");
            self.stamps = RecalledStamps::GivenUp;
            return;
        }
        self.scope = if let Scope::All = self.scope { Scope::Elements } else { Scope::Nothing };
        tracing::debug!("the files cannot give all updates back, so the scope becomes {:?}", self.scope);
        self.forget_updates();
        self.keys_max = None;
        self.bytes_read = 0;
    }

    pub fn on_file_piece(&mut self, piece: FilePiece, bytes: &[u8], archive: &Archive, view: &View) {
        let Some((walk, floor)) = self.pass.as_mut().filter(|(walk, _)| walk.expects(piece, archive)) else { return };
        let Some(mut entries) = walk.read(piece, bytes) else { return self.give_up() };
        // Later entries are added when they leave the memory.
        entries.retain(|entry| entry.is_within(floor));
        let is_last = walk.position().includes(floor);
        self.bytes_read += bytes.len() as u64;
        for entry in &entries {
            for effect in entry.effects() {
                if let RecalledStamps::Reading(stamps) = &mut self.stamps {
                    stamps.add(entry, &effect, room_for_recall(view));
                } else if self.keys.get(&effect.key).is_some_and(|one| !one.is_complete) {
                    self.add_update(entry, &effect, view);
                }
            }
        }
        // An overflow has ended the pass.
        if self.pass.is_none() {
            return;
        }
        if is_last {
            self.complete_pass();
        } else if self.bytes_read > PASSES_MAX * archive.disk_bytes().max(FILES_BYTES_MIN) {
            self.give_up();
        }
    }

    fn complete_pass(&mut self) {
        self.pass = None;
        self.stamps = match std::mem::take(&mut self.stamps) {
            RecalledStamps::Reading(stamps) => RecalledStamps::Complete(stamps),
            other => other,
        };
        for recalled in self.keys.values_mut() {
            recalled.is_complete = true;
        }
        self.keys_max = self.keys_max.map(|max| max.saturating_add(max / 4 + 1));
    }
}
