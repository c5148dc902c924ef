//! The data that count after restarts without a log, after restored snapshots, and when two sides cannot merge.

use dynomite_log::rules::{Rule, WITHOUT};
use dynomite_log::{Settings, Status, Writer};
use dynomite_protocol::resp::encode;
use dynomite_tests::resp::words;

use crate::host::Restored;
use crate::shards::{ask, keys, replies};
use crate::world::World;

pub const QUORUM: &str = "DYNO_CONFIG:CONN_CONSISTENCY dc_quorum";

/// Runs a case with all rules and then without one, and returns both results.
pub fn with_and_without<T>(rule: Rule, case: impl Fn() -> T) -> [T; 2] {
    let results = [None, Some(rule)].map(|without| {
        WITHOUT.set(without);
        case()
    });
    WITHOUT.set(None);
    results
}

/// Returns a cluster whose logs hold 1 MB.
pub fn cluster(racks: &[usize], loses_files: bool) -> World {
    let mut world = World::new(fastrand::Rng::with_seed(1), racks);
    (world.bytes_max, world.jitter) = (1 << 20, 1);
    for at in 0..world.nodes.len() {
        world.nodes[at].loses_files = loses_files;
        world.kill(at, true);
        world.start(at);
    }
    world.run(4000);
    world
}

pub fn isolate(world: &mut World, at: usize) {
    world.cuts.extend((0..world.nodes.len()).flat_map(|other| [(at, other), (other, at)]));
}

pub fn status(world: &World, at: usize) -> Status {
    world.nodes[at].writer.as_ref().unwrap().status()
}

/// Waits, and gives the order to go on to each node that asks for it. Returns the number of those nodes.
pub fn resolve_losses(world: &mut World) -> usize {
    world.run(4000);
    let asking: Vec<usize> = world.members().into_iter().filter(|at| status(world, *at).awaits_resolve).collect();
    asking.into_iter().filter(|at| world.resolve(*at)).count()
}

/// Returns the value of a string in each datastore.
pub fn values(world: &mut World, key: &str) -> Vec<String> {
    let millis = world.wall_millis(0);
    world.nodes.iter_mut().map(|node| node.datastore.ask(&[b"GET", key.as_bytes()], millis).concat()).collect()
}

fn counts(world: &mut World) -> Vec<usize> {
    let millis = world.wall_millis(0);
    world.nodes.iter_mut().map(|node| node.datastore.keys(millis).len()).collect()
}

pub fn stop(world: &mut World, at: usize) {
    (world.nodes[at].is_stopping, world.nodes[at].has_news) = (true, true);
    world.run(2500);
    assert!(world.nodes[at].writer.is_none());
}

/// Writes keys in one request, at the level of this client.
fn write(world: &mut World, at: usize, client: usize, prefix: &str, count: usize) {
    let pairs: Vec<String> = (0..count).map(|key| format!("{prefix}{key} 1")).collect();
    assert_eq!(ask(world, at, client, &format!("MSET {}", pairs.join(" "))), "+OK\r\n");
}

/// Writes more than the log holds, to one key.
pub fn overflow(world: &mut World, at: usize) {
    for _ in 0..4 {
        assert_eq!(ask(world, at, 8, &format!("SET filler {}", "x".repeat(400_000))), "+OK\r\n");
        world.run(2200);
    }
    assert!(status(world, at).counts.entries_overflowed > 0);
}

#[test]
fn killed_nodes_without_a_directory_are_not_rebuilt_from_one_that_has_stopped_earlier() {
    for order in [[0, 1, 2], [2, 0, 1], [0, 2, 1]] {
        let case = || {
            let mut world = cluster(&[3], true);
            assert_eq!(ask(&mut world, 0, 0, QUORUM), "+OK\r\n");
            write(&mut world, 0, 0, "old", 20);
            stop(&mut world, 2);
            (0..5).for_each(|round| write(&mut world, 0, 0, &format!("new{round}-"), 10));
            [0, 1].into_iter().for_each(|at| world.kill(at, true));
            for at in order {
                world.start(at);
                world.run(1500);
            }
            // A read is right or fails, also in the first moments.
            let read = ask(&mut world, 2, 2, &format!("{QUORUM};EXISTS new0-0"));
            world.run(2000);
            if !status(&world, 0).diverged_from.is_empty() {
                assert!(world.resolve(0));
            }
            (keys(&mut world).len(), read.contains(":0"))
        };
        let [right, wrong] = with_and_without(Rule::History, case);
        assert_eq!((right, wrong.0), ((70, false), 20), "{order:?}");
    }
}

