//! Gives hints to other owners and to other nodes when the members change.

use std::sync::Arc;

use dynomite_ring::{PeerId, Place, Token, Topology};
use dynomite_state::hints::hint_log;
use dynomite_state::{Hints, HintsCall, Missed};

use crate::environment::Environment;
use crate::member_calls::call_members;

/// Gives the hints of nodes that have left, or have other tokens, to the nodes that own these keys in the same rack now.
pub(crate) fn follow_owners(
    hints: &Hints,
    (before, after): (&Topology, &Topology),
    token: &dyn Fn(&[u8]) -> Token,
    now: u64,
) {
    for (place, backlog) in hints.places(now) {
        let is_in = |topology: &Topology| topology.nodes().any(|(_, node)| Place::of(node) == place);
        // After a start the file may have hints for members that are not known yet.
        if !is_in(before) || is_in(after) {
            continue;
        }
        let in_rack = |peer: PeerId| {
            let node = after.node(peer).filter(|node| node.datacenter == place.datacenter && node.rack == place.rack);
            node.map(|node| Arc::new(Place::of(node)))
        };
        let unknown = after.nodes().filter_map(|(peer, _)| Some((in_rack(peer)?, Missed::Unknown(backlog.cause?))));
        let keys = hints.some(&place, usize::MAX).into_iter().filter_map(|key| {
            let owner = after.owners(token(&key)).find_map(|(_, _, owner)| in_rack(owner))?;
            Some((owner, Missed::Key { key, is_certain: true }))
        });
        let moved: Vec<_> = unknown.chain(keys).collect();
        hints.add(moved, now);
        hints.remove_all(&place);
    }
}

/// Gives all hints to another member, because this node stops and has no file for them.
pub fn pass_on(environment: &dyn Environment) -> Result<(), String> {
    /// The member serves no client while it takes one part.
    const PART_BYTES: usize = 64 << 10;
    let all = environment.shared().hints.hand_over();
    if all.is_empty() {
        return Ok(());
    }
    let topology = environment.topology();
    let mut members = call_members(environment)?;
    let member =
        members.iter_mut().min_by_key(|member| !topology.is_near(member.peer)).ok_or("no other node can be reached")?;
    let place = Place::of(topology.own());
    let mut rest = &all[..];
    while !rest.is_empty() {
        let whole = hint_log::read(&rest[..PART_BYTES.min(rest.len())], |_, _| {});
        let (part, behind) = rest.split_at(if whole == 0 { rest.len() } else { whole });
        let words = HintsCall::Keep(part).encode(&place);
        member.node.ask(&words).map_err(|error| format!("{}: {error}", member.name))?;
        rest = behind;
    }
    tracing::info!("{} keeps the hints of this node now", member.name);
    Ok(())
}

#[cfg(test)]
mod tests {
    use dynomite_ring::topology::sketch;

    use super::*;

    #[test]
    fn hints_follow_their_keys_to_other_owners() {
        for (before, after, expected) in [
            ("a/r:1 a/s:5", "a/r:1 a/s:5 a/t:1", &[5][..]),
            ("a/r:1 a/s:5", "a/r:1 a/s:7 a/s:9", &[7]),
            ("a/r:1 a/s:5", "a/r:1", &[]),
            ("a/r:1", "a/r:1 a/s:9", &[5]),
        ] {
            let (hints, place) = (Hints::default(), Place::of(sketch("a/s:5").own()));
            hints.add([(Arc::new(place), Missed::Key { key: [1].into(), is_certain: true })], 1);
            follow_owners(&hints, (&sketch(before), &sketch(after)), &|_| Token(3), 1);
            let tokens: Vec<u32> = hints.places(1).iter().map(|(place, _)| place.token.0).collect();
            assert_eq!(tokens, expected, "{before} -> {after}");
        }
    }
}
