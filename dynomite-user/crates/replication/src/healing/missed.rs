//! Gives hints to other owners when the members change.

use std::sync::Arc;

use dynomite_ring::{PeerId, Place, Token, Topology};
use dynomite_state::{Hints, Missed};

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
