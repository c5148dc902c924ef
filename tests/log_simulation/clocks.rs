//! Clocks that disagree with those of the other replicas.

use dynomite_log::rules::Rule;
use dynomite_tests::resp::words;

use crate::faults::{Fault, YEAR};
use crate::histories::{QUORUM, cluster, isolate, status, values, with_and_without};
use crate::outages;
use crate::schedule::WIDE;
use crate::shards::{ask, keys, replies};
use crate::world::World;

/// Node 0 is cut off, and writes a key three times before node 1 does so once. Returns the values in the end.
fn concurrent_writes(world: &mut World, restarts: bool) -> Vec<String> {
    isolate(world, 1);
    if restarts {
        world.kill(1, true);
        world.start(1);
        world.run(3000);
    }
    (0..3).for_each(|_| assert_eq!(ask(world, 0, 10, "SET k older"), "+OK\r\n"));
    assert_eq!(ask(world, 1, 11, "SET k newer"), "+OK\r\n");
    world.cuts.clear();
    keys(world);
    values(world, "k")
}

#[test]
fn a_node_that_is_cut_off_takes_the_time_of_the_majority_when_its_clock_jumps() {
    for (jump, at) in [(YEAR, 0), (-YEAR, 1)] {
        let case = || {
            let mut world = cluster(&[1, 1, 1], false);
            isolate(&mut world, at);
            world.run(1000);
            world.nodes[at].jump = jump;
            assert_eq!([ask(&mut world, 0, 0, "SET k older"), ask(&mut world, 1, 1, "SET k newer")], ["+OK\r\n"; 2]);
            world.nodes[at].jump = 0;
            world.cuts.clear();
            keys(&mut world);
            values(&mut world, "k")
        };
        assert_eq!(with_and_without(Rule::WrongClock, case), [["newer"; 3], ["older"; 3]]);
    }
}

#[test]
fn a_process_without_files_writes_behind_the_stamps_of_its_predecessor() {
    let mut world = cluster(&[1, 1, 1], true);
    isolate(&mut world, 2);
    (world.nodes[0].skew, world.nodes[2].skew) = (3000, 1500);
    assert_eq!([ask(&mut world, 2, 2, "SET k concurrent"), ask(&mut world, 0, 0, "SET k first")], ["+OK\r\n"; 2]);
    world.run(200);
    world.nodes[1].is_stopping = true;
    while world.nodes[1].writer.is_some() {
        world.run(10);
    }
    isolate(&mut world, 1);
    world.start(1);
    assert_eq!(ask(&mut world, 1, 1, "SET k last"), "+OK\r\n");
    world.cuts.clear();
    keys(&mut world);
    assert_eq!(values(&mut world, "k"), ["last"; 3]);
}

/// Of two replicas none knows whose clock is wrong, and neither does one that starts alone.
#[test]
fn stamps_from_a_clock_that_was_ahead_return_to_the_time_also_after_a_restart() {
    for (racks, restarts) in [(2, false), (2, true), (3, false), (3, true)] {
        let case = || {
            let mut world = cluster(&[racks], false);
            isolate(&mut world, 0);
            world.kill(0, true);
            world.nodes[0].jump = YEAR;
            world.start(0);
            world.run(3000);
            assert_eq!(ask(&mut world, 0, 0, "SET other 1"), "+OK\r\n");
            world.nodes[0].jump = 0;
            world.cuts.clear();
            keys(&mut world);
            concurrent_writes(&mut world, restarts).concat()
        };
        assert_eq!(with_and_without(Rule::Era, case), ["newer", "older"].map(|value| value.repeat(racks)));
    }
}

#[test]
fn a_leader_whose_clock_is_behind_computes_no_deadline() {
    let case = || {
        let mut world = cluster(&[3], false);
        let leader = world.leader().unwrap();
        ask(&mut world, leader, 0, QUORUM);
        world.nodes[leader].jump = -90_000;
        assert_eq!(ask(&mut world, leader, 0, "SET quorum 1 EX 60"), "+OK\r\n");
        assert_eq!(ask(&mut world, leader, 1, "SET one 1 EX 60"), "+OK\r\n");
        let (follower, own) = ((leader + 1) % 3, status(&world, leader));
        assert!(own.peers.iter().all(|peer| (89_800..=90_000).contains(&peer.clock_difference.as_millis())));
        assert!(!status(&world, follower).has_wrong_clock);
        let millis = world.wall_millis(follower);
        let found = world.nodes[follower].datastore.keys(millis).len();
        world.nodes[leader].jump = 0;
        keys(&mut world);
        (found, own.has_wrong_clock, own.obstacle.is_some())
    };
    assert_eq!(with_and_without(Rule::WrongClock, case), [(2, true, true), (0, false, false)]);
}

