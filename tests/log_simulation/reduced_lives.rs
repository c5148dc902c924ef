//! Keys with deadlines that two datacenters write during a partition, whose entries have left the memory when it ends.

use dynomite_tests::resp::words;

use crate::histories::QUORUM;
use crate::outages::{LARGE_DISK, SMALL_DISK, counts, cut, lost, overflow, read, start};
use crate::shards::{ask, keys, replies};
use crate::world::World;

/// The requests on a key `K`, each with its side and its rounds, and the fields that the key has in the end.
/// A round takes 0.5 s, and the partition begins after round 0.
type Case = (&'static str, &'static [(usize, std::ops::Range<u64>, &'static str)], &'static str);

const ROUNDS: u64 = 12;
const A: &str = "MULTI;HSET K a 1;EXPIRE K 2;EXEC";
const B: &str = "MULTI;HSET K b 1;EXPIRE K 2;EXEC";
const EXTEND: &str = "EXPIRE K 2";
const KEEP: &str = "EXPIRE K 900";

#[rustfmt::skip]
const CASES: &[Case] = &[
    ("later-extends", &[(0, 1..2, A), (1, 2..3, B), (1, 3..11, EXTEND), (1, 11..12, KEEP)], "a b"),
    ("earlier-extends", &[(1, 1..2, B), (0, 2..3, A), (1, 3..11, EXTEND), (1, 11..12, KEEP)], "a b"),
    ("rewrites", &[(0, 1..2, A), (1, 2..11, B), (1, 11..12, KEEP)], "a b"),
    ("extends-once", &[(0, 1..2, A), (1, 2..3, B), (1, 3..4, KEEP), (1, 9..10, "HSET K c 1")], "a b c"),
    ("persists", &[(0, 1..2, A), (1, 2..3, B), (1, 3..4, "PERSIST K"), (1, 9..10, "HSET K c 1")], "a b c"),
    ("apart", &[(0, 1..2, "HSET K a 1"), (0, 2..3, EXTEND), (1, 2..3, B), (1, 3..11, EXTEND), (1, 11..12, KEEP)], "a b"),
    ("existed", &[(0, 0..1, "HSET K c 1;EXPIRE K 5"), (0, 1..2, A), (1, 2..11, B), (1, 11..12, KEEP)], "a b c"),
    ("both-extend", &[(0, 1..2, A), (1, 1..2, B), (0, 2..6, EXTEND), (1, 2..11, EXTEND), (1, 11..12, KEEP)], "a b"),
    ("both-keep", &[(0, 1..2, A), (1, 1..2, B), (0, 2..3, KEEP), (1, 3..4, KEEP), (0, 9..10, "HSET K c 1"), (1, 9..10, "HSET K d 1")], "a b c d"),
    ("joins-late", &[(1, 1..2, B), (1, 2..11, EXTEND), (0, 6..7, A), (1, 11..12, KEEP)], "a b"),
    ("emptied", &[(0, 1..2, A), (1, 2..3, B), (1, 3..4, KEEP), (1, 8..9, "HDEL K b"), (1, 9..10, "HSET K c 1;EXPIRE K 900")], "a c"),
    ("next-life", &[(0, 1..2, A), (1, 8..9, B), (1, 9..10, KEEP)], "b"),
    ("both-end", &[(0, 1..2, A), (1, 2..3, B), (1, 10..11, "HSET K c 1;EXPIRE K 900")], "c"),
    ("all-end", &[(0, 1..2, A), (1, 2..7, B)], ""),
];

/// Plays each case twice, so that each datacenter has both roles.
fn play_round(world: &mut World, nodes: [usize; 2], round: u64) {
    for (name, requests, _) in CASES {
        for (side, _, lines) in requests.iter().filter(|(_, rounds, _)| rounds.contains(&round)) {
            for first in 0..2 {
                let at = nodes[(first + side) % 2];
                let lines = lines.replace(" K", &format!(" {name}:{first}"));
                world.send(at, at, &lines.split(';').flat_map(words).collect::<Vec<u8>>());
            }
        }
    }
    world.run(500);
    for at in nodes {
        assert!(!replies(world, at).contains('-'));
    }
}

/// Returns the keys that end with wrong fields. The sides in `reducing` write more than their memory holds, and the
/// datastores pause for `pause_millis` when the partition ends.
fn wrong_keys(racks: usize, reducing: &[usize], pause_millis: u64) -> Vec<String> {
    let mut world = start(&[racks, racks], LARGE_DISK);
    let nodes = [0, racks];
    for at in nodes {
        ask(&mut world, at, at, QUORUM);
    }
    play_round(&mut world, nodes, 0);
    cut(&mut world, racks);
    for round in 1..ROUNDS {
        play_round(&mut world, nodes, round);
    }
    for at in reducing.iter().map(|side| nodes[*side]) {
        for _ in 0..6 {
            assert_eq!(ask(&mut world, at, at, &format!("SET other{at} {}", "x".repeat(60_000))), "+OK\r\n");
        }
        assert!(counts(&world, at).entries_overflowed > 0);
    }
    world.cuts.clear();
    for node in &mut world.nodes {
        node.datastore_paused_until = world.now + pause_millis;
    }
    keys(&mut world);
    let mut wrong = Vec::new();
    for (name, _, expected) in CASES {
        for first in 0..2 {
            let fields = read(&mut world, &format!("HKEYS {name}:{first}"));
            let mut fields: Vec<&str> = fields.split(' ').collect();
            fields.sort_unstable();
            if fields.join(" ") != *expected {
                wrong.push(format!("{name}:{first} has {}", fields.join(" ")));
            }
        }
    }
    if lost(&world) > 0 {
        wrong.push(format!("{} keys are reported as lost", lost(&world)));
    }
    wrong
}

#[test]
fn an_extension_keeps_the_fields_of_both_datacenters() {
    let mut failures = Vec::new();
    for (racks, pause_millis) in [(1, 0), (3, 0), (1, 900)] {
        for reducing in [&[][..], &[0], &[1], &[0, 1]] {
            let wrong = wrong_keys(racks, reducing, pause_millis);
            if !wrong.is_empty() {
                failures.push(format!("{racks} racks, {reducing:?} reduce, pause of {pause_millis} ms: {wrong:?}"));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// One side writes `n` and gives it a short TTL, sends `line`, and extends the TTL. The other side then increments `n`, and
/// overflows without files. Returns the value, the deadline's distance from the extension, and the number of lost entries.
fn after_late_extension(line: &str) -> (String, i64, u64) {
    let mut world = start(&[1, 1], SMALL_DISK);
    cut(&mut world, 1);
    let extension = world.wall_millis(1).cast_signed() + 1_000_000;
    for line in ["INCR n", "PEXPIRE n 3000", line, &format!("PEXPIREAT n {extension}")] {
        assert!(!ask(&mut world, 1, 1, line).starts_with('-'));
    }
    assert_eq!(ask(&mut world, 0, 0, "INCRBY n 10"), ":10\r\n");
    overflow(&mut world, 0);
    world.cuts.clear();
    keys(&mut world);
    let deadline: i64 = ask(&mut world, 0, 0, "PEXPIRETIME n").trim_matches([':', '\r', '\n']).parse().unwrap();
    (read(&mut world, "GET n"), deadline - extension, lost(&world))
}

#[test]
fn a_deadline_that_was_extended_in_time_does_not_end_the_reduced_updates_of_its_key() {
    assert_eq!(after_late_extension("INCR n"), ("12".into(), 0, 0));
}

#[test]
fn a_key_that_was_kept_alive_gets_its_deadline_from_an_extension_that_is_left_out() {
    // The overwrite cannot be merged with the reduced increment, so the key keeps its value and skips the further effects.
    assert_eq!(after_late_extension("SET n 5 KEEPTTL"), ("11".into(), 0, 1));
}
