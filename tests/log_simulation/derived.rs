//! RENAME, COPY, BITOP and the STORE commands with large results. A key whose name ends in an odd digit counts as large.

use dynomite_log::rules::Rule;
use dynomite_protocol::resp::encode;
use dynomite_tests::resp::words;

use crate::elements::{read, write_concurrently};
use crate::histories::{QUORUM, cluster, isolate, overflow, status, with_and_without};
use crate::shards::{HALF, ask, keys};
use crate::world::World;

const COMMANDS: &[&str] = &[
    "RENAME s0 s1",
    "RENAMENX s1 s3",
    "RENAME s3 s3",
    "COPY s3 s1",
    "SUNIONSTORE s1 s1 s2",
    "SINTERSTORE s5 s1 s2",
    "SDIFFSTORE s7 s1 s2",
    "ZUNIONSTORE z1 2 z0 s1 WEIGHTS 2 3",
    "ZINTERSTORE z3 2 z0 z1",
    "ZDIFFSTORE z5 2 z1 z0",
    "ZRANGESTORE z7 z1 0 1",
    "BITOP NOT b1 b0",
];

fn dumped(world: &World) -> u64 {
    world.nodes.iter().map(|node| node.work.dumped).sum()
}

fn as_script(line: &str) -> Vec<u8> {
    let (script, mut frame) = (["EVAL", "return redis.call(unpack(ARGV))", "0"], Vec::new());
    encode::command(&script.into_iter().chain(line.split(' ')).collect::<Vec<_>>(), &mut frame);
    frame
}

#[test]
fn a_large_result_is_not_dumped() {
    for is_script in [false, true] {
        let mut world = World::new(fastrand::Rng::with_seed(1), &[3, 1]);
        world.run(4000);
        ask(&mut world, 0, 0, "SADD s0 a b;PEXPIRE s0 600000;SADD s2 b c;ZADD z0 1 a;SET b0 x");
        for line in COMMANDS {
            let before = dumped(&world);
            world.send(0, 0, &if is_script { as_script(line) } else { words(line) });
            assert!(!ask(&mut world, 0, 0, "PING").starts_with('-'), "{line}");
            assert_eq!(dumped(&world), before, "{line}");
        }
        assert_eq!(keys(&mut world).join(" "), "b0 b1 s1 s2 s3 s5 s7 z0 z1 z3 z5 z7");
        assert!(
            (0..4).all(|at| status(&world, at).counts.images_logged + status(&world, at).counts.effects_failed == 0)
        );
    }
}

#[test]
fn a_concurrent_write_of_the_source_leaves_the_result_of_the_origin() {
    for (other, source) in [("SADD s b", "b"), ("SREM s a", ""), ("DEL s", ""), ("SET s text", "")] {
        let results = with_and_without(Rule::Sources, || {
            let mut world = cluster(&[1, 1], false);
            ask(&mut world, 0, 0, "SADD s a");
            write_concurrently(&mut world, ["RENAME s k1", other]);
            world.run(2000);
            (read(&mut world, "SMEMBERS k1") == ["a"; 2], read(&mut world, "SMEMBERS s"))
        });
        // A RENAME that fails shows by itself that the source has changed.
        assert_eq!([results[0].0, results[1].0], [true, other.starts_with("SREM") || other == "DEL s"], "{other}");
        assert!(other.starts_with("SET") || results[0].1 == [source; 2], "{other}");
    }
}

#[test]
fn a_source_that_differs_at_the_origin_gives_every_replica_one_result() {
    let results = with_and_without(Rule::Sources, || {
        let mut world = cluster(&[1, 1], false);
        write_concurrently(&mut world, ["RPUSH l a", "RPUSH l b"]);
        world.run(100);
        ask(&mut world, 1, 1, "RENAME l k1");
        world.run(2000);
        read(&mut world, "LRANGE k1 0 -1")
    });
    assert_eq!(results, [["b a", "b a"], ["a b", "b a"]]);
}

