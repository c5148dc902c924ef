//! The last holder of each place. A replaced node that returns while its successor is down must not get the place back, because it
//! would vote without the successor's writes. Addresses cannot tell that, since a member may return at a new one.
//! Owns: the list, how two lists are merged, and their text.
//!
//! A node with a log begins the next generation of its place when the members list it at an address that is new there. Each
//! `Hello` has its sender's list, and only accepted handshakes merge lists. So a node that lacks the last generation of its own
//! place was away while another node had that place, and its handshakes are refused.

use std::collections::BTreeMap;
use std::fmt;

use dynomite_ring::{Node, Topology};

use super::cluster_id::{address_mark, place_mark};
use super::hello::{Hello, NodePlace};
use super::{Verifier, address_of};

/// Limits the size of a `Hello`. A node learns no further places.
const PLACES_MAX: usize = 1024;

/// By the mark of a place.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holders(BTreeMap<u32, Holder>);

/// Of two holders of a place the greater one counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Holder {
    generation: u32,
    address: u32,
}

/// The relation of this node to its place.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Tenure {
    /// The node has no log of this place that could be outdated. It learns the list, and neither shows nor saves it.
    #[default]
    New,
    /// The node has the log and the list of an earlier process.
    Restored,
    /// The members have listed this process.
    Confirmed,
    /// A member knows a later holder.
    Replaced,
}

impl Hello {
    /// Returns true if the sender knows a holder of the other node's place of which that node does not know.
    pub(super) fn outdates(&self, other: &Hello) -> bool {
        let place = place_mark(&other.place);
        let holder = |hello: &Hello| Some(hello.holders.as_ref()?.0.get(&place).copied().unwrap_or_default());
        holder(self).zip(holder(other)).is_some_and(|(last, known)| {
            // A holder may have crashed before it saved its own generation.
            last.generation > known.generation && last.address != address_mark(&other.profile.address)
        })
    }
}

impl Holders {
    /// Returns true if the list has changed.
    fn merge(&mut self, other: &Holders) -> bool {
        let mut is_changed = false;
        for (place, theirs) in &other.0 {
            if self.0.get(place).map_or(self.0.len() < PLACES_MAX, |own| own < theirs) {
                self.0.insert(*place, *theirs);
                is_changed = true;
            }
        }
        is_changed
    }

    /// Parses what `Display` writes.
    pub fn parse(text: &str) -> Option<Holders> {
        let parse = |entry: &str| {
            let mut fields = entry.split(':');
            let [place, address, generation] = [(); 3].map(|()| u32::from_str_radix(fields.next()?, 16).ok());
            Some((place?, Holder { generation: generation?, address: address? }))
        };
        text.split_terminator(',').map(parse).collect::<Option<_>>().map(Holders)
    }
}

impl fmt::Display for Holders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(place, one)| write!(f, "{place:08x}:{:08x}:{:x},", one.address, one.generation))
    }
}

impl Verifier {
    /// Returns the list that this node must save.
    pub fn holders(&self) -> Option<Holders> {
        let state = self.state();
        matches!(state.tenure, Tenure::Restored | Tenure::Confirmed).then(|| state.holders.clone())
    }

    /// Takes the list that this node has saved beside its log.
    pub fn restore_holders(&self, saved: Holders) {
        let mut state = self.state();
        (state.holders, state.tenure) = (saved, Tenure::Restored);
    }

    pub fn is_replaced(&self) -> bool {
        self.state().tenure == Tenure::Replaced
    }

    /// The members list this node at its place. Returns true if that begins a generation, of which they must hear.
    pub fn hold_place(&self, own: &Node) -> bool {
        let mut state = self.state();
        if !matches!(state.tenure, Tenure::New | Tenure::Restored) {
            return false;
        }
        state.tenure = Tenure::Confirmed;
        let address = address_mark(&state.profile.address);
        let last = state.holders.0.entry(place_mark(&NodePlace::of(own))).or_default();
        let is_new = last.address != address;
        *last = Holder { generation: last.generation.saturating_add(is_new.into()), address };
        drop(state);
        self.report_change();
        is_new
    }

    /// Takes the list of a node whose handshake has succeeded, if the ring has it at this address and its place.
    pub(super) fn merge_holders(&self, theirs: &Hello, address: &str, topology: &Topology) {
        let is_member = theirs.place.member_in(topology).is_some_and(|member| address_of(member) == address);
        if is_member && theirs.holders.as_ref().is_some_and(|holders| self.state().holders.merge(holders)) {
            self.report_change();
        }
    }
}
