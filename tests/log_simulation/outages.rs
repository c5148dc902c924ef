//! Outages during which the writes exceed the memory of the logs.

use dynomite_log::Counts;
use dynomite_log::coverage::Branch;
use dynomite_log::rules::{Rule, WITHOUT};
use dynomite_tests::resp::words;

use crate::histories::{QUORUM, status, with_and_without};
use crate::regressions::assert_reached;
use crate::shards::{ask, keys, replies};
use crate::world::World;

const LIMIT: usize = 256 << 10;
/// The files of the first kind of disk keep no more than the memory does.
pub const SMALL_DISK: u64 = 1;
pub const LARGE_DISK: u64 = 1000;

pub fn start(racks: &[usize], disk_factor: u64) -> World {
    let mut world = World::new(fastrand::Rng::with_seed(1), racks);
    (world.bytes_max, world.disk_factor, world.jitter) = (LIMIT, disk_factor, 1);
    world.restart_all(|_| {});
    world.run(5000);
    assert!(world.is_settled(true));
    world
}

/// Cuts the nodes before this one from the others.
pub fn cut(world: &mut World, first: usize) {
    let count = world.nodes.len();
    world.cuts.extend((0..first).flat_map(|one| (first..count).flat_map(move |other| [(one, other), (other, one)])));
    world.run(2500);
}

/// Writes four times the limit through a node, to 100 keys of its own.
pub fn overflow(world: &mut World, at: usize) {
    for number in 0..200 {
        world.send(at, at, &words(&format!("SET {at}:{} {number}{}", number % 100, "x".repeat(5000))));
        world.run(30);
        assert_eq!(replies(world, at), "+OK\r\n", "write {number}");
    }
    assert!(counts(world, at).entries_overflowed > 0);
}

/// Writes and deletes keys whose names exceed the limit, so that a majority forgets the reduced keys.
pub fn overflow_keys(world: &mut World, at: usize) {
    for number in 0..8 {
        let key = format!("{number}{}", "k".repeat(world.bytes_max / 4));
        assert_eq!(
            ask(world, at, at, &format!("SET {key} 1")) + &ask(world, at, at, &format!("DEL {key}")),
            "+OK\r\n:1\r\n"
        );
    }
}

pub fn counts(world: &World, at: usize) -> Counts {
    world.nodes[at].writer.as_ref().unwrap().status().counts
}

pub fn read(world: &mut World, line: &str) -> String {
    let millis = world.wall_millis(0);
    world.nodes[0].datastore.ask(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>(), millis).join(" ")
}

pub fn count_keys(world: &mut World, at: usize) -> i64 {
    let millis = world.wall_millis(at);
    dynomite_log::Value::of(&world.nodes[at].datastore.execute(&words("DBSIZE"), millis)).integer().unwrap()
}

pub fn lost(world: &World) -> u64 {
    world.nodes.iter().map(|node| node.writer.as_ref().unwrap().status().loss.entries).max().unwrap()
}

/// Ends the cuts. Returns false if a request at one of these nodes fails or takes over a second, or a node is rebuilt.
fn serves_while_catching_up(world: &mut World, nodes: &[usize], level: &str) -> bool {
    let rebuilds = |world: &World| (0..world.nodes.len()).map(|at| counts(world, at).rebuilds).sum::<u64>();
    let (before, mut serves) = (rebuilds(world), true);
    for at in nodes {
        ask(world, *at, 100 + at, &format!("DYNO_CONFIG:CONN_CONSISTENCY {level}"));
    }
    world.cuts.clear();
    for _ in 0..100 {
        nodes.iter().for_each(|at| world.send(*at, 100 + at, &words("INCR served")));
        let mut waiting = nodes.to_vec();
        for _ in 0..100 {
            world.run(10);
            waiting.retain(|at| !replies(world, 100 + at).starts_with(':'));
            if waiting.is_empty() {
                break;
            }
        }
        serves &= waiting.is_empty();
    }
    world.run(3000);
    serves && rebuilds(world) == before
}

