//! Scripted tests of the log on memcached.

use dynomite_log::coverage::Branch;
use dynomite_log::memcached::POSITIONS;
use dynomite_log::rules::Rule;
use dynomite_ring::ConsistencyLevel::{self, DcOne, DcQuorum};

use super::request::Value;
use crate::faults::{Fault, inject};
use crate::histories::with_and_without;
use crate::regressions::assert_reached;
use crate::shards::replies;
use crate::world::World;

/// Returns a cluster with small logs, in which `k` is 9.
fn cluster(racks: &[usize], level: ConsistencyLevel) -> World {
    let mut world = World::new(fastrand::Rng::with_seed(1), racks);
    (world.bytes_max, world.jitter) = (128 << 10, 1);
    world.use_memcached(level);
    world.run(4000);
    assert_eq!(ask(&mut world, 0, "set k 0 0 1;9;"), "STORED;");
    world
}

/// A semicolon stands for the end of a line.
fn ask(world: &mut World, at: usize, requests: &str) -> String {
    world.send(at, at, requests.replace(';', "\r\n").as_bytes());
    world.run(100);
    replies(world, at).replace("\r\n", ";")
}

/// Ends all faults, and returns the data of `k` at each node. `-` stands for no item.
fn outcome(world: &mut World) -> String {
    world.cuts.clear();
    (0..world.nodes.len()).for_each(|at| inject(Fault::Start, at, world));
    assert!(world.rests_after(10_000));
    let (now, nodes) = (world.now, 0..world.nodes.len());
    let data = |at| world.memcached(at).items(now).get("k").map_or("-".to_owned(), |item| Value::of(item).data);
    nodes.map(data).collect::<Vec<_>>().join(" ")
}

/// Writes more than a log holds.
fn overflow(world: &mut World, at: usize) {
    for _ in 0..40 {
        assert_eq!(ask(world, at, &format!("set filler{at} 0 0 9000;{};", "x".repeat(9000))), "STORED;");
    }
}

/// The leader's memcached executes `set k 5`, and the writer has not seen the reply. Returns the leader.
fn begin_write(world: &mut World) -> usize {
    let leader = world.leader().unwrap();
    world.send(leader, leader, b"set k 0 0 1\r\n5\r\n");
    while !world.has_pending_call(leader) {
        world.step();
    }
    world.run_memcached(leader, false);
    leader
}

#[test]
fn a_token_that_is_read_right_behind_a_growing_increment_is_valid_at_another_node() {
    let mut world = cluster(&[3], DcQuorum);
    let reply = ask(&mut world, 0, "incr k 1;gets k;");
    let token = reply.strip_prefix("10;VALUE k 0 2 ").and_then(|rest| rest.strip_suffix(";10;END;")).expect(&reply);
    assert_eq!([1, 2].map(|at| ask(&mut world, at, &format!("cas k 0 0 1 {token};{at};"))), ["STORED;", "EXISTS;"]);
}

#[test]
fn an_emptied_memcached_is_warmed() {
    for fault in [Fault::DatastoreEmptied, Fault::FlushKeys] {
        let mut world = cluster(&[3], DcQuorum);
        inject(fault, 1, &mut world);
        assert_eq!(outcome(&mut world), "9 9 9", "{fault:?}");
    }
}

#[test]
fn a_write_whose_reply_is_lost_reaches_all_replicas() {
    let [right, wrong] = with_and_without(Rule::LostReply, || {
        let mut world = cluster(&[3], DcOne);
        let node = begin_write(&mut world);
        world.kill(node, true);
        outcome(&mut world)
    });
    assert_eq!((&right[..], wrong.matches('5').count()), ("5 5 5", 1));
}

#[test]
fn a_void_write_is_undone() {
    let [right, wrong] = with_and_without(Rule::Void, || {
        let mut world = cluster(&[3], DcQuorum);
        let leader = world.leader().unwrap();
        inject(Fault::Isolate, leader, &mut world);
        assert_eq!(ask(&mut world, leader, "set k 0 0 1;5;"), "");
        world.run(5000);
        outcome(&mut world)
    });
    assert_eq!((&right[..], wrong.matches('5').count()), ("9 9 9", 1));
}

