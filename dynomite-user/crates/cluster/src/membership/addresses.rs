//! Members that come back at the addresses of other members, as pods and cloud machines do.
//!
//! A member whose address another member has taken keeps its range. A ring needs an address for it, so it gets the one
//! that the other member has left. That is right if the two have swapped. Otherwise its links are refused or fail until
//! it announces its new address.

use dynomite_ring::{Node, NodeState, PeerId, Topology, TopologyError};

use super::{Announcement, Membership, Observed, is_in_rack_of, is_same_address, shares_place};

impl Membership {
    /// Returns the member at a node's address. The ring has this node at `dyn_listen`, and other nodes know its advertised address.
    pub(super) fn at_address(&self, node: &Node) -> Option<PeerId> {
        let is_own = (&node.host, node.port) == (&self.advertised.0, self.advertised.1);
        self.topology.find(&node.host, node.port).or(is_own.then_some(PeerId::SELF))
    }

    /// An operator has chosen a state directory, and this node has saved nothing there for its place. So its tokens are more likely a
    /// mistake than its address is, and the only rack has no replica that could make up for that.
    pub fn doubt_own_place(&mut self) {
        self.own_place.is_doubted = true;
    }

    /// Returns the ring in which `node` has the place of `holder`, and `displaced` has the former address of `holder`.
    pub(super) fn with_displaced(
        &self,
        (holder, displaced): (PeerId, PeerId),
        node: &Node,
    ) -> Result<Topology, Vec<TopologyError>> {
        let known = self.topology.node(holder).zip(self.topology.node(displaced));
        let (former, other) = known.ok_or_else(|| vec![TopologyError::NotAPeer])?;
        let without = self.topology.with_removed(displaced)?.with_removed(holder)?;
        // A node that has the tokens of both replaces both.
        let other = Some(at_address_of(other, former)).filter(|other| !shares_place(other, node));
        without.with_all(std::iter::once(node.clone()).chain(other).collect())
    }

    /// Makes the same change in a table that has this node at its former address, and another member at its new one.
    /// Returns the entry that such a table had for this node's place.
    pub(super) fn displace_in(&self, table: &mut [Announcement], observed: &impl Observed) -> Option<Announcement> {
        let own = self.as_advertised();
        let is_member = |announced: &Announcement| announced.is_complete && announced.state != NodeState::Left;
        let is_here = |announced: &Announcement| is_same_address(&own, &announced.node, observed);
        // The table may be older than this node's last stop, so the state in it does not count. If another node works
        // at this place, the members refuse the links of this one, and that node confirms it when it is asked.
        let is_former = |one: &Announcement| !one.is_own && shares_place(&own, &one.node) && !is_here(one);
        let former = table.iter().position(|one| is_member(one) && is_former(one))?;
        let displaced =
            table.iter().position(|one| is_member(one) && !shares_place(&own, &one.node) && is_here(one))?;
        if self.own_place.is_doubted && table.iter().all(|one| !is_member(one) || is_in_rack_of(&own, &one.node)) {
            return None;
        }
        let listed = table[former].clone();
        table[displaced].node = at_address_of(&table[displaced].node, &table[former].node);
        table[former].node = at_address_of(&table[former].node, &own);
        Some(listed)
    }
}

fn at_address_of(node: &Node, other: &Node) -> Node {
    Node { name: other.name.clone(), host: other.host.clone(), port: other.port, clients: None, ..node.clone() }
}
