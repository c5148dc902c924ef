//! The members as the stats port shows and changes them.

use std::collections::BTreeMap;
use std::sync::Arc;

use dynomite_base::lock;
use dynomite_base::log::shown;
use dynomite_base::stats::render::{Section, Sections};
use dynomite_cluster::{OperatorDecision, Seed};
use dynomite_protocol::Database;
use dynomite_replication::ClusterEnvironment as _;
use dynomite_ring::{Node, PeerId, Release, Token, Topology};
use dynomite_state::identity::MismatchKind;

use super::Cluster;
use crate::admin::Ring;
use crate::admin::codes::{self, LinkCode};
use crate::daemon::members;

impl Ring for Cluster {
    fn release(&self, peer: PeerId) -> Option<Release> {
        if peer == PeerId::SELF {
            return Some(self.own_release());
        }
        let node = self.shown().node(peer)?.clone();
        *lock(&self.peer_registry.find(&node.host, node.port)?.release)
    }

    fn unreachable_keys(&self) -> u64 {
        crate::daemon::log::misplaced::unreachable_keys(self).unwrap_or(0)
    }

    fn topology(&self) -> Arc<Topology> {
        self.shown().clone()
    }

    fn token(&self, key: &[u8]) -> Token {
        self.config.partitioner.token(Database::of_name(key).1)
    }

    fn readmit(&self) -> Result<(), String> {
        self.lift_removal().map_err(|why| why.to_string())
    }

    fn introduce(&self, seed: &Seed) -> Result<(), String> {
        if self.inbox.is_none() {
            return Err("a node becomes a member in this way only with enable_gossip: true".to_owned());
        }
        self.decide(OperatorDecision::Introduce(members::node(&self.config, seed)));
        Ok(())
    }

    fn remove_former(&self, name: &str) -> bool {
        let former = lock(&self.former).find(name).map(|seed| members::node(&self.config, seed));
        let topology = self.shown().clone();
        // A removal concerns a place, and would hit the member that has it now.
        let is_free = |node: &Node| {
            node.tokens.iter().all(|token| topology.holder(&node.datacenter, &node.rack, *token).is_none())
                && topology.nodes().all(|(_, member)| member.host != name)
        };
        let former = former.filter(|node| self.inbox.is_some() && is_free(node));
        former.map(|node| self.decide(OperatorDecision::Remove(node))).is_some()
    }

    fn unconfirmed(&self) -> Vec<String> {
        lock(&self.news.unconfirmed).iter().cloned().collect()
    }
}

impl Sections for Cluster {
    fn sections(&self) -> Vec<Section> {
        let mut section = Section::new("membership");
        section.gauge("state", "1 for the state of this node", 1);
        section.labelled("state", self.control.node.state().name());
        let unconfirmed = lock(&self.news.unconfirmed).len() as u64;
        section.gauge("unconfirmed", "nodes named by others, with no range yet", unconfirmed);
        let mut refusals = BTreeMap::new();
        for refusal in self.control.members.verifier.refusals(self.clock.now()) {
            refusals.entry(refusal.address).or_insert(refusal.mismatch);
        }
        let is_excluded = self.control.fence.is_excluded();
        if is_excluded || !refusals.is_empty() {
            section.gauge("excluded", "1 while the cluster refuses this node", is_excluded.into());
            section.gauge("mismatches", "nodes with which links are refused in the handshake", refusals.len() as u64);
        }
        for (address, mismatch) in &refusals {
            let code = match mismatch.kind {
                MismatchKind::Removed => LinkCode::Removed,
                MismatchKind::Replaced => LinkCode::Replaced,
                MismatchKind::Cluster | MismatchKind::Option | MismatchKind::Place | MismatchKind::Password => {
                    LinkCode::Other
                }
            };
            section.text("refusal_code", "the code of the mismatch", codes::name(code));
            section.labelled("peer", shown(address));
            section.rare();
        }
        for (address, mismatch) in refusals {
            section.text("mismatch", "why links with this node are refused", mismatch.to_string());
            section.labelled("peer", shown(&address));
            section.rare();
        }
        crate::daemon::log::own_keys::report(self, &mut section);
        vec![section]
    }
}
