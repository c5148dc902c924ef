//! Keys that expire at some replicas before the extension of their deadline arrives.

use dynomite_tests::resp::words;

use crate::datastore::Datastore;
use crate::histories::cluster;
use crate::outages::count_keys;
use crate::shards::{ask, replies};
use crate::votes::at_quorum;
use crate::world::World;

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
        world.nodes[at].datastore_paused_until = 0;
        // A periodic batch may be ahead of the extension.
        let limit = world.now + 100;
        while !kill_after(&mut world, at, b"PEXPIREAT") {
            assert!(world.now < limit);
            world.step();
        }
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
fn a_leader_that_returns_without_its_log_repeats_no_write_of_such_a_key() {
    for pause in [0, 500, 2000, 6000] {
        let (mut world, leader, followers) = at_quorum();
        assert_eq!(ask(&mut world, leader, leader, "RPUSH list a b c;PEXPIRE list 900"), ":3\r\n:1\r\n");
        followers.iter().for_each(|at| world.nodes[*at].datastore_paused_until = world.now + 700);
        assert_eq!(ask(&mut world, leader, leader, "PEXPIRE list 600000;RPUSH list d"), ":1\r\n:4\r\n");
        world.kill(leader, true);
        world.lose_files(leader, false);
        world.run(pause);
        world.start(leader);
        world.run(10_000);
        assert_eq!(ask(&mut world, followers[0], followers[0], "LLEN list"), ":4\r\n", "after {pause} ms");
    }
}

/// The log overflows after this request, so the old leader copies keys at its return, or is rebuilt. Returns the lock's value.
fn lock_after_overflow(line: &str, is_rebuilt: bool) -> String {
    let (mut world, leader, follower) = extend_too_late(600_000);
    world.run(3000);
    world.bytes_max = 2 << 20;
    for at in (0..3).filter(|at| *at != leader) {
        world.kill(at, true);
        world.start(at);
    }
    world.run(3000);
    let lines = format!("DYNO_CONFIG:CONN_CONSISTENCY dc_quorum;{line}");
    assert_eq!(ask(&mut world, follower, follower, &lines), "+OK\r\n+OK\r\n");
    // Both followers then have the doubts of the one that has not executed the request itself.
    let next = world.leader().unwrap();
    world.disconnect(next);
    world.nodes[next].datastore = Datastore::new(1);
    world.run(4000);
    let line = format!("SET filler {}", "x".repeat(1 << 20));
    for _ in 0..world.bytes_max / (1 << 20) + 4 {
        assert_eq!(ask(&mut world, follower, follower, &line), "+OK\r\n");
    }
    if is_rebuilt {
        crate::outages::overflow_keys(&mut world, follower);
    }
    world.start(leader);
    world.run(8000);
    assert_eq!(world.nodes[leader].writer.as_ref().unwrap().status().counts.rebuilds, u64::from(is_rebuilt));
    assert!(world.is_settled(true));
    ask(&mut world, follower, follower, "GET lock")
}

#[test]
fn a_lock_survives_the_rebuild_of_its_only_replica_unless_it_was_flushed() {
    for is_rebuilt in [true, false] {
        assert_eq!(lock_after_overflow("SET other 1", is_rebuilt), "$5\r\nfirst\r\n");
        assert_eq!(lock_after_overflow("FLUSHALL", is_rebuilt), "$-1\r\n");
    }
}

#[test]
fn a_list_survives_a_void_write_at_its_only_replica() {
    assert_eq!(length_after_void_write("RPUSH list void"), ":4\r\n");
    assert_eq!(length_after_void_write("PEXPIRE list 500000"), ":3\r\n");
}

/// The followers are slow to give the old leader their values, so they get its tainted one first.
fn length_after_void_write(line: &str) -> String {
    let (mut world, leader, followers) = at_quorum();
    assert_eq!(ask(&mut world, leader, leader, "RPUSH list a b c;PEXPIRE list 900"), ":3\r\n:1\r\n");
    followers.iter().for_each(|at| world.nodes[*at].datastore_paused_until = world.now + 700);
    assert_eq!(ask(&mut world, leader, leader, "PERSIST list"), ":1\r\n");
    world.cuts.extend(followers.iter().flat_map(|at| [(leader, *at), (*at, leader)]));
    assert_eq!(ask(&mut world, leader, leader, line), "");
    world.run(8000);
    followers.iter().for_each(|at| world.nodes[*at].datastore_paused_until = world.now + 4000);
    world.cuts.clear();
    world.run(4000);
    world.run(8000);
    assert_eq!(world.nodes[leader].writer.as_ref().unwrap().status().counts.decisions_void, 1);
    assert!(world.is_settled(true));
    ask(&mut world, followers[0], followers[0], "LLEN list")
}

