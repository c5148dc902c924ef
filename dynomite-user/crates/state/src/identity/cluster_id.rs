//! The identity that a cluster has without a name: the ids of its oldest nodes, and the places of its members.
//! Owns: how two of them are merged, and their text.
//!
//! No node can choose one id for all, because the nodes of a new cluster start at the same time or in separate groups.
//! So each node starts with an id of its own, and two nodes that accept each other keep the union of what they have.
//! Nodes of one cluster then have an id in common. `verdict` uses the places to decide about nodes that have none.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::hello::NodePlace;

/// The oldest ids are kept, so a node that was away for long still has one of them.
const IDS_MAX: usize = 32;
/// Limits the size of a `Hello`. A place beyond it counts as one that the cluster has never had.
const PLACES_MAX: usize = 4096;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterId {
    ids: BTreeSet<u64>,
    /// The mark of each place that a verified member has ever had, with the mark of its last address.
    places: BTreeMap<u32, u32>,
}

impl ClusterId {
    /// Returns that of a node that has met no other one.
    pub fn new(epoch_seconds: u32, random: u32) -> ClusterId {
        ClusterId { ids: [u64::from(epoch_seconds) << 32 | u64::from(random)].into(), places: BTreeMap::new() }
    }

    /// Returns true if the node has met no other one: it is new, or has lost its directory.
    pub fn is_new(&self) -> bool {
        self.places.is_empty()
    }

    pub(super) fn shares_id(&self, other: &ClusterId) -> bool {
        !self.ids.is_disjoint(&other.ids)
    }

    pub(super) fn has_place(&self, place: &NodePlace) -> bool {
        self.places.contains_key(&place_mark(place))
    }

    pub fn has_address(&self, address: &str) -> bool {
        let mark = address_mark(address);
        self.places.values().any(|known| *known == mark)
    }

    /// Returns true if it has all of these places, at these addresses.
    pub(super) fn has_all(&self, members: &BTreeMap<u32, u32>) -> bool {
        members.iter().all(|(place, address)| self.places.get(place) == Some(address))
    }

    pub(super) fn merge(&mut self, other: &ClusterId) {
        self.ids = self.ids.union(&other.ids).copied().take(IDS_MAX).collect();
        other.places.iter().for_each(|(place, address)| self.add(*place, *address));
    }

    /// A place that is known keeps its address.
    pub(super) fn add_place(&mut self, place: &NodePlace, address: &str) {
        self.add(place_mark(place), address_mark(address));
    }

    pub(super) fn set_address(&mut self, place: &NodePlace, address: &str) {
        self.places.entry(place_mark(place)).and_modify(|known| *known = address_mark(address));
    }

    fn add(&mut self, place: u32, address: u32) {
        if self.places.len() < PLACES_MAX {
            self.places.entry(place).or_insert(address);
        }
    }

    /// Parses what `Display` writes.
    pub fn parse(text: &str) -> Option<ClusterId> {
        let (ids, places) = text.split_once('/')?;
        Some(ClusterId { ids: numbers(ids)?.into_iter().collect(), places: marks_of_text(places)? })
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", numbers_text(self.ids.iter().copied()), marks_text(&self.places))
    }
}

/// Marks are saved and compared between releases, so they must not change.
pub(super) fn place_mark(place: &NodePlace) -> u32 {
    let token = place.tokens.first().map_or(0, |token| token.0);
    crc32fast::hash(format!("{}\n{}\n{token}", place.datacenter, place.rack).as_bytes())
}

pub(super) fn address_mark(address: &str) -> u32 {
    crc32fast::hash(address.as_bytes())
}

pub(super) fn marks_text(marks: &BTreeMap<u32, u32>) -> String {
    numbers_text(marks.iter().map(|(place, address)| u64::from(*place) << 32 | u64::from(*address)))
}

pub(super) fn marks_of_text(text: &str) -> Option<BTreeMap<u32, u32>> {
    Some(numbers(text)?.into_iter().map(|both| ((both >> 32) as u32, both as u32)).collect())
}

fn numbers_text(numbers: impl Iterator<Item = u64>) -> String {
    numbers.map(|number| format!("{number:016x}")).collect::<Vec<_>>().join(",")
}

fn numbers(text: &str) -> Option<Vec<u64>> {
    text.split_terminator(',').map(|number| u64::from_str_radix(number, 16).ok()).collect()
}