#[test]
fn a_void_write_without_another_copy_is_deleted() {
    let outcomes = with_and_without(Rule::CacheDoubt, || {
        let mut world = cluster(&[2], DcQuorum);
        // The logs drop the first value.
        overflow(&mut world, 0);
        let leader = begin_write(&mut world);
        world.kill(leader, true);
        inject(Fault::DatastoreEmptied, 1 - leader, &mut world);
        outcome(&mut world)
    });
    assert_eq!(outcomes, ["- -", "5 5"]);
}

#[test]
fn outdated_items_do_not_become_the_source_of_emptied_replicas() {
    let outcomes = with_and_without(Rule::CacheDoubt, || {
        let mut world = cluster(&[3], DcQuorum);
        // The datastore with the most items becomes the source.
        (0..5).for_each(|key| assert_eq!(ask(&mut world, 0, &format!("set more{key} 0 0 1;1;")), "STORED;"));
        world.kill(2, true);
        world.memcached(2).evict(POSITIONS);
        world.run(2000);
        assert_eq!(ask(&mut world, 0, "delete k;"), "DELETED;");
        overflow(&mut world, 0);
        [0, 1].into_iter().for_each(|at| inject(Fault::DatastoreEmptied, at, &mut world));
        outcome(&mut world)
    });
    assert_eq!(outcomes, ["- - -", "9 9 9"]);
}

/// One datacenter replaces `k` during a long outage, and the other one touches it later.
fn touch_in_outage(disk_factor: u64, fill: fn(&mut World, usize)) -> String {
    let mut world = cluster(&[1, 1], DcQuorum);
    world.disk_factor = disk_factor;
    world.restart_all(|_| ());
    world.run(4000);
    inject(Fault::Isolate, 0, &mut world);
    world.run(3000);
    assert_eq!(ask(&mut world, 0, "set k 0 0 1;1;"), "STORED;");
    assert_eq!(ask(&mut world, 1, "set k 0 0 1;2;"), "STORED;");
    assert_eq!(ask(&mut world, 0, "touch k 0;"), "TOUCHED;");
    [0, 1].into_iter().for_each(|at| fill(&mut world, at));
    outcome(&mut world)
}

#[test]
fn a_touch_keeps_no_replaced_item_when_the_logs_have_only_its_key() {
    assert_eq!(touch_in_outage(1, overflow), "2 2");
}

#[test]
fn a_touch_keeps_no_replaced_item_when_the_logs_have_forgotten_its_key() {
    let write_many_keys = |world: &mut World, at| {
        for round in 0..60 {
            let sets: String = (0..20).map(|key| format!("set {at}-{round}-{key:0200} 0 0 1;x;")).collect();
            assert_eq!(ask(world, at, &sets), "STORED;".repeat(20));
        }
    };
    // The side that finds no better value than its own is in doubt.
    assert_eq!(touch_in_outage(1000, write_many_keys), "2 2");
}

#[test]
fn a_late_flush_reaches_a_node_that_has_lost_the_stamps_of_later_writes() {
    let mut world = cluster(&[2, 1], DcOne);
    inject(Fault::Isolate, 2, &mut world);
    world.run(3000);
    world.send(2, 2, b"flush_all\r\n");
    world.run(3000);
    assert_eq!(replies(&mut world, 2), "OK\r\n");
    assert_eq!(ask(&mut world, 0, "set later 0 0 1;2;"), "STORED;");
    inject(Fault::StopWithoutFiles, 0, &mut world);
    world.run(3000);
    world.start(0);
    world.run(3000);
    assert_eq!(outcome(&mut world), "- - -");
    let now = world.now;
    // In doubt a cache deletes, and only node 0 cannot tell which write was later.
    assert_eq!([0, 1, 2].map(|at| world.memcached(at).items(now).contains_key("later")), [false, true, true]);
    assert_reached(&[Branch::LateFlushOfCache]);
}