/// Both datacenters write their own keys, and then some common ones.
fn partitioned(disk_factor: u64) -> World {
    let mut world = start(&[3, 3], disk_factor);
    assert_eq!(ask(&mut world, 0, 0, "MSET gone 1 kept 1"), "+OK\r\n");
    cut(&mut world, 3);
    ask(&mut world, 4, 4, "SET text earlier;INCRBY sum 1;HSET hash a earlier b 1;SET reset 100;DEL gone");
    ask(&mut world, 1, 1, "SET text later;INCRBY sum 2;HSET hash a later c 1;INCR reset");
    [1, 4].into_iter().for_each(|at| overflow(&mut world, at));
    world
}

#[test]
fn a_cut_in_the_first_second_is_merged_from_the_files() {
    let mut world = World::new(fastrand::Rng::with_seed(1), &[1, 1]);
    (world.bytes_max, world.disk_factor, world.jitter) = (LIMIT, LARGE_DISK, 1);
    world.restart_all(|_| {});
    world.run(500);
    world.cuts.extend([(0, 1), (1, 0)]);
    for at in 0..2 {
        // The large value ends the file that has the increment.
        for line in ["INCR sum".to_owned(), format!("SET large{at} {}", "x".repeat(LIMIT / 4))] {
            world.send(at, at, &words(&line));
            world.run(30);
        }
        assert_eq!(replies(&mut world, at), ":1\r\n+OK\r\n");
    }
    world.run(2500);
    overflow(&mut world, 0);
    overflow(&mut world, 1);
    world.cuts.clear();
    keys(&mut world);
    assert_eq!((read(&mut world, "GET sum").as_str(), lost(&world)), ("2", 0));
}

#[test]
fn a_removed_value_returns_by_an_extension_of_the_other_side_only_with_a_report() {
    for (racks, removal) in [&[1, 1], &[3, 3]].into_iter().flat_map(|racks| [(racks, "HDEL k f"), (racks, "DEL k")]) {
        let (mut world, other) = (start(racks, SMALL_DISK), racks[0]);
        assert_eq!(ask(&mut world, 0, 0, "HSET k f old;EXPIRE k 7"), ":1\r\n:1\r\n");
        cut(&mut world, other);
        assert_eq!(ask(&mut world, 0, 0, removal), ":1\r\n");
        assert_eq!(ask(&mut world, other, other, "EXPIRE k 900"), ":1\r\n");
        overflow(&mut world, 0);
        world.cuts.clear();
        let has_returned = keys(&mut world).contains(&"k".to_owned());
        assert!(!has_returned || lost(&world) > 0, "{removal} in {racks:?}");
    }
}

#[test]
fn two_datacenters_merge_the_entries_in_their_files_without_a_loss() {
    let mut world = partitioned(LARGE_DISK);
    assert!(serves_while_catching_up(&mut world, &[0, 2, 3, 5], "dc_quorum"));
    assert_eq!(keys(&mut world).len(), 206);
    assert_eq!(read(&mut world, "MGET text sum reset kept served"), "later 3 101 1 400");
    assert_eq!((read(&mut world, "HMGET hash a b c"), lost(&world)), ("later 1 1".to_owned(), 0));
}

#[test]
fn without_the_reduced_stamps_conflicts_lose_writes() {
    WITHOUT.set(Some(Rule::Reduction));
    let mut world = partitioned(LARGE_DISK);
    world.cuts.clear();
    world.run(10_000);
    assert!(lost(&world) > 0);
}

#[test]
fn two_datacenters_with_only_the_keys_keep_the_later_writes_and_report_the_others() {
    for without in [None, Some(Rule::Overruled)] {
        WITHOUT.set(without);
        let mut world = partitioned(SMALL_DISK);
        assert!(serves_while_catching_up(&mut world, &[0, 2, 3, 5], "dc_quorum"));
        assert_eq!(keys(&mut world).len(), 206);
        assert_eq!(read(&mut world, "MGET text sum reset kept served"), "later 2 1 1 400");
        assert_eq!(lost(&world), if without.is_none() { 3 } else { 0 });
    }
}

