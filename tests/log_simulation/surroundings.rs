//! Each condition that the world can give a cluster has its effect, and the real writers work under it.

use dynomite_tests::resp::request;

use crate::datastore::Policy;
use crate::host::Restored;
use crate::shards::{ask, keys, replies};
use crate::world::{Slowness, World};

fn start(racks: &[usize], prepare: impl Fn(&mut World)) -> World {
    let mut world = World::new(fastrand::Rng::with_seed(1), racks);
    prepare(&mut world);
    world.run(4000);
    assert!(world.is_settled(true));
    world
}

fn read(world: &mut World, at: usize, line: &str) -> String {
    let millis = world.wall_millis(at);
    world.nodes[at].datastore.ask(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>(), millis).join(" ")
}

fn eval(world: &mut World, at: usize, script: &str) -> String {
    world.send(at, at, &request(["EVAL", script, "1", "k"]));
    world.run(500);
    replies(world, at)
}

/// Returns the time until the condition holds.
fn time_until(world: &mut World, is_done: impl Fn(&mut World) -> bool) -> u64 {
    let is_reached = |_: &u64| {
        world.step();
        is_done(world)
    };
    (1..20_000).find(is_reached).expect("the condition holds in the end")
}

#[test]
fn the_recorder_replicates_a_script_with_a_random_write_also_after_a_restart_of_the_datastore() {
    let mut world = start(&[3], |_| ());
    let script = "redis.call('RPUSH', KEYS[1], math.random(1e9)) redis.call('LTRIM', KEYS[1], -2, -1) \
        return redis.call('LLEN', KEYS[1])";
    assert_eq!([0, 1].map(|at| eval(&mut world, at, script)), [":1\r\n", ":2\r\n"]);
    let (digest, millis) = (dynomite_protocol::resp::script_digest::sha(b"return 1"), world.wall_millis(0));
    let exists = request([&b"SCRIPT"[..], b"EXISTS", &digest]);
    world.nodes[0].datastore.execute(&request(["SCRIPT", "LOAD", "return 1"]), millis);
    assert_eq!(world.nodes[0].datastore.execute(&exists, millis), b"*1\r\n:1\r\n");
    world.restart_datastore(0);
    assert_eq!(world.nodes[0].datastore.execute(&exists, millis), b"*1\r\n:0\r\n");
    world.run(1000);
    assert_eq!(eval(&mut world, 0, script), ":2\r\n");
    assert_eq!(keys(&mut world), ["k"]);
}

#[test]
fn concurrent_entries_of_a_stream_are_inserted_in_their_places() {
    let mut world = start(&[1, 1], |_| ());
    world.cuts.extend([(0, 1), (1, 0)]);
    for (at, value) in [(0, "a"), (1, "b"), (0, "c")] {
        assert!(ask(&mut world, at, at, &format!("XADD s * f {value}")).starts_with('$'));
    }
    world.cuts.clear();
    assert_eq!(keys(&mut world), ["s"]);
    assert_eq!(read(&mut world, 0, "XRANGE s - +").split(' ').skip(2).step_by(3).collect::<String>(), "abc");
}

#[test]
fn a_full_datastore_applies_the_writes_of_others_in_a_script() {
    let mut world = start(&[3], |world| world.jitter = 1);
    world.nodes[1].datastore.is_full = true;
    assert_eq!(ask(&mut world, 0, 0, "INCR n;INCR n"), ":1\r\n:2\r\n");
    assert_eq!(read(&mut world, 1, "GET n"), "2");
    assert!(ask(&mut world, 1, 1, "INCR n").starts_with("-OOM"));
}

#[test]
fn a_binary_value_is_rebuilt_byte_for_byte() {
    let (mut world, value) = (start(&[3], |_| ()), b"\r\n$1\r\n\xff\0*".repeat(20_000));
    world.send(0, 0, &request([&b"HSET"[..], b"k", b"", &value]));
    world.run(5000);
    world.empty_datastore(1);
    assert_eq!(keys(&mut world), ["k"]);
    let millis = world.wall_millis(1);
    assert!(world.nodes[1].datastore.reply(&[b"HVALS", b"k"], millis) == request([value]));
}