#[test]
fn replicas_that_cannot_merge_delete_their_items_without_an_operator() {
    let mut world = cluster(&[3], DcOne);
    inject(Fault::Isolate, 2, &mut world);
    world.run(3000);
    ["set k 0 0 1;1;", "set k 0 0 1;2;"].iter().for_each(|set| assert_eq!(ask(&mut world, 2, set), "STORED;"));
    world.kill(2, true);
    world.lose_files(2, false);
    overflow(&mut world, 0);
    assert_eq!(outcome(&mut world), "- - -");
}

#[test]
fn the_survivor_of_two_racks_serves_without_its_items_and_no_outdated_one_returns() {
    let mut world = cluster(&[2], DcOne);
    overflow(&mut world, 0);
    world.kill(1, true);
    world.run(2000);
    assert_eq!(ask(&mut world, 0, "delete k;"), "DELETED;");
    inject(Fault::DatastoreEmptied, 0, &mut world);
    inject(Fault::Start, 0, &mut world);
    world.run(13_000);
    assert_eq!(ask(&mut world, 0, "set other 0 0 1;1;"), "STORED;");
    assert_eq!(outcome(&mut world), "- -");
}

#[test]
fn a_node_that_has_restarted_without_its_log_during_a_partition_serves_and_then_keeps_no_outdated_item() {
    let mut world = cluster(&[2], DcOne);
    inject(Fault::Isolate, 0, &mut world);
    world.kill(0, true);
    world.lose_files(0, false);
    world.start(0);
    world.run(6000);
    assert_eq!(ask(&mut world, 0, "get k;"), "VALUE k 0 1;9;END;");
    assert_eq!(ask(&mut world, 1, "set k 0 0 1;1;"), "STORED;");
    // The two sides cannot merge.
    assert_eq!(outcome(&mut world), "- -");
}

#[test]
fn a_flush_without_a_list_takes_about_a_second_and_spares_later_writes() {
    let mut world = cluster(&[3], DcQuorum);
    for at in 0..3 {
        world.memcached(at).is_crawling = true;
    }
    assert_eq!(ask(&mut world, 0, "flush_all;add k 0 0 1;1;"), "");
    world.run(1300);
    assert_eq!(replies(&mut world, 0), "OK\r\nSTORED\r\n");
    assert_eq!(outcome(&mut world), "1 1 1");
}

#[test]
fn a_direct_flush_between_the_markers_and_a_call_frees_no_lock() {
    let mut world = cluster(&[3], DcQuorum);
    let leader = world.leader().unwrap();
    world.send(leader, leader, b"add k 0 0 1\r\n5\r\n");
    while !world.has_pending_call(leader) {
        world.step();
    }
    let mut commands = Vec::from(std::mem::take(&mut world.nodes[leader].to_datastore)).concat();
    let call = commands.split_off(commands.windows(5).position(|start| start == b"ms k ").unwrap());
    world.nodes[leader].to_datastore.push_back(commands);
    let first_replies = world.run_memcached(leader, false);
    world.nodes[leader].from_datastore.extend(first_replies);
    inject(Fault::FlushKeys, leader, &mut world);
    world.nodes[leader].to_datastore.push_back(call);
    assert_eq!(outcome(&mut world), "9 9 9");
    assert_eq!(replies(&mut world, leader), "NOT_STORED\r\n");
}

#[test]
fn a_rebuilt_replica_keeps_an_item_that_its_source_was_searching_for() {
    let mut world = cluster(&[2], DcQuorum);
    let leader = world.leader().unwrap();
    assert_eq!(ask(&mut world, leader, "delete k;"), "DELETED;");
    world.run(5000);
    world.nodes[1 - leader].datastore_paused_until = u64::MAX;
    assert_eq!(ask(&mut world, leader, "add k 0 0 1;5;"), "");
    world.nodes[1 - leader].datastore_paused_until = 0;
    inject(Fault::DatastoreEmptied, 1 - leader, &mut world);
    assert_eq!(outcome(&mut world), "5 5");
    assert_eq!(replies(&mut world, leader), "STORED\r\n");
}
