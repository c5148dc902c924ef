//! While the files hold the entries, the size of the log's memory changes no result.

use dynomite_log::rules::Rule;
use dynomite_tests::resp::words;

use crate::datastore::Policy;
use crate::histories::{QUORUM, status, values, with_and_without};
use crate::outages::{LARGE_DISK, count_keys, counts, cut, lost, overflow_keys, read, start};
use crate::shards::{ask, keys, replies};
use crate::world::World;

/// The writes of each type. `K` is the key, `E` one of three elements, `N` a number, and `T` a distant time.
const WRITES: [&[&str]; 5] = [
    &["SET K N", "INCRBY K N", "INCRBY K N", "DEL K"],
    &["HSET K E N", "HINCRBY K E N", "HINCRBY K E N", "HDEL K E"],
    &["ZADD K N E", "ZINCRBY K N E", "ZREM K E"],
    &["SADD K E", "SADD K N", "SREM K E"],
    &["RPUSH K N"],
];
/// The same for keys whose short TTL both sides keep extending.
const EXTENDED: [&str; 3] = ["HSET K N 1", "HINCRBY K E N", "RPUSH K N"];

fn send(world: &mut World, at: usize, lines: &str) {
    world.send(at, at, &lines.split(';').flat_map(words).collect::<Vec<u8>>());
}