#[test]
fn many_such_keys_delay_neither_a_rebuild_nor_their_own_copies() {
    const KEYS: usize = 3000;
    let (mut world, leader, [emptied, other]) = at_quorum();
    let for_all = |line: &str| (0..KEYS).map(|key| line.replace('#', &key.to_string())).collect::<Vec<_>>().join(";");
    assert_eq!(ask(&mut world, leader, leader, &for_all("SET k# 1 PX 900")), "+OK\r\n".repeat(KEYS));
    [emptied, other].iter().for_each(|at| world.nodes[*at].datastore_paused_until = world.now + 700);
    assert_eq!(ask(&mut world, leader, leader, &for_all("PERSIST k#")), ":1\r\n".repeat(KEYS));
    world.kill(leader, true);
    world.run(3000);
    world.disconnect(emptied);
    world.nodes[emptied].datastore = Datastore::new(1);
    world.run(8000);
    let status = world.nodes[emptied].writer.as_ref().unwrap().status();
    assert_eq!((status.obstacle, status.keys_in_doubt), (None, KEYS));
    world.start(leader);
    world.run(8000);
    assert_eq!(world.nodes[emptied].writer.as_ref().unwrap().status().keys_in_doubt, 0);
    assert_eq!(ask(&mut world, leader, leader, &for_all("EXISTS k#")), ":1\r\n".repeat(KEYS));
    assert!((0..3).all(|at| count_keys(&mut world, at) == KEYS as i64));
}

#[test]
fn an_overwrite_whose_reply_was_lost_ends_the_wait() {
    let (mut world, leader, followers) = at_quorum();
    assert_eq!(ask(&mut world, leader, leader, "SET key old PX 900"), "+OK\r\n");
    followers.iter().for_each(|at| world.nodes[*at].datastore_paused_until = world.now + 700);
    assert_eq!(ask(&mut world, leader, leader, "PERSIST key"), ":1\r\n");
    world.send(leader, leader, &dynomite_tests::resp::words("SET key new"));
    let mut killed = Vec::new();
    for _ in 0..1000 {
        world.step();
        if replies(&mut world, leader) == "+OK\r\n" {
            world.kill(leader, true);
        }
        killed.extend(followers.iter().filter(|at| kill_after(&mut world, **at, b"\nnew\r")));
    }
    assert!(killed.len() == 2 && world.nodes[leader].writer.is_none());
    killed.into_iter().for_each(|at| world.start(at));
    world.run(4000);
    let lines = "DYNO_CONFIG:CONN_CONSISTENCY dc_quorum;GET key";
    assert_eq!(ask(&mut world, followers[0], followers[0], lines), "+OK\r\n$3\r\nnew\r\n");
}

#[test]
fn a_decision_does_not_share_the_batch_of_an_extension_that_comes_too_late() {
    let mut world = cluster(&[1, 1], false);
    let level = "DYNO_CONFIG:CONN_CONSISTENCY dc_each_safe_quorum";
    for (at, client) in [(0, 0), (0, 2), (1, 1)] {
        assert_eq!(ask(&mut world, at, client, level), "+OK\r\n");
    }
    assert_eq!(ask(&mut world, 0, 0, "SET n 1 PX 1000"), "+OK\r\n");
    // The first write occupies the paused datastore, so the extension and the read wait for the next batch.
    world.nodes[1].datastore_paused_until = world.now + 700;
    for (at, client, line) in [(0, 2, "SET other 1"), (0, 0, "PEXPIRE n 60000"), (1, 1, "GET n")] {
        world.send(at, client, &words(line));
        world.run(100);
    }
    world.run(2000);
    assert_eq!([0, 1].map(|client| replies(&mut world, client)), [":1\r\n", "$1\r\n1\r\n"]);
}
