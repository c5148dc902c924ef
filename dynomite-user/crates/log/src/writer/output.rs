//! The output of a writer.

use std::sync::Arc;

use bytes::Bytes;

use crate::base::chain::Chain;
use crate::context::observation::Observation;
use crate::model::call::{Caller, Outcome};
use crate::model::checkpoint::{Manifest, Order};
use crate::model::position::NodeId;
use crate::storage::record::{FilePiece, Segment};
use crate::transport::message::Envelope;

/// The work that a writer leaves to its caller. **The files must be written before anything else is sent.**
#[derive(Debug, Default)]
pub struct Output {
    /// Each change with the id of its shard, in order.
    pub files: Vec<(u64, FileChange)>,
    /// Read so many last files of these shards, also those that a start leaves out, and call `Writer::on_older_files` for each.
    pub older_files: Vec<(u64, usize)>,
    pub pieces: Vec<(u64, FilePiece)>,
    pub checkpoint: Vec<Order>,
    /// Close the connection to the datastore, and call `Writer::on_datastore_lost`.
    pub closes_datastore: bool,
    pub to_datastore: Chain,
    /// Send `memcached::LIST_KEYS` on a new connection to the datastore, which replaces the last such one. See `Writer::on_listing`.
    pub lists_keys: bool,
    /// Each with the node to whose link it is written.
    pub messages: Vec<(NodeId, Envelope)>,
    pub answers: Vec<(Caller, Outcome)>,
    /// Keys, without their databases, that clients must not cache although the datastore reports no change of them.
    pub invalidated: Vec<Bytes>,
    pub observations: Vec<Observation>,
}

/// Each shard has files of its own.
#[derive(Debug)]
pub enum FileChange {
    /// Bytes for the end of the current file.
    Append(Chain),
    /// After a power failure the new file must be missing, unless the disk has its start and all earlier files.
    Begin(Segment),
    /// Sync the shard's files without waiting for that, and then pass this ticket to `Writer::on_synced`.
    SyncAside(u64),
    /// The files of all shards must be on the disk before the next change.
    Sync,
    DeleteAll,
    /// Sync the files of all shards, replace the manifest, and delete the previous one's RDB file unless that stays. The disk must
    /// have the new manifest before a later change deletes a file.
    Checkpoint(Option<Arc<Manifest>>),
}

impl Output {
    /// Returns true if the output needs the files, and so the disk.
    #[inline]
    pub fn uses_files(&self) -> bool {
        !(self.files.is_empty() && self.older_files.is_empty() && self.pieces.is_empty() && self.checkpoint.is_empty())
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        let uses_datastore = self.closes_datastore || self.lists_keys || !self.to_datastore.is_empty();
        let items = self.messages.len() + self.answers.len() + self.invalidated.len() + self.observations.len();
        !self.uses_files() && !uses_datastore && items == 0
    }

    pub(super) fn append(&mut self, mut newer: Output) {
        self.files.append(&mut newer.files);
        self.older_files.append(&mut newer.older_files);
        self.pieces.append(&mut newer.pieces);
        self.checkpoint.append(&mut newer.checkpoint);
        self.closes_datastore |= newer.closes_datastore;
        self.to_datastore.append(&mut newer.to_datastore);
        self.lists_keys |= newer.lists_keys;
        self.messages.append(&mut newer.messages);
        self.answers.append(&mut newer.answers);
        self.invalidated.append(&mut newer.invalidated);
        self.observations.append(&mut newer.observations);
    }
}

/// Appends the items of one list to another. It exchanges their buffers if that spares the copy.
#[inline]
pub(super) fn move_all<T>(from: &mut Vec<T>, to: &mut Vec<T>) {
    if from.is_empty() {
        return;
    }
    if to.is_empty() { std::mem::swap(from, to) } else { to.append(from) }
}
