//! Direct flushes of a datastore that a later event hides.

use dynomite_tests::resp::words;

use crate::histories::{QUORUM, cluster, isolate, resolve_losses, status, values};
use crate::outages::lost;
use crate::shards::{ask, keys, replies};

#[test]
fn a_datastore_that_is_half_rebuilt_does_not_become_the_source_by_losing_its_marker() {
    for (flushed, writes) in [0, 1].into_iter().flat_map(|at| (50..56).map(move |writes| (at, writes))) {
        let mut world = cluster(&[2], false);
        // The two logs drop these entries at different times.
        for key in 0..writes {
            assert_eq!(ask(&mut world, 1 - flushed, 0, &format!("SET k{key} 1")), "+OK\r\n");
            world.run(50);
        }
        world.flush_datastore(flushed, Some(0));
        let flushed_at = world.now;
        while !status(&world, flushed).is_rebuilding {
            assert!(world.now < flushed_at + 5000, "the flush is noticed");
            world.step();
        }
        isolate(&mut world, flushed);
        let millis = world.wall_millis(flushed);
        world.nodes[flushed].datastore.ask(&[b"SET", b"k1", b"1"], millis);
        world.run(1500);
        for at in 0..2 {
            world.flush_markers_twice(at);
        }
        world.run(1500);
        world.cuts.clear();
        resolve_losses(&mut world);
        world.run(1000);
        assert_eq!(values(&mut world, "k0"), ["1", "1"], "node {flushed} is flushed after {writes} writes");
    }
}

#[test]
fn a_flushed_follower_whose_keys_are_mostly_written_again_resets_no_counter_as_the_leader() {
    for restarts in [false, true] {
        let mut world = cluster(&[3], false);
        let leader = world.leader().unwrap();
        let (flushed, other) = ((leader + 1) % 3, (leader + 2) % 3);
        let increments: Vec<String> = (0..30).map(|key| format!("INCR n{key}")).collect();
        ask(&mut world, leader, 0, &format!("{QUORUM};MSET idle 1 unused 1;{}", increments.join(";")));
        world.run(2500);
        world.flush_datastore(flushed, Some(0));
        world.send(leader, 0, &increments.iter().flat_map(|line| words(line)).collect::<Vec<u8>>());
        world.run(30);
        assert_eq!(replies(&mut world, 0), ":2\r\n".repeat(30));
        // The third replica can vote, but cannot show its keys.
        world.nodes[other].is_datastore_up = false;
        world.disconnect(other);
        if restarts {
            world.kill(flushed, true);
        } else {
            world.nodes[leader].is_datastore_up = false;
            world.disconnect(leader);
            world.run(1500);
        }
        world.kill(leader, true);
        world.start(flushed);
        world.run(3000);
        world.send(flushed, 1, &[words(QUORUM), words("GET n0")].concat());
        world.run(6000);
        let reply = replies(&mut world, 1);
        assert!(reply.starts_with("+OK\r\n-"), "{reply:?}, after a restart: {restarts}");
        for at in [leader, other] {
            world.nodes[at].is_datastore_up = true;
            world.start(at);
        }
        world.run(5000);
        assert_eq!(values(&mut world, "n0"), ["2"; 3]);
    }
}

#[test]
fn a_flush_is_noticed_although_clients_have_written_every_key_again() {
    for is_away in [false, true] {
        let mut world = cluster(&[3], false);
        let leader = world.leader().unwrap();
        let flushed = (leader + 1) % 3;
        let increments: Vec<String> = (0..30).map(|key| format!("INCR n{key}")).collect();
        ask(&mut world, leader, 0, &format!("{QUORUM};{}", increments.join(";")));
        world.run(2500);
        if is_away {
            world.kill(flushed, true);
        }
        world.flush_datastore(flushed, Some(0));
        assert_eq!(ask(&mut world, leader, 0, &increments.join(";")), ":2\r\n".repeat(30));
        world.start(flushed);
        world.run(5000);
        assert_eq!(values(&mut world, "n0"), ["2"; 3], "the node was away: {is_away}");
    }
}

#[test]
fn a_flush_is_reported_as_a_loss_if_all_other_datastores_come_back_empty() {
    for (emptied, keeps_logs) in [(1, false), (2, false), (2, true)] {
        let mut world = cluster(&[3], false);
        ask(&mut world, 0, 0, "MSET a 1 b 1 c 1");
        world.run(5000);
        for at in [1, 2] {
            world.kill(at, true);
        }
        world.flush_datastore(0, Some(0));
        world.run(3000);
        for at in [1, 2] {
            if at <= emptied {
                world.empty_datastore(at);
            }
            if at <= emptied && !keeps_logs {
                world.lose_files(at, false);
            }
            world.start(at);
            world.run(3000);
        }
        resolve_losses(&mut world);
        let expected = if emptied == 2 { (0, 1) } else { (3, 0) };
        assert_eq!((keys(&mut world).len(), lost(&world)), expected);
    }
}
