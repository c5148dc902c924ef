//! The choice of the datastore from which the others are rebuilt.

use dynomite_tests::resp::words;

use crate::datastore::OWN_DATABASE;
use crate::histories::{QUORUM, cluster, isolate, status};
use crate::shards::{ask, keys};
use crate::world::World;

fn has_diverged(world: &World) -> bool {
    (0..world.nodes.len()).any(|at| !status(world, at).diverged_from.is_empty())
}

#[test]
fn two_datacenters_that_lose_their_markers_choose_one_source() {
    for delay in (0..40).step_by(4) {
        let mut world = cluster(&[1, 1], false);
        assert_eq!(ask(&mut world, 0, 0, "MSET a 1 b 1"), "+OK\r\n");
        (0..2).for_each(|at| world.flush_datastore(at, Some(OWN_DATABASE)));
        // Each write finds the marker missing, and leaves a datastore that ranks higher than its node has reported.
        world.send(0, 1, &words("SET c 1"));
        world.run(delay);
        world.send(1, 2, &words("MSET d 1 e 1"));
        world.run(5000);
        assert!(!has_diverged(&world) && world.is_settled(true), "after {delay} ms");
    }
}

/// The node returns with its datastore and without its log, when the messages on its links are lost.
fn return_without_log(world: &mut World, at: usize) {
    world.kill(at, false);
    world.lose_files(at, false);
    world.run(2500);
    world.cuts.clear();
    world.start(at);
}

#[test]
fn a_datastore_with_decisions_that_the_leader_has_only_proposed_does_not_become_the_source() {
    let mut world = cluster(&[2], false);
    let leader = world.leader().unwrap();
    let follower = 1 - leader;
    // The follower commits the first decision, and the leader does not learn of that.
    world.cuts.insert((follower, leader));
    world.send(leader, 0, &[words(QUORUM), words("SET first 1")].concat());
    world.run(50);
    isolate(&mut world, follower);
    world.send(leader, 1, &[words(QUORUM), words("SET second 1")].concat());
    world.run(50);
    let rebuilds = status(&world, leader).counts.rebuilds;
    return_without_log(&mut world, follower);
    assert_eq!(keys(&mut world), ["first", "second"]);
    assert_eq!(status(&world, leader).counts.rebuilds, rebuilds);
}

#[test]
fn own_writes_beside_a_void_decision_are_set_aside_after_the_loss_of_their_log() {
    let mut world = cluster(&[3], false);
    let leader = world.leader().unwrap();
    isolate(&mut world, leader);
    world.send(leader, 0, &[words(QUORUM), words("SET void 1")].concat());
    world.run(50);
    ["SET own 1", "SET own 2"].iter().for_each(|line| assert_eq!(ask(&mut world, leader, 1, line), "+OK\r\n"));
    return_without_log(&mut world, leader);
    world.run(3000);
    assert!(has_diverged(&world) && world.may_have_wrong_keys(leader));
    assert!(!world.may_have_wrong_keys((leader + 1) % 3));
    assert_eq!(crate::histories::values(&mut world, "own")[leader], "2");
}