#[test]
fn a_leader_whose_clock_is_ahead_frees_no_lock_and_gets_its_keys_back() {
    let case = || {
        let mut world = cluster(&[3], false);
        let leader = world.leader().unwrap();
        ask(&mut world, leader, 0, &format!("{QUORUM};SET lock first EX 600;SET session kept EX 600"));
        world.nodes[leader].jump = YEAR;
        world.step();
        let reply = ask(&mut world, leader, 0, "SET lock second NX EX 600");
        world.run(1500);
        world.nodes[leader].jump = 0;
        world.run(3000);
        (reply, values(&mut world, "session").concat())
    };
    let [right, wrong] = with_and_without(Rule::WrongClock, case);
    assert_eq!(right, ("$-1\r\n".to_owned(), "kept".repeat(3)));
    assert_eq!(wrong, ("+OK\r\n".to_owned(), "kept".repeat(2)));
}

#[test]
fn a_leader_whose_clock_jumps_ahead_and_back_while_it_is_frozen_frees_no_lock() {
    for (jump, is_on_its_way) in [(YEAR, false), (YEAR, true), (90_000, false), (90_000, true)] {
        let case = || {
            let mut world = cluster(&[3], false);
            let leader = world.leader().unwrap();
            ask(&mut world, leader, 0, &format!("{QUORUM};SET lock first EX 60;SET session kept EX 60"));
            world.nodes[leader].datastore_paused_until = world.now + 150;
            world.send(leader, 0, &words("SET lock second NX EX 60"));
            world.run(if is_on_its_way { 10 } else { 0 });
            (world.nodes[leader].paused_until, world.nodes[leader].jump) = (world.now + 300, jump);
            world.run(100);
            world.nodes[leader].jump = 0;
            world.run(4000);
            (replies(&mut world, 0), values(&mut world, "session").concat())
        };
        let [right, wrong] = with_and_without(Rule::WrongClock, case);
        assert_eq!(right, ("$-1\r\n".to_owned(), "kept".repeat(3)), "{jump} {is_on_its_way}");
        assert_eq!(wrong.0, "+OK\r\n", "{jump} {is_on_its_way}");
    }
}

#[test]
fn a_write_that_meets_a_jump_of_the_clock_on_its_way_gets_the_right_deadline() {
    for (level, jump) in [("dc_one", YEAR), ("dc_one", -90_000), ("dc_quorum", YEAR), ("dc_quorum", -90_000)] {
        let mut world = cluster(&[3], false);
        let leader = world.leader().unwrap();
        ask(&mut world, leader, 0, &format!("DYNO_CONFIG:CONN_CONSISTENCY {level}"));
        world.nodes[leader].datastore_paused_until = world.now + 20;
        world.send(leader, 0, &["SET k 1 EX 60", "INCR k"].map(words).concat());
        world.run(10);
        world.nodes[leader].jump = jump;
        world.run(1000);
        assert_eq!(replies(&mut world, 0), "+OK\r\n:2\r\n");
        world.nodes[leader].jump = 0;
        keys(&mut world);
        assert_eq!(values(&mut world, "k"), ["2"; 3], "{level} {jump}");
        world.run(60_000);
        assert_eq!(values(&mut world, "k"), [""; 3], "{level} {jump}");
    }
}

#[test]
fn a_node_gets_its_keys_back_if_its_clock_is_corrected_while_it_is_down() {
    let mut world = cluster(&[3], false);
    assert_eq!(ask(&mut world, 0, 0, "SET session kept EX 600"), "+OK\r\n");
    world.nodes[2].jump = YEAR;
    world.run(20);
    world.kill(2, true);
    world.nodes[2].jump = 0;
    assert_eq!(values(&mut world, "session"), ["kept", "kept", ""]);
    world.start(2);
    assert_eq!(keys(&mut world), ["session"]);
}

#[test]
fn one_of_two_replicas_gets_its_keys_back_when_its_clock_is_set_back() {
    let mut world = cluster(&[2], false);
    assert_eq!(ask(&mut world, 0, 0, "SET session kept EX 600"), "+OK\r\n");
    world.nodes[1].jump = YEAR;
    world.run(2000);
    assert_eq!(values(&mut world, "session"), ["kept", ""]);
    world.nodes[1].jump = 0;
    assert_eq!(keys(&mut world), ["session"]);
}

