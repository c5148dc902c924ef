//! The state of a replica that all its parts read: its log, its role, and what its datastore has.
//! The files below answer questions about that state.

pub mod ancestors;
pub mod effects;
pub mod identity;
pub mod open_keys;
pub mod phase;
pub mod standing;
pub mod supply;
pub mod votes;
pub mod witnesses;

use std::sync::Arc;

use self::identity::{Identity, OwnStream};
use self::phase::Phase;
use crate::consensus::election::Election;
use crate::consensus::speculation::Speculation;
use crate::datastore::eviction::Eviction;
use crate::model::entry::Entry;
use crate::model::marker::Executed;
use crate::model::position::{Origin, Vector};
use crate::storage::log::Log;
use crate::storage::rewind::Rewind;
use crate::transport::view::View;

#[derive(Clone)]
pub struct ReplicaState {
    pub log: Log,
    /// `Some` while the datastore gets entries that only the files have.
    pub rewind: Option<Box<Rewind>>,
    pub election: Election,
    pub identity: Identity,
    pub stream: OwnStream,
    pub phase: Phase,
    /// The committed entries that the datastore has.
    pub applied: Vector,
    pub speculation: Speculation,
    pub eviction: Eviction,
}

impl ReplicaState {
    /// Returns the log from which the datastore gets its next entries.
    #[inline]
    pub fn source(&self) -> &Log {
        self.rewind.as_ref().map_or(&self.log, |rewind| &rewind.log)
    }

    /// Returns an entry of the log, or a proposed decision.
    pub fn entry(&self, origin: Origin, number: u64) -> Option<&Arc<Entry>> {
        self.election.entry(&self.log, origin, number).or_else(|| self.rewind.as_ref()?.log.get(origin, number))
    }

    /// Returns the vector together with the decisions that this replica has executed as the leader.
    pub fn reached(&self, applied: &Vector) -> Vector {
        let mut reached = applied.clone();
        self.speculation.executed().into_iter().for_each(|executed| reached.raise(executed.stream, executed.number));
        reached
    }

    /// Counts the next entries as applied while they need no command, as the leader's own decisions do.
    pub fn pass_executed_entries(&mut self) {
        while self.phase.is_whole()
            && self.applied != *self.log.logged()
            && let Some(entry) = self.source().next(&self.applied)
            && !self.lacks_effects_of(entry)
        {
            self.applied.set(entry.origin, entry.number);
        }
    }

    /// Returns the first entry with effects that the datastore lacks.
    pub fn next_write(&self) -> Option<&Arc<Entry>> {
        self.log.beyond(&self.applied).find(|entry| self.lacks_effects_of(entry))
    }

    /// Returns false for an entry that counts as applied without a command.
    pub fn lacks_effects_of(&self, entry: &Entry) -> bool {
        !entry.effects.is_empty() && !self.speculation.includes(entry)
    }

    /// Returns the entries of this replica's own stream that the log has.
    pub fn own_entries(&self) -> Vector {
        Vector::of(self.stream.origin(), self.log.logged().get(self.stream.origin()))
    }

    /// Returns the last decision that the datastore has, if it is not committed.
    pub fn open_decision(&self) -> Option<Executed> {
        self.speculation.executed.filter(|executed| executed.number > self.log.logged().get(executed.stream))
    }

    /// Returns true if this replica and the complete ones that it reaches have applied the same entries.
    pub fn has_entries_of_all(&self, view: &View) -> bool {
        !self.phase.is_whole() || view.sources().all(|(_, report)| report.applied == self.applied)
    }

    /// Returns the writes that a complete datastore takes into plain replication, and from there into the next log.
    pub fn history(&self) -> Option<Vector> {
        let mut history = self.applied.clone();
        history.join(self.identity.parent());
        self.phase.is_whole().then_some(history)
    }
}
