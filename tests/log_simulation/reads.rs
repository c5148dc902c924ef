//! A quorum read through a follower takes one round trip, and waits only for the decisions on its keys.

use dynomite_log::rules::Rule;
use dynomite_tests::resp::words;

use crate::histories::{QUORUM, isolate, with_and_without};
use crate::shards::{ask, replies};
use crate::succession::avoid_lead;
use crate::world::World;

/// Returns three racks that node 0 leads. Each node has a client at `dc_quorum` with its number.
pub fn cluster(seed: u64) -> World {
    let mut world = World::new(fastrand::Rng::with_seed(seed), &[3]);
    world.jitter = 0;
    world.restart_all(|_| {});
    world.run(8000);
    (0..3).for_each(|at| assert_eq!(ask(&mut world, at, at, QUORUM), "+OK\r\n"));
    assert_eq!(world.leader(), Some(0));
    world
}

/// Returns the next replies of a client, or nothing after this time.
pub fn await_reply(world: &mut World, client: usize, millis: u64) -> String {
    let reply = (0..millis).map(|_| (world.step(), replies(world, client)).1).find(|reply| !reply.is_empty());
    reply.unwrap_or_default()
}

#[test]
fn a_read_through_a_follower_takes_two_messages() {
    let mut world = cluster(1);
    let sent = |world: &World| world.nodes.iter().map(|node| node.sent.0).sum::<u64>();
    let count = |_| {
        world.run(13);
        let before = sent(&world);
        world.send(2, 2, &words("GET k"));
        assert_eq!(await_reply(&mut world, 2, 100), "$-1\r\n");
        sent(&world) - before
    };
    // Reports travel meanwhile.
    assert_eq!((0..20).map(count).min(), Some(2));
}

/// The leader executes a read after its key's deadline, which the next leader has extended. Returns the reply.
fn late_read(seed: u64) -> String {
    let mut world = cluster(seed);
    avoid_lead(&mut world, 0, true);
    assert_eq!(ask(&mut world, 0, 0, "SET k v PX 1700"), "+OK\r\n");
    // The request to stand for election is delayed until the leader serves again.
    world.run(450);
    world.cuts.insert((0, 1));
    world.run(430);
    world.nodes[0].datastore_paused_until = world.now + 400;
    world.send(2, 2, &words("GET k"));
    world.run(4 + seed % 10);
    world.cuts = [(1, 0), (2, 0)].into();
    while world.leader() != Some(1) && crate::histories::status(&world, 1).shards_led == 0 {
        world.step();
        assert!(world.now < 20_000);
    }
    world.send(1, 1, &words("PEXPIRE k 60000"));
    assert_eq!(await_reply(&mut world, 1, 100), ":1\r\n");
    world.nodes[2].paused_until = world.now + 420;
    await_reply(&mut world, 2, 2000)
}

#[test]
fn a_follower_takes_no_reply_of_a_leader_that_it_has_helped_to_depose() {
    let misses = || (0..30).filter(|seed| late_read(*seed) != "$1\r\nv\r\n").count();
    let [right, wrong] = with_and_without(Rule::LateReply, misses);
    assert!(right == 0 && wrong > 0, "{right} {wrong}");
}

#[test]
fn a_follower_that_has_forgotten_its_vote_confirms_no_read() {
    let case = || {
        let mut world = cluster(1);
        assert_eq!(ask(&mut world, 0, 0, "SET k old"), "+OK\r\n");
        isolate(&mut world, 0);
        // The old leader's timers run at a tenth of their speed, so it still leads when the follower is back.
        let run = |world: &mut World, millis: u64| {
            for step in 0..millis {
                world.step();
                world.nodes[0].suspended += u64::from(step % 10 != 0);
            }
        };
        run(&mut world, 2400);
        world.send(1, 1, &words("SET k new"));
        run(&mut world, 100);
        assert_eq!(replies(&mut world, 1), "+OK\r\n");
        world.kill(2, false);
        world.lose_files(2, false);
        world.empty_datastore(2);
        world.cuts.clear();
        isolate(&mut world, 1);
        world.start(2);
        // The follower serves only after it has compared its clock, which needs a timely report.
        world.run(400);
        run(&mut world, 1000);
        ask(&mut world, 2, 9, &format!("{QUORUM};GET k"))
    };
    assert_eq!(with_and_without(Rule::Reader, case), ["+OK\r\n", "+OK\r\n$3\r\nold\r\n"]);
}

#[test]
fn a_read_waits_only_for_a_decision_that_may_have_written_its_keys() {
    let is_answered = |at: usize, line: &str| {
        let mut world = cluster(1);
        assert_eq!(ask(&mut world, 0, 9, QUORUM), "+OK\r\n");
        world.nodes[0].bandwidth = Some(1_250_000);
        world.send(0, 9, &words(&format!("SET large {}", "x".repeat(1_000_000))));
        world.run(20);
        world.send(at, at, &words(line));
        !await_reply(&mut world, at, 700).is_empty()
    };
    let lines = ["GET other", "STRLEN large", "EXISTS other large", "SORT_RO other", "EVAL_RO return(1) 1 other"];
    for at in [0, 2] {
        let [right, wrong] = with_and_without(Rule::OpenKeys, || lines.map(|line| is_answered(at, line)));
        assert_eq!((right, wrong), ([true, false, false, false, false], [true; 5]), "node {at}");
    }
}