/// The node measures its datastore's clock periodically, so that clock seems to be behind after the host's is set back last.
#[test]
fn a_clock_that_is_behind_on_its_way_back_causes_no_report_of_a_loss() {
    let mut world = cluster(&[2], false);
    assert_eq!(ask(&mut world, 0, 0, "SET session kept EX 600"), "+OK\r\n");
    for jump in [YEAR, -YEAR, 0] {
        world.nodes[1].jump = jump;
        world.run(2000);
    }
    assert_eq!([0, 1].map(|at| status(&world, at).loss.entries), [0, 0]);
    assert_eq!(values(&mut world, "session"), ["kept", "kept"]);
}

#[test]
fn a_rebuild_does_not_take_over_what_a_wrong_clock_has_expired() {
    for (ahead, is_third_down) in [(0, false), (1, false), (0, true), (1, true)] {
        let mut world = cluster(&[3], false);
        assert_eq!(ask(&mut world, 0, 0, "SET session kept EX 600"), "+OK\r\n");
        world.nodes[ahead].jump = YEAR;
        world.run(5000);
        let millis = world.wall_millis(ahead);
        assert_eq!(world.nodes[ahead].datastore.keys(millis), [] as [String; 0]);
        world.kill(2, false);
        world.empty_datastore(2);
        if is_third_down {
            world.kill(1 - ahead, true);
        }
        world.start(2);
        world.run(5000);
        world.nodes[ahead].jump = 0;
        world.run(2000);
        world.start(1 - ahead);
        assert_eq!(keys(&mut world), ["session"], "{ahead} {is_third_down}");
    }
}

#[test]
fn datastores_whose_clock_was_ahead_give_their_keys_to_a_returning_replica_before_they_are_rebuilt_from_it() {
    let mut world = outages::start(&[3], outages::SMALL_DISK);
    assert_eq!(ask(&mut world, 0, 0, "SET session kept EX 600"), "+OK\r\n");
    world.nodes[2].jump = YEAR;
    world.run(2000);
    world.kill(0, true);
    outages::overflow(&mut world, 1);
    // The rebuild from node 2 leaves node 1 without the expired keys, too.
    world.kill(1, false);
    world.empty_datastore(1);
    world.start(1);
    world.run(5000);
    world.nodes[2].jump = 0;
    world.run(2000);
    world.start(0);
    assert_eq!((keys(&mut world).len(), outages::lost(&world)), (101, 0));
    assert_eq!(values(&mut world, "session"), ["kept"; 3]);
}

#[test]
fn a_counter_that_has_expired_at_its_origin_begins_anew_where_the_clock_is_slower() {
    let mut world = cluster(&[3], false);
    world.nodes[0].skew = 900;
    world.run(1000);
    assert_eq!(ask(&mut world, 0, 0, "INCRBY k 1;PEXPIRE k 300"), ":1\r\n:1\r\n");
    world.send(0, 0, &words("INCRBY k 2"));
    while replies(&mut world, 0).is_empty() {
        world.step();
    }
    world.nodes[0].datastore_paused_until = world.now + 3000;
    world.run(300);
    assert_eq!(values(&mut world, "k"), ["2"; 3]);
}

#[test]
fn a_node_with_a_wrong_clock_serves_nothing_while_the_other_racks_are_down() {
    let mut world = cluster(&[3], false);
    assert_eq!(ask(&mut world, 0, 0, "SET lock first EX 600"), "+OK\r\n");
    (1..3).for_each(|at| world.kill(at, true));
    world.nodes[0].jump = YEAR;
    world.run(700_000);
    assert_eq!(ask(&mut world, 0, 0, "SET other 1 EX 600"), "");
    assert!(status(&world, 0).has_wrong_clock);
}

#[test]
fn the_clock_of_a_datastore_counts_as_that_of_its_node() {
    let mut world = cluster(&[3], false);
    for (error, is_wrong) in [(-90_000, true), (500, false), (90_000, true), (0, false)] {
        world.nodes[0].datastore.clock_error = error;
        world.run(3000);
        let (own, seen) = (status(&world, 0), status(&world, 1).peers[0].clock_difference.as_secs());
        assert_eq!(
            (own.has_wrong_clock, own.obstacle.is_some(), seen >= 89),
            (is_wrong, is_wrong, is_wrong),
            "{error}"
        );
    }
}

