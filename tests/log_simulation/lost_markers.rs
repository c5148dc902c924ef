//! Datastores that keep their keys and lose their markers.

use crate::datastore::OWN_DATABASE;
use crate::histories::{cluster, isolate, status, values};
use crate::shards::ask;

#[test]
fn a_datastore_that_is_half_rebuilt_does_not_become_the_source_by_losing_its_marker() {
    for (flushed, writes) in [0, 1].into_iter().flat_map(|at| (50..56).map(move |writes| (at, writes))) {
        let mut world = cluster(&[2], false);
        // The two logs drop these entries at different times.
        for key in 0..writes {
            assert_eq!(ask(&mut world, 1 - flushed, 0, &format!("SET k{key} 1")), "+OK\r\n");
            world.run(50);
        }
        world.flush_datastore(flushed, Some(0));
        let flushed_at = world.now;
        while !status(&world, flushed).is_rebuilding {
            assert!(world.now < flushed_at + 5000, "the flush is noticed");
            world.step();
        }
        isolate(&mut world, flushed);
        let millis = world.wall_millis(flushed);
        world.nodes[flushed].datastore.ask(&[b"SET", b"k1", b"1"], millis);
        world.run(1500);
        for at in 0..2 {
            world.flush_datastore(at, Some(OWN_DATABASE));
        }
        world.run(1500);
        world.cuts.clear();
        world.run(5000);
        assert_eq!(values(&mut world, "k0"), ["1", "1"], "node {flushed} is flushed after {writes} writes");
    }
}
