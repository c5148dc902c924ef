//! Applies a new ring and new states of peers to the fence, hints and write pauses. The code that follows gossip calls these functions.

use std::sync::Arc;

use dynomite_base::Stat;
use dynomite_cluster::Gaining;
use dynomite_ring::{Node, NodeState, Place, Topology, fingerprint};
use dynomite_state::{Missed, MissingData, PeerAccess, PeerStatus, ReplicationState, UnknownCause};

use crate::environment::ClusterEnvironment;

/// Tells transfers the ring by which all workers route now.
pub fn note_ring(cluster: &dyn ClusterEnvironment, topology: &Topology) {
    let (shared, can_transfer) = (cluster.shared(), cluster.can_transfer(topology));
    let is_outside = match shared.node.state() {
        NodeState::Joining => can_transfer,
        // Its own ring still has it, so it would send no write to the neighbours that own its range now.
        NodeState::Left => can_transfer || !cluster.member_settings().lacks_gossip && has_neighbours(topology),
        _ => false,
    };
    if shared.fence.state().is_outside != is_outside {
        shared.fence.change(|fence| fence.is_outside = is_outside);
    }
    let ring = if can_transfer || shared.fence.has_transfer() { fingerprint(topology, !is_outside) } else { 0 };
    shared.fence.state().ring = ring;
}

/// Keeps a hint for each peer that is down before it has copied the keys that it has gained.
pub fn hint_gaining(cluster: &dyn ClusterEnvironment, gaining: &mut Gaining, topology: &Topology) {
    let status = |peer| cluster.status(topology.node(peer)?);
    let is_down = |peer| status(peer).is_some_and(|status| !status.has_links() || status.was_lost());
    for node in gaining.take_away(is_down, cluster.now()).into_iter().filter_map(|peer| topology.node(peer)) {
        tracing::warn!("{}:{} is down and owns more keys now: it copies them when it is back", node.host, node.port);
        let missed = (Arc::new(Place::of(node)), Missed::Unknown(UnknownCause::MissedWrites));
        cluster.shared().hints.add([missed], cluster.wall_millis());
    }
}

/// Copies the keys of a range that this node did not have before its start. Returns false if that must wait for another state.
pub fn fetch_range(cluster: &dyn ClusterEnvironment, topology: &Topology) -> bool {
    // The log knows which keys the datastore has.
    if cluster.shared().mode.has_log() {
        return true;
    }
    if !cluster.shared().may_heal() {
        // A fill brings them, too.
        return cluster.stats().get(Stat::filling) > 0;
    }
    if cluster.can_fetch(topology) {
        tracing::warn!("this node had left, or had other tokens: its keys are copied from other racks");
        cluster.shared().lack(MissingData::Keys);
        cluster.shared().fetch_gained();
    }
    true
}

fn has_neighbours(topology: &Topology) -> bool {
    let own = topology.own();
    topology.nodes().skip(1).any(|(_, node)| (&node.datacenter, &node.rack) == (&own.datacenter, &own.rack))
}

/// Returns the place for which writes are paused if it is that of this peer, and every write reaches the peer from now on: its state
/// is known, and a link to it works.
pub fn takes_writes(shared: &ReplicationState, node: &Node, peer: &PeerStatus) -> Option<Place> {
    let is_reached = || peer.is_up() && peer.access(true) != PeerAccess::Refuses && peer.state() != NodeState::Resuming;
    shared.write_pause.awaited().filter(|place| is_at(node, place) && is_reached())
}

pub fn is_at(node: &Node, place: &Place) -> bool {
    (&node.datacenter, &node.rack) == (&place.datacenter, &place.rack) && node.tokens.contains(&place.token)
}
