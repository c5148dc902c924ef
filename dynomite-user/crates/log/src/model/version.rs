//! The versions of the log's forms: its messages, entries and files. A cluster uses one version at a time, and raises it when
//! all members read a newer one. It never lowers the version while it has the log.
//!
//! The first message on each link is an `Announcement`, which is repeated when it changes. A node has links to its whole rack
//! and to a replica in every other rack. So each node speaks for its rack, and hears of all members.
//!
//! To add a form, raise `Version::NEWEST`, append a variant to `Message`, `Record` or `Kind`, and use it only if `View::version`
//! has reached that version. Existing variants never change.

use std::time::Duration;

use dynomite_base::Moment;
use serde::{Deserialize, Serialize};

use crate::base::sorted_map::SortedMap;
use crate::model::members::Ring;
use crate::model::position::NodeId;

/// All members must have been ready for so long. A process that a hot restart has replaced is without links for a moment.
const SETTLING_TIME: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version(u8);

impl Version {
    /// Every log begins with this version, and every member must read it.
    pub const OLDEST: Version = Version(9);
    /// From this version on, votes and commits can wait for the disk.
    pub const SYNCS: Version = Version(10);
    pub const NEWEST: Version = Version::SYNCS;

    pub const fn number(self) -> u8 {
        self.0
    }

    /// Returns the number in the first line of a file. A release refuses a file with a greater number than its own.
    pub(crate) fn of_files(self) -> u8 {
        self.0 - 4
    }

    /// Returns the version whose files have this number. `None`: a newer release has written them.
    pub(crate) fn with_files(number: u8) -> Option<Version> {
        Some(Version(number.checked_add(4)?)).filter(|version| (Version::OLDEST..=Version::NEWEST).contains(version))
    }
}

impl Default for Version {
    fn default() -> Version {
        Version::OLDEST
    }
}

/// Later releases may append fields, which this one ignores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    /// The newest version that the sender reads.
    reads: Version,
    uses: Version,
    /// The newest version that the sender could begin to use now, and the same for all nodes of its rack.
    ready: Version,
    rack_ready: Version,
    /// The fingerprint of the members that the sender knows.
    members: u64,
}

#[derive(Default)]
struct Link {
    /// `None`: the other end has announced nothing yet.
    heard: Option<Announcement>,
    told: Option<Announcement>,
}

/// All members are ready for a newer version, and `SETTLING_TIME` runs.
struct Agreement {
    since: Moment,
    /// The last announcements on the links that are lost since then. Without them, a member that stops now would keep the
    /// cluster at the old version for its whole outage.
    absent: SortedMap<NodeId, Announcement>,
}

#[derive(Default)]
pub struct Negotiation {
    reads: Version,
    uses: Version,
    /// An earlier process of this node still serves clients, and its release is unknown.
    has_predecessor: bool,
    /// This process has found no files, so it has replaced no process that had the log.
    is_new: bool,
    /// A client has sent this node a write.
    has_writes: bool,
    links: SortedMap<NodeId, Link>,
    agreement: Option<Agreement>,
}

impl Negotiation {
    pub fn new(reads: Version) -> Negotiation {
        Negotiation { reads, ..Negotiation::default() }
    }

    pub fn in_use(&self) -> Version {
        self.uses
    }

    /// Returns true until the cluster uses the newest version that this node reads. A lone node changes nothing between its reviews.
    pub fn is_changing(&self) -> bool {
        self.uses < self.reads && !self.links.is_empty()
    }

    pub fn set_predecessor(&mut self, has_predecessor: bool) {
        self.has_predecessor = has_predecessor;
    }

    /// A new cluster must not be relaxed for `SETTLING_TIME`, which only a hot restart needs.
    pub fn set_new(&mut self, is_new: bool) {
        self.is_new = is_new;
    }

    /// A client writes. Returns true if `advance` must precede that write.
    #[inline]
    pub fn note_write(&mut self) -> bool {
        !std::mem::replace(&mut self.has_writes, true) && self.uses < self.reads
    }

    pub fn on_link(&mut self, id: NodeId) {
        self.links.insert(id, Link::default());
    }

    pub fn on_link_lost(&mut self, id: NodeId) {
        if let Some(Link { heard: Some(heard), .. }) = self.links.remove(&id)
            && let Some(agreement) = &mut self.agreement
        {
            agreement.absent.insert(id, heard);
        }
    }

    pub fn on_announcement(&mut self, from: NodeId, heard: Announcement) {
        self.links.get_or_default(from).heard = Some(heard);
        self.adopt(heard.uses);
    }

