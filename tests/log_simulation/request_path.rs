//! The savings of a healthy request: shared calls, reads without a transaction, quoted values, and followers that wait.

use dynomite_log::NodeFacts;
use dynomite_tests::resp::words;

use crate::histories::{QUORUM, status, values};
use crate::lacking::evicting;
use crate::reads::{await_reply, cluster};
use crate::shards::{ask, replies};
use crate::world::World;

const LEADER: usize = 0;
const IDLE: usize = 1;
const FOLLOWER: usize = 2;
const CLIENTS: std::ops::Range<usize> = 10..40;

fn connect_clients(world: &mut World, at: usize) {
    for client in CLIENTS {
        world.send(at, client, &words(QUORUM));
    }
    world.run(10);
    world.replies.clear();
}

fn request(world: &mut World, line: &str) -> String {
    world.send(FOLLOWER, FOLLOWER, &words(line));
    await_reply(world, FOLLOWER, 5000)
}

#[test]
fn the_clients_of_one_wake_up_share_a_call_and_get_their_own_replies() {
    let mut world = cluster(1);
    connect_clients(&mut world, FOLLOWER);
    let before = status(&world, FOLLOWER).counts.calls_forwarded;
    for client in CLIENTS {
        let pipeline = words(&format!("INCRBY n{client} {client}")).repeat(1 + client % 3);
        world.send(FOLLOWER, client, &pipeline);
    }
    world.run(100);
    for client in CLIENTS {
        let expected: String = (1..=1 + client % 3).map(|times| format!(":{}\r\n", times * client)).collect();
        assert_eq!(replies(&mut world, client), expected);
    }
    let counts = status(&world, FOLLOWER).counts;
    assert_eq!((counts.calls_forwarded - before, counts.calls_failed), (1, 0));
}

#[test]
fn a_key_that_waits_for_its_copy_delays_no_other_client_of_its_call() {
    let mut world = evicting(&[3]);
    let leader = world.leader().unwrap();
    let follower = (leader + 1) % 3;
    connect_clients(&mut world, follower);
    assert_eq!(ask(&mut world, follower, 10, "MSET evicted 5 kept 7"), "+OK\r\n");
    assert!(world.evict_key(leader, b"evicted"));
    for at in (0..3).filter(|at| *at != leader) {
        world.nodes[at].datastore_paused_until = world.now + 400;
    }
    world.send(follower, 10, &words("INCR evicted"));
    world.send(follower, 11, &words("INCR kept"));
    world.run(150);
    assert_eq!([&values(&mut world, "evicted")[leader], &values(&mut world, "kept")[leader]], ["", "8"]);
    world.run(2000);
    assert_eq!([10, 11].map(|client| replies(&mut world, client)), [":6\r\n", ":8\r\n"]);
}

#[test]
fn a_read_without_a_transaction_notices_a_flush() {
    let mut world = cluster(1);
    assert_eq!(request(&mut world, "SET k v"), "+OK\r\n");
    let is_bare = |batch: &Vec<u8>| *batch == [words("GET k"), words("DBSIZE")].concat();
    world.send(FOLLOWER, FOLLOWER, &words("GET k"));
    while !world.nodes[LEADER].to_datastore.front().is_some_and(is_bare) {
        world.step();
        assert!(world.now < 12_000, "each read has a transaction");
        if !replies(&mut world, FOLLOWER).is_empty() {
            world.send(FOLLOWER, FOLLOWER, &words("GET k"));
        }
    }
    world.flush_datastore(LEADER, Some(0));
    assert_eq!(await_reply(&mut world, FOLLOWER, 5000), "$1\r\nv\r\n");
}

#[test]
fn a_long_value_does_not_return_to_the_follower_that_has_forwarded_it() {
    let value: String = (0..4000).map(|number| format!("{number:05}")).collect();
    for options in ["", " EX 100"] {
        let mut world = cluster(1);
        let sent = |world: &World| world.nodes.iter().map(|node| node.sent.1 as usize).sum::<usize>();
        let before = sent(&world);
        assert_eq!(request(&mut world, &format!("SET k {value}{options}")), "+OK\r\n");
        world.run(30);
        assert_eq!((sent(&world) - before) / value.len(), 2);
        assert!(values(&mut world, "k").iter().all(|one| *one == value));
    }
}

#[test]
fn followers_without_readers_apply_a_steady_load_in_fewer_batches() {
    let batches = |has_no_readers| {
        let mut world = cluster(1);
        for writer in world.nodes.iter_mut().filter_map(|node| node.writer.as_mut()) {
            writer.set_facts(NodeFacts { has_no_readers, ..NodeFacts::default() });
        }
        connect_clients(&mut world, FOLLOWER);
        let count = |world: &World| status(world, IDLE).counts.batches + status(world, FOLLOWER).counts.batches;
        let before = count(&world);
        for client in CLIENTS.cycle().take(3000) {
            world.send(FOLLOWER, client, &words("INCR n"));
            world.step();
        }
        world.run(50);
        assert_eq!(values(&mut world, "n"), ["3000"; 3]);
        count(&world) - before
    };
    let (watched, unwatched) = (batches(false), batches(true));
    assert!(2 * unwatched < watched, "{unwatched} batches, and {watched} with readers");
}

#[test]
fn the_files_replace_the_last_second_that_a_busy_datastore_has_lost() {
    let mut world = World::new(fastrand::Rng::with_seed(1), &[3]);
    world.bytes_max = 64 << 20;
    world.restart_all(|_| {});
    world.run(8000);
    assert_eq!(request(&mut world, QUORUM), "+OK\r\n");
    let saved = world.nodes[IDLE].datastore.save();
    let value = "v".repeat(200_000);
    for key in 0..100 {
        assert_eq!(request(&mut world, &format!("SET k{key} {value}")), "+OK\r\n");
    }
    world.run(400);
    assert!(status(&world, IDLE).bytes <= 4 << 20);
    let rebuilds = status(&world, IDLE).counts.rebuilds;
    world.disconnect(IDLE);
    world.nodes[IDLE].datastore = saved;
    world.run(3000);
    assert_eq!(values(&mut world, "k0")[IDLE], value);
    assert_eq!(status(&world, IDLE).counts.rebuilds, rebuilds);
}
