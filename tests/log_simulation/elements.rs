//! Conflicts of single fields and members are settled without an image of their key.

use dynomite_log::rules::Rule;
use dynomite_tests::resp::words;

use crate::histories::{cluster, isolate, status, with_and_without};
use crate::shards::{ask, keys};
use crate::world::World;

pub fn images(world: &World) -> u64 {
    (0..world.nodes.len()).map(|at| status(world, at).counts.images_logged).sum()
}

/// Returns the reply of each datastore.
pub fn read(world: &mut World, line: &str) -> Vec<String> {
    let (millis, words): (_, Vec<&[u8]>) = (world.wall_millis(0), line.split(' ').map(str::as_bytes).collect());
    world.nodes.iter_mut().map(|node| node.datastore.ask(&words, millis).join(" ")).collect()
}

/// Two datacenters execute one request each, and neither has seen the other one.
pub fn write_concurrently(world: &mut World, lines: [&str; 2]) {
    for (at, line) in lines.into_iter().enumerate() {
        world.send(at, at, &words(line));
        world.run(2);
    }
}

#[test]
fn values_that_depend_on_the_order_converge_without_an_image_of_the_key() {
    for (first, lines, reading, allowed) in [
        ("ZADD k 1 other", ["ZADD k NX 1 m", "ZADD k NX 2 m"], "ZSCORE k m", ["1", "2"]),
        ("ZADD k 1 m", ["ZINCRBY k 10 m", "ZADD k GT 5 m"], "ZSCORE k m", ["11", "15"]),
        ("ZADD k 1 m;PEXPIRE k 600000", ["ZADD k XX 7 m", "ZINCRBY k 1 m"], "ZSCORE k m", ["7", "8"]),
        ("ZADD k 1 m 1 n", ["ZADD k 7 m", "ZINCRBY k 1 m"], "ZSCORE k m", ["8", "8"]),
        ("ZADD k 1 m 1 n", ["ZREM k m", "ZINCRBY k 5 m"], "ZSCORE k m", ["5", "5"]),
        ("HSET k f 1", ["HINCRBYFLOAT k f 2", "HINCRBY k f 4"], "HGET k f", ["7", "7"]),
        ("HSET k f 1", ["HSET k f 2", "HINCRBYFLOAT k f 0.5"], "HGET k f", ["2.5", "2.5"]),
    ] {
        let mut world = cluster(&[1, 1], false);
        ask(&mut world, 0, 0, first);
        write_concurrently(&mut world, lines);
        assert_eq!((keys(&mut world), images(&world)), (vec!["k".to_owned()], 0), "{lines:?}");
        assert!(allowed.contains(&read(&mut world, reading)[0].as_str()), "{lines:?}");
    }
}

/// The member is never at rest, so each image meets concurrent increments.
#[test]
fn an_image_of_a_member_loses_no_concurrent_increment() {
    let results = with_and_without(Rule::ElementReplay, || {
        let mut world = cluster(&[1, 1], false);
        let mut scores: Vec<u32> = Vec::new();
        for _ in 0..200 {
            write_concurrently(&mut world, ["ZINCRBY k 1 m"; 2]);
            world.run(10);
            scores.push(read(&mut world, "ZSCORE k m")[1].parse().unwrap_or(0));
        }
        world.run(2000);
        scores.is_sorted() && read(&mut world, "ZSCORE k m") == ["400"; 2] && images(&world) == 0
    });
    assert_eq!(results, [true, false]);
}

#[test]
fn an_image_of_a_field_never_creates_a_key_that_has_expired_or_was_deleted() {
    for (first, last) in [("PEXPIRE k 1500", "PING"), ("PING", "DEL k"), ("PING", "PEXPIRE k 100")] {
        let mut world = cluster(&[1, 1], false);
        ask(&mut world, 0, 0, &format!("HSET k f 1;{first}"));
        write_concurrently(&mut world, ["HINCRBYFLOAT k f 1"; 2]);
        // The second datacenter has got the earlier increment late, and logs the image during the partition.
        world.run(100);
        isolate(&mut world, 0);
        ask(&mut world, 0, 0, last);
        world.run(1000);
        world.cuts.clear();
        for _ in 0..3000 {
            world.step();
            assert_eq!(read(&mut world, "EXISTS k")[0], "0", "{first}, {last}");
        }
        assert_eq!(keys(&mut world), [] as [String; 0]);
    }
}

#[test]
fn a_restart_falls_back_to_an_image_of_the_key() {
    let mut world = World::new(fastrand::Rng::with_seed(1), &[1, 1]);
    world.run(4000);
    write_concurrently(&mut world, ["ZADD k NX 1 m", "ZADD k NX 2 m"]);
    world.run(100);
    world.kill(1, true);
    world.start(1);
    assert_eq!((keys(&mut world), images(&world)), (vec!["k".to_owned()], 1));
}