    /// Another node or a file uses this version, so all members were ready for it.
    pub fn adopt(&mut self, version: Version) {
        if version <= self.reads {
            self.uses = self.uses.max(version);
        }
    }

    /// Returns true if both ends of a link read what the other one may send. Otherwise the link counts as dead.
    pub fn understands(&self, id: NodeId) -> bool {
        let heard = self.links.get(&id).and_then(|link| link.heard);
        heard.is_some_and(|heard| heard.reads >= self.uses && heard.uses <= self.reads)
    }

    /// Raises the version if the cluster is ready. Returns the announcements that are due.
    pub fn advance(&mut self, own: NodeId, ring: &Ring, now: Moment) -> Vec<(NodeId, Announcement)> {
        let (ready, rack_ready) =
            if self.uses < self.reads { self.agree(own, ring, now) } else { (self.uses, self.uses) };
        let news = Announcement { reads: self.reads, uses: self.uses, ready, rack_ready, members: ring.fingerprint() };
        let due = self.links.iter_mut().filter_map(|(id, link)| (link.told.replace(news) != Some(news)).then_some(*id));
        due.map(|id| (id, news)).collect()
    }

    /// Returns the versions for which this node and its rack are ready.
    fn agree(&mut self, own: NodeId, ring: &Ring, now: Moment) -> (Version, Version) {
        // A link to a node outside the ring is that of a replaced process, or of a node that this one has yet to learn of.
        let linked = self.links.values().map(|link| link.heard.unwrap_or_default().reads);
        let ready = if self.has_predecessor { self.uses } else { linked.fold(self.reads, Version::min) };
        let heard = |id: &NodeId| self.last_heard(*id).filter(|one| one.members == ring.fingerprint());
        let neighbours = ring.rack().iter().filter(|id| **id != own);
        let rack_ready = neighbours.map(|id| heard(id).unwrap_or_default().ready).fold(ready, Version::min);
        let of_rack =
            |rack: &[NodeId]| rack.iter().filter_map(heard).map(|one| one.rack_ready).max().unwrap_or_default();
        let agreed = ring.racks().filter(|rack| !rack.contains(&own)).map(of_rack).fold(rack_ready, Version::min);
        // A node that knows no other member may yet meet a cluster that uses the older version, until it takes writes itself.
        let is_lone = ring.racks().flatten().nth(1).is_none();
        let is_agreed = agreed > self.uses && ring.has(own) && (!is_lone || self.has_writes);
        match &self.agreement {
            _ if !is_agreed => self.agreement = None,
            _ if is_lone || self.is_new => self.uses = agreed,
            None => self.agreement = Some(Agreement { since: now, absent: SortedMap::default() }),
            Some(agreement) if now.since(agreement.since) >= SETTLING_TIME => {
                self.uses = agreed;
                self.agreement = None;
            }
            Some(_) => {}
        }
        (ready, rack_ready)
    }

    fn last_heard(&self, id: NodeId) -> Option<Announcement> {
        match self.links.get(&id) {
            Some(link) => link.heard,
            None => self.agreement.as_ref()?.absent.get(&id).copied(),
        }
    }
}

#[cfg(test)]
mod tests {
    use dynomite_ring::topology::sketch;

    use super::*;

    const NODES: [&str; 4] = ["a/r1:0", "a/r1:9", "a/r2:0", "a/r2:9"];
    /// Each node has a link to its neighbour and to the other replica of its range.
    const LINKS: [(usize, usize); 4] = [(0, 1), (2, 3), (0, 2), (1, 3)];

    fn ring_at(own: usize, members: &[usize]) -> Ring {
        let order = [own].into_iter().chain(members.iter().copied().filter(|at| *at != own));
        let topology = sketch(&order.map(|at| NODES[at]).collect::<Vec<_>>().join(" "));
        Ring::new(&topology, true, |node| NodeId(2 * u64::from(&*node.rack == "r2") + u64::from(node.tokens[0].0 == 9)))
    }

    /// Returns the version that each node uses after three seconds.
    fn check(links: &[(usize, usize)], change: impl FnOnce(&mut [(Negotiation, Ring)])) -> [u8; 4] {
        check_with_event(links, change, |_| {})
    }

