//! Asks all members at once, on connections that belong to this alone. They block.
//! Owns: which members are asked, and the frame of a pause of writes. Knows nothing of: sockets.

use std::io;
use std::time::Duration;

use dynomite_protocol::Key;
use dynomite_ring::{Node, PeerId, Place};
use dynomite_state::write_pause::PAUSE_MAX;
use dynomite_state::{Backlog, HintsCall, PauseCall, PauseStatus, PauseStep};

use super::environment::Environment;
use crate::conversation::Conversation;

pub struct CalledMember {
    pub peer: PeerId,
    pub name: String,
    pub node: Conversation,
}

/// Calls every other member that can be reached. C nodes understand nothing of what is asked here: they are left out.
pub(crate) fn call_members(environment: &dyn Environment) -> Result<Vec<CalledMember>, String> {
    let topology = environment.topology();
    let nodes: Vec<(PeerId, &Node)> =
        topology.nodes().skip(1).filter(|(_, node)| !environment.peer(node).is_c).collect();
    let mut members = Vec::new();
    for ((id, node), called) in nodes.iter().zip(environment.nodes(&nodes)) {
        let name = format!("{}:{}", node.host, node.port);
        let peer = environment.peer(node);
        // At the start there may be no link yet that has shown it.
        if peer.is_c || called.as_ref().is_ok_and(Conversation::is_c) {
            continue;
        }
        match called {
            Ok(node) => members.push(CalledMember { peer: *id, name, node }),
            Err(error) if peer.has_links => return Err(format!("{name}: {error}")),
            Err(error) => tracing::debug!("{name} cannot be reached, so it will miss a pause of writes: {error}"),
        }
    }
    Ok(members)
}

/// Returns true if `call_members` has reached all members.
pub(crate) fn are_all(environment: &dyn Environment, members: &[CalledMember]) -> bool {
    members.len() >= environment.topology().nodes().skip(1).filter(|(_, node)| !environment.peer(node).is_c).count()
}

/// Returns the connection to one of the members.
pub fn node_of(members: &mut [CalledMember], peer: PeerId) -> Result<&mut Conversation, String> {
    let member = members.iter_mut().find(|member| member.peer == peer);
    member.map(|member| &mut member.node).ok_or_else(|| "a replica is unreachable".to_owned())
}

/// Sends a command to all members before it waits for any, and returns their replies. After an error the connections must not be used for
/// anything but to cancel a pause.
pub fn ask_all<T>(
    members: &mut [CalledMember],
    words: &[impl AsRef<[u8]>],
    receive: fn(&mut Conversation) -> io::Result<T>,
) -> Result<Vec<T>, String> {
    for CalledMember { name, node, .. } in &mut *members {
        node.send(words).map_err(|error| format!("{name}: {error}"))?;
    }
    members
        .iter_mut()
        .map(|CalledMember { name, node, .. }| receive(node).map_err(|error| format!("{name}: {error}")))
        .collect()
}

/// Sends all members a statement or a question about the node at this place, and returns their answers.
pub fn tell(members: &mut [CalledMember], place: &Place, call: &HintsCall<'_>) -> Result<Vec<String>, String> {
    ask_all(members, &call.encode(place), Conversation::receive)
}

/// Returns what each member knows of a replica that has missed writes: how far it is behind, and at most `max` of the keys.
pub(crate) fn list_hints(
    members: &mut [CalledMember],
    place: &Place,
    max: usize,
) -> Result<Vec<(Backlog, Vec<Key>)>, String> {
    let replies = ask_all(members, &HintsCall::List(max).encode(place), Conversation::receive_list)?;
    let parse = |(member, reply): (&CalledMember, _)| {
        HintsCall::parse_list(reply).ok_or_else(|| format!("{} sent an invalid reply about hints", member.name))
    };
    members.iter().zip(replies).map(parse).collect()
}

/// Returns the limit for a pause in which keys are copied, if a question to all members takes `round_trip`. Such a pause has about nine
/// questions.
pub(crate) fn pause_limit(round_trip: Duration) -> Duration {
    (round_trip * 16).clamp(Duration::from_secs(2), PAUSE_MAX)
}

/// Returns the time between two questions to all members, if they have been asked the same for so long.
pub(crate) fn round_pause(taken: Duration) -> Duration {
    (taken / 8).clamp(Duration::from_micros(100), Duration::from_millis(20))
}

/// Begins a pause at one member, which is the same for all nodes that want one. Of several pauses that exclude each other only one
/// gets past it, so they do not block each other at different members.
pub(crate) fn begin_pause(
    environment: &dyn Environment,
    pause: &PauseCall,
    members: &mut [CalledMember],
) -> Result<PauseStatus, String> {
    let topology = environment.topology();
    let place = |peer| topology.node(peer).map(|node| (&node.datacenter, &node.rack, node.tokens.first()));
    let first = members.iter().map(|member| member.peer).chain([PeerId::SELF]).min_by_key(|peer| place(*peer));
    let first = members.iter_mut().filter(|member| Some(member.peer) == first).take(1).collect::<Vec<_>>();
    match first.into_iter().next() {
        Some(member) => {
            ask_member(pause, PauseStep::Wait, member)?;
            answer_of(member)
        }
        None => Ok(environment.shared().pause_writes(pause, PauseStep::Wait, environment.now())),
    }
}

fn ask_member(pause: &PauseCall, step: PauseStep, member: &mut CalledMember) -> Result<(), String> {
    member.node.send(&pause.encode(step)).map_err(|error| format!("{}: {error}", member.name))
}

fn answer_of(member: &mut CalledMember) -> Result<PauseStatus, String> {
    let answer = member.node.receive().map_err(|error| format!("{}: {error}", member.name))?;
    PauseStatus::parse(&answer).ok_or_else(|| format!("{} sent an invalid reply about a pause of writes", member.name))
}

/// Returns the answers of all members, that of this node last.
pub fn pause(
    environment: &dyn Environment,
    pause: &PauseCall,
    step: PauseStep,
    members: &mut [CalledMember],
) -> Result<Vec<PauseStatus>, String> {
    // A member that fails must not keep the others paused.
    let sent: Vec<_> = members.iter_mut().map(|member| ask_member(pause, step, member)).collect();
    let own = environment.shared().pause_writes(pause, step, environment.now());
    sent.into_iter().collect::<Result<(), String>>()?;
    members.iter_mut().map(answer_of).chain([Ok(own)]).collect()
}
