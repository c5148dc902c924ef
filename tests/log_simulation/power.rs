//! Power failures and slow disks of replicas that sync.

use dynomite_log::rules::Rule;
use dynomite_tests::resp::words;

use crate::datastore::Policy;
use crate::histories::{QUORUM, isolate, status, values, with_and_without};
use crate::shards::{ask, replies};
use crate::votes::{at_quorum, relaxed_at_quorum};
use crate::world::World;

/// The host loses its power. Its datastore restarts from a save of the last seconds, unless it is on another host.
fn cut_power(world: &mut World, at: usize, keeps_datastore: bool) {
    world.kill(at, false);
    world.tear_files(at);
    if !keeps_datastore {
        world.roll_back_datastore(at);
    }
}

/// Sends a request on the connection with the node's number. Returns its reply, and the milliseconds that it has taken.
fn timed(world: &mut World, at: usize, line: &str) -> (String, u64) {
    let began = world.now;
    world.send(at, at, &words(line));
    while world.replies.iter().all(|(client, _)| *client != at) && world.now < began + 8000 {
        world.step();
    }
    (replies(world, at), world.now - began)
}

/// Counts at every node for this time. Returns the greatest number that a client has got.
fn count_for(world: &mut World, millis: u64) -> u64 {
    let (end, mut greatest) = (world.now + millis, 0);
    (0..world.nodes.len()).for_each(|at| world.send(at, at, &words("INCR n")));
    while world.now < end {
        world.step();
        for (at, reply) in std::mem::take(&mut world.replies) {
            greatest = greatest.max(String::from_utf8_lossy(&reply[1..]).trim().parse().unwrap());
            world.send(at, at, &words("INCR n"));
        }
    }
    greatest
}

/// Cuts the power of all hosts while clients count, and starts some of them again. Returns how many numbers are given out twice.
fn lost_in_blackout(racks: usize, returning: usize, keeps_datastores: bool, seed: u64) -> u64 {
    let mut world = World::new(fastrand::Rng::with_seed(seed), &[racks]);
    world.nodes.iter_mut().for_each(|node| node.sync_millis = 6);
    world.run(4000);
    (0..racks).for_each(|at| _ = ask(&mut world, at, at, &format!("{QUORUM};SET k v")));
    world.run(2000);
    let acknowledged = count_for(&mut world, 300 + 37 * seed);
    (0..racks).for_each(|at| cut_power(&mut world, at, keeps_datastores));
    (0..returning).for_each(|at| world.start(at));
    world.run(4000);
    let reply = ask(&mut world, 0, 9, &format!("{QUORUM};INCR n"));
    let next: u64 = reply.strip_prefix("+OK\r\n:").and_then(|text| text.trim().parse().ok()).expect(&reply);
    assert!(acknowledged > 0 && next <= acknowledged + racks as u64 + 1, "{next} follows {acknowledged}");
    assert_eq!(status(&world, 0).loss.entries, 0);
    (acknowledged + 1).saturating_sub(next)
}

#[test]
fn a_power_failure_of_all_hosts_takes_no_acknowledged_write_and_a_majority_suffices_afterwards() {
    for (racks, returning) in [(1, 1), (2, 2), (3, 3), (3, 2), (5, 3)] {
        for (seed, keeps_datastores) in (0..12).map(|seed| (seed, seed % 2 == 0)) {
            assert_eq!(lost_in_blackout(racks, returning, keeps_datastores, seed), 0, "{racks} racks, seed {seed}");
        }
    }
}

#[test]
fn a_reply_before_the_sync_would_give_numbers_out_twice() {
    let [with, without] =
        with_and_without(Rule::Sync, || (0..4).map(|seed| lost_in_blackout(3, 3, false, seed)).sum::<u64>());
    assert!(with == 0 && without > 0, "{with} {without}");
}

#[test]
fn a_follower_commits_nothing_that_only_its_own_disk_has() {
    let [with, without] = with_and_without(Rule::LeaderSync, || {
        let (mut world, leader, [follower, absent]) = at_quorum();
        world.kill(absent, true);
        world.nodes[leader].sync_millis = 2000;
        world.send(follower, follower, &words("INCR n"));
        world.run(300);
        let first = replies(&mut world, follower);
        isolate(&mut world, follower);
        world.kill(leader, false);
        world.lose_files(leader, true);
        world.roll_back_datastore(leader);
        world.nodes[leader].sync_millis = 0;
        [leader, absent].into_iter().for_each(|at| world.start(at));
        world.run(3000);
        first + &ask(&mut world, absent, 9, &format!("{QUORUM};INCR n"))
    });
    assert_eq!([with, without], ["+OK\r\n:1\r\n", ":1\r\n+OK\r\n:1\r\n"]);
}

