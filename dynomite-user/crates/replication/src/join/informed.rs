//! Checks that no working member is left out when this node begins to take the writes of its range.
//! `cluster::gossip::reports` says why the node's own links are not enough for that.

use std::time::Duration;

use dynomite_base::lock;
use dynomite_cluster::MemberReports;
use dynomite_cluster::gossip::reports::unreached_text;
use dynomite_ring::{Node, PeerId};

use crate::environment::ClusterEnvironment;
use crate::member_calls::{CalledMember, call_members};

/// How long the members may take to send tables that have this node. One without gossip never sends a table.
const TABLES_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_PERIOD: Duration = Duration::from_millis(5);
/// Until the members are asked again.
const ASK_PERIOD: Duration = Duration::from_millis(250);

/// Calls all members. Fails unless all of them have this node in their rings, and reach no other member. Blocks.
pub(super) fn call_informed_members(cluster: &dyn ClusterEnvironment) -> Result<Vec<CalledMember>, String> {
    let topology = cluster.topology();
    let members = call_members(cluster)?;
    let called: Vec<&Node> = members.iter().filter_map(|member| topology.node(member.peer)).collect();
    *lock(cluster.reports()) = MemberReports::default();
    let (started, mut ask_at) = (cluster.now(), Duration::ZERO);
    let knows = |node: &Node| lock(cluster.reports()).knows_this_node(node);
    while !called.iter().all(|node| knows(node) == Some(true)) && cluster.elapsed(started) < TABLES_TIMEOUT {
        if cluster.elapsed(started) >= ask_at {
            cluster.announce();
            ask_at += ASK_PERIOD;
        }
        cluster.sleep(POLL_PERIOD);
    }
    if let Some(node) = called.iter().find(|node| knows(node) == Some(false)) {
        return Err(format!("{}:{} does not have this node in its ring yet", node.host, node.port));
    }
    let takes_part =
        |id: PeerId, node: &Node| members.iter().any(|member| member.peer == id) || cluster.peer(node).is_c;
    let mut left_out = lock(cluster.reports()).unreached(&topology, takes_part);
    // The reports omit a member whose link has come up since the call.
    let returned = topology.nodes().skip(1).filter(|(id, node)| !takes_part(*id, node) && cluster.peer(node).has_links);
    left_out.extend(returned.map(|(_, node)| format!("{}:{}", node.host, node.port)));
    if left_out.is_empty() { Ok(members) } else { Err(unreached_text(&left_out)) }
}