#[test]
fn a_late_flush_spares_the_result() {
    let results = with_and_without(Rule::Spare, || {
        let mut world = cluster(&[1, 1], false);
        ask(&mut world, 0, 0, "SADD s a;PEXPIRE s 600000;SET other 1");
        isolate(&mut world, 0);
        ask(&mut world, 0, 0, "FLUSHDB");
        ask(&mut world, 1, 1, "RENAME s k1");
        world.cuts.clear();
        world.run(2000);
        keys(&mut world)
    });
    assert_eq!(results, [vec!["k1"], Vec::new()]);
}

/// A node with two shards lists its keys, and deletes them in steps.
#[test]
fn a_late_flush_in_steps_spares_the_result() {
    let results = with_and_without(Rule::Spare, || {
        let mut racks = [vec![vec![0]], vec![vec![0], vec![HALF]]].into_iter();
        let mut world = World::with_tokens(fastrand::Rng::with_seed(1), &[1, 1], |_| racks.next().unwrap());
        world.run(4000);
        let fillers: String = (0..4000).map(|key| format!(" z{key} 1")).collect();
        ask(&mut world, 0, 0, &format!("SADD {{k}}s a;MSET{fillers}"));
        isolate(&mut world, 0);
        ask(&mut world, 1, 1, "FLUSHDB");
        ask(&mut world, 0, 0, "RENAME {k}s {k}1");
        world.cuts.clear();
        world.run(10_000);
        keys(&mut world)
    });
    assert_eq!(results, [vec!["{k}1"], Vec::new()]);
}

#[test]
fn a_concurrent_write_of_the_source_counts_after_the_log_has_reduced_it() {
    let mut world = cluster(&[1, 1], false);
    ask(&mut world, 0, 0, "SADD s a");
    isolate(&mut world, 0);
    ask(&mut world, 1, 1, "SADD s b");
    overflow(&mut world, 1);
    ask(&mut world, 0, 0, "COPY s k1");
    world.cuts.clear();
    keys(&mut world);
    assert_eq!(read(&mut world, "SMEMBERS k1"), ["a"; 2]);
}

#[test]
fn a_replica_gets_the_result_if_its_source_has_expired_or_was_evicted() {
    for is_evicted in [false, true] {
        let mut world = cluster(&[1, 1], false);
        ask(&mut world, 0, 0, if is_evicted { "SADD s a" } else { "SADD s a;PEXPIRE s 12000" });
        isolate(&mut world, 0);
        ask(&mut world, 0, 0, "RENAME s k1;PERSIST k1");
        assert_eq!(dumped(&world), 0);
        if is_evicted {
            world.nodes[1].datastore.delete(0, b"s");
        }
        world.run(13_000);
        world.cuts.clear();
        assert_eq!((keys(&mut world), status(&world, 1).counts.effects_failed), (vec!["k1".to_owned()], 0));
    }
}

#[test]
fn a_result_is_dumped_if_its_source_is_about_to_expire() {
    let mut world = cluster(&[1, 1], false);
    ask(&mut world, 0, 0, "SADD s a;PEXPIRE s 5000;SUNIONSTORE k1 s");
    assert!(dumped(&world) > 0);
}

#[test]
fn a_replay_keeps_a_source_alive_until_it_is_read() {
    let results = with_and_without(Rule::Replay, || {
        let mut world = cluster(&[3], false);
        for at in 0..3 {
            world.nodes[at].datastore.saved_at = Some(world.now);
            world.disconnect(at);
        }
        world.run(1000);
        let saves: Vec<_> = world.nodes.iter().map(|node| node.datastore.save()).collect();
        ask(&mut world, 0, 0, "SADD s a;PEXPIRE s 12000;SUNIONSTORE k1 s;SUNIONSTORE k3 s");
        world.run(13_000);
        for (at, saved) in saves.into_iter().enumerate() {
            world.disconnect(at);
            world.nodes[at].datastore = saved;
        }
        keys(&mut world)
    });
    assert_eq!(results, [vec!["k1", "k3"], Vec::new()]);
}

