//! Says which log a replica belongs to, and so whose data count.
//!
//! **A replica's keys are replaced only from a source whose history includes its own.** `history` compares them. Otherwise:
//!
//! | the histories differ, and | the replicas |
//! |---|---|
//! | one log can get all entries of the other one | exchange them, and the replica with a gap is rebuilt |
//! | a datastore has writes that no log has | follow `model::recovery` |
//! | neither side can get all writes of the other one | delete nothing. The smaller side follows the other log, and its datastores then have such writes (`rivals`) |
//!
//! A log's *parent* is the history that it stands for without having its entries: that of the log before a time of plain
//! replication, and those that an operator has given up.

mod rivals;
mod stream;

use crate::base::rules::invariant;
use crate::model::marker::{Lineage, Marker};
use crate::model::position::{NodeId, Origin, Vector};
use crate::storage::record::State;
pub use rivals::Rivals;
pub use stream::OwnStream;

/// Where the keys of the datastore come from.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Start {
    /// The datastore had keys before the log knew it. The rebuild of a founder keeps those that no other replica has.
    OwnKeys,
    /// The datastore may have such keys, and is in a rebuild that keeps them. That ends when it loses its source.
    PlainKeys,
    /// The log has begun at the marker of a replica that had stopped in order.
    SealedMarker,
    #[default]
    Log,
}

#[derive(Clone, Default)]
pub struct Identity {
    lineage: Lineage,
    start: Start,
    parent: Vector,
    /// The incarnations that were present when this datastore became the source of all.
    founders: Vec<Origin>,
    /// The replicas that were not heard when this one began a cluster, and never since. They may have data.
    strangers: Vec<NodeId>,
}

impl Identity {
    pub fn new(log: u64, parent: Vector) -> Identity {
        Identity { lineage: Lineage { log, copies: 0 }, start: Start::OwnKeys, parent, ..Identity::default() }
    }

    pub fn recover(state: &State, parent: Vector) -> Identity {
        let start = if state.has_own_keys { Start::OwnKeys } else { Start::Log };
        Identity { lineage: state.lineage, start, parent, founders: state.founders.clone(), ..Identity::default() }
    }

    pub fn lineage(&self) -> Lineage {
        self.lineage
    }

    pub fn parent(&self) -> &Vector {
        &self.parent
    }

    pub fn founders(&self) -> &[Origin] {
        &self.founders
    }

    pub fn has_own_keys(&self) -> bool {
        matches!(self.start, Start::OwnKeys | Start::PlainKeys)
    }

    pub fn began_at_sealed_marker(&self) -> bool {
        self.start == Start::SealedMarker
    }

    /// Returns true if a replica that this one has never heard may have older data.
    pub fn has_strangers(&self) -> bool {
        !self.strangers.is_empty()
    }

    /// Returns true if the log has never changed the datastore.
    pub fn is_unused(&self) -> bool {
        self.lineage.copies == 0
    }

    /// Returns true if this log has written the marker.
    pub fn has_written(&self, marker: &Marker) -> bool {
        marker.lineage.log == self.lineage.log
    }

    /// Returns true if a replay can bring the datastore from this marker up to date. It cannot repeat the copy of a key.
    pub fn can_replay_from(&self, marker: &Marker) -> bool {
        self.has_written(marker) && marker.lineage.copies >= self.lineage.copies
    }

    /// Returns true if a rebuild has written the marker after the last state that this log knows.
    pub fn has_forgotten_rebuild(&self, marker: &Marker) -> bool {
        !marker.is_whole && marker.lineage.copies > self.lineage.copies
    }

    /// A new log goes on from the marker of a replica that has stopped in order.
    pub fn continue_from(&mut self, sealed: &Marker) {
        invariant!(
            sealed.is_sealed && self.is_unused(),
            "only an unused log takes over a marker, and only a sealed one"
        );
        (self.lineage, self.start) = (sealed.lineage, Start::SealedMarker);
    }

    /// A new connection has found this marker. `may_be_own`: the datastore has keys, and no marker of another shard explains them.
    pub fn on_survey(&mut self, marker: Option<&Marker>, may_be_own: bool) {
        if let Some(marker) = marker.filter(|marker| self.has_written(marker)) {
            self.lineage.copies = self.lineage.copies.max(marker.lineage.copies);
        }
        if !may_be_own || marker.is_some_and(|marker| !self.has_written(marker)) {
            self.disown_keys();
        }
    }

    /// The datastore's keys are from the log, or an operator has given them up.
    pub fn disown_keys(&mut self) {
        if self.has_own_keys() {
            self.start = Start::Log;
        }
    }

    /// Says whether the next rebuild keeps the keys that its source lacks, because they may be from plain replication.
    pub fn keep_plain_keys(&mut self, keeps: bool) {
        self.start = match self.start {
            Start::Log if keeps => Start::PlainKeys,
            Start::PlainKeys if !keeps => Start::Log,
            start => start,
        };
    }

    /// The datastore has changed in a way that no replay repeats, so no earlier marker counts any more.
    pub fn invalidate_markers(&mut self) {
        self.lineage.copies += 1;
    }

    /// This datastore becomes the source of these replicas. `unheard` has those that were not asked.
    pub fn found(&mut self, founders: Vec<Origin>, unheard: Vec<NodeId>) {
        (self.founders, self.strangers) = (founders, unheard);
    }

    pub fn on_heard(&mut self, id: NodeId) {
        self.strangers.retain(|stranger| *stranger != id);
    }

    /// An operator has given up the writes of this history.
    pub fn supersede(&mut self, history: &Vector) {
        self.parent.join(history);
    }
}
