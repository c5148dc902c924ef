//! Replicas that must not decide, and replicas that must keep their votes.

use crate::datastore::Datastore;
use crate::shards::{HALF, ask, fill, replies, start};
use crate::world::World;

/// Returns three racks of one node, their leader and its followers. Each node has a client at `dc_quorum` with its number.
fn at_quorum() -> (World, usize, [usize; 2]) {
    let mut world = World::new(fastrand::Rng::with_seed(1), &[3]);
    world.run(4000);
    (0..3).for_each(|at| assert_eq!(ask(&mut world, at, at, "DYNO_CONFIG:CONN_CONSISTENCY dc_quorum"), "+OK\r\n"));
    let leader = world.leader().unwrap();
    (world, leader, [1, 2].map(|step| (leader + step) % 3))
}

/// The followers' datastores get the extension of a lock after its first deadline. Returns the old leader, which is killed, and
/// a follower.
fn extend_too_late(millis: u64) -> (World, usize, usize) {
    let (mut world, leader, followers) = at_quorum();
    assert_eq!(ask(&mut world, leader, leader, "SET lock first NX PX 900"), "+OK\r\n");
    followers.iter().for_each(|at| world.nodes[*at].datastore_paused_until = world.now + 700);
    assert_eq!(ask(&mut world, leader, leader, &format!("PEXPIRE lock {millis}")), ":1\r\n");
    world.kill(leader, true);
    (world, leader, followers[0])
}

/// Asserts that nobody gets the lock while the old leader is down, and that its holder has it afterwards.
fn assert_one_holder(mut world: World, leader: usize, follower: usize) {
    assert_eq!(ask(&mut world, follower, follower, "DYNO_CONFIG:CONN_CONSISTENCY dc_quorum"), "+OK\r\n");
    let mut refusal = ask(&mut world, follower, follower, "SET lock second NX");
    world.run(8000);
    refusal += &replies(&mut world, follower);
    assert!(refusal.starts_with("-ERR"), "{refusal}");
    assert_eq!(ask(&mut world, follower, follower, "INCR other"), ":1\r\n");
    world.start(leader);
    world.run(3000);
    assert_eq!(ask(&mut world, follower, follower, "GET lock"), "$5\r\nfirst\r\n");
}

#[test]
fn a_lock_that_has_expired_at_the_followers_before_its_extension_has_one_holder() {
    let (world, leader, follower) = extend_too_late(60_000);
    assert_one_holder(world, leader, follower);
}

#[test]
fn such_a_lock_has_one_holder_after_restarts_of_the_followers() {
    let (mut world, leader, follower) = extend_too_late(60_000);
    // The second start reads the beginning of a file that the first one has made.
    for _ in 0..2 {
        world.run(2000);
        (0..3).filter(|at| *at != leader).for_each(|at| world.kill(at, true));
        (0..3).filter(|at| *at != leader).for_each(|at| world.start(at));
    }
    world.run(3000);
    assert_one_holder(world, leader, follower);
}

#[test]
fn such_a_lock_has_one_holder_if_the_followers_have_lost_the_reply_to_the_extension() {
    let (mut world, leader, follower) = extend_too_late(60_000);
    for at in (0..3).filter(|at| *at != leader) {
        world.nodes[at].datastore_paused_until = u64::MAX;
    }
    world.run(1000);
    for at in (0..3).filter(|at| *at != leader) {
        assert!(kill_after(&mut world, at, b"PEXPIREAT"));
        world.nodes[at].datastore_paused_until = 0;
        world.start(at);
    }
    world.run(3000);
    assert_one_holder(world, leader, follower);
}

#[test]
fn such_a_lock_has_one_holder_after_rebuilds_of_the_followers() {
    let (mut world, leader, follower) = extend_too_late(60_000);
    for at in (0..3).filter(|at| *at != leader) {
        world.run(5000);
        world.disconnect(at);
        world.nodes[at].datastore = Datastore::new(at as u64);
    }
    world.run(5000);
    assert_one_holder(world, leader, follower);
}

#[test]
fn such_a_lock_is_free_after_its_new_deadline() {
    let (mut world, _, follower) = extend_too_late(4000);
    world.run(4000);
    assert_eq!(ask(&mut world, follower, follower, "SET lock second NX"), "+OK\r\n");
}

/// Returns true if the node's datastore has executed this command, and the node was killed before the reply.
fn kill_after(world: &mut World, at: usize, name: &[u8]) -> bool {
    let (millis, node) = (world.wall_millis(at), &mut world.nodes[at]);
    let batch = node.to_datastore.pop_front_if(|batch| batch.windows(name.len()).any(|word| word == name));
    batch.map(|batch| node.datastore.execute(&batch, millis)).inspect(|_| world.kill(at, true)).is_some()
}

/// A list expires at some datastores before they get its PERSIST. `late`: the number of such followers.
fn length_after_restarts(late: usize, loses_leader: bool, pause: u64) -> String {
    let (mut world, leader, followers) = at_quorum();
    assert_eq!(ask(&mut world, leader, leader, "RPUSH list a b c;PEXPIRE list 900"), ":3\r\n:1\r\n");
    followers[..late].iter().for_each(|at| world.nodes[*at].datastore_paused_until = world.now + 700);
    world.send(leader, leader, b"*2\r\n$7\r\nPERSIST\r\n$4\r\nlist\r\n");
    let mut killed = vec![leader];
    for _ in 0..200 {
        world.step();
        killed.extend(followers[late..].iter().filter(|at| kill_after(&mut world, **at, b"PERSIST")));
    }
    assert_eq!((replies(&mut world, leader).as_str(), killed.len()), (":1\r\n", 3 - late));
    world.kill(leader, true);
    if loses_leader {
        world.lose_files(leader, false);
    }
    world.run(pause);
    killed.into_iter().for_each(|at| world.start(at));
    world.run(8000);
    ask(&mut world, followers[0], followers[0], "LLEN list")
}

#[test]
fn a_list_that_only_the_restarted_leader_has_is_kept() {
    (0..10).for_each(|step| assert_eq!(length_after_restarts(2, false, 2000 + 107 * step), ":3\r\n", "{step}"));
}

#[test]
fn a_list_that_only_a_restarted_follower_has_is_kept() {
    (0..10).for_each(|step| assert_eq!(length_after_restarts(1, true, 2000 + 107 * step), ":3\r\n", "{step}"));
}

#[test]
fn a_replica_whose_datastore_is_ahead_of_its_log_loses_its_vote() {
    let (mut world, leader, [cut_off, damaged]) = at_quorum();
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