#[test]
fn the_correction_of_a_host_whose_datastore_has_had_the_right_time_causes_no_rebuild() {
    let mut world = cluster(&[2], false);
    let rebuilds = status(&world, 0).counts.rebuilds;
    for error in [-3_600_000, 0] {
        world.nodes[0].jump = error;
        world.nodes[0].datastore.clock_error = -error;
        world.run(3000);
    }
    assert_eq!(status(&world, 0).counts.rebuilds, rebuilds);
}

#[test]
fn the_only_complete_one_of_two_replicas_reports_a_loss_only_if_its_clock_was_over_five_seconds_ahead() {
    for (lead, losses) in [(5000, 0), (7000, 1)] {
        let mut world = cluster(&[2], true);
        assert_eq!(ask(&mut world, 0, 0, "SET k 1"), "+OK\r\n");
        world.run(2500);
        world.empty_datastore(1);
        world.nodes[1].datastore.is_refusing = true;
        (world.nodes[0].jump, world.nodes[1].jump) = (lead, -5000);
        world.run(3000);
        (world.nodes[0].jump, world.nodes[1].jump) = (0, 0);
        world.run(3000);
        assert_eq!(status(&world, 0).loss.entries, losses, "a lead of {lead} ms");
    }
}

#[test]
fn a_process_that_starts_with_a_wrong_clock_is_never_ready() {
    let mut world = cluster(&[3], false);
    world.kill(2, true);
    world.nodes[2].jump = -90_000;
    world.start(2);
    for _ in 0..3000 {
        world.step();
        assert!(status(&world, 2).obstacle.is_some(), "at {} ms", world.now);
    }
}

#[test]
fn a_jump_in_the_first_second_of_a_cluster_frees_no_lock() {
    let mut world = World::new(fastrand::Rng::with_seed(1), &[3]);
    assert_eq!(ask(&mut world, 0, 0, &format!("{QUORUM};SET lock first EX 600")), "+OK\r\n+OK\r\n");
    let leader = world.leader().unwrap();
    world.nodes[leader].jump = YEAR;
    for _ in 0..8 {
        assert_eq!(ask(&mut world, 0, 0, "SET lock second NX EX 600"), "$-1\r\n");
    }
}

#[test]
fn clocks_that_all_jump_and_a_replica_that_nobody_can_replace_go_on_serving() {
    let mut world = cluster(&[2, 1], false);
    world.nodes.iter_mut().for_each(|node| node.jump = 3_600_000);
    assert_eq!(ask(&mut world, 0, 0, "INCR n"), ":1\r\n");
    world.nodes[2].jump = 0;
    assert_eq!(ask(&mut world, 2, 2, "INCR n"), ":2\r\n");
    assert!(world.is_settled(true) && status(&world, 2).has_wrong_clock);
    assert!((0..3).all(|at| status(&world, at).counts.rebuilds <= 1));
}

#[test]
fn a_pause_is_not_taken_for_a_difference_of_clocks() {
    let mut world = cluster(&[3], false);
    world.nodes[0].paused_until = world.now + 8000;
    for _ in 0..10_000 {
        world.step();
        let mut all = (0..3).map(|at| status(&world, at));
        assert!(all.all(|one| !one.has_wrong_clock && one.peers.iter().all(|peer| peer.clock_difference.is_zero())));
    }
}

#[test]
fn seeds_in_which_clocks_jump_pass() {
    // In this seed the clock jumps ahead and back while its node is paused.
    assert_eq!(crate::run(WIDE + 9519, &[], None), Ok(()));
    for seed in 0..4 {
        assert_eq!(crate::run(WIDE | seed, &[Fault::ClockJump; 3], None), Ok(()), "seed {seed}");
    }
}

#[test]
fn a_mistimed_write_is_not_repeated_on_top_of_its_first_attempt() {
    for (returns_after, expected) in [(500, ":1\r\n"), (4000, "not confirmed)\r\n")] {
        let mut world = cluster(&[3], false);
        isolate(&mut world, 0);
        world.nodes[0].datastore_paused_until = world.now + 50;
        world.send(0, 0, &words("INCR n"));
        world.run(20);
        world.nodes[0].jump = -YEAR;
        world.nodes[0].paused_until = world.now + 600;
        world.run(700);
        world.nodes[0].jump = 0;
        world.run(returns_after);
        world.cuts.clear();
        world.run(2000);
        let reply = replies(&mut world, 0);
        assert!(reply.ends_with(expected), "{reply}");
    }
}
