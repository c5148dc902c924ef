//! The state LEAVING: a node serves on until no other one needs it. It may be the only source of a node that copies, and only it has
//! the hints for the writes that it has coordinated.

use std::sync::Arc;

use super::PERIOD;
use crate::control::NodeState;
use crate::control::write_pause::Place;
use crate::daemon::cluster::Cluster;

/// Leaves now, or as soon as possible. Another state that is set meanwhile ends the attempt.
pub(super) fn begin(cluster: Arc<Cluster>) -> Result<(), String> {
    let Some(why) = obstacle(&cluster).filter(|_| cluster.control.state().is_complete()) else {
        cluster.control.set_state(NodeState::Left);
        return Ok(());
    };
    tracing::info!("this node leaves when it is no longer needed: {why}; `leave force` does not wait");
    if !cluster.control.change_state(NodeState::Normal, NodeState::Leaving) {
        return Ok(());
    }
    let control = cluster.control.clone();
    let thread = std::thread::Builder::new().name("leave".to_owned()).spawn(move || finish(&cluster));
    thread.map(drop).map_err(|error| {
        control.change_state(NodeState::Leaving, NodeState::Normal);
        format!("cannot start a thread: {error}")
    })
}

fn finish(cluster: &Cluster) {
    let control = &cluster.control;
    while control.state() == NodeState::Leaving && obstacle(cluster).is_some() {
        std::thread::sleep(PERIOD);
    }
    if !control.change_state(NodeState::Leaving, NodeState::Left) && control.state() != NodeState::Left {
        tracing::warn!("leaving was ended by the state {}: this node stays a member", control.state());
    }
}

/// Returns why this node is still needed. Members that are down or in STANDBY are not waited for.
fn obstacle(cluster: &Cluster) -> Option<String> {
    let topology = cluster.shown().clone();
    topology.nodes().skip(1).find_map(|(_, node)| {
        let peer = cluster.peer_registry.find(&node.host, node.port).filter(|peer| peer.is_up())?;
        match peer.state() {
            NodeState::Standby => None,
            state if !state.is_complete() => Some(format!("{} is in the state {state}", peer.id())),
            _ if cluster.control.hints().backlog(&Place::of(node)).is_empty() => None,
            _ => Some(format!("{} has missed writes", peer.id())),
        }
    })
}
