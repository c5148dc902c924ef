//! One key in the queue: why it is there, what is known of its value, and how far its repair has got.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use bitflags::bitflags;
use dynomite_base::Moment;
use smallvec::SmallVec;

use crate::model::effect::elements::Element;
use crate::model::position::NodeId;
use crate::model::trouble::Trouble;
use crate::storage::stale::Staleness;
use crate::transport::view::View;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The value depends on the order of concurrent writes.
    Conflict,
    /// The value has a write that the other replicas cannot get from the log.
    Unlogged,
    /// The replies to the key's last effects were lost.
    LostReply,
    /// A probe, an error or a comparison has shown that another replica has more.
    Mismatch,
    /// The same after a write of another datacenter, which no request of this one needs to see.
    Remote,
    /// A client needs a missing key, which the datastore may have evicted.
    Evicted,
    /// The datastore has refused a write of the key.
    Refused,
    /// The value has a rolled back write, or a write has met a value that a rebuild had not replaced yet.
    WrongValue,
    Rebuild,
}

impl Cause {
    pub const ALL: &[Cause] = &[
        Cause::Conflict,
        Cause::Unlogged,
        Cause::LostReply,
        Cause::Mismatch,
        Cause::Remote,
        Cause::Evicted,
        Cause::Refused,
        Cause::WrongValue,
        Cause::Rebuild,
    ];

    /// Returns the most cautious cause for the form that files and messages have.
    pub fn of(trouble: Trouble) -> Cause {
        match trouble {
            Trouble::Differs => Cause::Conflict,
            Trouble::Unchecked => Cause::LostReply,
            Trouble::Lacks => Cause::Mismatch,
            Trouble::Tainted => Cause::WrongValue,
        }
    }

    pub fn trouble(self) -> Trouble {
        match self {
            Cause::Conflict | Cause::Unlogged => Trouble::Differs,
            Cause::LostReply => Trouble::Unchecked,
            Cause::Mismatch | Cause::Remote | Cause::Evicted | Cause::Refused => Trouble::Lacks,
            Cause::WrongValue | Cause::Rebuild => Trouble::Tainted,
        }
    }

    /// After a restart a rebuild starts again, and the next request finds an evicted key again.
    pub fn is_recorded(self) -> bool {
        !matches!(self, Cause::Evicted | Cause::Rebuild)
    }
}

#[derive(Clone, Copy, Default)]
pub struct Causes(u16);

impl fmt::Debug for Causes {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_list().entries(Cause::ALL.iter().filter(|cause| self.has(**cause))).finish()
    }
}

impl Causes {
    pub fn has(self, cause: Cause) -> bool {
        self.0 & 1 << cause as u16 != 0
    }

    pub fn with(self, cause: Cause) -> Causes {
        Causes(self.0 | 1 << cause as u16)
    }

    pub fn without(self, cause: Cause) -> Causes {
        Causes(self.0 & !(1 << cause as u16))
    }

    /// Returns the most serious trouble. `Cause::ALL` is in the order of the troubles.
    pub fn trouble(self) -> Option<Trouble> {
        Some(Cause::ALL[self.0.checked_ilog2()? as usize].trouble())
    }

    pub fn are_recorded(self) -> bool {
        Cause::ALL.iter().any(|cause| self.has(*cause) && cause.is_recorded())
    }

    /// Returns true if the value may lack a write that the requests of this datacenter must see.
    pub fn concern_datacenter(self) -> bool {
        self.without(Cause::Remote).trouble() > Some(Trouble::Differs)
    }

    /// Returns true if nothing shows that the key exists anywhere.
    pub fn are_only_eviction(self) -> bool {
        self.0 == Causes::default().with(Cause::Evicted).0
    }
}

bitflags! {
    /// The findings about the local value since the key entered the queue.
    #[derive(Clone, Copy, Debug, Default)]
    pub struct Facts: u8 {
        /// This replica has written the key, or a checkpoint has its present value. So the key needs an image after its copy.
        const WRITTEN = 1;
        /// Effects were applied on top of a wrong value, so it may contain one write twice.
        const SPOILED = 1 << 1;
        /// The value is no better than that of another replica.
        const EXAMINED = 1 << 2;
        /// Another replica has evicted the key, so the next image must be this one's.
        const KEPT = 1 << 3;
        /// The value is a copy, or no other replica has a better one.
        const AGREED = 1 << 4;
        /// The last probe has found no key.
        const MISSING = 1 << 5;
        /// Another replica waits for the image.
        const URGENT = 1 << 6;
        /// The unmerged value of another replica ends with an earlier write.
        const PREVAILED = 1 << 7;
    }
}

