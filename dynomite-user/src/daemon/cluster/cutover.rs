//! Checks that no working member is left out when this node begins to take the writes of its range.
//! `cluster::gossip::reports` says why the node's own links are not enough for that.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use dynomite_base::lock;
use dynomite_cluster::gossip::reports::MemberReports;
use dynomite_replication::environment::Environment as _;
use dynomite_replication::member_calls::{CalledMember, call_members};
use dynomite_ring::PeerId;
use dynomite_ring::topology::Node;

use super::Cluster;

/// How long the members may take to send tables that have this node. One without gossip never sends a table.
const TABLES_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_PERIOD: Duration = Duration::from_millis(5);
/// Until the members are asked again.
const ASK_PERIOD: Duration = Duration::from_millis(250);

/// Says which members are missing, and what an operator can do.
pub fn unreached_text(addresses: &BTreeSet<String>) -> String {
    let addresses = addresses.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
    format!(
        "other members reach {addresses}, and this node does not: check the network, the certificates and `peer_allow` \
         there, or stop what cannot be reached"
    )
}

impl Cluster {
    pub fn reports(&self) -> &Mutex<MemberReports> {
        &self.news.reports
    }

    /// Calls all members. Fails unless all of them have this node in their rings, and reach no other member. Blocks.
    pub fn call_informed_members(&self) -> Result<Vec<CalledMember>, String> {
        let topology = self.topology();
        let members = call_members(self)?;
        let called: Vec<&Node> = members.iter().filter_map(|member| topology.node(member.peer)).collect();
        *lock(self.reports()) = MemberReports::default();
        let (started, mut ask_at) = (Instant::now(), Duration::ZERO);
        let knows = |node: &Node| lock(self.reports()).knows_this_node(node);
        while !called.iter().all(|node| knows(node) == Some(true)) && started.elapsed() < TABLES_TIMEOUT {
            if started.elapsed() >= ask_at {
                // The control thread announces this node to all members, which answer with their tables.
                self.news.is_decided.notify_one();
                ask_at += ASK_PERIOD;
            }
            std::thread::sleep(POLL_PERIOD);
        }
        if let Some(node) = called.iter().find(|node| knows(node) == Some(false)) {
            return Err(format!("{}:{} does not have this node in its ring yet", node.host, node.port));
        }
        let takes_part =
            |id: PeerId, node: &Node| members.iter().any(|member| member.peer == id) || self.peer(node).is_c;
        let mut left_out = lock(self.reports()).unreached(&topology, takes_part);
        // The reports omit a member whose link has come up since the call.
        let returned =
            topology.nodes().skip(1).filter(|(id, node)| !takes_part(*id, node) && self.peer(node).has_links);
        left_out.extend(returned.map(|(_, node)| format!("{}:{}", node.host, node.port)));
        if left_out.is_empty() { Ok(members) } else { Err(unreached_text(&left_out)) }
    }
}
