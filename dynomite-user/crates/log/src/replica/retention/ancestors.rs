//! Brings a datastore that has restarted from a save before a merge of shards to the start of the merged log.
//!
//! The writer first divides the shard into the parts of that time. Each part takes the marker of its ancestor for one of its own
//! log, and a rewind applies the ancestor's files. At their end the position jumps to the start of the next log.

use crate::context::Context;
use crate::model::marker::Marker;
use crate::model::position::NodeId;
use crate::replica::Replica;
use crate::replica::lifecycle::reload::Reload;
use crate::storage::ancestors::{Ancestor, Seal};
use crate::transport::view::View;

impl Replica {
    /// Returns the ancestors that this log leaves to the one that begins at `next`. The last of them is this log.
    pub fn to_ancestors(&self, next: &Seal, view: &View) -> Vec<Ancestor> {
        let Some(end) = self.marker_for_merge().filter(|_| !view.settings.has_memcached()) else { return Vec::new() };
        let archive = &self.state.log.archive;
        let mut files = archive.files().to_vec();
        if let Some(current) = files.last_mut() {
            current.disk_bytes = self.files.disk_bytes() as u64;
        }
        let mut all = archive.ancestors.all().to_vec();
        all.push(Ancestor { ranges: view.tokens.ranges().to_vec(), files, end: Seal::of(end), next: next.clone() });
        all
    }

    /// Returns the datastore's marker. One from which the ancestors lead to this log becomes a marker of this log. That of a
    /// checkpoint becomes a current one, because later copies of keys have only mended what a replay does rightly.
    pub fn translate_marker(&mut self, is_empty: bool, cx: &mut Context) -> Option<Marker> {
        let found = self.markers.last().cloned();
        let Some(mut marker) = self.state.related_marker(found.clone(), is_empty) else { return found };
        // The new log has not seen a sealed marker yet, or has lost that record. So it goes on as after an aborted merge.
        if let Some(end) = self.state.log.archive.ancestors.last_marker(&cx.tokens)
            && self.state.may_continue_from(&end)
        {
            self.continue_from(&end, cx);
        }
        let (lineage, is_reloaded) = (self.state.identity.lineage(), self.reload == Reload::Done);
        let ancestors = &mut self.state.log.archive.ancestors;
        ancestors.select(&cx.tokens, lineage, is_reloaded);
        if is_reloaded && self.state.identity.has_written(&marker) {
            marker.lineage = lineage;
        }
        let ancestors = &self.state.log.archive.ancestors;
        if ancestors.can_replay_from(&marker, is_reloaded) {
            marker.lineage = lineage;
            // No process may continue a stream from before the merge.
            if let Some(author) = &mut marker.author {
                author.node = NodeId::default();
            }
        } else if found.is_none() || !self.state.identity.can_replay_from(&marker) {
            return found;
        }
        ancestors.pass_ends(&mut marker.applied);
        Some(marker)
    }

    /// Goes on with the next log if the datastore has all entries of an ancestor. No batch may be in progress.
    pub fn leave_ancestor_if_done(&mut self, cx: &mut Context) {
        let end = self.state.rewind.as_ref().and_then(|rewind| rewind.end.as_ref());
        if end.is_some_and(|end| self.state.applied.includes(end)) {
            self.state.log.archive.ancestors.pass_ends(&mut self.state.applied);
            self.end_rewind();
            self.window.clear();
            self.rewind_if_behind(cx);
        }
    }
}
