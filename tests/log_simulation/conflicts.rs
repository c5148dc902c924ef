//! Conflicts that random seeds reach only rarely.

use dynomite_tests::resp::words;

use crate::histories::{cluster, isolate};
use crate::shards::{ask, keys};

/// One datacenter counts, removes the element and counts again. The other one has removed the element in between.
#[test]
fn an_increment_that_was_removed_stays_removed_beside_a_later_removal() {
    for (add, remove, read) in [("ZINCRBY k {} m", "ZREM k m", "ZSCORE"), ("HINCRBYFLOAT k m {}", "HDEL k m", "HGET")] {
        let mut world = cluster(&[1, 1], false);
        let lines =
            [(1, add.replace("{}", "1")), (1, remove.to_owned()), (0, remove.to_owned()), (1, add.replace("{}", "32"))];
        for (at, line) in lines {
            world.send(at, at, &words(&line));
            world.run(5);
        }
        assert_eq!(keys(&mut world), ["k"]);
        let millis = world.wall_millis(0);
        assert_eq!(world.nodes[0].datastore.ask(&[read.as_bytes(), b"k", b"m"], millis), ["32"], "{add}");
    }
}

/// The other datacenter gives the key a deadline, empties it and creates it again. A later write overwrites all three updates.
#[test]
fn a_creation_that_is_overwritten_still_ends_the_earlier_deadline_everywhere() {
    let mut world = cluster(&[1, 1], false);
    ask(&mut world, 0, 0, "ZADD k 1 m");
    isolate(&mut world, 0);
    for line in ["PEXPIRE k 600000", "ZREM k m", "ZADD k 2 m"] {
        ask(&mut world, 0, 0, line);
    }
    ask(&mut world, 1, 1, "ZADD k 3 m");
    world.cuts.clear();
    // This also compares the deadlines.
    assert_eq!(keys(&mut world), ["k"]);
}
