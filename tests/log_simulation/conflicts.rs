//! Conflicts that random seeds reach only rarely.

use dynomite_tests::resp::words;

use crate::histories::cluster;
use crate::shards::keys;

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
