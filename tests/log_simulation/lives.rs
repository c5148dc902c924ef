//! An update belongs to the life of the key that it found.

use dynomite_log::rules::Rule;
use dynomite_protocol::resp::encode;
use dynomite_tests::resp::words;

use crate::histories::{cluster, isolate, overflow, values, with_and_without};
use crate::shards::{ask, keys, replies};
use crate::world::World;

const LIMITER: &str =
    "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('PEXPIRE', KEYS[1], 200) end return n";

/// Clients at these nodes count on 20 keys for four seconds. Returns the keys that never expire.
fn immortal_counters(racks: &[usize], nodes: [usize; 2]) -> usize {
    let mut world = World::new(fastrand::Rng::with_seed(1), racks);
    world.run(4000);
    for _ in 0..400 {
        for at in nodes {
            let (key, mut request) = (format!("user{}", world.random.u8(..20)), Vec::new());
            encode::command(&["EVAL", LIMITER, "1", &key], &mut request);
            world.send(at, at, &request);
        }
        world.run(10);
    }
    keys(&mut world).len()
}

#[test]
fn every_counter_of_a_rate_limiter_expires() {
    let [right, wrong] = with_and_without(Rule::Life, || immortal_counters(&[3, 3], [1, 4]));
    assert!(right == 0 && wrong > 0, "{right} {wrong}");
    assert_eq!(immortal_counters(&[3], [0, 1]), 0);
}

#[test]
fn an_increment_that_is_repeated_behind_a_removal_gets_no_deadline_that_a_deletion_has_ended() {
    for (removals, has_deadline) in [("DEL k;HDEL k a", false), ("HDEL k a", true)] {
        let mut world = cluster(&[1, 1], false);
        ask(&mut world, 0, 0, "HSET k a 100;PEXPIRE k 600000");
        isolate(&mut world, 0);
        removals.split(';').for_each(|removal| _ = ask(&mut world, 1, 1, removal));
        ask(&mut world, 0, 0, "HINCRBY k a 8");
        world.cuts.clear();
        keys(&mut world);
        for at in [0, 1] {
            assert_eq!(ask(&mut world, at, at, "HGET k a"), "$1\r\n8\r\n", "{removals}");
            assert_eq!(ask(&mut world, at, at, "PTTL k") != ":-1\r\n", has_deadline, "{removals}");
        }
    }
}

#[test]
fn a_late_update_stays_out_of_a_next_life_that_has_a_deadline() {
    let mut world = cluster(&[1, 1], false);
    isolate(&mut world, 0);
    ask(&mut world, 1, 1, "SADD k late;PEXPIRE k 600000");
    ask(&mut world, 0, 0, "SADD k first;PEXPIRE k 10");
    world.run(100);
    ask(&mut world, 0, 0, "SADD k next;PEXPIRE k 600000");
    world.cuts.clear();
    keys(&mut world);
    assert_eq!([0, 1].map(|at| ask(&mut world, at, at, "SMEMBERS k")), ["*1\r\n$4\r\nnext\r\n"; 2]);
}

#[test]
fn an_update_of_a_value_that_the_other_side_has_replaced_and_let_expire_stays_out_of_the_next_life() {
    let mut world = cluster(&[1, 1], false);
    ask(&mut world, 1, 1, "SET k first PX 600000");
    isolate(&mut world, 0);
    ask(&mut world, 0, 0, "SET k second PX 10");
    world.run(100);
    ask(&mut world, 1, 1, "APPEND k late");
    ask(&mut world, 0, 0, "APPEND k next");
    world.cuts.clear();
    keys(&mut world);
    assert_eq!(values(&mut world, "k"), ["next"; 2]);
}

