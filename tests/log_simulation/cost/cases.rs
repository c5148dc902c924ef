//! The check accepts ordinary requests, and notices a cost that nothing explains.

use dynomite_tests::resp::{request, words};

use super::check;
use crate::histories::status;
use crate::shards::ask;
use crate::world::World;

fn start(racks: &[usize]) -> World {
    let mut world = World::new(fastrand::Rng::with_seed(1), racks);
    world.bytes_max = 64 << 20;
    world.restart_all(|_| {});
    world.run(7000);
    assert!(world.is_settled(true));
    world
}

/// Returns the measure that is out of proportion.
fn cause(world: &mut World) -> Option<&'static str> {
    world.run(2000);
    assert!(world.replies.iter().all(|(_, reply)| !reply.starts_with(b"-")));
    check(world).inspect_err(|violation| println!("{violation}")).err().map(|violation| violation.measure)
}

/// Writes one value at `dc_quorum`.
fn cause_of_set(bytes: usize, bandwidth: Option<u64>) -> Option<&'static str> {
    let mut world = start(&[3]);
    world.nodes.iter_mut().for_each(|node| node.bandwidth = bandwidth);
    let leader = world.leader().unwrap();
    ask(&mut world, leader, 0, "DYNO_CONFIG:CONN_CONSISTENCY dc_quorum");
    world.send(leader, 0, &request(["SET", "k", &"x".repeat(bytes)]));
    cause(&mut world)
}

#[test]
fn a_large_decision_is_sent_once_also_on_a_limited_link() {
    assert_eq!(cause_of_set(1000, Some(1_250_000)), None);
    assert_eq!(cause_of_set(500_000, None), None);
    assert_eq!(cause_of_set(500_000, Some(1_250_000)), None);
}

#[test]
fn large_decisions_that_outlast_their_requests_are_sent_once() {
    let mut world = start(&[5]);
    world.nodes.iter_mut().for_each(|node| node.bandwidth = Some(2_000_000));
    for client in 0..2 {
        world.send(client, client, &request(["DYNO_CONFIG:CONN_CONSISTENCY", "dc_quorum"]));
        world.send(client, client, &request(["SET", &format!("k{client}"), &"x".repeat(1_500_000)]));
    }
    world.run(30_000);
    // The requests may time out meanwhile.
    world.replies.clear();
    assert_eq!(cause(&mut world), None);
}

/// Fills a sorted set, and then sends a request through the first and the last node, every 50 ms.
fn cause_of_writes(racks: &[usize], members: usize, line: impl Fn(usize) -> String) -> Option<&'static str> {
    let mut world = start(racks);
    let pairs: String = (0..members).map(|member| format!(" 1 m{member}")).collect();
    ask(&mut world, 0, 0, &format!("ZADD {{k}}0{pairs}"));
    for number in 0..100 {
        let at = number % 2 * (world.nodes.len() - 1);
        world.send(at, at, &words(&line(number)));
        world.run(if number % 2 == 0 { 1 } else { 49 });
    }
    cause(&mut world)
}

#[test]
fn concurrent_increments_never_copy_their_sorted_set() {
    for command in ["ZADD {k}0 2", "ZADD {k}0 GT 2", "ZINCRBY {k}0 1"] {
        assert_eq!(cause_of_writes(&[1, 1], 3000, |number| format!("{command} m{number}")), None, "{command}");
        assert_eq!(cause_of_writes(&[1, 1], 3000, |_| format!("{command} m")), None, "{command}");
    }
}

#[test]
fn concurrent_pushes_copy_a_large_list_at_a_limited_rate() {
    let mut world = start(&[1, 1]);
    ask(&mut world, 0, 0, &format!("RPUSH k {}", "x".repeat(2 << 20)));
    let images = |world: &World| (0..2).map(|at| status(world, at).counts.images_logged).sum::<u64>();
    for number in 0..400 {
        world.send(number % 2, number % 2, &words(&format!("RPUSH k {number}")));
        world.run(if number % 2 == 0 { 1 } else { 49 });
    }
    assert!((4..=6).contains(&images(&world)), "{} images of 2 MB in ten seconds", images(&world));
    // The last image does not wait for its turn.
    world.run(1200);
    let millis = world.wall_millis(0);
    assert!(world.equal_racks(millis, |_| Ok(())).is_ok());
    assert_eq!(cause(&mut world), None);
}

#[test]
fn a_rename_copies_no_large_key() {
    for members in [1, 5000] {
        let mut world = start(&[3]);
        ask(&mut world, 0, 0, &format!("SADD {{k}}0{}", (0..members).map(|one| format!(" {one}")).collect::<String>()));
        assert_eq!(ask(&mut world, 0, 0, "RENAME {k}0 {k}2"), "+OK\r\n");
        assert_eq!(cause(&mut world), None);
    }
}

#[test]
fn the_recorder_is_sent_once_for_a_repeated_script_and_for_many_different_ones() {
    let script = "redis.call('INCR',KEYS[1])";
    let digest = String::from_utf8(dynomite_protocol::resp::script_digest::sha(script.as_bytes()).to_vec()).unwrap();
    let by_digest = |number| if number < 2 { format!("EVAL {script} 1 n") } else { format!("EVALSHA {digest} 1 n") };
    assert_eq!(cause_of_writes(&[3], 1, by_digest), None);
    assert_eq!(cause_of_writes(&[3], 1, |_| format!("EVAL {script} 1 n")), None);
    assert_eq!(cause_of_writes(&[3], 1, |number| format!("EVAL {script}--{number} 1 n")), None);
}

fn filled(racks: &[usize]) -> World {
    let mut world = start(racks);
    let pairs: String = (0..200).map(|key| format!(" k{key} {}", "x".repeat(4000))).collect();
    assert_eq!(ask(&mut world, 0, 0, &format!("MSET{pairs}")), "+OK\r\n");
    world.run(7000);
    world
}

#[test]
fn a_lost_datastore_may_cost_one_copy() {
    let mut world = filled(&[3]);
    world.empty_datastore(1);
    assert_eq!(cause(&mut world), None);
    assert!(world.is_settled(true));
}

#[test]
fn an_ordered_rebuild_copies_each_key_once() {
    let mut world = filled(&[3]);
    assert!(world.rebuild(1));
    assert!((0..10_000).any(|_| {
        world.step();
        world.is_settled(true)
    }));
    assert_eq!(cause(&mut world), None);
}

#[test]
fn copies_without_a_fault_are_unexplained() {
    let mut world = filled(&[3]);
    assert_eq!(cause(&mut world), None);
    // Unlike `World::rebuild`, this bypasses the meter.
    assert!(world.nodes[1].writer.as_mut().unwrap().rebuild());
    assert!(cause(&mut world).is_some());
}
