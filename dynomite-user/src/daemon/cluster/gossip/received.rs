//! Takes what other nodes send over connections that they have made. Only the table of a C member is believed; all else
//! makes this node ask the sender.

use std::net::IpAddr;

use dynomite_base::Stat;
use dynomite_cluster::gossip::text::parse;
use dynomite_cluster::{ClaimRefusal, GossipEntry, GossipFormat, Membership, RingKnowledge};
use dynomite_ring::{Node, NodeState};
use dynomite_state::{GossipKind, ReceivedGossip};

use super::{Gossip, GossipTarget, is_at, is_of};

impl Gossip {
    /// Another node has sent something over a connection that it made.
    pub fn on_received(&mut self, received: ReceivedGossip, membership: &mut Membership) -> Option<Vec<ClaimRefusal>> {
        let ReceivedGossip { payload, kind, sender } = received;
        if kind == GossipKind::Connected {
            self.cluster.note_caller(sender?);
            self.greet(sender?, membership);
            return None;
        }
        let spelling = if kind == GossipKind::TableOfC { GossipFormat::CDynomite } else { GossipFormat::Native };
        let (mut entries, refused) = parse(&payload, spelling);
        self.cluster.stats.add(Stat::gossip_refused, refused as u64);
        if let GossipKind::Introduction { has_news } = kind {
            // Only its own entry. Whether it is true, the node at this address knows.
            if entries.len() == 1 {
                self.on_introduction(entries.remove(0), has_news, sender, membership);
            }
            return None;
        }
        if let (true, Some(sender)) = (entries.is_empty(), sender) {
            // A garbled announcement.
            self.greet(sender, membership);
            return None;
        }
        if let Some(member) = sender.and_then(|sender| self.member_at(sender, membership)) {
            let joining: Vec<Node> = (entries.iter().filter(|entry| entry.state == NodeState::Joining))
                .filter_map(|entry| membership.topology().nodes().skip(1).find(|(_, node)| is_of(entry, node)))
                .map(|(_, node)| node.clone())
                .collect();
            let refusals = self.believe(&member, entries, false, membership);
            // A C node serves nothing until it has received gossip.
            joining.into_iter().for_each(|node| self.ask(GossipTarget::Member(node), false, membership));
            return Some(refusals);
        }
        let all = entries.len();
        match entries.into_iter().find(|entry| is_at(entry, sender)) {
            Some(own) => self.on_introduction(own, false, sender, membership),
            None => self.cluster.stats.add(Stat::gossip_refused, all as u64),
        }
        None
    }

    fn on_introduction(&mut self, entry: GossipEntry, has_news: bool, sender: Option<IpAddr>, membership: &Membership) {
        let port = entry.port.unwrap_or(self.cluster.config.dyn_listen.port);
        let known = membership.topology().find(&entry.host, port);
        match known.and_then(|id| Some((membership.topology().node(id)?, membership.record(id)))) {
            Some((node, record)) if is_of(&entry, node) => {
                // Two nodes that ask each other at once would do so without end.
                if has_news || record.stamp == 0 && entry.knowledge != RingKnowledge::Starting {
                    self.ask(GossipTarget::Member(node.clone()), false, membership);
                }
            }
            _ if entry.state == NodeState::Left => {}
            _ => self.ask(GossipTarget::Introduced(entry, sender), false, membership),
        }
    }

    pub(super) fn member_at(&self, ip: IpAddr, membership: &Membership) -> Option<Node> {
        let (peer, topology) = (self.cluster.peer_registry.at_address(ip)?, membership.topology());
        topology.node(topology.find(&peer.host, peer.port)?).cloned()
    }
}