#[test]
fn a_removal_that_has_found_no_key_does_not_overrule_the_other_side() {
    let mut world = start(&[1, 1], SMALL_DISK);
    cut(&mut world, 1);
    ask(&mut world, 0, 0, "SADD set a;HSET hash a 1;XADD stream 1-1 a 1");
    ask(&mut world, 1, 1, "SREM set b;HDEL hash b;XTRIM stream MAXLEN 10");
    [0, 1].into_iter().for_each(|at| overflow(&mut world, at));
    world.cuts.clear();
    assert_eq!(keys(&mut world).len(), 203);
}

#[test]
fn sides_that_have_forgotten_their_keys_keep_the_later_writes_and_a_flush() {
    let sides = [&[0][..], &[2], &[0, 2]];
    for (forgetting, without) in sides.into_iter().flat_map(|one| [(one, None), (one, Some(Rule::RecallStamps))]) {
        WITHOUT.set(without);
        let mut world = start(&[2, 2], LARGE_DISK);
        ask(&mut world, 0, 0, "SET flushed 1");
        cut(&mut world, 2);
        ask(&mut world, 2, 2, "SET early 1");
        ask(&mut world, 0, 0, "FLUSHALL;SET one earlier;SET own 0");
        ask(&mut world, 2, 2, "SET one later;SET other earlier");
        ask(&mut world, 0, 0, "SET other later");
        forgetting.iter().for_each(|at| overflow_keys(&mut world, *at));
        [0, 2].into_iter().for_each(|at| overflow(&mut world, at));
        assert!(serves_while_catching_up(&mut world, &[1, 3], "dc_one"), "{forgetting:?}");
        assert_eq!(keys(&mut world).len(), 204, "{forgetting:?}");
        assert_eq!(read(&mut world, "MGET one other own"), "later later 0", "{forgetting:?}");
        // Both sides count during the catch-up, and only the stamps merge that.
        let served = read(&mut world, "GET served");
        assert!(served == "200" || without.is_some() && lost(&world) > 0, "{served} with {forgetting:?}");
        // Without the stamps from the files a loss is reported, but the keys of one side only are in no report.
        let expected = if without.is_none() { 0..1 } else { u64::from(forgetting.len() == 2)..10 };
        assert!(expected.contains(&lost(&world)), "{} with {forgetting:?}, without {without:?}", lost(&world));
    }
    assert_reached(&[Branch::RecalledStamps]);
}

#[test]
fn a_datacenter_that_has_written_little_serves_while_it_catches_up() {
    for (disk_factor, without) in [(SMALL_DISK, None), (LARGE_DISK, None), (SMALL_DISK, Some(Rule::Bridge))] {
        WITHOUT.set(without);
        let mut world = start(&[3, 3], disk_factor);
        cut(&mut world, 3);
        ask(&mut world, 4, 4, "INCRBY sum 1;SET reset 100");
        ask(&mut world, 1, 1, "INCRBY sum 2;INCR reset");
        overflow(&mut world, 1);
        assert_eq!(serves_while_catching_up(&mut world, &[3, 5], "dc_quorum"), without.is_none());
        if without.is_none() {
            assert_eq!(keys(&mut world).len(), 103);
            // The overwrite needs the later increment again, which only the files have.
            let expected = if disk_factor == LARGE_DISK { ("3 101", 0) } else { ("3 1", 1) };
            assert_eq!((&read(&mut world, "MGET sum reset")[..], lost(&world)), expected);
        }
    }
}

