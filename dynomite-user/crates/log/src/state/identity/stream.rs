//! The stream to which a replica appends its own entries. **No number of a stream is used twice.**
//!
//! The files and the datastore of a host may have been restored from a snapshot, and nothing in them shows that. So a process
//! continues the stream of an earlier one only if all other replicas confirm that they have no later entry of it. Otherwise
//! it begins a new stream, which makes every vector a little longer.
//!
//! A node without files may have nothing that names its last stream. So half of a stream's name is a checksum of the other half
//! and of the host, and the node *adopts* a stream of its own that it finds in the vector. A node with files never does that: they
//! may come back from a snapshot with entries that no replica has got, and would not be rebuilt.

use crate::base::rules::Rule;
use crate::model::position::{Origin, Vector};
use crate::transport::message::{Content, ReplicaReport};
use crate::transport::view::View;

#[derive(Clone, Copy, Default)]
pub struct OwnStream {
    origin: Origin,
    /// `Some`: an earlier process has appended so many entries to the stream, as far as this one knows.
    inherited: Option<u64>,
    /// This process has made an entry, in any incarnation.
    has_appended: bool,
}

/// Returns the name that this node gives a stream for a random one. A node with files keeps it.
pub fn sign(random: Origin, view: &View) -> Origin {
    let Some(host) = &view.settings.host else { return random };
    let half = random.0 >> 32 | 1 << 31;
    let checksum = crc32fast::hash(&[&half.to_le_bytes()[..], &view.id.0.to_le_bytes(), host.as_bytes()].concat());
    Origin(half << 32 | u64::from(checksum))
}

fn is_own(stream: Origin, view: &View) -> bool {
    view.settings.host.is_some() && !view.needs_new_stream && sign(stream, view) == stream
}

/// Returns a stream of an earlier process of this node, with which the next entry can go on. The log and the datastore have the
/// entries of `complete`. Other histories of this replica have those of `used`.
pub fn adoptable(complete: &Vector, used: &Vector, view: &View) -> Option<Origin> {
    // A replica that hears this process has dropped the entries of the earlier one that still waited for others.
    let confirms = |id, (stream, last): (Origin, u64)| {
        let has_no_later = |report: &ReplicaReport| {
            report.logged.get(stream).max(report.history.parent.get(stream)) <= last && !report.writes_to(stream)
        };
        let is_linked = view.peers.hears_directly(id, view.now) && view.peers.is_heard_by(id, view.id);
        let report = view.peers.report(id, view.now).filter(|_| is_linked);
        report.is_some_and(|one| one.content == Content::Whole && has_no_later(one)) || !Rule::FreshStream.holds()
    };
    let is_free =
        |(stream, last)| used.get(stream) <= last && view.others().all(|one| confirms(one.id, (stream, last)));
    let found = complete.iter().find(|(stream, last)| is_own(*stream, view) && is_free((*stream, *last)));
    found.map(|(stream, _)| stream).filter(|_| Rule::Adoption.holds())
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

    /// Returns true if the next entry begins a new stream, unless it can continue one of these.
    #[inline]
    pub fn wants_earlier(self, logged: &Vector, view: &View) -> bool {
        !self.has_appended && !self.is_inherited() && logged.iter().any(|(stream, _)| is_own(stream, view))
    }

    /// The datastore shows that an earlier process has made an entry with this number.
    pub fn on_recovered(&mut self, number: u64) {
        self.inherited = self.inherited.map(|last| last.max(number));
    }

    /// Returns true if this vector shows that the replica has forgotten entries of its own.
    pub fn is_behind(self, logged: &Vector) -> bool {
        self.inherited.is_some_and(|last| logged.get(self.origin) > last) && Rule::FreshStream.holds()
    }

    /// Returns the stream for the next entry. `earlier` is `adoptable`, and `fresh` is the name of a new one.
    pub fn for_next_entry(
        &mut self,
        view: &View,
        earlier: impl FnOnce() -> Option<Origin>,
        fresh: impl FnOnce() -> Origin,
    ) -> Origin {
        let confirms = |id| {
            view.peers.last_report(id).is_some_and(|one| one.content == Content::Whole && !self.is_behind(&one.logged))
        };
        if self.is_inherited() && !view.others().all(|member| confirms(member.id)) && Rule::FreshStream.holds() {
            self.origin = sign(fresh(), view);
        } else if !self.has_appended {
            // A sealed marker may name a stream that its process has never used.
            let is_empty = self.inherited.is_none_or(|last| last == 0);
            self.origin = is_empty.then(earlier).flatten().unwrap_or(self.origin);
        }
        (self.inherited, self.has_appended) = (None, true);
        self.origin
    }
}
