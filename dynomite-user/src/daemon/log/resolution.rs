//! Lets only one side of a divergence take `admin resolve`. If both did, each would replace the other, and one side's keys
//! would be lost although its operator got a yes.
//!
//! A node announces its order in its handshakes, and then repeats the handshake with the nodes of the other racks. Of two nodes
//! that do so at once, at least one sees the order of the other one.

use std::sync::Arc;
use std::time::Duration;

use dynomite_replication::Environment as _;
use dynomite_ring::{Node, PeerId};
use dynomite_state::identity::address_of;

use crate::daemon::cluster::Cluster;
use crate::log_writer::Command;

/// An order is announced for so long. By then the other side has given up, and has nothing to resolve.
const ANNOUNCED: Duration = Duration::from_secs(10);

/// Returns false if no replica has diverged. The error names a node that has the same order.
pub fn resolve(cluster: &Arc<Cluster>) -> Result<bool, String> {
    let (verifier, topology) = (cluster.control.members.verifier.clone(), cluster.topology());
    verifier.begin_resolution();
    let is_asked = |node: &Node| {
        (&node.datacenter, &node.rack) != (&topology.own().datacenter, &topology.own().rack)
            && cluster.peer(node).has_links
    };
    let others: Vec<(PeerId, &Node)> = topology.nodes().filter(|(_, node)| is_asked(node)).collect();
    // A node that serves no keys refuses the greeting, but only after its handshake.
    cluster.nodes(&others);
    let rival = others.iter().map(|(_, node)| address_of(node)).find(|address| verifier.is_resolving_at(address));
    let is_resolved = rival.is_none() && cluster.ask_log(Command::Resolve);
    let time = if is_resolved { ANNOUNCED } else { Duration::ZERO };
    tokio::spawn(async move {
        tokio::time::sleep(time).await;
        verifier.end_resolution();
    });
    match rival {
        Some(rival) => Err(format!(
            "{rival} has just got the same order, so this one is not executed; run `dynomite admin check` in {} seconds",
            ANNOUNCED.as_secs()
        )),
        None => Ok(is_resolved),
    }
}
