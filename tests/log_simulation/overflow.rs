//! A replica that is cut off takes a flush, and the logs of the others overflow.

use crate::shards::ask;
use crate::world::World;

/// `megabytes` are the limits of the logs. The flush precedes the write with this number. Returns the keys that stay.
fn keys_after_flush(megabytes: [usize; 3], flush_before: usize) -> Vec<String> {
    let mut world = World::new(fastrand::Rng::with_seed(1), &[3]);
    for (at, megabytes) in megabytes.into_iter().enumerate() {
        world.bytes_max = megabytes << 20;
        world.kill(at, true);
        world.start(at);
    }
    world.run(4000);
    assert_eq!(ask(&mut world, 0, 0, "SET old 1"), "+OK\r\n");
    world.cuts.extend([(0, 2), (1, 2), (2, 0), (2, 1)]);
    let filler = format!("SET filler {}", "x".repeat(600_000));
    for (number, line) in ["SET early 1", &filler, &filler, &filler, &filler, "SET late 1"].into_iter().enumerate() {
        world.run(3000);
        if number == flush_before {
            assert_eq!(ask(&mut world, 2, 2, "FLUSHALL"), "+OK\r\n");
            world.run(3000);
        }
        assert_eq!(ask(&mut world, 0, 0, line), "+OK\r\n");
    }
    assert!(world.nodes[0].writer.as_ref().unwrap().status().counts.entries_overflowed > 0);
    world.cuts.clear();
    crate::shards::keys(&mut world)
}

#[test]
fn a_flush_deletes_the_earlier_writes_and_none_that_the_logs_have_reduced() {
    for megabytes in [[2, 2, 2], [2, 64, 64]] {
        assert_eq!(keys_after_flush(megabytes, 0), ["early", "filler", "late"]);
    }
}

#[test]
fn a_flush_is_merged_if_only_earlier_writes_were_dropped() {
    assert_eq!(keys_after_flush([2, 2, 2], 5), ["late"]);
}
