//! Reads the entries after a position from the log's files. The writer's caller reads those files, a piece at a time.

use std::sync::Arc;

use crate::model::entry::Entry;
use crate::model::position::{NodeId, Vector};
use crate::storage::archive::Archive;
use crate::storage::record::{FilePiece, Reader};

#[derive(Clone)]
pub struct Walk {
    /// The entries that were read or left out.
    position: Vector,
    /// One of `Archive::numbers`.
    file: u64,
    reader: Reader,
}

impl Walk {
    /// Returns `None` if the files begin after this position.
    pub fn after(position: &Vector, archive: &Archive) -> Option<Walk> {
        Some(Walk::in_file(position, archive.file_behind(position)?))
    }

    /// The entries after this position must begin in the file with this number.
    pub fn in_file(position: &Vector, file: u64) -> Walk {
        Walk { position: position.clone(), file, reader: Reader::default() }
    }

    /// Goes on where an earlier walk has stopped, if that spares a part of the way.
    pub fn resume(&mut self, earlier: Walk) {
        if self.position.includes(&earlier.position) && earlier.file >= self.file {
            self.file = earlier.file;
            self.reader = earlier.reader;
        }
    }

    pub fn position(&self) -> &Vector {
        &self.position
    }

    /// Returns `None` if the file was deleted meanwhile. No further file may begin before the piece is read.
    pub fn next_piece(&self, archive: &Archive, bytes_max: usize, asker: NodeId) -> Option<FilePiece> {
        let numbers = archive.numbers();
        let age = numbers.contains(&self.file).then(|| numbers.end - 1 - self.file)?;
        Some(FilePiece { age, offset: self.reader.offset(), bytes_max, asker })
    }

    /// Returns false for a piece that another walk has asked for, or that this one has read already.
    pub fn expects(&self, piece: FilePiece, archive: &Archive) -> bool {
        self.next_piece(archive, piece.bytes_max, piece.asker) == Some(piece)
    }

    /// Returns the entries that these bytes complete. `None`: the files lack an entry, or have ended.
    pub fn read(&mut self, piece: FilePiece, bytes: &[u8]) -> Option<Vec<Arc<Entry>>> {
        self.read_if(piece, bytes, |entry, position| {
            entry.number == position.get(entry.origin) + 1 && position.includes(&entry.seen)
        })
    }

    /// The same for a walk that passes from the files of an ancestor to those of the next log, and so meets a gap.
    pub fn skim(&mut self, piece: FilePiece, bytes: &[u8]) -> Option<Vec<Arc<Entry>>> {
        self.read_if(piece, bytes, |_, _| true)
    }

    fn read_if(
        &mut self,
        piece: FilePiece,
        bytes: &[u8],
        is_next: fn(&Entry, &Vector) -> bool,
    ) -> Option<Vec<Arc<Entry>>> {
        if bytes.is_empty() {
            self.file += 1;
            self.reader = Reader::default();
            return (piece.age > 0).then(Vec::new);
        }
        let mut entries = self.reader.read(bytes);
        entries.retain(|entry| !entry.is_within(&self.position));
        for entry in &entries {
            if !is_next(entry, &self.position) {
                return None;
            }
            self.position.raise(entry.origin, entry.number);
        }
        Some(entries)
    }
}