#[test]
fn a_long_backlog_crosses_the_distance_once() {
    for disk_factor in [SMALL_DISK, LARGE_DISK] {
        let mut world = start(&[1, 3], disk_factor);
        cut(&mut world, 1);
        for round in 0..100 {
            let pairs: String = (0..10).map(|key| format!(" {round}:{key} {}", "x".repeat(10_000))).collect();
            assert_eq!(ask(&mut world, 0, 0, &format!("MSET{pairs}")), "+OK\r\n");
        }
        let before = world.nodes[0].sent.1;
        world.cuts.clear();
        world.run(10_000);
        assert_eq!(keys(&mut world).len(), 1000);
        let sent = world.nodes[0].sent.1 - before;
        assert!((10_000_000..13_500_000).contains(&sent), "{sent} bytes with disk {disk_factor}");
    }
}

#[test]
fn the_keys_of_an_outage_cross_a_slow_link_once() {
    // The large values take longer than an answer may take on a free link.
    for (keys_written, bytes, seconds) in [(400, 5000, 14), (2, 700_000, 10)] {
        let mut world = start(&[3, 3], SMALL_DISK);
        cut(&mut world, 3);
        for key in 0..keys_written {
            world.send(3, 3, &words(&format!("SET {key} {}", "x".repeat(bytes))));
            world.run(if bytes > LIMIT { 2000 } else { 20 });
            assert_eq!(replies(&mut world, 3), "+OK\r\n");
        }
        world.nodes[3..].iter_mut().for_each(|node| node.bandwidth = Some(250_000));
        let sent = |world: &World| world.nodes[3..].iter().map(|node| node.sent.1).sum::<u64>();
        let before = sent(&world);
        world.cuts.clear();
        world.run(1000 * seconds);
        assert_eq!([0, 1, 2].map(|at| count_keys(&mut world, at)), [keys_written as i64; 3]);
        let (sent, needed) = (sent(&world) - before, (keys_written * bytes) as u64);
        assert!(sent < needed * 3 / 2, "{sent} bytes for {needed}");
    }
}

#[test]
fn a_leader_that_is_flushed_while_it_copies_the_keys_of_an_outage_resets_no_counter() {
    let mut world = start(&[3, 3], SMALL_DISK);
    assert_eq!(ask(&mut world, 0, 0, "SET n 100"), "+OK\r\n");
    world.run(1500);
    cut(&mut world, 3);
    for key in 0..400 {
        world.send(3, 3, &words(&format!("SET {key} {}", "x".repeat(5000))));
        world.run(20);
        assert_eq!(replies(&mut world, 3), "+OK\r\n");
    }
    world.nodes[3..].iter_mut().for_each(|node| node.bandwidth = Some(250_000));
    world.cuts.clear();
    world.run(4000);
    let leader = (0..3).find(|at| status(&world, *at).shards_led == 1).unwrap();
    assert!(status(&world, leader).keys_stale > 0);
    world.flush_datastore(leader, Some(0));
    world.send(leader, 7, &[words(QUORUM), words("INCR n")].concat());
    world.run(30_000);
    assert_eq!(replies(&mut world, 7), "+OK\r\n:101\r\n");
    assert_eq!([0, 1, 2, 3, 4, 5].map(|at| count_keys(&mut world, at)), [401; 6]);
}

#[test]
fn a_rack_that_returns_over_a_slow_link_serves_and_is_shown_as_behind_until_it_has_all_keys() {
    for disk_factor in [SMALL_DISK, LARGE_DISK] {
        let mut world = start(&[3], disk_factor);
        cut(&mut world, 2);
        for round in 0..400 {
            let pairs: String = (0..2).map(|key| format!(" {round}:{key} {}", "x".repeat(5000))).collect();
            assert_eq!(ask(&mut world, 0, 0, &format!("MSET{pairs}")), "+OK\r\n");
        }
        world.nodes.iter_mut().for_each(|node| node.bandwidth = Some(400_000));
        world.cuts.clear();
        world.run(1000);
        while let size @ ..800 = count_keys(&mut world, 2) {
            let peers = world.nodes[0].writer.as_ref().unwrap().status().peers;
            assert!(peers.iter().any(|peer| peer.age.as_secs() >= 2), "{size} keys, {peers:?}");
            [0, 1, 2].into_iter().for_each(|at| world.send(at, 100 + at, &words("GET none")));
            world.run(1000);
            assert_eq!([0, 1, 2].map(|at| replies(&mut world, 100 + at)), ["$-1\r\n"; 3], "disk {disk_factor}");
        }
        assert_eq!(keys(&mut world).len(), 800);
    }
}

