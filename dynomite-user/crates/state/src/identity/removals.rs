//! The members that an operator has removed. A removed node may still run behind a partition, and its keys and its log
//! then contradict those of the cluster. So every handshake with it is refused until it is added again.
//! Owns: the list, how two lists are merged, and their text.
//!
//! Each `Hello` has its sender's list. A node merges only the lists of members that it has called itself, as in gossip, and
//! none of a node that it knows as removed. So two sides that have removed each other stay two clusters.
//!
//! A removal concerns a place, because a node may return at another address. When a new node takes that place, the removal
//! goes on for the former address alone.

use std::collections::BTreeMap;
use std::fmt;

use dynomite_ring::Node;

use super::cluster_id::{address_mark, place_mark};
use super::hello::{Hello, NodePlace};
use super::holders::Tenure;
use super::verdict::MismatchKind;
use super::{Verifier, VerifierState, address_of};

/// Limits the size of a `Hello`. The oldest removal is forgotten first.
const REMOVALS_MAX: usize = 256;

/// By the marks of a place and an address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Removals(BTreeMap<(u32, u32), Removal>);

/// Of two versions of a removal the greater one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Removal {
    /// In seconds since 1970, and above that of the previous removal of the node.
    stamp: u64,
    scope: Scope,
    /// This node has taken the place. Other nodes do not merge this.
    is_successor: bool,
}

/// The nodes at the place that are refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    All,
    FormerAddress,
    None,
}

const SCOPES: [(&str, Scope); 3] = [("all", Scope::All), ("address", Scope::FormerAddress), ("none", Scope::None)];

impl Removals {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the stamp of the last removal at this address, unless that node was added again.
    pub fn stamp_of(&self, address: &str) -> Option<u64> {
        let address = address_mark(address);
        let its = self.0.iter().filter(|((_, former), removal)| *former == address && removal.scope != Scope::None);
        its.map(|(_, removal)| removal.stamp).max()
    }

    pub fn newest_stamp(&self) -> Option<u64> {
        self.0.values().map(|removal| removal.stamp).max()
    }

    pub(super) fn refuses(&self, place: &NodePlace, address: &str) -> bool {
        let (place, address) = (place_mark(place), address_mark(address));
        self.0.range((place, 0)..=(place, u32::MAX)).any(|((_, former), removal)| match removal.scope {
            Scope::All => true,
            Scope::FormerAddress => *former == address,
            Scope::None => false,
        })
    }

    /// `takes_new`: false takes only the news of known removals.
    pub(super) fn merge(&mut self, other: &Removals, takes_new: bool) {
        for (key, theirs) in &other.0 {
            let is_news = match self.0.get(key) {
                Some(own) if own.stamp == theirs.stamp => theirs.scope > own.scope,
                own => takes_new && own.is_none_or(|own| own.stamp < theirs.stamp),
            };
            if is_news {
                let is_successor = self.0.get(key).is_some_and(|own| own.stamp == theirs.stamp && own.is_successor);
                self.insert(*key, Removal { is_successor, ..*theirs });
            }
        }
    }

    fn insert(&mut self, key: (u32, u32), removal: Removal) {
        self.0.insert(key, removal);
        if self.0.len() > REMOVALS_MAX
            && let Some(oldest) = self.0.iter().min_by_key(|(_, removal)| removal.stamp).map(|(key, _)| *key)
        {
            self.0.remove(&oldest);
        }
    }

    fn give_place(&mut self, place: &NodePlace, address: &str, is_own: bool) {
        let (place, address) = (place_mark(place), address_mark(address));
        for ((_, former), removal) in self.0.range_mut((place, 0)..=(place, u32::MAX)) {
            removal.scope = removal.scope.max(if *former == address { Scope::None } else { Scope::FormerAddress });
            removal.is_successor |= is_own;
        }
    }