#[test]
fn a_node_that_has_lost_its_log_discards_the_writes_that_only_its_datastore_has_and_reports_them() {
    let writes = ["INCRBY n 10", "SET own 1", "DEL gone"];
    for (racks, count) in [(&[3][..], 1), (&[3], 3), (&[2, 1], 3)] {
        let mut world = cluster(racks, true);
        assert_eq!(ask(&mut world, 0, 0, "MSET n 1 gone 1 kept 1"), "+OK\r\n");
        let rebuilds = [0, 1].map(|at| status(&world, at).counts.rebuilds);
        isolate(&mut world, 2);
        writes[..count].iter().for_each(|line| assert!(!ask(&mut world, 2, 2, line).starts_with('-')));
        world.kill(2, true);
        assert_eq!(ask(&mut world, 0, 0, "INCRBY n 100;SET other 1"), ":101\r\n+OK\r\n");
        // The links end, and with them the entries on their way.
        world.run(2500);
        world.cuts.clear();
        world.start(2);
        assert_eq!(keys(&mut world), ["gone", "kept", "n", "other"], "{racks:?} {count}");
        assert_eq!([0, 1].map(|at| status(&world, at).counts.rebuilds), rebuilds);
        assert_eq!(
            (values(&mut world, "n"), status(&world, 0).loss.entries),
            (vec!["101".to_owned(); 3], count as u64 - 1)
        );
    }
}

/// Two hosts of a stopped cluster return empty, and write more than their logs hold. Then the third one returns.
fn diverged() -> World {
    let mut world = cluster(&[3], false);
    write(&mut world, 0, 0, "old", 20);
    // The files keep dropped entries until a new one begins.
    for _ in 0..2 {
        world.run(4000);
        assert_eq!(ask(&mut world, 0, 0, &format!("SET old0 {}", "x".repeat(100_000))), "+OK\r\n");
    }
    (0..3).for_each(|at| world.kill(at, true));
    for at in [0, 1] {
        world.lose_files(at, false);
        world.empty_datastore(at);
        world.start(at);
    }
    world.run(4000);
    write(&mut world, 0, 0, "new", 5);
    overflow(&mut world, 0);
    world.start(2);
    world.run(6000);
    world
}

#[test]
fn sides_that_cannot_merge_delete_nothing_and_elect_no_leader_that_may_lack_quorum_writes() {
    let mut world = diverged();
    for restarted in [2, 0] {
        assert_eq!(counts(&mut world), [6, 6, 20]);
        assert_eq!([0, 1, 2].map(|at| status(&world, at).diverged_from.len()), [0, 0, 2]);
        assert!(status(&world, 2).obstacle.unwrap().cause.contains("cannot be merged"));
        assert_eq!((ask(&mut world, 2, 2, "EXISTS new0"), world.leader()), (":1\r\n".to_owned(), None));
        world.kill(restarted, true);
        world.start(restarted);
        world.run(5000);
    }
}

#[test]
fn one_order_of_the_operator_decides_whose_keys_stay() {
    type Order = fn(&mut Writer) -> bool;
    let orders: [(usize, Order, usize); 3] =
        [(0, Writer::resolve, 6), (2, Writer::resolve, 20), (2, Writer::rebuild, 6)];
    for (at, order, count) in orders {
        let mut world = diverged();
        assert!(order(world.nodes[at].writer.as_mut().unwrap()));
        world.nodes[at].has_news = true;
        assert_eq!(keys(&mut world).len(), count, "at node {at}");
        assert_eq!(ask(&mut world, 1, 1, &format!("{QUORUM};INCR n")), "+OK\r\n:1\r\n");
        assert!(!world.nodes[at].writer.as_mut().unwrap().resolve());
    }
}

#[test]
fn a_restored_snapshot_uses_no_number_of_its_stream_again() {
    let case = || {
        let mut world = cluster(&[3], false);
        assert_eq!(ask(&mut world, 2, 2, "INCR n"), ":1\r\n");
        stop(&mut world, 2);
        let (snapshot, boot) = (world.snapshot(2), world.nodes[2].boot);
        world.start(2);
        world.run(2000);
        (0..2).for_each(|_| assert!(ask(&mut world, 2, 2, "INCRBY n 10").starts_with(':')));
        world.restore(2, &snapshot, Restored::Host);
        // Nothing tells this start from one after a stop in order.
        (world.nodes[2].boot, world.nodes[2].files.is_copy) = (boot, false);
        isolate(&mut world, 2);
        world.start(2);
        world.run(2000);
        assert_eq!(ask(&mut world, 2, 2, "INCRBY n 100"), ":101\r\n");
        world.cuts.clear();
        world.run(8000);
        values(&mut world, "n")
    };
    let [right, wrong] = with_and_without(Rule::FreshStream, case);
    assert!(right == ["121"; 3] && wrong != right, "{right:?} {wrong:?}");
}

