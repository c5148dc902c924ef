//! The exchanges that let all members hear of a newcomer before it has a range: see `cluster::gossip::newcomers`.

use std::collections::BTreeSet;

use dynomite_base::{Stat, lock};
use dynomite_cluster::gossip::newcomers::is_newcomer;
use dynomite_cluster::gossip::reports::is_working;
use dynomite_cluster::{GossipEntry, Membership, Observed as _, RingKnowledge};
use dynomite_replication::ClusterEnvironment as _;
use dynomite_ring::release::ADMITS_NEWCOMERS;
use dynomite_ring::{Node, NodeState};

use super::{Gossip, GossipTarget, is_of};
use crate::daemon::members;

impl Gossip {
    /// Returns true if this is the table of a newcomer, which must not be believed yet.
    pub(super) fn holds_back(&mut self, table: &[GossipEntry], membership: &Membership) -> bool {
        let topology = membership.topology();
        let Some(sender) = table.first().filter(|sender| is_newcomer(sender, topology)) else { return false };
        let working: Vec<_> = topology.nodes().skip(1).filter(|(_, node)| self.cluster.is_up(node)).collect();
        // A member without that feature, such as a C node, hears of a node only after that has its range.
        let all_admit = working.iter().all(|(id, _)| {
            membership
                .record(*id)
                .release
                .is_some_and(|release| release.features().any(|name| name == ADMITS_NEWCOMERS))
        });
        if self.knowledge != RingKnowledge::Known || !all_admit {
            return false;
        }
        let has_answered_before = self.newcomers.on_answer(sender, self.clock.now());
        self.update_reply(membership);
        // At its first answer it has not tried the others yet.
        for (_, node) in working.into_iter().filter(|_| has_answered_before) {
            if !table.iter().any(|entry| is_of(entry, node) && is_working(entry)) {
                self.ask(GossipTarget::Member(node.clone()), true, membership);
            }
        }
        true
    }

    /// Notes the newcomers that a member lists and, while this node joins, which others that member reaches.
    pub(super) fn note_table(&mut self, from: &(String, u16), table: &[GossipEntry], membership: &Membership) {
        let (cluster, topology) = (&self.cluster, membership.topology());
        self.newcomers.on_table(table, topology, self.clock.now());
        if cluster.control.node.state() == NodeState::Joining || cluster.stats.get(Stat::filling) > 0 {
            let own = (&**topology, membership.advertised());
            lock(cluster.reports()).on_table(from, table, own, |_, node| cluster.is_up(node));
        }
    }

    /// Returns the nodes that are no members, and may connect.
    pub fn expected(&self, membership: &Membership) -> Vec<Node> {
        let node = |entry: &GossipEntry| members::announcement(&self.cluster.config, entry.clone()).node;
        // A replaced node that returns stops only when its successor has confirmed that.
        let own = membership.topology().own();
        let replaced = self.cluster.config.replaces.iter().map(|old| Node { host: old.host.clone(), ..own.clone() });
        membership.expected().into_iter().chain(self.newcomers.admitted().map(node)).chain(replaced).collect()
    }

    /// Returns the members that this node must reach before it announces itself, if it is a newcomer.
    pub(super) fn awaited_members(&self, membership: &Membership) -> BTreeSet<String> {
        let (cluster, topology) = (&self.cluster, membership.topology());
        if cluster.control.node.state() != NodeState::Joining || membership.is_listed() || topology.has_one_copy() {
            return BTreeSet::new();
        }
        lock(cluster.reports()).unreached(topology, |_, node| cluster.is_up(node))
    }

    /// Asks the members whose reports keep this node waiting. The nodes that they have named may be down by now.
    pub(super) fn renew_reports(&mut self, membership: &Membership) {
        for (_, node) in membership.topology().nodes().skip(1) {
            if lock(self.cluster.reports()).has_unreached(node) {
                self.ask(GossipTarget::Member(node.clone()), false, membership);
            }
        }
    }
}
