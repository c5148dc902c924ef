//! Lets the log skip the entries whose keys `repair::bridge` has listed.

use super::Replica;
use crate::context::Context;
use crate::model::marker::Marker;
use crate::repair::bridge::{Bridge, List};
use crate::storage::record::Skip;

impl Replica {
    /// Skips the entries of a complete list. Call this between two batches. Returns true if it has done so.
    pub fn skip_if_listed(&mut self, cx: &mut Context) -> bool {
        let Some(List { floor: Some(floor), mut flushes, mut awaited, source, .. }) =
            self.repair.bridge.take_due_list(&self.state, cx)
        else {
            return false;
        };
        let mut had = floor.clone();
        had.meet(self.state.log.logged());
        tracing::info!(
            "the log skips entries that only exist as keys, and {} keys are copied",
            self.repair.queue.stale().len()
        );
        // A later flush still comes as an entry.
        flushes.retain(|flush| !flush.is_within(self.state.log.logged()));
        flushes.iter().for_each(|flush| self.state.log.reduced.add_flush(flush.clone()));
        awaited.meet(&floor);
        self.state.election.note_skipped(&awaited);
        self.reduce_to(&had, cx);
        self.pass_entries(&floor, cx);
        self.take_void(cx);
        self.state.log.reduced.forget_files(&floor);
        self.forget_checkpoint();
        self.state.applied.join(&floor);
        let from = self.markers.last().map_or_default(Marker::reached);
        self.repair.bridge.last_skip = Skip { from, to: self.state.log.floor().clone(), flushes };
        cx.watches.touch_all();
        // The start of a file is written as a whole, so the skip and its keys are saved together.
        self.files.begin_soon();
        self.fetch(source, cx);
        true
    }

    /// The datastore gets all keys, or is the best one although it lacks some.
    pub fn forget_stale_keys(&mut self) {
        self.repair.bridge = Bridge::default();
        if self.repair.queue.forget_stale() {
            self.files.begin_soon();
        }
    }
}