    /// Parses what `Display` writes.
    pub fn parse(text: &str) -> Option<Removals> {
        let parse = |entry: &str| {
            let mut fields = entry.split(':');
            let [place, address] = [(); 2].map(|()| u32::from_str_radix(fields.next()?, 16).ok());
            let (stamp, scope) = (fields.next()?.parse().ok()?, fields.next()?);
            let scope = SCOPES.iter().find(|(name, _)| *name == scope)?.1;
            Some(((place?, address?), Removal { stamp, scope, is_successor: fields.next() == Some("successor") }))
        };
        text.split_terminator(',').take(REMOVALS_MAX).map(parse).collect::<Option<_>>().map(Removals)
    }
}

impl fmt::Display for Removals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|((place, address), Removal { stamp, scope, is_successor })| {
            let role = if *is_successor { ":successor" } else { "" };
            write!(f, "{place:08x}:{address:08x}:{stamp}:{}{role},", SCOPES[*scope as usize].0)
        })
    }
}

impl Verifier {
    pub fn removals(&self) -> Removals {
        self.state().removals.clone()
    }

    /// Takes the list that this node has saved. Call it after `configure`.
    pub fn restore_removals(&self, mut saved: Removals) {
        let mut state = self.state();
        // A successor may have got the address of its predecessor by now.
        let address = address_mark(&state.profile.address);
        let inherited = saved.0.iter_mut().filter(|((_, former), removal)| removal.is_successor && *former == address);
        inherited.for_each(|(_, removal)| removal.scope = Scope::None);
        state.removals = saved;
    }

    pub fn is_removed(&self, peer: &Node) -> bool {
        let state = self.state();
        !state.removals.is_empty() && state.removals.refuses(&NodePlace::of(peer), &address_of(peer))
    }

    /// The same for this node, whose address in the ring is not the advertised one.
    pub fn is_own_removed(&self, own: &Node) -> bool {
        let state = self.state();
        !state.removals.is_empty() && state.removals.refuses(&NodePlace::of(own), &state.profile.address)
    }

    /// Returns true if this process has had links to the node that told it of its removal.
    pub fn was_removed_while_running(&self) -> bool {
        self.state().was_removed_while_running
    }

    /// An operator removes a member. If this node was removed itself, the operator has chosen its side.
    pub fn remove(&self, member: &Node, own: &Node, epoch_seconds: u64) {
        let mut state = self.state();
        if state.removals.refuses(&NodePlace::of(own), &state.profile.address) {
            // A lifted removal would spread, and let this node into the other side.
            let own_place = place_mark(&NodePlace::of(own));
            state.removals.0.retain(|(place, _), _| *place != own_place);
        }
        let key = (place_mark(&NodePlace::of(member)), address_mark(&address_of(member)));
        let stamp = state.removals.0.get(&key).map_or(0, |before| before.stamp.saturating_add(1)).max(epoch_seconds);
        state.removals.insert(key, Removal { stamp, scope: Scope::All, is_successor: false });
    }

    /// An operator has given this node its place, which may be that of a removed member.
    pub fn take_place(&self, own: &Node) {
        let mut state = self.state();
        let address = state.profile.address.clone();
        state.removals.give_place(&NodePlace::of(own), &address, true);
        state.tenure = Tenure::New;
        state.refusals.remove_kind(MismatchKind::Removed);
        self.redial();
    }

    /// A node that knows no removals is back, and cannot say whether an operator has added it.
    pub fn readmit(&self, peer: &Node) {
        self.state().removals.give_place(&NodePlace::of(peer), &address_of(peer), false);
    }
}

impl VerifierState {
    /// Takes the list of a node that this one has called at `address`.
    pub(super) fn merge_removals(&mut self, own: &Hello, (theirs, address): (&Hello, &str), is_member: bool) {
        let removals = &theirs.removals;
        if removals.is_empty() {
            return;
        }
        let was_removed = self.removals.refuses(&own.place, &own.profile.address);
        self.removals.merge(removals, false);
        if is_member && !self.removals.refuses(&theirs.place, &theirs.profile.address) {
            self.removals.merge(removals, true);
        }
        if !was_removed && self.removals.refuses(&own.place, &own.profile.address) {
            self.was_removed_while_running |= self.verified.contains_key(address);
        }
    }
}
