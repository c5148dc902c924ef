//! The hash slots of Redis Cluster on the ring (`hash: redis_cluster`). Slot n has the token n × 2^18, and the owner of a slot is the
//! owner of its token.
//! Owns: the ranges of slots with the same owners. Knows nothing of: commands, which nodes are up.

use dynomite_common::token::{SLOTS, slot_of, token_of_slot};
use smallvec::SmallVec;

use super::topology::Topology;
use super::{PeerId, snitch};

/// Slots with the same owners in this datacenter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotRange {
    pub first: u32,
    pub last: u32,
    /// The owner in this rack comes first.
    pub owners: SmallVec<PeerId, 4>,
}

/// Returns all slots, in order.
pub fn ranges(topology: &Topology) -> Vec<SlotRange> {
    // The owner of a rack changes behind each of its tokens.
    let racks = topology.own_datacenter().racks.iter();
    let mut starts: Vec<u32> =
        racks.flat_map(|rack| rack.continuum.entries()).map(|(token, _)| slot_of(token) + 1).collect();
    starts.push(0);
    starts.sort_unstable();
    starts.dedup();
    starts.retain(|slot| *slot < SLOTS);
    let mut ranges: Vec<SlotRange> = Vec::new();
    for (at, first) in starts.iter().enumerate() {
        let last = starts.get(at + 1).map_or(SLOTS, |next| *next) - 1;
        let owners: SmallVec<PeerId, 4> = snitch::near(topology, token_of_slot(*first)).collect();
        match ranges.last_mut().filter(|before| before.owners == owners) {
            Some(before) => before.last = last,
            None => ranges.push(SlotRange { first: *first, last, owners }),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::HashKind;
    use crate::topology::sketch;

    #[test]
    fn keys_have_the_slots_of_redis_cluster() {
        for (key, slot) in [("123456789", 12739), ("foo", 12182), ("somekey", 11058), ("", 0)] {
            assert_eq!(slot_of(HashKind::RedisCluster.token(key.as_bytes())), slot, "{key}");
        }
    }

    #[track_caller]
    fn check(topology: &str, expected: &str) {
        let topology = sketch(topology);
        let text = |range: &SlotRange| {
            let owners: Vec<String> = range.owners.iter().map(|owner| owner.0.to_string()).collect();
            format!("{}-{}: {}", range.first, range.last, owners.join(" "))
        };
        let ranges = ranges(&topology);
        assert_eq!(ranges.iter().map(text).collect::<Vec<_>>().join(", "), expected);
        for range in &ranges {
            for slot in range.first..=range.last {
                assert!(snitch::near(&topology, token_of_slot(slot)).eq(range.owners.iter().copied()), "{slot}");
            }
        }
    }

    #[test]
    fn every_slot_has_the_owners_of_its_token() {
        check("a/r1:0 a/r2:0 b/x:7", "0-16383: 0 1");
        check("a/r1:2147483648 a/r1:4294967295", "0-8192: 0, 8193-16383: 1");
        // Slots behind the last token belong to the first one.
        check("a/r1:1000000000 a/r1:3000000000", "0-3814: 0, 3815-11444: 1, 11445-16383: 0");
        check("a/r1:2147483647 a/r1:4294967295 a/r2:1073741823", "0-8191: 0 2, 8192-16383: 1 2");
    }
}