#[test]
fn a_policy_decides_what_is_evicted_and_the_leader_fetches_an_evicted_key() {
    let mut world = start(&[3], |world| world.nodes.iter_mut().for_each(|node| node.policy = Policy::Volatile));
    let leader = world.leader().unwrap();
    ask(&mut world, leader, 0, "DYNO_CONFIG:CONN_CONSISTENCY dc_quorum;SET n 5 EX 1000;SET kept 1");
    assert!(!world.evict_marker(leader) && !world.evict_key(leader, b"kept"));
    assert_eq!(world.evict(leader, 9), ["n"]);
    assert_eq!(ask(&mut world, leader, 0, "INCR n"), ":6\r\n");
    world.nodes[leader].policy = Policy::AllKeys;
    assert!(world.evict_marker(leader) && world.evict_key(leader, b"kept"));
}

#[test]
fn a_flushed_datastore_is_rebuilt_at_the_next_write_or_by_order() {
    for database in [None, Some(0)] {
        let mut world = start(&[3], |_| ());
        ask(&mut world, 0, 0, "SET a 1");
        world.flush_datastore(1, database);
        assert_eq!(read(&mut world, 1, "EXISTS a"), "0");
        assert!(database.is_none() || world.rebuild(1));
        ask(&mut world, 0, 0, "SET b 1");
        assert_eq!(keys(&mut world), ["a", "b"]);
    }
}

#[test]
fn a_restored_host_goes_back_and_catches_up() {
    for part in [Restored::Host, Restored::Files, Restored::Datastore] {
        let mut world = start(&[3], |_| ());
        ask(&mut world, 0, 0, "INCR n");
        let snapshot = world.snapshot(1);
        ask(&mut world, 0, 0, "INCR n");
        world.restore(1, &snapshot, part);
        assert_eq!(read(&mut world, 1, "GET n"), if part == Restored::Files { "2" } else { "1" });
        world.start(1);
        assert_eq!(keys(&mut world), ["n"]);
        assert_eq!(read(&mut world, 1, "GET n"), "2", "{part:?}");
    }
}

#[test]
fn a_node_without_a_volume_loses_its_undelivered_writes_with_its_process() {
    for loses_files in [false, true] {
        let mut world = start(&[3], |world| world.nodes[0].loses_files = loses_files);
        world.cuts.extend([(0, 1), (0, 2)]);
        assert_eq!(ask(&mut world, 0, 0, "SET k 1"), "+OK\r\n");
        world.kill(0, true);
        world.empty_datastore(0);
        world.run(3000);
        world.cuts.clear();
        world.start(0);
        assert_eq!(keys(&mut world).is_empty(), loses_files);
    }
}

#[test]
fn a_clock_that_is_set_back_extends_the_deadlines() {
    let mut world = start(&[1], |world| world.nodes[0].skew = 86_400_000);
    ask(&mut world, 0, 0, "SET short 1 PX 100;XADD long * a b;PEXPIRE long 1000");
    world.nodes[0].skew = 0;
    world.run(2000);
    assert_eq!(ask(&mut world, 0, 0, "EXISTS short;XLEN long;TTL long"), ":0\r\n:1\r\n:86399\r\n");
}

#[test]
fn the_links_of_a_node_share_its_bandwidth_and_a_long_message_keeps_them_alive() {
    let mut world = start(&[3], |world| world.nodes.iter_mut().for_each(|node| node.bandwidth = Some(200_000)));
    let leader = world.leader().unwrap();
    world.send(leader, 0, &request(["SET", "k", &"x".repeat(300_000)]));
    let time = time_until(&mut world, |world| (0..3).any(|at| at != leader && read(world, at, "EXISTS k") == "1"));
    assert!((3000..3200).contains(&time), "{time} ms");
}

#[test]
fn a_slow_datastore_delays_writes_and_the_reads_behind_them() {
    let mut world = start(&[1], |_| ());
    world.nodes[0].slowness = Slowness { micros_per_command: 10_000, nanos_per_byte: 3000 };
    world.send(0, 0, &request(["SET", "k", &"x".repeat(100_000)]));
    world.run(20);
    world.send(0, 1, &request(["EXISTS", "k"]));
    let time = 20 + time_until(&mut world, |world| !world.replies.is_empty());
    assert!((320..450).contains(&time), "{time} ms");
    world.run(50);
    assert_eq!([0, 1].map(|client| replies(&mut world, client)), ["+OK\r\n", ":1\r\n"]);
}
