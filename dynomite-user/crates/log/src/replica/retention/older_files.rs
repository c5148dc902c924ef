//! Gets dropped entries back from the files. If a datastore that has restarted lacks no more than the memory holds, the log
//! takes them all back. Otherwise the datastore gets them from a `Rewind`.

use crate::base::rules::Rule;
use crate::context::Context;
use crate::model::history;
use crate::model::marker::Marker;
use crate::model::position::Vector;
use crate::repair::resync::ResyncCause;
use crate::replica::Replica;
use crate::replica::lifecycle::reload::Reload;
use crate::state::ReplicaState;
use crate::storage::recall::Recall;
use crate::storage::record::{FilePiece, Recovered};
use crate::storage::rewind::Rewind;
use crate::transport::view::View;

/// One step reads at most so much, so that it holds up the writer only briefly.
const PIECE_BYTES_MAX: usize = 512 << 10;

impl Replica {
    /// Call this when the log's floor may have passed the position of a complete datastore.
    pub fn rewind_if_behind(&mut self, cx: &mut Context) {
        let ReplicaState { log, rewind, applied, phase, .. } = &mut self.state;
        if !phase.is_whole() || applied.includes(log.floor()) {
            return;
        }
        self.streams.add_known(log.floor());
        log.reduction.on_replay(log.store.floor());
        if rewind.is_some() {
            return;
        }
        tracing::info!("the datastore lacks more entries than the memory holds, so it gets them from the files");
        *rewind = Rewind::to(applied, &log.archive).map(Box::new);
        self.window.clear();
        self.recall = Recall::default();
        if rewind.is_none() {
            self.require_full_resync(ResyncCause::Overflow, cx);
        } else if !self.replay.has_searched(log.floor()) {
            self.search_files();
        }
    }

    /// The datastore gets its next entries from the real log, whose floor the recall has not followed. The window stays valid
    /// while the datastore goes on with the same streams, so only a caller that leaves those streams clears it.
    pub fn end_rewind(&mut self) {
        if self.state.rewind.take().is_some() {
            self.recall = Recall::default();
        }
    }

    /// Call this when no further file begins in the step.
    pub fn ask_for_own_piece(&mut self, cx: &mut Context) {
        let ReplicaState { log, rewind, applied, .. } = &self.state;
        let is_due = |rewind: &&Rewind| self.session.is_established() && rewind.needs_piece(applied, log.floor(), cx);
        let rewinding = rewind.as_deref().filter(is_due).map(|rewind| &rewind.walk).filter(|_| !self.is_searching());
        let rewinding = self.search_walk().or(rewinding);
        let Some(walk) = self.recall.walk().or(rewinding) else { return };
        match walk.next_piece(&log.archive, (cx.bytes_max / 16).clamp(4096, PIECE_BYTES_MAX), cx.id) {
            Some(piece) => cx.out.pieces.push(piece),
            None if self.recall.walk().is_some() => self.recall.give_up(),
            None if self.search_walk().is_some() => self.end_search_walk(),
            // The deleted file may have had only entries that the datastore has.
            None => {
                self.end_rewind();
                self.rewind_if_behind(cx);
            }
        }
    }

    pub fn on_file_piece(&mut self, piece: FilePiece, bytes: &[u8], cx: &mut Context) {
        if piece.asker != cx.id {
            return self.backlog.on_file_piece(&mut self.state.log, piece, bytes, cx);
        }
        if self.recall.walk().is_some() {
            return self.recall.on_file_piece(piece, bytes, &self.state.log.archive, cx);
        }
        if self.is_searching() {
            return self.on_searched_piece(piece, bytes, cx);
        }
        let ReplicaState { log, rewind, applied, .. } = &mut self.state;
        let Some(rewind) = rewind.as_mut().filter(|rewind| rewind.walk.expects(piece, &log.archive)) else { return };
        let Some(entries) = rewind.walk.read(piece, bytes) else {
            return self.require_full_resync(ResyncCause::Overflow, cx);
        };
        rewind.add(entries.clone(), applied, &mut self.recall, cx);
        if self.reload != Reload::Done {
            self.check_last_batch(&entries, cx);
        }
    }

    /// Returns a number of last files, once, if they have entries that the datastore with this marker lacks and the memory has dropped.
    pub fn asks_for_older_files(&mut self, marker: Option<&[u8]>, view: &View) -> Option<usize> {
        let ancestors = &self.state.log.archive.ancestors;
        let mut applied = match marker.and_then(Marker::decode) {
            Some(mut marker) if marker.is_whole && self.state.identity.has_written(&marker) => {
                self.repair.bridge.correct(&mut marker);
                marker.applied
            }
            Some(marker) if marker.is_whole && ancestors.have_written(&marker) => marker.applied,
            None if self.checkpoints.has_one() => return None,
            // The datastore may have restarted before its first save or checkpoint.
            None if self.state.log.archive.may_restart_from_save() || view.expects_checkpoints => Vector::default(),
            _ => return None,
        };
        // The replay of an ancestor must see which deadlines this log extends.
        if let Some(last) = ancestors.all().last() {
            applied.join(&last.next.applied);
        }
        let first =
            self.state.log.archive.files().iter().rposition(|file| history::includes(&applied, &file.logged))?;
        let files = &self.state.log.archive.files()[first..];
        // The log takes the entries into its memory, so they must fit.
        let dropped = files.windows(2).filter(|pair| self.state.log.floor().includes(&pair[1].logged));
        let fits =
            dropped.fold(0_u64, |sum, pair| sum.saturating_add(pair[0].bytes)) <= view.settings.limits.memory as u64;
        let is_useful = fits
            && !applied.includes(self.state.log.floor())
            && !self.state.phase.is_deleting()
            && Rule::Archive.holds();
        let count = files.len();
        (is_useful && !std::mem::replace(&mut self.state.log.archive.has_asked, true)).then_some(count)
    }

    /// Takes the entries of all files back, as far as they have no gap.
    pub fn on_older_files(&mut self, files: &Recovered, cx: &mut Context) {
        let floor = self.state.log.floor().clone();
        let mut starts = self.state.log.archive.files().iter().take_while(|_| self.session.is_down());
        if starts.any(|file| self.state.log.store.take_back(&file.logged, &files.entries, cx.now)) {
            tracing::info!("the datastore has lost writes, which the log takes from its older files");
            self.stabilities.clear();
            self.state.log.reduction.on_replay(&floor);
            // No entry is dropped again before the marker is read.
            self.markers.on_located(self.state.log.floor());
        }
    }
}
