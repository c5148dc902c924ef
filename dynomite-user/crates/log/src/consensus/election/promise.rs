//! **A vote leaves, and a replica counts toward a commit, only for what its disk has.** So a power failure takes nothing from a
//! voter that another replica relies on.
//!
//! Pre-votes and rounds promise nothing, and are answered at once. So a read waits for a disk only if its key has an
//! open decision.

use super::{Election, Role};
use crate::base::rules::Rule;
use crate::context::Context;
use crate::model::entry::Term;
use crate::model::position::Origin;
use crate::storage::store::Store;

/// The state that a voter must not forget.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Promise {
    origin: Origin,
    voted: Term,
    /// The log has the decisions of this term's leader up to this number. No message of that term replaces them.
    term: Term,
    number: u64,
}

impl Election {
    /// Returns the promise that the records so far allow.
    #[inline]
    pub fn promise(&self, store: &Store) -> Promise {
        let (term, number) = match self.role {
            Role::Leader(_) => (self.voted, self.position(store).1),
            _ => (self.accepted.0.term, self.accepted.0.number),
        };
        Promise { origin: self.origin, voted: self.voted, term, number }
    }

    /// Returns true if a vote or a commit waits for the disk.
    #[inline]
    pub fn awaits_sync(&self, store: &Store) -> bool {
        self.synced.is_some_and(|synced| synced != self.promise(store))
    }

    /// The disk has this promise. `None`: from now on nothing waits for the disk.
    pub fn on_synced(&mut self, synced: Option<Promise>) {
        self.synced = synced.filter(|_| Rule::Sync.holds());
        if let Role::Leader(own) = &mut self.role {
            own.recount();
        }
    }

    /// Does what has waited for the disk.
    #[inline]
    pub fn follow_disk(&mut self, store: &mut Store, cx: &mut Context) {
        if (self.owed_vote.is_some() || matches!(self.role, Role::Candidate(_))) && self.is_vote_synced() {
            self.send_synced_votes(store, cx);
        }
        if !self.proposed.is_empty() {
            self.commit_with_leader(store, cx);
        }
    }

    pub(super) fn is_vote_synced(&self) -> bool {
        self.synced.is_none_or(|synced| (synced.origin, synced.voted) == (self.origin, self.voted))
    }

    /// Returns the last decision that the disk has, among those of this term's leader up to this number.
    #[inline]
    pub(super) fn synced_part(&self, term: Term, number: u64) -> u64 {
        match self.synced {
            None => number,
            Some(synced) if (synced.origin, synced.term) == (self.origin, term) => synced.number.min(number),
            Some(_) => 0,
        }
    }
}
