//! The stream to which a replica appends its own entries. **No number of a stream is used twice.**
//!
//! The files and the datastore of a host may have been restored from a snapshot, and nothing in them shows that. So a process
//! continues the stream of an earlier one only if all other replicas confirm that they have no later entry of it. Otherwise
//! it begins a new stream, which makes every vector a little longer.

use crate::base::rules::Rule;
use crate::model::position::{Origin, Vector};
use crate::transport::message::Content;
use crate::transport::view::View;

#[derive(Clone, Copy, Default)]
pub struct OwnStream {
    origin: Origin,
    /// `Some`: an earlier process has appended so many entries to the stream, as far as this one knows.
    inherited: Option<u64>,
}

impl OwnStream {
    /// The replica is a new incarnation.
    pub fn renew(&mut self, origin: Origin) {
        (self.origin, self.inherited) = (origin, None);
    }

    pub fn inherit(&mut self, origin: Origin, last: u64) {
        (self.origin, self.inherited) = (origin, Some(last));
    }

    pub fn origin(self) -> Origin {
        self.origin
    }

    pub fn is_inherited(self) -> bool {
        self.inherited.is_some()
    }

    /// The datastore shows that an earlier process has made an entry with this number.
    pub fn on_recovered(&mut self, number: u64) {
        self.inherited = self.inherited.map(|last| last.max(number));
    }

    /// Returns true if this vector shows that the replica has forgotten entries of its own.
    pub fn is_behind(self, logged: &Vector) -> bool {
        self.inherited.is_some_and(|last| logged.get(self.origin) > last) && Rule::FreshStream.holds()
    }

    /// Returns the stream for the next entry. `fresh` is the name of a new one.
    pub fn for_next_entry(&mut self, view: &View, fresh: impl FnOnce() -> Origin) -> Origin {
        let confirms = |id| {
            view.peers.last_report(id).is_some_and(|one| one.content == Content::Whole && !self.is_behind(&one.logged))
        };
        if self.is_inherited() && !view.others().all(|member| confirms(member.id)) && Rule::FreshStream.holds() {
            self.origin = fresh();
        }
        self.inherited = None;
        self.origin
    }
}