#[test]
fn a_datastore_that_is_ahead_of_its_log_after_a_power_failure_needs_no_rebuild() {
    let [with, without] = with_and_without(Rule::LostTail, || {
        let (mut world, leader, _) = at_quorum();
        assert_eq!(timed(&mut world, leader, "INCR n").0, ":1\r\n");
        world.run(100);
        for at in 0..3 {
            world.kill(at, false);
            world.lose_files(at, true);
            world.start(at);
        }
        world.run(5000);
        assert_eq!(values(&mut world, "n"), ["1"; 3]);
        (0..3).map(|at| status(&world, at).counts.rebuilds).sum::<u64>()
    });
    assert!(with == 0 && without > 0, "{with} {without}");
}

#[test]
fn one_slow_disk_delays_no_client_and_loses_the_lead() {
    for is_leader in [false, true] {
        let (mut world, leader, [follower, _]) = at_quorum();
        let slow = if is_leader { leader } else { follower };
        world.nodes[slow].sync_millis = 3000;
        for (at, number) in (0..3).zip(1..) {
            let (reply, millis) = timed(&mut world, at, "INCR n");
            assert!(reply == format!(":{number}\r\n") && millis < 200, "{reply} after {millis} ms at node {at}");
        }
        world.run(8000);
        assert!(status(&world, slow).has_slow_disk && world.leader().is_some_and(|leader| leader != slow));
    }
}

#[test]
fn slow_disks_elect_a_leader_and_delay_no_read_of_another_key() {
    let (mut world, leader, [reader, writer]) = at_quorum();
    world.nodes.iter_mut().for_each(|node| node.sync_millis = 400);
    world.kill(leader, true);
    world.run(4000);
    world.send(writer, writer, &words("SET k v"));
    world.run(50);
    let (reply, millis) = timed(&mut world, reader, "GET other");
    assert!(reply == "$-1\r\n" && millis < 150 && replies(&mut world, writer).is_empty(), "{reply} after {millis} ms");
    world.run(1000);
    assert_eq!(replies(&mut world, writer), "+OK\r\n");
}

#[test]
fn only_the_quorum_writes_and_the_waits_of_a_store_wait_for_disks() {
    let takes_a_sync = |mut world: World, lines: &[&str]| {
        world.run(2000);
        world.nodes.iter_mut().for_each(|node| node.sync_millis = 600);
        let (reply, millis) = lines.iter().map(|line| timed(&mut world, 0, line)).last().unwrap();
        assert!(["+OK\r\n", ":2\r\n"].contains(&&*reply), "{reply}");
        millis >= 300
    };
    let at_one = "DYNO_CONFIG:CONN_CONSISTENCY dc_one";
    let mut cache = at_quorum().0;
    cache.nodes.iter_mut().for_each(|node| node.policy = Policy::AllKeys);
    assert!(takes_a_sync(at_quorum().0, &["SET k v"]));
    assert!(takes_a_sync(at_quorum().0, &[at_one, "SET k v", "WAIT 2 0"]));
    assert!(!takes_a_sync(at_quorum().0, &[at_one, "SET k v"]));
    assert!(!takes_a_sync(relaxed_at_quorum().0, &["SET k v"]));
    assert!(!takes_a_sync(cache, &["SET k v"]));
}

#[test]
fn a_write_for_all_datacenters_waits_for_the_disks_of_each() {
    let mut world = World::new(fastrand::Rng::with_seed(1), &[1, 1]);
    world.run(4000);
    assert_eq!(timed(&mut world, 0, "DYNO_CONFIG:CONN_CONSISTENCY dc_each_safe_quorum").0, "+OK\r\n");
    world.nodes[1].sync_millis = 1000;
    let (reply, millis) = timed(&mut world, 0, "SET k v");
    assert!(reply == "+OK\r\n" && millis >= 500, "{reply} after {millis} ms");
}

#[test]
fn a_new_cluster_syncs_as_soon_as_it_serves() {
    for (seed, racks) in (0..20).zip([&[3][..], &[3, 3]].into_iter().cycle()) {
        let mut world = World::new(fastrand::Rng::with_seed(seed), racks);
        while !world.is_settled(false) {
            assert!(world.now < 5000, "seed {seed}");
            world.step();
        }
        assert!((0..world.nodes.len()).all(|at| !status(&world, at).is_relaxed), "seed {seed}");
    }
}

#[test]
fn an_idle_replica_stops_syncing() {
    let (mut world, leader, _) = at_quorum();
    assert_eq!(timed(&mut world, leader, "INCR n").0, ":1\r\n");
    let syncs = [(); 2].map(|()| {
        world.run(10_000);
        (0..3).map(|at| status(&world, at).counts.syncs).sum::<u64>()
    });
    assert!(syncs[0] > 0 && syncs[0] == syncs[1], "{syncs:?}");
}