    /// The same, with an event after half of `SETTLING_TIME`.
    fn check_with_event(
        links: &[(usize, usize)],
        change: impl FnOnce(&mut [(Negotiation, Ring)]),
        event: impl Fn(&mut [(Negotiation, Ring)]),
    ) -> [u8; 4] {
        let mut nodes = [0, 1, 2, 3].map(|at| (Negotiation::new(Version::NEWEST), ring_at(at, &[0, 1, 2, 3])));
        change(&mut nodes);
        for (one, other) in links.iter().flat_map(|(one, other)| [(*one, *other), (*other, *one)]) {
            nodes[one].0.on_link(NodeId(other as u64));
        }
        for (tenth, at) in (0..30).flat_map(|tenth| (0..4).map(move |at| (tenth, at))) {
            if (tenth, at) == (5, 0) {
                event(&mut nodes);
            }
            let (id, (node, ring)) = (NodeId(at as u64), &mut nodes[at]);
            for (to, announcement) in node.advance(id, ring, Moment(tenth * 100_000_000)) {
                nodes[to.0 as usize].0.on_announcement(id, announcement);
            }
        }
        nodes.map(|(node, _)| node.in_use().number())
    }

    #[test]
    fn a_cluster_raises_its_version_only_when_every_member_is_ready() {
        assert_eq!(check(&LINKS, |_| {}), [10; 4]);
        assert_eq!(check(&LINKS, |nodes| nodes[3].0 = Negotiation::new(Version::OLDEST)), [9; 4]);
        assert_eq!(check(&LINKS, |nodes| nodes[3].0.set_predecessor(true)), [9; 4]);
        assert_eq!(check(&[(0, 1), (0, 2)], |_| {}), [9; 4]);
    }

    #[test]
    fn a_ready_member_that_stops_does_not_hold_the_version_back_but_one_that_cannot_read_it_does() {
        let stop = |nodes: &mut [(Negotiation, Ring)]| {
            nodes[3].0 = Negotiation::new(Version::OLDEST);
            for at in [1, 2] {
                nodes[at].0.on_link_lost(NodeId(3));
            }
        };
        assert_eq!(check_with_event(&LINKS, |_| {}, stop), [10, 10, 10, 9]);
        // Node 0 has no link to the returning node, and hears of it only through node 2.
        let downgrade = |nodes: &mut [(Negotiation, Ring)]| {
            stop(nodes);
            for at in [1, 2] {
                nodes[at].0.on_link(NodeId(3));
            }
        };
        assert_eq!(check_with_event(&LINKS, |_| {}, downgrade), [9; 4]);
    }

    #[test]
    fn nodes_that_do_not_know_all_members_raise_nothing() {
        assert_eq!(check(&[(0, 1), (0, 2)], |nodes| nodes[0].1 = ring_at(0, &[1, 2])), [9; 4]);
        assert_eq!(check(&[], |nodes| nodes[0].1 = ring_at(0, &[])), [9; 4]);
    }

    #[test]
    fn a_lone_member_raises_its_version_before_its_first_write() {
        let (mut node, ring) = (Negotiation::new(Version::NEWEST), ring_at(0, &[]));
        assert_eq!([node.note_write(), node.note_write()], [true, false]);
        node.advance(NodeId(0), &ring, Moment(0));
        assert_eq!(node.in_use(), Version::NEWEST);
    }

    #[test]
    fn a_version_in_use_spreads_and_excludes_a_node_that_cannot_read_it() {
        let change = |nodes: &mut [(Negotiation, Ring)]| {
            nodes[0].0.adopt(Version::NEWEST);
            nodes[3].0 = Negotiation::new(Version::OLDEST);
        };
        assert_eq!(check(&LINKS, change), [10, 10, 10, 9]);
    }

    #[test]
    fn a_link_counts_if_each_end_reads_the_version_of_the_other_one() {
        let understands = |versions: Option<(u8, u8)>| {
            let mut node = Negotiation::new(Version::OLDEST);
            node.on_link(NodeId(1));
            if let Some((reads, uses)) = versions {
                let (reads, uses) = (Version(reads), Version(uses));
                node.on_announcement(NodeId(1), Announcement { reads, uses, ..Announcement::default() });
            }
            assert_eq!(node.in_use(), Version::OLDEST);
            node.understands(NodeId(1))
        };
        assert_eq!([(9, 7), (9, 9), (10, 9)].map(Some).map(understands), [true; 3]);
        assert_eq!([None, Some((8, 7)), Some((8, 8)), Some((10, 10))].map(understands), [false; 4]);
    }

    #[test]
    fn each_link_is_told_at_once_that_the_log_uses_version_9() {
        let (mut node, ring) = (Negotiation::new(Version::NEWEST), ring_at(0, &[]));
        node.on_link(NodeId(1));
        let [(_, announcement)] = node.advance(NodeId(0), &ring, Moment(0))[..] else { panic!("no announcement") };
        let mut bytes = Vec::new();
        crate::base::encoding::write_value(&announcement, &mut bytes);
        assert_eq!(bytes[..4], [10, 9, 9, 9]);
    }
}