#[test]
fn a_rack_that_has_written_much_serves_its_clients_while_the_others_fetch_that() {
    let failures = |disk_factor| {
        let mut world = start(&[3], disk_factor);
        cut(&mut world, 2);
        // A datastore on a new connection is compared with the others, which have more keys.
        world.disconnect(2);
        world.run(500);
        ask(&mut world, 0, 0, &(0..300).fold("MSET".to_owned(), |line, key| format!("{line} more{key} 1")));
        [0, 2].into_iter().for_each(|at| overflow(&mut world, at));
        world.nodes.iter_mut().for_each(|node| node.bandwidth = Some(60_000));
        world.cuts.clear();
        let is_wrong = |count: &usize| {
            let expected = format!(":{count}\r\n:{count}\r\n:{}\r\n", count.to_string().len());
            ask(&mut world, 2, 2, "INCR n;RPUSH list e;STRLEN n") != expected
        };
        let failures = (1..=16).filter(is_wrong).count();
        world.nodes.iter_mut().for_each(|node| node.bandwidth = None);
        world.run(5000);
        assert_eq!(keys(&mut world).len(), 502);
        failures
    };
    let [right, wrong] = with_and_without(Rule::Apart, || [SMALL_DISK, LARGE_DISK].map(failures));
    assert!(right == [0, 0] && wrong[1] > 0, "{right:?} {wrong:?}");
}

#[test]
fn the_survivor_of_two_racks_goes_on_writing_also_after_its_restart() {
    for disk_factor in [SMALL_DISK, LARGE_DISK] {
        let mut world = start(&[2], disk_factor);
        world.kill(0, true);
        world.run(2000);
        ask(&mut world, 1, 1, "INCR first");
        overflow(&mut world, 1);
        world.kill(1, true);
        world.start(1);
        world.run(2000);
        overflow(&mut world, 1);
        world.start(0);
        assert_eq!(keys(&mut world).len(), 101);
        let (counts, copies) = (counts(&world, 0), if disk_factor == SMALL_DISK { 101 } else { 0 });
        assert_eq!((counts.rebuilds, counts.keys_copied, lost(&world)), (0, copies, 0));
    }
}

#[test]
fn a_replica_that_dies_at_any_moment_of_its_return_loses_no_key() {
    for millis in (0..900).step_by(23) {
        let mut world = start(&[1, 1], SMALL_DISK);
        assert_eq!(ask(&mut world, 0, 0, "SET flushed 1"), "+OK\r\n");
        cut(&mut world, 1);
        assert_eq!(ask(&mut world, 1, 1, "FLUSHALL"), "+OK\r\n");
        [0, 1].into_iter().for_each(|at| overflow(&mut world, at));
        world.cuts.clear();
        world.run(millis);
        world.kill(0, true);
        world.start(0);
        assert_eq!((keys(&mut world).len(), counts(&world, 0).rebuilds, lost(&world)), (200, 0, 0), "{millis} ms");
    }
}