#[test]
fn restarts_among_running_replicas_do_not_lengthen_the_entries() {
    for loses_files in [false, true] {
        let mut world = cluster(&[3], loses_files);
        let mut sizes = Vec::new();
        for _ in 0..4 {
            stop(&mut world, 2);
            world.start(2);
            world.run(5000);
            assert_eq!(ask(&mut world, 2, 2, "SET k v"), "+OK\r\n");
            let (mut request, millis) = (Vec::new(), world.wall_millis(2));
            encode::command(&["SELECT", "15"], &mut request);
            encode::command(&["HVALS", &Settings::default().own_keys()[0]], &mut request);
            sizes.push(world.nodes[2].datastore.execute(&request, millis).len());
        }
        assert_eq!(sizes[1..], [sizes[1]; 3], "without its files: {loses_files}");
    }
}

#[test]
fn a_flushed_datastore_with_unlogged_writes_deletes_no_key_elsewhere() {
    let mut world = cluster(&[3], true);
    assert_eq!(ask(&mut world, 0, 0, "MSET a 1 b 1 c 1 d 1"), "+OK\r\n");
    world.run(1500);
    isolate(&mut world, 2);
    world.flush_datastore(2, Some(0));
    for _ in 0..2 {
        world.send(2, 2, &words("SET own 1"));
        world.run(20);
        assert_eq!(replies(&mut world, 2), "+OK\r\n");
    }
    world.kill(2, true);
    world.run(2500);
    world.cuts.clear();
    world.start(2);
    assert_eq!(keys(&mut world), ["a", "b", "c", "d"]);
}

#[test]
fn a_flush_of_all_markers_repeats_no_write() {
    for is_busy in [false, true] {
        let mut world = cluster(&[3], false);
        assert!(ask(&mut world, 1, 1, &["INCR n"; 100].join(";")).ends_with(":100\r\n"));
        (0..3).for_each(|at| world.flush_datastore(at, Some(15)));
        let reply = if is_busy { ask(&mut world, 1, 1, "INCR n") } else { String::new() };
        assert_eq!(keys(&mut world), ["n"]);
        let (reply, value) = (reply + &crate::shards::replies(&mut world, 1), values(&mut world, "n").remove(0));
        let allowed: &[&str] = match reply.chars().next() {
            None => &["100"],
            Some('-') => &["100", "101"],
            Some(_) => &["101"],
        };
        assert!(allowed.contains(&&value[..]), "{value} after {reply:?}");
    }
}

#[test]
fn the_datastore_of_another_cluster_is_set_aside_and_changes_no_replica() {
    let mut other = World::new(fastrand::Rng::with_seed(2), &[3]);
    other.run(4000);
    ask(&mut other, 0, 0, "INCRBY count 5000;SET foreign 1");
    let mut world = cluster(&[3], false);
    ask(&mut world, 0, 0, "INCRBY count 5");
    stop(&mut world, 2);
    world.restore(2, &other.snapshot(0), Restored::Datastore);
    world.start(2);
    world.run(6000);
    assert_eq!(values(&mut world, "count"), ["5", "5", "5000"]);
    assert!(!status(&world, 2).diverged_from.is_empty() && world.rebuild(2));
    assert_eq!((keys(&mut world), values(&mut world, "count")), (vec!["count".to_owned()], vec!["5".to_owned(); 3]));
}

#[test]
fn a_decision_that_meets_a_flushed_marker_counts_once_at_the_only_replica_of_a_datacenter() {
    let mut world = cluster(&[1, 1, 1], false);
    assert_eq!(ask(&mut world, 0, 0, &format!("{QUORUM};INCR n")), "+OK\r\n:1\r\n");
    world.flush_markers_twice(0);
    world.send(0, 0, &words("INCR n"));
    assert_eq!((keys(&mut world).len(), values(&mut world, "n")), (1, vec!["2".to_owned(); 3]));
}
