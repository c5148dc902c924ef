//! Another client flushes the database of the markers while the nodes are connected.

use dynomite_log::rules::Rule;

use crate::datastore::OWN_DATABASE;
use crate::histories::{QUORUM, cluster, resolve_losses, status, values, with_and_without};
use crate::outages::lost;
use crate::shards::{ask, keys};
use crate::world::World;

fn rebuilds(world: &World) -> Vec<u64> {
    (0..world.nodes.len()).map(|at| status(world, at).counts.rebuilds).collect()
}

#[test]
fn a_flush_of_only_the_markers_causes_no_rebuild() {
    for (racks, is_idle) in [(&[2][..], false), (&[3], false), (&[3], true), (&[1, 1], false)] {
        let [right, wrong] = with_and_without(Rule::FlushedMarker, || {
            let mut world = cluster(racks, false);
            assert_eq!(ask(&mut world, 0, 0, &format!("{QUORUM};INCR n")), "+OK\r\n:1\r\n");
            world.run(5000);
            let (before, count) = (rebuilds(&world), world.nodes.len());
            for at in 0..count {
                world.flush_datastore(at, Some(OWN_DATABASE));
            }
            if !is_idle {
                ask(&mut world, 0, 0, "INCR n");
            }
            resolve_losses(&mut world);
            world.run(1000);
            assert!((0..count).all(|at| world.has_marker(at, |marker| marker.is_whole)));
            (rebuilds(&world) == before, values(&mut world, "n"))
        });
        let expected = vec![if is_idle { "1" } else { "2" }.to_owned(); racks.iter().sum()];
        assert_eq!((right, wrong.0), ((true, expected), false), "{racks:?}, idle: {is_idle}");
    }
}

#[test]
fn a_marker_that_was_written_again_is_good_for_a_restart() {
    let mut world = cluster(&[2], false);
    assert_eq!(ask(&mut world, 0, 0, "INCR n"), ":1\r\n");
    world.flush_datastore(1, Some(OWN_DATABASE));
    world.run(1500);
    world.kill(1, true);
    assert_eq!(ask(&mut world, 0, 0, "INCR n"), ":2\r\n");
    world.start(1);
    keys(&mut world);
    assert_eq!((values(&mut world, "n").concat(), rebuilds(&world)[1]), ("22".to_owned(), 0));
}

#[test]
fn a_flush_that_also_takes_the_keys_causes_a_rebuild() {
    for flushes in [&[None][..], &[Some(0), Some(OWN_DATABASE)], &[Some(OWN_DATABASE), None]] {
        let mut world = cluster(&[2], false);
        assert_eq!(ask(&mut world, 1, 1, "INCR n"), ":1\r\n");
        world.run(5000);
        for database in flushes {
            world.flush_datastore(1, *database);
        }
        assert_eq!(ask(&mut world, 1, 1, "INCR n"), ":2\r\n", "{flushes:?}");
        keys(&mut world);
        assert_eq!((values(&mut world, "n").concat(), lost(&world)), ("22".to_owned(), 0), "{flushes:?}");
    }
}

#[test]
fn a_flush_of_the_keys_after_one_of_the_markers_is_noticed() {
    let mut world = cluster(&[2], false);
    assert_eq!(ask(&mut world, 0, 0, "MSET a 1 b 1 c 1"), "+OK\r\n");
    world.run(5000);
    world.flush_datastore(1, Some(OWN_DATABASE));
    world.run(600);
    world.flush_datastore(1, Some(0));
    world.run(5000);
    assert_eq!(values(&mut world, "a"), ["1"; 2]);
}
