//! The last table of each member, as far as it concerns a node that is about to take over a range. Pure.
//!
//! That this node cannot connect to a member does not prove that the member is down: it may refuse this node, and go on
//! serving clients by the old ring. A member may be left out of a change only if no other member reaches it either.

use std::collections::{BTreeMap, BTreeSet};

use dynomite_ring::{Node, NodeState, PeerId, Topology};

use super::text::GossipEntry;

/// By the address of the member that was asked.
#[derive(Default)]
pub struct MemberReports(BTreeMap<(String, u16), MemberReport>);

struct MemberReport {
    /// The members that it reaches, and that this node did not reach at that time.
    unreached: Vec<GossipEntry>,
    has_own_place: bool,
}

fn holder(entry: &GossipEntry, topology: &Topology) -> Option<PeerId> {
    topology.holder(&entry.datacenter, &entry.rack, *entry.tokens.first()?)
}

/// Returns true if the sender of a table reaches this member.
pub fn is_working(entry: &GossipEntry) -> bool {
    entry.is_member() && entry.state != NodeState::Down
}

fn is_reached(entry: &GossipEntry, topology: &Topology, reaches: &impl Fn(PeerId, &Node) -> bool) -> bool {
    holder(entry, topology)
        .is_some_and(|id| id == PeerId::SELF || topology.node(id).is_some_and(|node| reaches(id, node)))
}

impl MemberReports {
    /// `own`: the address under which others know this node. They may still have it at an old place.
    pub fn on_table(
        &mut self,
        from: &(String, u16),
        table: &[GossipEntry],
        (topology, own): (&Topology, &(String, u16)),
        reaches: impl Fn(PeerId, &Node) -> bool,
    ) {
        let is_own = |entry: &GossipEntry| (&entry.host, entry.port) == (&own.0, Some(own.1));
        // A C node has no release. It takes no part in a change.
        let others = table.iter().filter(|entry| is_working(entry) && entry.release.is_some() && !is_own(entry));
        let report = MemberReport {
            unreached: others.filter(|entry| !is_reached(entry, topology, &reaches)).cloned().collect(),
            has_own_place: table.iter().any(|entry| entry.is_member() && holder(entry, topology) == Some(PeerId::SELF)),
        };
        self.0.insert(from.clone(), report);
    }

    /// The member at this address has not answered, so its report may be out of date.
    pub fn forget(&mut self, from: &(String, u16)) {
        self.0.remove(from);
    }

    /// Returns the addresses of the members that another member reaches, and this node does not.
    pub fn unreached(&self, topology: &Topology, reaches: impl Fn(PeerId, &Node) -> bool) -> BTreeSet<String> {
        let entries = self.0.values().flat_map(|report| &report.unreached);
        let unreached = entries.filter(|entry| !is_reached(entry, topology, &reaches));
        unreached.map(|entry| format!("{}:{}", entry.host, entry.port.unwrap_or_default())).collect()
    }

    /// Returns true if the last report of this member named some that this node did not reach.
    pub fn has_unreached(&self, node: &Node) -> bool {
        self.0.get(&(node.host.clone(), node.port)).is_some_and(|report| !report.unreached.is_empty())
    }

    /// Returns whether this node is in the ring of a member. `None`: it has sent no table.
    pub fn knows_this_node(&self, node: &Node) -> Option<bool> {
        self.0.get(&(node.host.clone(), node.port)).map(|report| report.has_own_place)
    }
}

/// Says which members are missing, and what an operator can do.
pub fn unreached_text(addresses: &BTreeSet<String>) -> String {
    let addresses = addresses.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
    format!(
        "other members reach {addresses}, and this node does not: check the network, the certificates and `peer_allow` \
         there, or stop what cannot be reached"
    )
}

#[cfg(test)]
mod tests {
    use dynomite_ring::Release;
    use dynomite_ring::topology::sketch;

    use super::*;
    use crate::membership::entry;

    /// The second of four nodes reports. This node is the first one, knows three, and reaches only the second.
    #[track_caller]
    fn check(change: impl Fn(&mut Vec<GossipEntry>), unreached: &[u8], knows: bool) {
        let (all, known) = (sketch("a/r:1 a/s:1 a/t:1 a/u:1"), sketch("a/r:1 a/s:1 a/t:1"));
        let nodes: Vec<&Node> = all.nodes().map(|(_, node)| node).collect();
        let address = |node: &Node| (node.host.clone(), node.port);
        let mut table: Vec<GossipEntry> =
            nodes.iter().map(|node| GossipEntry { release: Release::parse("0.1.0+0"), ..entry(node) }).collect();
        change(&mut table);
        let (mut reports, reaches) = (MemberReports::default(), |id: PeerId, _: &Node| id == PeerId(1));
        reports.on_table(&address(nodes[1]), &table, (&known, &address(nodes[0])), reaches);
        let expected: BTreeSet<String> = unreached.iter().map(|number| format!("127.0.0.{number}:8101")).collect();
        assert_eq!((reports.unreached(&known, reaches), reports.knows_this_node(nodes[1])), (expected, Some(knows)));
        reports.forget(&address(nodes[1]));
        assert!(reports.unreached(&known, reaches).is_empty() && reports.knows_this_node(nodes[1]).is_none());
    }

    #[test]
    fn a_member_may_be_left_out_only_if_the_others_do_not_reach_it() {
        check(|_| {}, &[3, 4], true);
        check(|table| table[2].state = NodeState::Down, &[4], true);
        check(|table| table[3].state = NodeState::Left, &[3], true);
        check(|table| table[3].release = None, &[3], true);
        check(|table| table[0].state = NodeState::Init, &[3, 4], false);
        check(|table| table[0].tokens[0].0 = 9, &[3, 4], false);
    }
}
