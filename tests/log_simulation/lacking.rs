//! Replicas that lack a key which they may have evicted.

use dynomite_tests::resp::words;

use crate::datastore::Policy;
use crate::histories::{QUORUM, cluster, isolate, status, values};
use crate::shards::{ask, keys, replies};
use crate::world::World;

pub fn evicting(racks: &[usize]) -> World {
    let mut world = cluster(racks, false);
    world.nodes.iter_mut().for_each(|node| node.policy = Policy::AllKeys);
    // The replicas read the policy with a batch.
    ask(&mut world, 0, 9, "SET first 1");
    world.run(1000);
    ask(&mut world, 0, 9, "DEL first");
    world
}

fn break_datastore(world: &mut World, at: usize) {
    world.nodes[at].is_datastore_up = false;
    world.disconnect(at);
}

#[test]
fn no_timeout_lets_a_leader_reset_a_counter_that_it_has_evicted() {
    let mut world = evicting(&[3]);
    let leader = world.leader().unwrap();
    assert_eq!(ask(&mut world, leader, 0, &format!("{QUORUM};SET n 5")), "+OK\r\n+OK\r\n");
    assert!(world.evict_key(leader, b"n"));
    let until = world.now + 8000;
    (0..3).filter(|at| *at != leader).for_each(|at| world.nodes[at].datastore_paused_until = until);
    world.send(leader, 0, &words("INCR n"));
    world.run(10_000);
    assert!(replies(&mut world, 0).starts_with('-'));
    assert_eq!(ask(&mut world, leader, 0, "INCR n"), ":6\r\n");
}

#[test]
fn a_new_key_does_not_wait_for_a_datastore_that_has_just_broken() {
    for broken in [1, 2] {
        let mut world = evicting(&[3]);
        let leader = world.leader().unwrap();
        ask(&mut world, leader, 0, QUORUM);
        break_datastore(&mut world, (leader + broken) % 3);
        assert_eq!(ask(&mut world, leader, 0, "INCR n"), ":1\r\n");
    }
}

#[test]
fn a_key_that_all_working_replicas_lack_does_not_wait_for_a_broken_datastore() {
    let mut world = evicting(&[1, 1, 1]);
    assert_eq!(ask(&mut world, 0, 0, &format!("{QUORUM};HSET h a 1")), "+OK\r\n:1\r\n");
    break_datastore(&mut world, 2);
    world.run(2500);
    // A replica that may evict keys cannot tell that from a concurrent deletion.
    world.send(0, 1, &words("DEL h"));
    world.run(10);
    assert_eq!(ask(&mut world, 1, 2, "HINCRBY h b 1"), ":1\r\n");
    assert_ne!(status(&world, 0).keys_in_doubt, 0);
    assert_eq!(ask(&mut world, 0, 0, "HINCRBY h b 1"), ":2\r\n");
}

#[test]
fn a_replica_that_has_evicted_a_key_does_not_take_a_concurrent_creation_for_all_of_it() {
    // The first node has the first turn to log an image.
    let mut world = evicting(&[1, 1, 1]);
    isolate(&mut world, 2);
    ask(&mut world, 0, 0, "INCRBY n 1;PEXPIRE n 600000");
    assert_eq!(ask(&mut world, 2, 2, "INCRBY n 2;PEXPIRE n 800000"), ":2\r\n:1\r\n");
    assert!(world.evict_key(0, b"n"));
    world.cuts.clear();
    assert_eq!((keys(&mut world).len(), values(&mut world, "n")), (1, vec!["3".to_owned(); 3]));
}

#[test]
fn the_image_of_a_replica_that_has_evicted_a_key_does_not_replace_the_whole_key() {
    // The first node has the first turn to log an image.
    let mut world = evicting(&[1, 1, 1]);
    ask(&mut world, 0, 0, "SET k a");
    assert!(world.evict_key(0, b"k"));
    world.send(1, 1, &words("SADD k member"));
    world.send(0, 0, &words("APPEND k b"));
    assert_eq!((keys(&mut world).len(), values(&mut world, "k")), (1, vec!["ab".to_owned(); 3]));
}

#[test]
fn a_key_that_is_evicted_while_it_awaits_its_image_stays_at_the_other_replicas() {
    let mut world = evicting(&[1, 1, 1]);
    // The first node gets the earlier write late, so it is the one that logs an image.
    world.send(1, 1, &words("APPEND k a"));
    world.run(10);
    world.send(0, 0, &words("APPEND k b"));
    world.run(80);
    assert_eq!(status(&world, 0).keys_in_doubt, 1);
    assert!(world.evict_key(0, b"k"));
    assert_eq!((keys(&mut world).len(), values(&mut world, "k")), (1, vec!["ab".to_owned(); 3]));
}

#[test]
fn a_key_with_a_late_extension_is_copied_from_the_replica_that_has_not_evicted_it() {
    let mut world = evicting(&[1, 1, 1]);
    ask(&mut world, 0, 0, "SET k v PX 1500");
    isolate(&mut world, 2);
    assert_eq!(ask(&mut world, 0, 0, "PEXPIRE k 600000"), ":1\r\n");
    world.run(1000);
    assert!(world.evict_key(0, b"k"));
    world.cuts.clear();
    world.run(3000);
    assert_eq!(values(&mut world, "k")[1..], ["v", "v"]);
}

/// As in one Redis, an eviction in the moment before a write comes first.
#[test]
fn a_counter_starts_anew_only_if_it_is_evicted_between_its_touch_and_its_write() {
    let reply_after = |steps| {
        let mut world = evicting(&[3]);
        let leader = world.leader().unwrap();
        ask(&mut world, leader, 0, &format!("{QUORUM};SET n 5"));
        world.send(leader, 0, &words("INCR n"));
        world.run(steps);
        assert!(world.evict_key(leader, b"n"));
        world.run(500);
        replies(&mut world, 0)
    };
    let mut replies: Vec<String> = (0..10).map(reply_after).collect();
    replies.dedup();
    assert_eq!(replies, [":6\r\n", ":1\r\n", ":6\r\n"]);
}