#[test]
fn an_update_within_a_shorter_life_of_the_other_side_stays_out_of_a_next_life_that_has_a_deadline() {
    let firsts = ["SET k 100", "SET k 100 EX 600"];
    let cases = firsts.into_iter().flat_map(|first| ["SET k 50 PX 1500", "PEXPIRE k 1500"].map(|then| (first, then)));
    for ((first, shortening), disk_factor) in
        cases.flat_map(|case| [None, Some(1), Some(1000)].map(|disk| (case, disk)))
    {
        for (near, far) in [(0, 1), (1, 0)] {
            let mut world = crate::outages::start(&[1, 1], disk_factor.unwrap_or(1));
            ask(&mut world, far, far, first);
            isolate(&mut world, 0);
            ask(&mut world, near, near, shortening);
            ask(&mut world, far, far, "INCRBY k 7");
            world.run(1500);
            assert_eq!(ask(&mut world, near, near, "INCR k;EXPIRE k 900"), ":1\r\n:1\r\n");
            if disk_factor.is_some() {
                crate::outages::overflow(&mut world, near);
            }
            world.cuts.clear();
            keys(&mut world);
            assert_eq!(values(&mut world, "k"), ["1"; 2], "{first};{shortening} at {near}, disk {disk_factor:?}");
        }
    }
}

/// The same limiter as two commands. With `is_cut`, the datacenters do not reach each other for two of the four seconds.
fn immortal_counters_of_two_commands(seed: u64, is_cut: bool) -> Vec<String> {
    let mut world = World::new(fastrand::Rng::with_seed(seed), &[2, 2]);
    world.run(4000);
    // The key whose reply each of the four clients awaits.
    let mut counting: [Option<u8>; 4] = [None; 4];
    for step in 0..4400 {
        world.run(1);
        match step {
            1000 if is_cut => {
                world.cuts.extend([(0, 2), (0, 3), (1, 2), (1, 3)].iter().flat_map(|(a, b)| [(*a, *b), (*b, *a)]));
            }
            3000 => world.cuts.clear(),
            _ => {}
        }
        for (client, pending) in counting.iter_mut().enumerate() {
            let (at, reply) = (client / 2 * 2, replies(&mut world, client));
            if let Some(key) = pending.take_if(|_| !reply.is_empty()).filter(|_| reply == ":1\r\n") {
                world.send(at, client + 4, &words(&format!("PEXPIRE user{key} 40")));
            }
            if pending.is_none() && step % 12 == client && step < 4000 {
                let key = *pending.insert(world.random.u8(..10));
                world.send(at, client, &words(&format!("INCR user{key}")));
            }
        }
    }
    keys(&mut world)
}

/// An increment in the other datacenter may fall between the two commands, and arrive after the deadline.
#[test]
fn every_counter_expires_whose_deadline_is_a_second_command() {
    let [right, wrong] = with_and_without(Rule::Life, || immortal_counters_of_two_commands(1, false));
    assert!(right.is_empty() && !wrong.is_empty(), "{right:?} {wrong:?}");
}

/// The deadlines of earlier lives arrive between the two commands.
#[test]
fn every_such_counter_expires_after_a_partition() {
    let immortal = (0..10).map(|seed| (seed, immortal_counters_of_two_commands(seed, true)));
    assert_eq!(immortal.filter(|(_, keys)| !keys.is_empty()).collect::<Vec<_>>(), []);
}

/// A key lives for two seconds. Node 2 is cut off and writes it in that time, and node 0 writes after its deadline.
fn after_partition(first: &str, early: &str, late: &str) -> World {
    let mut world = cluster(&[3], false);
    ask(&mut world, 0, 0, &format!("{first};PEXPIRE k 2000"));
    isolate(&mut world, 2);
    world.run(900);
    assert!(!ask(&mut world, 2, 2, early).starts_with('-'), "{early}");
    world.run(500);
    assert!(!ask(&mut world, 0, 0, late).starts_with('-'), "{late}");
    world.cuts.clear();
    world
}

#[test]
fn a_late_update_of_any_type_creates_no_key() {
    for line in
        ["INCR k", "HSET k f 1", "HINCRBY k f 1", "SADD k m", "ZADD k 1 m", "RPUSH k e", "APPEND k x", "XADD k * f v"]
    {
        assert_eq!(keys(&mut after_partition(line, line, "PING")), [""; 0], "{line}");
    }
}

#[test]
fn a_late_update_does_not_change_the_next_life() {
    let mut world = after_partition("SET k 1", "INCRBY k 10", "INCRBY k 100");
    assert_eq!((keys(&mut world).len(), values(&mut world, "k")), (1, vec!["100".to_owned(); 3]));
}