fn filler(at: usize) -> String {
    format!("SET filler{at} {}", "x".repeat(40_000))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Memory {
    Large,
    /// It holds the names of the written keys.
    Tiny,
    /// Both sides forget those names, too.
    Exceeded,
}

/// Plays a partition with random writes. Returns the keys with their values and deadlines, and the number of lost entries.
fn after_partition(seed: u64, memory: Memory) -> (Vec<String>, u64) {
    let is_tiny = memory != Memory::Large;
    let mut random = fastrand::Rng::with_seed(seed);
    let (racks, second): (&[usize], _) = [(&[1, 1][..], 1), (&[2, 2], 2), (&[3], 2)][seed as usize % 3];
    let mut world = start(racks, LARGE_DISK);
    if !is_tiny {
        world.bytes_max = 64 << 20;
    }
    world.restart_all(|_| {});
    world.run(3000);
    let distant = world.wall_millis(0) + 1_000_000;
    cut(&mut world, second);
    for round in 0..40 {
        let at = [0, second][round % 2];
        let mut lines = vec![filler(at)];
        for _ in 0..8 {
            let kind = random.usize(..WRITES.len());
            let write = if random.u8(..20) == 0 { "DEL K" } else { WRITES[kind][random.usize(..WRITES[kind].len())] };
            lines.push(write.replace(" K", &format!(" {kind}:{}", random.u8(..4))));
        }
        for (kind, write) in EXTENDED.iter().enumerate() {
            let extension = if round < 38 { "PEXPIRE K 1500" } else { "PEXPIREAT K T" };
            lines.push(format!("{write};{extension}").replace(" K", &format!(" extended{kind}")));
        }
        for line in lines {
            let line = line.replace(" E", &format!(" e{}", random.u8(..3))).replace(" T", &format!(" {distant}"));
            send(&mut world, at, &line.replace(" N", &format!(" {}", random.u16(..))));
        }
        // The pause is long enough to give both runs the same order of stamps.
        world.run(150);
        let replies = replies(&mut world, at);
        assert!(!replies.is_empty() && !replies.contains('-'), "{replies}");
    }
    assert_eq!(counts(&world, 0).entries_overflowed > 0, is_tiny);
    if memory == Memory::Exceeded {
        [0, second].into_iter().for_each(|at| overflow_keys(&mut world, at));
    }
    world.cuts.clear();
    keys(&mut world);
    let millis = world.wall_millis(0);
    let describe = |(key, value): (String, String)| {
        // Concurrent pushes may end in any order.
        let mut parts: Vec<&str> = value.split(' ').collect();
        if key.starts_with("4:") || key == "extended2" {
            parts.sort_unstable();
        }
        format!("{key} {}", parts.join(" "))
    };
    (world.nodes[0].datastore.content(millis).into_iter().map(describe).collect(), lost(&world))
}

#[test]
fn a_partition_ends_with_the_same_keys_with_a_large_and_a_tiny_memory() {
    let first: u64 = std::env::var("DYNOMITE_SEED").map_or(0, |seed| seed.parse().unwrap());
    for seed in (0..12).map(|number| first.wrapping_add(number)) {
        let (large, lost_by_large) = after_partition(seed, Memory::Large);
        assert_eq!(large.iter().filter(|key| key.starts_with("extended")).count(), EXTENDED.len());
        for (tiny, lost_by_tiny) in [Memory::Tiny, Memory::Exceeded].map(|memory| after_partition(seed, memory)) {
            assert_eq!(large.iter().zip(&tiny).find(|(one, other)| one != other), None, "seed {seed}");
            assert_eq!((large.len(), lost_by_large, lost_by_tiny), (tiny.len(), 0, 0), "seed {seed}");
        }
    }
}

#[test]
fn without_the_updates_from_the_files_a_partition_loses_writes() {
    for (rule, memory) in [(Rule::Recall, Memory::Tiny), (Rule::RecallStamps, Memory::Exceeded)] {
        let [right, wrong] = with_and_without(rule, || after_partition(0, memory).1);
        assert!(right == 0 && wrong > 0, "{rule:?}: {right} and {wrong}");
    }
}

#[test]
fn hashes_are_merged_exactly_although_their_fields_and_their_increments_exceed_the_memory() {
    const ROUNDS: usize = 200;
    const WRITES: usize = 100;
    let mut world = start(&[1, 1], LARGE_DISK);
    cut(&mut world, 1);
    for round in 0..ROUNDS {
        for at in [0, 1] {
            let write = |number| format!("HSET h {at}:{round}:{number} 1 last {at};HINCRBY h sum 1;EXPIRE h 900");
            send(&mut world, at, &(0..WRITES).map(write).collect::<Vec<_>>().join(";"));
            world.run(30);
            assert_eq!(replies(&mut world, at).lines().filter(|line| line.starts_with(':')).count(), 3 * WRITES);
        }
    }
    world.cuts.clear();
    keys(&mut world);
    let found = ask(&mut world, 0, 0, "HLEN h;HMGET h sum last");
    assert_eq!((found.as_str(), lost(&world)), (":40002\r\n*2\r\n$5\r\n40000\r\n$1\r\n1\r\n", 0));
}

#[test]
fn a_partition_is_merged_exactly_although_its_keys_and_their_updates_exceed_the_memory() {
    const KEYS: usize = 12_000;
    // With the larger memory only the updates exceed their room.
    for bytes_max in [256 << 10, 2 << 20] {
        let mut world = start(&[1, 1], LARGE_DISK);
        world.bytes_max = bytes_max;
        world.restart_all(|_| {});
        world.run(3000);
        cut(&mut world, 1);
        for (at, write) in [(0, "SET K 5"), (1, "SET K 0"), (0, "INCRBY K 1"), (1, "INCRBY K 10")] {
            for first in (0..KEYS).step_by(200) {
                let lines: Vec<_> = (first..first + 200).map(|key| write.replace('K', &format!("n{key}"))).collect();
                send(&mut world, at, &lines.join(";"));
                world.run(30);
                assert_eq!(replies(&mut world, at).lines().filter(|line| !line.starts_with('-')).count(), 200);
            }
        }
        for at in [0, 1].repeat(bytes_max / 40_000) {
            send(&mut world, at, &filler(at));
            world.run(30);
        }
        world.cuts.clear();
        world.run(5000);
        assert_eq!((keys(&mut world).len(), lost(&world)), (KEYS + 2, 0), "{bytes_max} bytes");
        let wrong = (0..KEYS).filter(|key| read(&mut world, &format!("GET n{key}")) != "11").count();
        assert_eq!(wrong, 0, "{bytes_max} bytes");
    }
}

#[test]
fn a_backlog_that_meets_forgotten_keys_needs_no_pass_through_the_files_for_each_answer() {
    const KEYS: usize = 40_000;
    let mut world = start(&[1, 1], LARGE_DISK);
    cut(&mut world, 1);
    for first in (0..KEYS).step_by(100) {
        for at in [0, 1] {
            let lines: Vec<_> = (first..first + 100).map(|key| format!("SET {at}:{key} {}", "x".repeat(100))).collect();
            send(&mut world, at, &lines.join(";"));
        }
        let (began, mut confirmed) = (world.now, 0);
        while confirmed < 200 {
            assert!(world.now < began + 2000);
            world.run(10);
            confirmed += [0, 1].map(|at| replies(&mut world, at)).concat().matches("+OK").count();
        }
    }
    world.cuts.clear();
    world.run(20_000);
    assert_eq!(([0, 1].map(|at| count_keys(&mut world, at)), lost(&world)), ([2 * KEYS as i64; 2], 0));
    let reads = world.nodes[0].file_bytes_read / (KEYS * 100);
    assert!(reads < 16, "the files were read {reads} times");
}

#[test]
fn a_datastore_that_falls_behind_during_a_merge_gets_the_same_keys() {
    const KEYS: usize = 2000;
    for (racks, pauses_after) in [(1, 0), (1, 100), (2, 0), (2, 150), (2, 300), (3, 0), (3, 200)] {
        let mut world = start(&[racks, racks], LARGE_DISK);
        cut(&mut world, racks);
        for (at, write) in [(0, "SET K 5"), (racks, "SET K 0"), (0, "INCRBY K 1"), (racks, "INCRBY K 10")] {
            for first in (0..KEYS).step_by(200) {
                let lines: Vec<_> = (first..first + 200).map(|key| write.replace('K', &format!("n{key}"))).collect();
                send(&mut world, at, &format!("{};{}", lines.join(";"), filler(at)));
                world.run(60);
                assert_eq!(replies(&mut world, at).lines().filter(|line| !line.starts_with('-')).count(), 201);
            }
        }
        world.cuts.clear();
        world.run(pauses_after);
        let slow = 2 * racks - 1;
        let before = counts(&world, slow);
        world.nodes[slow].is_datastore_up = false;
        world.disconnect(slow);
        world.run(3000);
        write_much(&mut world, 0);
        world.nodes[slow].is_datastore_up = true;
        world.run(5000);
        let case = format!("{racks} racks, after {pauses_after} ms");
        assert_eq!((keys(&mut world).len(), lost(&world)), (KEYS + 3, 0), "{case}");
        let wrong = (0..KEYS).filter(|key| read(&mut world, &format!("GET n{key}")) != "11").count();
        let after = counts(&world, slow);
        let copied = after.keys_copied - before.keys_copied;
        assert_eq!((wrong, copied, after.rebuilds), (0, 0, before.rebuilds), "{case}");
    }
}

#[test]
fn a_merge_is_exact_although_the_updates_of_one_key_exceed_the_memory() {
    // Each side's first write, the update that it then sends 20 000 times, and a read with its result. `N` counts the updates.
    let cases = [
        (["SET k 5", "SET k 7"], ["INCR k"; 2], "GET k", "40007"),
        (["HSET k a 5", "PING"], ["HINCRBY k a 1"; 2], "HGET k a", "40005"),
        (["HSET k 1 5", "HSET k 2 7"], ["HINCRBY k N 1"; 2], "HMGET k 1 2 3", "205 207 200"),
        (["ZADD k 5 1", "ZADD k 7 2"], ["ZINCRBY k 1 N"; 2], "ZMSCORE k 1 2 3", "205 207 200"),
        (["FLUSHDB", "PING"], ["INCR k"; 2], "GET k", "40000"),
    ];
    for (firsts, updates, reading, expected) in cases {
        let mut world = start(&[1, 1], LARGE_DISK);
        cut(&mut world, 1);
        for (at, first) in firsts.into_iter().enumerate() {
            ask(&mut world, at, at, first);
        }
        for at in [0, 1].repeat(100) {
            let lines: Vec<_> = (0..200).map(|number| updates[at].replace(" N", &format!(" {number}"))).collect();
            send(&mut world, at, &lines.join(";"));
            world.run(30);
            assert!(!replies(&mut world, at).contains('-'));
        }
        for at in 0..2 {
            overflow_keys(&mut world, at);
        }
        world.cuts.clear();
        world.run(5000);
        assert_eq!(keys(&mut world), ["k"]);
        assert_eq!((&read(&mut world, reading)[..], lost(&world)), (expected, 0), "{firsts:?}");
    }
}

#[test]
fn a_merge_goes_on_if_an_earlier_pass_has_recalled_a_part_of_an_entry() {
    const KEYS: usize = 1500;
    let mut world = start(&[1, 1], LARGE_DISK);
    cut(&mut world, 1);
    // The second entry has the keys of the first one and further ones. The updates of each half take over a quarter of their room.
    for (at, write, count) in
        [(0, "SET K 4", KEYS), (0, "SET K 5", 2 * KEYS)].into_iter().chain([(1, "INCR K", 2 * KEYS); 3])
    {
        let lines: Vec<_> = (0..count).map(|key| write.replace('K', &format!("n{key}"))).collect();
        send(&mut world, at, &format!("MULTI;{};EXEC", lines.join(";")));
        world.run(300);
        assert!(!replies(&mut world, at).contains('-'));
        write_much(&mut world, at);
    }
    world.cuts.clear();
    assert_eq!((keys(&mut world).len(), lost(&world)), (2 * KEYS + 3, 0));
    assert_eq!(read(&mut world, &format!("MGET n0 n{KEYS}")), "8 8");
}

/// Writes five times the memory's limit, and adds 32 to the counter `n`.
fn write_much(world: &mut World, at: usize) {
    let mut all = ask(world, at, at, QUORUM);
    for _ in 0..32 {
        all += &ask(world, at, at, &format!("INCR n;{}", filler(at)));
    }
    world.run(3000);
    all += &replies(world, at);
    assert_eq!(all.matches("+OK").count(), 33, "{all}");
}

#[test]
fn a_datastore_that_returns_intact_gets_the_entries_from_the_files() {
    // The leader's datastore stops at each moment of a decision.
    for (restarts_node, millis) in [(true, 100), (false, 0), (false, 1), (false, 2), (false, 3), (true, 2), (false, 5)]
    {
        let mut world = start(&[3], LARGE_DISK);
        let away = world.leader().unwrap();
        let pairs: String = (0..200).map(|key| format!(" k{key} 1")).collect();
        assert_eq!(ask(&mut world, away, away, &format!("{QUORUM};MSET n 0{pairs}")), "+OK\r\n+OK\r\n");
        send(&mut world, away, "INCR n");
        world.run(millis);
        world.nodes[away].is_datastore_up = false;
        world.restart_datastore(away);
        world.run(3000);
        assert_eq!(replies(&mut world, away), ":1\r\n");
        write_much(&mut world, (away + 1) % 3);
        assert!(counts(&world, away).entries_overflowed > 0);
        if restarts_node {
            world.kill(away, true);
            world.start(away);
            world.run(1000);
        }
        world.nodes[away].is_datastore_up = true;
        assert_eq!(keys(&mut world).len(), 202);
        assert_eq!(values(&mut world, "n"), ["33"; 3]);
        let counts = counts(&world, away);
        assert!(counts.rebuilds == 0 && counts.keys_copied <= 1, "{counts:?} after {millis} ms");
    }
}

#[test]
fn the_limit_of_the_disk_applies_to_the_writes_since_the_last_save() {
    for (disk_factor, dies_after) in [(LARGE_DISK, 0), (LARGE_DISK, 60), (LARGE_DISK, 110), (2, 0)] {
        let mut world = start(&[3], disk_factor);
        assert_eq!(ask(&mut world, 0, 0, &format!("{QUORUM};INCR n")), "+OK\r\n:1\r\n");
        let saves = [0, 1, 2].map(|at| {
            world.nodes[at].datastore.saved_at = Some(world.now);
            world.disconnect(at);
            world.nodes[at].datastore.save()
        });
        world.run(3000);
        write_much(&mut world, 0);
        for (at, saved) in saves.into_iter().enumerate() {
            world.kill(at, false);
            world.lose_files(at, true);
            world.nodes[at].datastore = saved;
            world.start(at);
        }
        world.run(dies_after);
        assert!(status(&world, 0).bytes < 2 * world.bytes_max);
        world.restart_all(|_| {});
        crate::histories::resolve_losses(&mut world);
        keys(&mut world);
        let is_complete = disk_factor == LARGE_DISK;
        assert_eq!([read(&mut world, "GET n") == "33", lost(&world) == 0], [is_complete; 2], "{dies_after} ms");
    }
}

/// Uses ten rate limiters at both nodes. Returns the number of requests that have failed or have taken over a second.
fn limit_rates(world: &mut World, nodes: [usize; 2]) -> usize {
    let first_client = world.now as usize * 20;
    let mut waiting: Vec<usize> = (0..20).collect();
    for number in &waiting {
        let requests = [words(QUORUM), words(&format!("INCR limit{}", number / 2))].concat();
        world.send(nodes[number % 2], first_client + number, &requests);
    }
    for _ in 0..20 {
        world.run(50);
        waiting.retain(|number| {
            let reply = replies(world, first_client + number);
            if reply.ends_with(":1\r\n") {
                let expiry = words(&format!("PEXPIRE limit{} {}", number / 2, 1500 + 100 * number));
                world.send(nodes[number % 2], first_client + number, &expiry);
            }
            !reply.lines().any(|line| line.starts_with(':'))
        });
    }
    waiting.len()
}

#[test]
fn rate_limiters_of_both_datacenters_are_served_during_the_catch_up() {
    let failures = |(bytes_max, policy)| {
        let mut world = start(&[3, 3], LARGE_DISK);
        world.bytes_max = bytes_max;
        world.restart_all(|node| node.policy = policy);
        world.run(4000);
        cut(&mut world, 3);
        for _ in 0..15 {
            for at in [0, 3, 0, 3] {
                send(&mut world, at, &filler(at));
            }
            assert_eq!(limit_rates(&mut world, [1, 4]), 0);
        }
        for node in &mut world.nodes {
            node.bandwidth = Some(150_000);
            node.has_fast_local_links = true;
        }
        world.cuts.clear();
        let failures: usize = (0..20).map(|_| limit_rates(&mut world, [1, 4])).sum();
        for node in &mut world.nodes {
            node.bandwidth = None;
        }
        // A limiter that has lost its TTL would stay for ever.
        let limiters = keys(&mut world).iter().filter(|key| key.starts_with("limit")).count();
        (failures, limiters, lost(&world))
    };
    let [right, wrong] = with_and_without(Rule::Remote, || failures((64 << 20, Policy::NoEviction)));
    assert!(right == (0, 0, 0) && wrong.0 > 0, "{right:?} and {wrong:?}");
    assert_eq!([(256 << 10, Policy::NoEviction), (256 << 10, Policy::AllKeys)].map(failures), [(0, 0, 0); 2]);
}

#[test]
fn a_decision_waits_for_no_report_while_its_datacenter_catches_up() {
    let mut world = start(&[3, 3], LARGE_DISK);
    world.bytes_max = 64 << 20;
    world.restart_all(|_| {});
    world.run(4000);
    cut(&mut world, 3);
    for _ in 0..60 {
        send(&mut world, 3, &filler(3));
        world.run(50);
    }
    for node in &mut world.nodes {
        node.bandwidth = Some(150_000);
        node.has_fast_local_links = true;
    }
    assert_eq!(ask(&mut world, 1, 1, QUORUM), "+OK\r\n");
    world.cuts.clear();
    world.run(2000);
    let mut waits = Vec::new();
    for count in 1..=200 {
        let (sent_at, mut reply) = (world.now, String::new());
        send(&mut world, 1, "INCR n");
        while reply.is_empty() {
            world.run(1);
            reply = replies(&mut world, 1);
        }
        assert_eq!(reply, format!(":{count}\r\n"));
        waits.push(world.now - sent_at);
        world.run(20);
    }
    assert!(status(&world, 0).inflow.unwrap().is_catching_up);
    assert!(waits.iter().all(|millis| *millis < 50), "{waits:?}");
}