#[test]
fn a_minority_refuses_writes_only_when_neither_memory_nor_disk_holds_their_keys() {
    for (at, disk_factor, is_refused) in
        [(2, SMALL_DISK, true), (2, 4, true), (2, LARGE_DISK, false), (0, SMALL_DISK, false)]
    {
        let mut world = start(&[3], disk_factor);
        cut(&mut world, 2);
        let mut written = 0;
        while written < 60 && ask(&mut world, at, at, &format!("SET {written}{} 1", "k".repeat(20_000))) == "+OK\r\n" {
            written += 1;
        }
        world.run(6000);
        assert_eq!(
            replies(&mut world, at).contains("log is full"),
            is_refused,
            "{written} writes with disk {disk_factor}"
        );
        assert!(written >= 9 && world.nodes[at].writer.as_ref().unwrap().status().bytes < 2 * LIMIT);
        world.cuts.clear();
        assert_eq!((keys(&mut world).len(), lost(&world)), (written, 0), "disk {disk_factor}");
    }
}

#[test]
fn a_replica_that_was_rebuilt_during_an_outage_keeps_a_later_update_that_it_has_reduced() {
    let case = |forgets_keys: bool| {
        let mut world = start(&[1, 1, 1], SMALL_DISK);
        cut(&mut world, 1);
        ask(&mut world, 0, 0, "SET n 100");
        if forgets_keys {
            overflow_keys(&mut world, 2);
        }
        overflow(&mut world, 2);
        world.kill(1, true);
        world.lose_files(1, false);
        world.start(1);
        world.run(8000);
        ask(&mut world, 2, 2, "INCR n");
        overflow(&mut world, 2);
        world.cuts.clear();
        assert_eq!(keys(&mut world).len(), 101);
        (read(&mut world, "GET n"), lost(&world))
    };
    // The rule matters only if no other replica has all stamps.
    let [right, wrong] = with_and_without(Rule::LaterReduced, || case(true));
    for (value, lost) in [right, case(false)] {
        assert!(lost > 0 && value == "1", "{value}, {lost} lost");
    }
    assert_eq!(wrong.0, "100");
}

#[test]
fn a_replica_that_was_rebuilt_after_a_later_update_does_not_undo_it() {
    let case = |(disk_factor, reduces_again)| {
        let mut world = start(&[1, 1, 1], disk_factor);
        cut(&mut world, 1);
        ask(&mut world, 0, 0, "SET n 100");
        ask(&mut world, 2, 2, "INCR n");
        overflow(&mut world, 2);
        world.kill(1, true);
        world.lose_files(1, false);
        world.start(1);
        world.run(8000);
        if reduces_again {
            overflow(&mut world, 2);
        }
        world.cuts.clear();
        assert_eq!(keys(&mut world).len(), 101);
        format!("{}, {} lost", read(&mut world, "GET n"), lost(&world))
    };
    assert_eq!(with_and_without(Rule::Newcomer, || case((SMALL_DISK, true))), ["1, 1 lost", "100, 0 lost"]);
    let others = [(SMALL_DISK, false), (LARGE_DISK, false), (LARGE_DISK, true)];
    assert_eq!(others.map(case), ["1, 1 lost", "101, 0 lost", "101, 0 lost"]);
}

#[test]
fn a_reduced_deadline_that_the_other_side_has_replaced_does_not_return() {
    for is_reduced in [false, true] {
        let mut world = start(&[1, 1], LARGE_DISK);
        cut(&mut world, 1);
        for line in ["INCR ended", "PEXPIRE ended 800000", "INCR reused", "PEXPIRE reused 800000"] {
            assert_eq!(ask(&mut world, 0, 0, line), ":1\r\n");
        }
        for line in ["INCR ended", "PEXPIRE ended 3000", "INCR reused", "DEL reused", "INCR reused"] {
            assert_eq!(ask(&mut world, 1, 1, line), ":1\r\n");
        }
        assert_eq!(ask(&mut world, 1, 1, "INCR ended"), ":2\r\n");
        if is_reduced {
            overflow(&mut world, 0);
        }
        world.run(4000);
        world.cuts.clear();
        keys(&mut world);
        let found = ask(&mut world, 0, 0, "EXISTS ended") + &ask(&mut world, 0, 0, "PTTL reused");
        assert_eq!(found, ":0\r\n:-1\r\n", "{is_reduced}");
    }
}
