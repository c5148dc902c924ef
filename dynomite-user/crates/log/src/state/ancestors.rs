//! Relates the marker of a datastore to the logs from before a merge of shards.

use dynomite_ring::TokenSet;

use super::ReplicaState;
use crate::model::marker::Marker;
use crate::transport::view::View;

impl ReplicaState {
    /// Returns the found marker if it belongs to this log or an ancestor. An empty datastore may be from before its first save.
    pub fn related_marker(&self, found: Option<Marker>, is_empty: bool) -> Option<Marker> {
        let archive = &self.log.archive;
        let is_related = |marker: &Marker| {
            marker.is_whole && (self.identity.has_written(marker) || archive.ancestors.have_written(marker))
        };
        match found {
            None if is_empty && archive.may_restart_from_save() => archive.ancestors.first_marker(),
            found => found.filter(is_related),
        }
    }

    /// Returns the tokens by which the shard must be divided before a datastore with this marker can get the ancestors' entries.
    pub fn ancestor_to_divide_by(&self, marker: Option<&[u8]>, has_markers: bool, view: &View) -> Option<TokenSet> {
        let marker = self.related_marker(marker.and_then(Marker::decode), !has_markers)?;
        self.log.archive.ancestors.cutting(&view.tokens, &marker.applied)
    }
}
