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
        let header = (self.offset == 0).then(|| split_header(bytes).ok().flatten()).flatten();
        self.rest.extend_from_slice(header.map_or(bytes, |(_, rest)| rest));
        self.offset += bytes.len() as u64;
        let (mut entries, mut rest) = (Vec::new(), &self.rest[..]);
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