/// A stale key waits in the compact table before it gets one of these states.
#[derive(Clone, Debug)]
pub enum KeyState {
    /// The replica asks the others for a better value.
    Fetching(Attempts),
    /// The replica logs an image when its turn has come.
    Publishing,
    /// The same for only these elements, each of which differs since its time. The files do not have them.
    PublishingElements(BTreeMap<Element, Moment>),
}

#[derive(Clone, Debug, Default)]
pub struct Attempts {
    /// The replicas that have no better value.
    pub tried: SmallVec<NodeId, 2>,
    /// One of them has a tainted value, which may turn out to be the only one that has got an extension in time.
    pub has_met_tainted: bool,
    /// Until this time only this replica is asked.
    pub source: Option<(NodeId, Moment)>,
    /// Since when this replica lets the others keep their values first.
    pub yields_since: Option<Moment>,
}

#[derive(Clone, Debug)]
pub struct KeyRepair {
    pub causes: Causes,
    pub state: KeyState,
    pub facts: Facts,
    pub staleness: Option<Staleness>,
    /// The key may have expired before an extension to this deadline, in milliseconds.
    pub extended_to: Option<u64>,
    pub since: Moment,
    /// When the key has last got a cause.
    pub marked_at: Moment,
}

impl KeyRepair {
    pub(super) fn new(now: Moment) -> KeyRepair {
        KeyRepair {
            causes: Causes::default(),
            state: KeyState::Publishing,
            facts: Facts::empty(),
            staleness: None,
            extended_to: None,
            since: now,
            marked_at: now,
        }
    }

    /// Adds a cause that concerns the whole key.
    pub(super) fn add(&mut self, cause: Cause, now: Moment) {
        self.marked_at = now;
        if self.is_partial() {
            self.state = KeyState::Publishing;
            self.since = now;
        }
        if cause.trouble() > self.trouble() {
            match &mut self.state {
                // A value that was no better before may be better now.
                KeyState::Fetching(attempts) => attempts.tried.clear(),
                state => *state = KeyState::Fetching(Attempts::default()),
            }
        }
        self.causes = self.causes.with(cause);
    }

    pub fn trouble(&self) -> Trouble {
        self.causes.trouble().unwrap_or(Trouble::Differs)
    }

    pub fn attempts(&self) -> Option<&Attempts> {
        if let KeyState::Fetching(attempts) = &self.state { Some(attempts) } else { None }
    }

    pub(super) fn attempts_mut(&mut self) -> Option<&mut Attempts> {
        if let KeyState::Fetching(attempts) = &mut self.state { Some(attempts) } else { None }
    }

    pub fn is_wanted(&self) -> bool {
        self.attempts().is_some()
    }

    /// Returns true if the key is wanted, and more than an eviction explains that.
    pub(super) fn needs_copy(&self) -> bool {
        self.is_wanted() && !self.causes.are_only_eviction()
    }

    /// Returns true if that replica may have a better value.
    pub fn may_ask(&self, id: NodeId, now: Moment) -> bool {
        let Some(Attempts { tried, source, .. }) = self.attempts() else { return false };
        !tried.contains(&id) && source.is_none_or(|(source, until)| source == id || until <= now)
    }

    /// Returns true if the key would still be alive by an extension that it may have missed.
    pub fn misses_extension(&self, view: &View) -> bool {
        self.extended_to.is_some_and(|deadline| view.wall_micros / 1000 < deadline)
    }

    fn elements(&self) -> Option<&BTreeMap<Element, Moment>> {
        if let KeyState::PublishingElements(elements) = &self.state { Some(elements) } else { None }
    }

    /// Returns true if only some elements differ.
    pub fn is_partial(&self) -> bool {
        self.elements().is_some()
    }

    pub fn has_element(&self, element: &Element) -> bool {
        self.elements().is_some_and(|elements| elements.contains_key(element))
    }

    /// Returns the elements that have differed for so long.
    pub fn elements_older_than(&self, age: Duration, now: Moment) -> impl Iterator<Item = &Element> {
        let elements = self.elements().into_iter().flatten();
        elements.filter(move |(_, since)| now.since(**since) >= age).map(|(element, _)| element)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trace_names_the_causes() {
        let causes = Causes::default().with(Cause::Evicted).with(Cause::Conflict);
        assert_eq!(format!("{causes:?}"), "[Conflict, Evicted]");
    }

    #[test]
    fn two_causes_have_the_more_serious_trouble() {
        for one in Cause::ALL {
            assert_eq!(Cause::of(one.trouble()).trouble(), one.trouble());
            for other in Cause::ALL {
                let both = Causes::default().with(*one).with(*other);
                assert_eq!(both.trouble(), Some(one.trouble().max(other.trouble())), "{one:?} and {other:?}");
            }
        }
    }
}
