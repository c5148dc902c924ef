//! Serves the entries that another replica lacks: from the memory, from the files, or as reduced keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::context::Context;
use crate::model::entry::Entry;
use crate::model::position::{NodeId, Vector};
use crate::model::trouble::Trouble;
use crate::repair::queue::Queue;
use crate::state::ReplicaState;
use crate::storage::log::Log;
use crate::storage::record::FilePiece;
use crate::storage::walk::Walk;
use crate::transport::message::{Message, Page};
use crate::transport::portion::Portion;

/// The way of one replica through the files.
#[derive(Clone)]
struct Transfer {
    asker: NodeId,
    walk: Walk,
    /// The room that the answer has left.
    bytes_max: usize,
    /// Its `Fetch` has no answer yet.
    is_waiting: bool,
    /// The entries that were read for that answer.
    entries: Vec<Arc<Entry>>,
}

#[derive(Clone, Default)]
pub struct Backlog {
    transfers: Vec<Transfer>,
    /// The size of the answers to each replica that catches up.
    portions: BTreeMap<NodeId, Portion>,
}

impl Backlog {
    pub fn portion(&mut self, asker: NodeId) -> &mut Portion {
        self.portions.entry(asker).or_default()
    }

    pub fn on_want_page(
        &mut self,
        state: &ReplicaState,
        queue: &Queue,
        to: NodeId,
        (id, bucket): (u64, u16),
        logged: &Vector,
        cx: &mut Context,
    ) {
        if state.log.reduced.extent().is_none_or(|extent| !logged.includes(&extent.keys_from)) {
            return;
        }
        let bytes = self.portion(to).on_question(cx.now);
        let (keys, next) = state.log.reduced.page(bucket, logged, bytes);
        if next.is_some() {
            self.portion(to).on_sent(bytes, cx.now);
        }
        let is_wanted = |key: &[u8]| queue.trouble(key) > Some(Trouble::Differs) || !state.phase.is_whole();
        let keys = keys.into_iter().map(|(key, written)| (is_wanted(&key), key, written)).collect();
        let flushes = state.log.reduced.flushes().filter(|flush| !flush.is_within(logged)).cloned().collect();
        let (floor, applied, stream) = (state.log.floor().clone(), state.applied.clone(), state.election.base().stream);
        cx.send(to, Message::Page(Box::new(Page { id, keys, flushes, next, floor, applied, stream })));
    }

    pub fn on_fetch(&mut self, log: &Log, from: NodeId, logged: &Vector, cx: &mut Context) {
        let bytes_max = self.portion(from).on_question(cx.now);
        if self.fetch_from_files(log, from, logged, bytes_max) {
            return;
        }
        let (mut entries, mut bytes) = (Vec::new(), 0);
        let mut missing = log.beyond(logged).filter(|_| logged.includes(log.floor())).peekable();
        while let Some(entry) = missing.next_if(|_| bytes < bytes_max) {
            bytes += entry.bytes();
            entries.push(entry.clone());
        }
        let has_more = missing.peek().is_some();
        if has_more {
            self.portion(from).on_sent(bytes, cx.now);
        }
        cx.send(from, Message::Entries { entries, more: Some(has_more) });
    }

    /// Returns false if the files do not have the entries behind `logged`.
    fn fetch_from_files(&mut self, log: &Log, asker: NodeId, logged: &Vector, bytes_max: usize) -> bool {
        let earlier = self.transfers.extract_if(.., |transfer| transfer.asker == asker).next();
        if logged.includes(log.floor()) || !log.has_files_after(logged) {
            return false;
        }
        let Some(mut walk) = Walk::after(logged, &log.archive) else { return false };
        if let Some(earlier) = earlier {
            walk.resume(earlier.walk);
        }
        self.transfers.push(Transfer { asker, walk, bytes_max, is_waiting: true, entries: Vec::new() });
        true
    }

    /// Call this when no further file begins in the step.
    pub fn ask_for_pieces(&mut self, log: &Log, cx: &mut Context) {
        for transfer in std::mem::take(&mut self.transfers) {
            match transfer.walk.next_piece(&log.archive, transfer.bytes_max, transfer.asker) {
                Some(piece) if log.reduced.is_active() => {
                    cx.out.pieces.extend(transfer.is_waiting.then_some(piece));
                    self.transfers.push(transfer);
                }
                _ => transfer.end(cx),
            }
        }
    }

    pub fn on_file_piece(&mut self, log: &mut Log, piece: FilePiece, bytes: &[u8], cx: &mut Context) {
        let is_meant =
            |one: &&mut Transfer| one.asker == piece.asker && one.is_waiting && one.walk.expects(piece, &log.archive);
        let Some(transfer) = self.transfers.iter_mut().find(is_meant) else { return };
        let Some(entries) = transfer.walk.read(piece, bytes) else {
            let asker = cx.ring.name(piece.asker);
            tracing::warn!("the files of the log lack entries that {asker} needs, so it gets keys instead");
            log.reduced.forget_files(log.store.floor());
            for transfer in self.transfers.drain(..) {
                transfer.end(cx);
            }
            return;
        };
        transfer.entries.extend(entries);
        if transfer.entries.is_empty() {
            return;
        }
        // A piece ends with its file, and a round trip for each short file would slow the catch-up down.
        transfer.bytes_max = transfer.bytes_max.saturating_sub(bytes.len());
        let read: usize = transfer.entries.iter().map(|entry| entry.bytes()).sum();
        // The asker's memory is about as large as this one's.
        let is_full = transfer.bytes_max == 0 || read >= cx.bytes_max / 2;
        if is_full || transfer.walk.position().includes(log.floor()) {
            transfer.is_waiting = false;
            let entries = std::mem::take(&mut transfer.entries);
            self.portion(piece.asker).on_sent(read, cx.now);
            cx.send(piece.asker, Message::Entries { entries, more: Some(true) });
        }
    }
}

impl Transfer {
    /// A replica that waits is told so, and then looks for another way.
    fn end(self, cx: &mut Context) {
        if self.is_waiting {
            cx.send(self.asker, Message::Entries { entries: Vec::new(), more: Some(false) });
        }
    }
}
