//! Reads the entries of a file from its bytes in pieces, without keeping its state.

use std::collections::VecDeque;
use std::sync::Arc;

use super::{Frame, Record, split_header};
use crate::model::entry::Entry;
use crate::model::position::NodeId;

/// Asks the writer's caller for the next bytes of a file. It passes them to `Writer::on_file_piece`, and none if the file
/// has no more or cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FilePiece {
    /// The number of later files of the shard.
    pub age: u64,
    pub offset: u64,
    pub bytes_max: usize,
    pub(crate) asker: NodeId,
}

#[derive(Clone, Default)]
pub(crate) struct Reader {
    /// The number of bytes that it has got, and those of them that are no whole frame yet.
    offset: u64,
    rest: Vec<u8>,
    proposed: VecDeque<Arc<Entry>>,
}

impl Reader {
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Takes the next bytes, and returns the committed entries that they complete.
    pub fn read(&mut self, bytes: &[u8]) -> Vec<Arc<Entry>> {
        self.rest.extend_from_slice(bytes);
        self.offset += bytes.len() as u64;
        let (mut entries, mut rest) = (Vec::new(), &self.rest[..]);
        // A piece takes the room that an answer has left, so it may end within the header, which then stays in `rest`.
        if rest.len() as u64 == self.offset {
            let Ok(Some((_, frames))) = split_header(rest) else { return entries };
            rest = frames;
        }
        while let Some((records, after)) = Frame::decode(rest) {
            for record in records {
                match record {
                    Record::Entry(entry) => entries.push(entry),
                    Record::Proposed(entry) => self.proposed.push_back(entry),
                    Record::Committed => entries.extend(self.proposed.pop_front()),
                    Record::Truncated(len) => self.proposed.truncate(len as usize),
                    _ => {}
                }
            }
            rest = after;
        }
        self.rest.drain(..self.rest.len() - rest.len());
        entries
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::position::{Origin, Vector};
    use crate::model::version::Version;
    use crate::storage::record::header;

    #[test]
    fn the_size_of_the_pieces_does_not_change_the_entries() {
        let mut file = header(Version::NEWEST);
        for number in 1..=3 {
            let (seen, effects) = (Vector::default(), "e".into());
            let entry = Entry { origin: Origin(7), number, micros: 9, shard: 1, seen, decision: None, effects };
            Record::Entry(entry.into()).encode(&mut file);
        }
        for size in 1..=file.len() {
            let mut reader = Reader::default();
            let entries = file.chunks(size).flat_map(|piece| reader.read(piece));
            assert_eq!(entries.map(|entry| entry.number).collect::<Vec<_>>(), [1, 2, 3], "pieces of {size} bytes");
        }
    }
}
