//! A second, short log that moves through the files, for a datastore that lacks more entries than the memory holds.
//!
//! The entries before the datastore's position are needed to merge concurrent ones. They take up to half of the memory's limit,
//! and the keys of still older entries a quarter.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::model::entry::Entry;
use crate::model::position::Vector;
use crate::storage::archive::Archive;
use crate::storage::log::Log;
use crate::storage::recall::Recall;
use crate::storage::walk::Walk;
use crate::transport::view::View;

/// The entries that are read ahead fill the largest batch.
const AHEAD_BYTES: usize = 4 << 20;

#[derive(Clone)]
pub struct Rewind {
    pub log: Log,
    pub walk: Walk,
    /// `Some`: the files are those of an ancestor, which has ended at this position.
    pub end: Option<Vector>,
    /// The position after each piece that is in memory, and the size of its entries.
    pieces: VecDeque<(Vector, usize)>,
}

impl Rewind {
    /// Returns `None` if the files begin after this position.
    pub fn to(applied: &Vector, archive: &Archive) -> Option<Rewind> {
        let (files, first_number) = archive.files_around(applied);
        // The first entries may be concurrent with the last ones of the file before.
        let start = &files[files.iter().rposition(|file| applied.includes(&file.logged))?.saturating_sub(1)].logged;
        let mut log = Log::default();
        log.store.skip_to(start);
        let file = first_number + files.iter().rposition(|file| start.includes(&file.logged))? as u64;
        let end = archive.ancestors.containing(applied).map(|(ancestor, _)| ancestor.end.applied.clone());
        Some(Rewind { log, walk: Walk::in_file(start, file), end, pieces: VecDeque::new() })
    }

    /// Returns true if the datastore must wait for a further piece. `floor` is that of the real log.
    pub fn needs_piece(&self, applied: &Vector, floor: &Vector, view: &View) -> bool {
        let ahead: usize = self.pieces.iter().filter(|(end, _)| !applied.includes(end)).map(|(_, bytes)| bytes).sum();
        !self.log.logged().includes(self.end.as_ref().unwrap_or(floor))
            && ahead <= (view.bytes_max / 4).min(AHEAD_BYTES)
    }

    /// Takes the entries that the walk has just read. `recall` gets the effects that leave the memory for them.
    pub fn add(&mut self, entries: Vec<Arc<Entry>>, applied: &Vector, recall: &mut Recall, view: &View) {
        let before = self.log.bytes();
        for entry in entries {
            self.log.store.append(entry, view.now);
        }
        self.pieces.push_back((self.log.logged().clone(), self.log.bytes() - before));
        while self.log.bytes() > view.bytes_max / 2
            && self.pieces.front().is_some_and(|(end, _)| applied.includes(end))
            && let Some((end, _)) = self.pieces.pop_front()
        {
            self.log.reduce_to(&end, view, |entry, effect, _| recall.add(entry, effect, view));
        }
        if self.log.reduced.bytes() > view.bytes_max / 4 {
            self.log.reduced.forget_keys(self.log.store.floor());
        }
    }
}