#[test]
fn a_key_that_is_created_again_during_an_extension_keeps_its_older_content() {
    for late in ["INCRBY k 100", "INCRBY k 100;PEXPIRE k 500000"] {
        let mut world = after_partition("SET k 1", "INCRBY k 10;PEXPIRE k 600000", late);
        assert_eq!((keys(&mut world).len(), values(&mut world, "k")), (1, vec!["111".to_owned(); 3]), "{late}");
    }
}

#[test]
fn a_late_deadline_does_not_end_the_next_life() {
    let [right, wrong] = with_and_without(Rule::Life, || {
        // The first node has the first turn to log an image.
        let mut world = cluster(&[3], false);
        isolate(&mut world, 0);
        world.run(2000);
        ask(&mut world, 1, 1, "INCRBY k 1;PEXPIRE k 100");
        assert_eq!(ask(&mut world, 0, 0, "INCRBY k 10"), ":10\r\n");
        world.cuts.clear();
        (keys(&mut world).len(), values(&mut world, "k"))
    });
    assert_eq!(right, (1, vec!["10".to_owned(); 3]));
    assert_ne!(wrong, right);
}

#[test]
fn a_late_push_ends_at_the_later_deadline_of_a_list_that_has_become_empty() {
    let [right, wrong] = with_and_without(Rule::Life, || {
        let mut world = cluster(&[3], false);
        isolate(&mut world, 2);
        world.run(2000);
        assert_eq!(ask(&mut world, 2, 2, "RPUSH k a;PEXPIRE k 3000"), ":1\r\n:1\r\n");
        ask(&mut world, 0, 0, "RPUSH k b;PEXPIRE k 3000;LPOP k");
        world.cuts.clear();
        world.run(4000);
        keys(&mut world).len()
    });
    assert_eq!((right, wrong), (0, 1));
}

#[test]
fn a_late_update_creates_no_key_and_ends_none_after_an_overflow() {
    let play = |forgets_keys: bool| {
        let mut world = cluster(&[3], false);
        ask(&mut world, 0, 0, "SET ended 1 PX 4000;SET kept 1 PX 4000");
        isolate(&mut world, 2);
        ask(&mut world, 0, 0, "PERSIST kept");
        assert_eq!(ask(&mut world, 2, 2, "INCR ended;INCR kept"), ":2\r\n:2\r\n");
        overflow(&mut world, 0);
        if forgets_keys {
            crate::outages::overflow_keys(&mut world, 0);
        }
        world.cuts.clear();
        keys(&mut world)
    };
    assert_eq!(play(false), ["filler", "kept"]);
    let [right, wrong] = with_and_without(Rule::Life, || play(true));
    assert_eq!(right, ["filler", "kept"]);
    assert_eq!(wrong, ["ended", "filler", "kept"]);
}

#[test]
fn an_update_that_precedes_an_unseen_deadline_does_not_change_the_next_life() {
    let mut world = cluster(&[3], false);
    ask(&mut world, 0, 0, "SET k 1");
    isolate(&mut world, 2);
    world.run(2000);
    assert_eq!(ask(&mut world, 2, 2, "INCRBY k 10"), ":11\r\n");
    ask(&mut world, 0, 0, "PEXPIRE k 100");
    assert_eq!(ask(&mut world, 0, 0, "INCRBY k 100"), ":100\r\n");
    world.cuts.clear();
    assert_eq!((keys(&mut world).len(), values(&mut world, "k")), (1, vec!["100".to_owned(); 3]));
}

#[test]
fn a_deadline_that_arrives_in_the_next_life_ends_only_the_writes_before_it() {
    for apart in [0, 2] {
        let mut world = cluster(&[1, 1, 1], false);
        isolate(&mut world, apart);
        ask(&mut world, apart, 0, "SET k 100");
        assert_eq!(ask(&mut world, apart, 0, "PEXPIRE k 100"), ":1\r\n");
        assert_eq!(ask(&mut world, 1, 1, "INCRBY k 8"), ":8\r\n");
        // The other side can give no copy.
        world.nodes[apart].datastore_paused_until = world.now + 3000;
        world.nodes[2 - apart].datastore_paused_until = world.now + 3000;
        world.cuts.clear();
        world.run(900);
        assert_eq!(values(&mut world, "k")[1], "8");
    }
}
