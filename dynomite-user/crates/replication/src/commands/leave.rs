//! The state LEAVING: a node serves on until no other one needs it. It may be the only source of a node that copies, and only it has
//! the hints for the writes that it has coordinated.

use std::sync::Arc;
use std::time::Duration;

use dynomite_cluster::OperatorDecision;
use dynomite_ring::{Node, NodeState, PeerId, Place, Token};

use crate::environment::ClusterEnvironment;
use crate::healing::pass::other_racks;
use crate::healing::session::HealingSession;
use crate::runner::PERIOD;

/// The node passes its calls to other replicas for at most so long, and then tries again.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// A node of the only rack waits so long before it moves again.
const RETRY_PERIOD: Duration = Duration::from_secs(10);
const DRAIN_POLL: Duration = Duration::from_millis(10);

/// Leaves now, or as soon as possible. Another state that is set meanwhile ends the attempt.
pub(super) fn begin(cluster: Arc<dyn ClusterEnvironment>) -> Result<(), String> {
    let state = cluster.shared().node.state();
    let of_log = || {
        (cluster.shared().mode.has_log() && state.is_complete()).then(|| "its last writes are on their way".to_owned())
    };
    let Some(why) = obstacle(&*cluster).or_else(of_log).filter(|_| state != NodeState::Left) else {
        cluster.shared().node.set_state(NodeState::Left);
        return Ok(());
    };
    if !state.is_complete() {
        return Err(format!(
            "{why}, and this node cannot wait for that in the state {state}; `leave force` does it all the same"
        ));
    }
    tracing::info!("this node leaves when it is no longer needed: {why}; `leave force` does not wait");
    if !cluster.shared().node.change_state(NodeState::Normal, NodeState::Leaving) {
        return Ok(());
    }
    let own = cluster.clone();
    cluster.spawn("leave", Box::new(move || finish(&*own))).map_err(|error| {
        cluster.shared().node.change_state(NodeState::Leaving, NodeState::Normal);
        format!("cannot start a thread: {error}")
    })
}

fn finish(cluster: &dyn ClusterEnvironment) {
    let shared = cluster.shared();
    let has_handed_over = || match shared.mode.has_log() && cluster.topology().has_one_copy() {
        true => empty_range(cluster),
        false => !has_last_copy(cluster) && drain(cluster),
    };
    while shared.node.state() == NodeState::Leaving && (obstacle(cluster).is_some() || !has_handed_over()) {
        cluster.sleep(PERIOD);
    }
    if !shared.node.change_state(NodeState::Leaving, NodeState::Left) && shared.node.state() != NodeState::Left {
        tracing::warn!("leaving was ended by the state {}: this node stays a member", shared.node.state());
    }
    shared.mode.change_handover(|handover| handover.drains = false);
}

/// Returns true when other replicas have all entries of this node's log. The node makes no further one then.
fn drain(cluster: &dyn ClusterEnvironment) -> bool {
    let (mode, started) = (&cluster.shared().mode, cluster.now());
    mode.change_handover(|handover| (handover.drains, handover.is_drained) = (true, false));
    while mode.has_log() && !mode.handover().is_drained {
        if cluster.now().since(started) >= DRAIN_TIMEOUT {
            mode.change_handover(|handover| handover.drains = false);
            return false;
        }
        cluster.sleep(DRAIN_POLL);
    }
    true
}

/// Returns true unless another rack has all writes for this node's range. Any member may have hints for a replica that was away.
fn has_last_copy(cluster: &dyn ClusterEnvironment) -> bool {
    cluster.member_settings().has_redis
        && cluster.can_fetch(&cluster.topology())
        && HealingSession::open(cluster).and_then(|mut session| session.has_complete_rack()) != Ok(true)
}

/// Gives the keys of a node of the only rack to the others. Returns true when the log has done that.
///
/// The log copies only from members, and a member owns at least one token. So the node moves to the token behind that of another
/// node, and leaves when it has no key. If a key has that very token, the node tries the place behind the next node.
fn empty_range(cluster: &dyn ClusterEnvironment) -> bool {
    let (topology, mode) = (cluster.topology(), &cluster.shared().mode);
    let (own, others) = (topology.own(), || topology.nodes().skip(1).map(|(_, node)| node));
    let has_state = |node: &Node, state| cluster.status(node).is_some_and(|peer| peer.state() == state);
    // Two nodes would choose the same token.
    if others().any(|node| has_state(node, NodeState::Leaving) && (&node.host, node.port) < (&own.host, own.port)) {
        return false;
    }
    let staying = others().filter(|node| has_state(node, NodeState::Normal));
    let behind = staying.flat_map(|node| &node.tokens).map(|token| Token(token.0.wrapping_add(1)));
    let mut places: Vec<Token> = behind.filter(|token| others().all(|node| !node.tokens.contains(token))).collect();
    places.sort_unstable();
    let present = places.iter().position(|token| own.tokens == [*token]);
    if present.is_some() {
        // The writer shows its shards periodically.
        cluster.sleep(PERIOD);
        let Some(is_empty) = is_empty(cluster).filter(|_| !mode.handover().holds_shards) else { return false };
        if is_empty {
            return true;
        }
        tracing::warn!(
            "this node cannot leave yet, because it still has keys: run `dynomite admin cleanup move` here, or `dynomite \
             admin move` at another node if a key has this node's last token"
        );
        cluster.sleep(RETRY_PERIOD);
    }
    let next = places.iter().cycle().nth(present.map_or(0, |at| at + 1));
    if let Some(token) = next.filter(|token| own.tokens != [**token]) {
        cluster.decide(OperatorDecision::Move(vec![*token]));
    }
    false
}

/// `None`: the datastore does not answer. A cache may lose the items of one token.
fn is_empty(cluster: &dyn ClusterEnvironment) -> Option<bool> {
    if !cluster.member_settings().has_redis {
        return Some(true);
    }
    let mut datastore = cluster.datastore().ok()?;
    Some(datastore.ask(&["DBSIZE"]).ok()? == "0" && datastore.used_databases().ok()?.len() == 1)
}

/// Returns why this node is still needed.
fn obstacle(cluster: &dyn ClusterEnvironment) -> Option<String> {
    if cluster.shared().node.awaits_clients() {
        return Some("its clients have drain_seconds to move to other nodes".to_owned());
    }
    let topology = cluster.topology();
    // `None`: it is down or in STANDBY.
    let state = |node: &Node| {
        let peer = cluster.status(node).filter(|peer| peer.is_up())?;
        Some(peer.state()).filter(|state| *state != NodeState::Standby)
    };
    let (own, racks) = (topology.own(), other_racks(&topology));
    let is_there = |peer: &PeerId| topology.node(*peer).and_then(state).is_some();
    if !racks.is_empty() && !racks.iter().any(|rack| rack.iter().all(is_there)) {
        return Some("in every other rack a replica of its keys is down".to_owned());
    }
    if cluster.shared().mode.handover().is_needed {
        return Some("a replica of its keys is down, and the others are no majority without this node".to_owned());
    }
    topology.nodes().skip(1).find_map(|(_, node)| {
        let name = format!("{}:{}", node.host, node.port);
        match state(node) {
            Some(state) if !state.is_complete() => Some(format!("{name} is in the state {state}")),
            // Its rack would lack the range until it is back.
            None if (&node.datacenter, &node.rack) == (&own.datacenter, &own.rack) && cluster.can_fetch(&topology) => {
                Some(format!("{name} of the same rack is down"))
            }
            _ if cluster.shared().hints.backlog(&Place::of(node)).is_empty() => None,
            _ => Some(format!("{name} has missed writes")),
        }
    })
}
