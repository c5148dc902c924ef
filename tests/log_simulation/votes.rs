//! Replicas that must not decide, and replicas that must keep their votes.

use crate::shards::{HALF, ask, fill, start};
use crate::world::World;

/// Returns three racks of one node, their leader and its followers. Each node has a client at `dc_quorum` with its number.
pub fn at_quorum() -> (World, usize, [usize; 2]) {
    with_clients(World::new(fastrand::Rng::with_seed(1), &[3]))
}

/// The same with `durability: relaxed`.
pub fn relaxed_at_quorum() -> (World, usize, [usize; 2]) {
    let mut world = World::new(fastrand::Rng::with_seed(1), &[3]);
    world.restart_all(|node| node.is_relaxed = true);
    with_clients(world)
}

fn with_clients(mut world: World) -> (World, usize, [usize; 2]) {
    world.run(4000);
    (0..3).for_each(|at| assert_eq!(ask(&mut world, at, at, "DYNO_CONFIG:CONN_CONSISTENCY dc_quorum"), "+OK\r\n"));
    let leader = world.leader().unwrap();
    (world, leader, [1, 2].map(|step| (leader + step) % 3))
}

#[test]
fn a_replica_whose_datastore_is_ahead_of_its_log_loses_its_vote() {
    let (mut world, leader, [cut_off, damaged]) = relaxed_at_quorum();
    world.kill(cut_off, true);
    // The files of this node are synced now, and next in a second.
    world.run(1001 - (world.now + 1000 - 100 * damaged as u64) % 1000);
    assert_eq!(ask(&mut world, leader, leader, "INCR n"), ":1\r\n");
    [leader, damaged].into_iter().for_each(|at| world.kill(at, true));
    world.cut_files(damaged);
    [cut_off, damaged].into_iter().for_each(|at| world.start(at));
    world.run(3000);
    assert_eq!(world.leader(), None);
    world.start(leader);
    world.run(3000);
    assert_eq!(ask(&mut world, cut_off, 9, "DYNO_CONFIG:CONN_CONSISTENCY dc_quorum;INCR n"), "+OK\r\n:2\r\n");
}

#[test]
fn two_racks_keep_their_majority_when_a_joining_node_dies_during_its_copy() {
    for beside in [0, 2] {
        let mut world = start(&[&[0], &[0]]);
        fill(&mut world);
        // The log drops the writes, so the keys need a copy.
        world.run(4000);
        world.nodes.iter_mut().for_each(|node| node.dump_millis = 900);
        world.join(beside, vec![HALF]);
        world.run(1500);
        assert!(!world.nodes[beside + 1].writer.as_ref().unwrap().is_readable());
        world.kill(beside + 1, true);
        world.run(3000);
        let writes: Vec<String> = (0..40).map(|key| format!("DECRBY k{key} {key}")).collect();
        let replies = ask(&mut world, 0, 0, &format!("DYNO_CONFIG:CONN_CONSISTENCY dc_quorum;{}", writes.join(";")));
        assert_eq!(replies, format!("+OK\r\n{}", ":0\r\n".repeat(40)), "beside {beside}");
    }
}