/// The key is its own source, and is computed more often than the slow follower can give a copy.
#[test]
fn a_key_that_is_computed_again_and_again_gets_its_copy() {
    let results = with_and_without(Rule::Overtaken, || {
        let mut world = cluster(&[2, 1], false);
        let leader = world.leader().unwrap();
        ask(&mut world, 0, 0, "SADD s a");
        world.nodes[1 - leader].slowness.micros_per_command = 2000;
        world.send(leader, 0, &words("SUNIONSTORE k1 s"));
        world.send(2, 2, &words("SADD s b"));
        for _ in 0..200 {
            world.send(leader, 0, &words("SUNIONSTORE k1 k1"));
            world.run(10);
        }
        read(&mut world, "SMEMBERS k1") == ["a"; 3] && status(&world, 2).keys_in_doubt == 0
    });
    assert_eq!(results, [true, false]);
}

/// The model knows only renames of keys that no other client writes.
#[test]
fn random_commands_on_shared_sources_converge() {
    const LINES: &[&str] = &[
        "ZADD K N E",
        "ZADD K NX N E",
        "ZADD K XX N E",
        "ZINCRBY K 0.N E",
        "ZINCRBY K 0.N E",
        "ZREM K E",
        "DEL K",
        "PEXPIRE K 600000",
        "RENAME K K",
        "RENAME K K",
        "COPY K K REPLACE",
        "ZUNIONSTORE K 2 K K",
        "ZRANGESTORE K K 0 0",
        "MULTI;ZADD K N E;RENAME K K;ZINCRBY K 0.N E;EXEC",
    ];
    let mut failed = Vec::new();
    for seed in 0..6 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut world = World::new(random.fork(), [&[1, 1][..], &[3], &[2, 1]][seed as usize % 3]);
        let (count, pause) = (world.nodes.len(), [4, 30, 200][random.usize(..3)]);
        let lines: Vec<&str> = (0..random.usize(3..9)).map(|_| LINES[random.usize(..LINES.len())]).collect();
        world.run(4000);
        (0..count)
            .filter(|_| random.bool())
            .collect::<Vec<_>>()
            .into_iter()
            .for_each(|at| world.send(at, at, &words(QUORUM)));
        // Later writes would hide a difference, so each round has its own keys.
        for (round, _) in (0..10).flat_map(|round| (0..14).map(move |step| (round, step))) {
            let at = random.usize(..count);
            match random.u8(..100) {
                0 => isolate(&mut world, at),
                1 => world.disconnect(at),
                2 => {
                    world.kill(at, true);
                    world.start(at);
                }
                3 if seed % 4 == 0 => world.send(at, at, &words("FLUSHDB")),
                4..12 => world.cuts.clear(),
                _ => {}
            }
            let line = lines[random.usize(..lines.len())];
            let mut fill = |word: &str| match word {
                "K" => format!("{round}k{}", [1, 3, 5, 2][random.usize(..4)]),
                "E" => random.char('a'..='b').to_string(),
                "N" | "0.N" => word.replace('N', &random.u8(..).to_string()),
                word => word.to_owned(),
            };
            for command in line.split(';') {
                world.send(at, at, &words(&command.split(' ').map(&mut fill).collect::<Vec<_>>().join(" ")));
            }
            world.run(random.u64(..pause));
        }
        world.cuts.clear();
        world.run(8000);
        let millis = world.wall_millis(0);
        if let Err(text) = world.equal_racks(millis, |_| Ok(())) {
            failed.push(format!("seed {seed}: {text}"));
        } else if !world.is_settled(true) {
            failed.push(format!("seed {seed} has not settled"));
        }
    }
    assert!(failed.is_empty(), "{failed:#?}");
}
