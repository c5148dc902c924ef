//! A timeout may fail a request, but never waives a condition.

use dynomite_log::rules::Rule;
use dynomite_tests::resp::words;

use crate::histories::{cluster, status, with_and_without};
use crate::shards::{ask, replies};
use crate::world::World;

fn leader_among(world: &World, nodes: std::ops::Range<usize>) -> usize {
    nodes.into_iter().find(|at| status(world, *at).leader == Some(world.id(*at))).unwrap()
}

/// A follower gives a slow leader a backlog, and then sends `SET lock me` and `SET lock other NX`. Returns the replies, and
/// whether another node leads afterwards.
fn second_lock() -> (String, bool) {
    let mut world = World::new(fastrand::Rng::with_seed(1), &[3]);
    world.run(4000);
    let leader = leader_among(&world, 0..3);
    let follower = (leader + 1) % 3;
    world.nodes[leader].slowness.micros_per_command = 100;
    for round in 0..10 {
        let backlog: Vec<u8> = (0..3000).flat_map(|_| words("DEL k")).collect();
        world.send(follower, 10 + round, &backlog);
        world.run(10);
    }
    world.send(follower, 0, &words("SET lock me"));
    world.run(20);
    world.send(follower, 0, &words("SET lock other NX"));
    world.run(5000);
    (replies(&mut world, 0), leader_among(&world, 0..3) != leader)
}

#[test]
fn a_call_never_overtakes_its_connection_and_a_leader_that_lags_hands_over() {
    let [right, wrong] = with_and_without(Rule::After, second_lock);
    assert_eq!(right, ("+OK\r\n$-1\r\n".to_owned(), true));
    assert_eq!(wrong.0, "+OK\r\n+OK\r\n");
}

/// A node acknowledges a write that the leader gets late. Then it loses its datastore, and another node takes its calls.
fn lock_through_another_node() -> String {
    let mut world = World::new(fastrand::Rng::with_seed(1), &[3]);
    world.jitter = 1;
    for at in 0..3 {
        world.kill(at, true);
        world.start(at);
    }
    world.run(4000);
    // The first of the other racks takes the calls, so that one must not lead.
    if leader_among(&world, 0..3) == 0 {
        world.kill(0, true);
        world.run(1000);
        world.start(0);
        world.run(3000);
    }
    let leader = leader_among(&world, 1..3);
    let node = 3 - leader;
    world.cuts.insert((node, leader));
    world.send(node, 0, &words("SET lock me"));
    world.run(20);
    world.nodes[node].is_datastore_up = false;
    world.disconnect(node);
    world.send(node, 0, &words("SET lock other NX"));
    world.run(2000);
    replies(&mut world, 0)
}

#[test]
fn a_call_follows_the_earlier_write_also_through_another_node() {
    let replies = with_and_without(Rule::After, lock_through_another_node);
    assert_eq!(replies, ["+OK\r\n$-1\r\n", "+OK\r\n+OK\r\n"]);
}

/// One follower of the second datacenter gets no entry of the first one, and is the first to stand for election.
fn read_after_failover(delay: u64) -> String {
    const EACH: &str = "DYNO_CONFIG:CONN_CONSISTENCY dc_each_safe_quorum";
    let mut world = cluster(&[3, 3], false);
    assert_eq!(ask(&mut world, 0, 0, &format!("{EACH};SET k old")), "+OK\r\n+OK\r\n");
    world.run(delay);
    let leader = leader_among(&world, 3..6);
    let cut_off = (3..6).find(|at| *at != leader).unwrap();
    world.cuts.extend((0..3).flat_map(|far| [(far, cut_off), (cut_off, far)]));
    // Entries take the dead links until their silence is noticed.
    world.send(cut_off, 1, &words(EACH));
    world.run(10);
    assert_eq!(replies(&mut world, 1), "+OK\r\n");
    world.send(0, 0, &words("SET k new"));
    while world.replies.is_empty() {
        world.step();
    }
    assert_eq!(replies(&mut world, 0), "+OK\r\n");
    world.kill(leader, true);
    world.send(cut_off, 1, &words("GET k"));
    world.run(3000);
    replies(&mut world, 1)
}

#[test]
fn a_new_leader_has_the_writes_that_were_acknowledged_in_each_datacenter() {
    // A report can bring the write in time, so the case is played at each phase of the reports.
    let [with, without] = with_and_without(Rule::Awaited, || [0, 20, 40, 60, 80].map(read_after_failover));
    assert_eq!(with, ["$3\r\nnew\r\n"; 5]);
    assert!(without.iter().any(|reply| reply == "$3\r\nold\r\n"), "{without:?}");
}

#[test]
fn a_call_at_dc_one_follows_a_quorum_write_also_at_a_replica_that_lags() {
    let replies = with_and_without(Rule::After, || {
        let mut world = cluster(&[3], false);
        // The first of the other racks takes the calls, so that one must not lead.
        if leader_among(&world, 0..3) == 0 {
            world.kill(0, true);
            world.run(1000);
            world.start(0);
            world.run(3000);
        }
        let leader = leader_among(&world, 1..3);
        let node = 3 - leader;
        world.cuts.insert((leader, 0));
        world.send(node, 0, &words("DYNO_CONFIG:CONN_CONSISTENCY dc_quorum"));
        world.send(node, 0, &words("INCR n"));
        world.run(20);
        world.nodes[node].is_datastore_up = false;
        world.disconnect(node);
        world.send(node, 1, &words("INCR n"));
        world.run(2000);
        replies(&mut world, 1)
    });
    assert_eq!(replies, [":2\r\n", ":1\r\n"]);
}
