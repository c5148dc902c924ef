//! Writers that give up the log. A memcached that was cut off then deletes the items that another replica may lack.

use crate::histories::cluster;
use crate::world::World;

/// Lets node 0 give up the log, and returns true if it counts as cut off. `meanwhile` runs after it has begun.
fn ends_cut_off(mut world: World, meanwhile: fn(&mut World)) -> bool {
    world.nodes[0].writer.as_mut().unwrap().prepare_to_end(false);
    meanwhile(&mut world);
    let writer = world.nodes[0].writer.as_mut().unwrap();
    writer.prepare_to_end(true);
    writer.end().1.unwrap().is_cut_off
}

fn close_node_2(world: &mut World) {
    world.kill(2, true);
    world.run(100);
}

#[test]
fn a_replica_that_finishes_first_does_not_cut_off_the_others() {
    for racks in [&[3][..], &[2, 2]] {
        let mut world = cluster(racks, false);
        world.kill(1, true);
        world.run(2000);
        assert!(!ends_cut_off(world, close_node_2), "{racks:?}");
    }
}

#[test]
fn a_replica_that_has_reached_no_majority_is_cut_off() {
    for racks in [&[3][..], &[2, 2]] {
        let mut world = cluster(racks, false);
        world.kill(1, true);
        close_node_2(&mut world);
        assert!(ends_cut_off(world, |world| world.run(100)), "{racks:?}");
    }
}
