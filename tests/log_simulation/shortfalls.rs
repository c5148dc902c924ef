//! Datastores that keep their marker and lose most of their keys, and counts that differ without such a loss.

use dynomite_log::rules::Rule;
use dynomite_tests::resp::words;

use crate::datastore::Policy;
use crate::histories::{QUORUM, cluster, isolate, status, with_and_without};
use crate::shards::{HALF, ask, keys, replies, start};
use crate::world::World;

/// Writes keys, each with these options of SET.
fn write(world: &mut World, prefix: &str, count: usize, options: &str) {
    let lines: Vec<String> = (0..count).map(|key| format!("SET {prefix}{key} 1{options}")).collect();
    assert_eq!(ask(world, 0, 0, &lines.join(";")), "+OK\r\n".repeat(count));
}

/// Sends writes whose reply is OK, and lets no more time pass than they need.
fn write_quickly(world: &mut World, at: usize, lines: Vec<String>) {
    world.send(at, 0, &lines.iter().flat_map(|line| words(line)).collect::<Vec<u8>>());
    let (mut all, started) = (String::new(), world.now);
    while all != "+OK\r\n".repeat(lines.len()) {
        assert!(world.now < started + 5000, "{all}");
        world.step();
        all += &replies(world, 0);
    }
}

fn sets(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|key| format!("SET {prefix}{key} 1")).collect()
}

fn write_directly(world: &mut World, at: usize, prefix: &str, count: usize) {
    let millis = world.wall_millis(at);
    for key in 0..count {
        world.nodes[at].datastore.ask(&[b"SET", format!("{prefix}{key}").as_bytes(), b"1"], millis);
    }
}

fn counts(world: &mut World) -> Vec<usize> {
    let millis = world.wall_millis(0);
    world.members().into_iter().map(|at| world.nodes[at].datastore.keys(millis).len()).collect()
}

fn shortfalls(world: &World) -> Vec<u64> {
    world.members().into_iter().map(|at| status(world, at).counts.shortfalls).collect()
}

#[test]
fn the_only_rack_of_a_datacenter_serves_during_its_catch_up_if_it_has_started_before_the_outage() {
    let mut world = World::new(fastrand::Rng::with_seed(1), &[1, 1]);
    world.run(2000);
    isolate(&mut world, 1);
    write(&mut world, &"k".repeat(2000), 200, "");
    world.run(4000);
    world.nodes[0].bandwidth = Some(50_000);
    world.cuts.clear();
    for _ in 0..40 {
        world.send(1, 1, &words("SET own 1"));
        world.run(100);
        assert_eq!(replies(&mut world, 1), "+OK\r\n");
    }
    assert!(counts(&mut world)[1] < 200, "the catch-up lasts");
}

#[test]
fn a_flushed_datastore_gets_its_keys_back() {
    let cases = [(&[3][..], &[0][..]), (&[3], &[2]), (&[3], &[0, 1]), (&[2], &[1]), (&[1, 1, 1], &[1])];
    let ways = [World::flush_datastore, World::delete_directly];
    for ((racks, flushed), empty) in cases.into_iter().flat_map(|case| ways.map(|way| (case, way))) {
        let [right, wrong] = with_and_without(Rule::Audit, || {
            let mut world = cluster(racks, false);
            write(&mut world, "k", 40, "");
            world.run(1500);
            flushed.iter().for_each(|at| empty(&mut world, *at, Some(0)));
            world.run(4000);
            counts(&mut world)
        });
        assert!(right.iter().all(|count| *count == 40) && wrong.contains(&0), "{racks:?}: {right:?} {wrong:?}");
    }
}

#[test]
fn a_flushed_leader_grants_no_lock_again_at_dc_one() {
    let case = || {
        let mut world = cluster(&[3], false);
        write(&mut world, "lock", 40, "");
        world.run(1500);
        let leader = world.leader().unwrap();
        world.flush_datastore(leader, Some(0));
        let reply = ask(&mut world, leader, 1, "SET lock0 other NX");
        world.run(4000);
        (reply, crate::histories::values(&mut world, "lock0").concat())
    };
    let [right, wrong] = with_and_without(Rule::OutsideFlush, case);
    assert_eq!((&right.0[..], &right.1[..], &wrong.0[..]), ("$-1\r\n", "111", "+OK\r\n"));
}

#[test]
fn a_flushed_datastore_is_no_source_even_in_the_first_moment() {
    for flushed in 0..3 {
        let mut world = cluster(&[3], false);
        write(&mut world, "k", 40, "");
        world.run(1500);
        world.flush_datastore(flushed, Some(0));
        for at in (0..3).filter(|at| *at != flushed) {
            world.empty_datastore(at);
            world.run(100);
            while status(&world, at).obstacle.is_some() {
                assert!(world.now < 20_000);
                world.step();
            }
        }
        assert_eq!(keys(&mut world).len(), 40, "node {flushed}");
    }
}

#[test]
fn a_datastore_that_has_started_with_a_wrong_clock_is_not_ready_without_its_locks() {
    let case = || {
        let mut world = cluster(&[3], false);
        write(&mut world, "kept", 1500, "");
        write(&mut world, "lock", 20, " EX 3600");
        world.run(1500);
        let at = world.leader().unwrap();
        world.restart_datastore(at);
        let millis = world.wall_millis(at);
        [millis + 7_200_000, millis].into_iter().for_each(|millis| world.nodes[at].datastore.set_clock(millis));
        let is_ready = (0..20_000).any(|_| {
            world.step();
            status(&world, at).obstacle.is_none()
        });
        (is_ready, counts(&mut world)[at])
    };
    assert_eq!(with_and_without(Rule::Audit, case), [(true, 1520), (true, 1500)]);
}

#[test]
fn each_shard_of_a_flushed_datastore_gets_its_keys_back() {
    let mut world = start(&[&[0], &[0, HALF], &[HALF / 2, HALF, HALF + HALF / 2]]);
    write(&mut world, "k", 200, "");
    world.run(1500);
    world.flush_datastore(0, Some(0));
    assert_eq!((keys(&mut world).len(), shortfalls(&world)), (200, vec![4, 0, 0, 0, 0, 0]));
}

#[test]
fn the_rebuild_deletes_no_key_that_only_the_flushed_datastore_has() {
    let mut world = cluster(&[3], false);
    write(&mut world, "k", 40, "");
    world.flush_datastore(1, Some(0));
    write_directly(&mut world, 1, "own", 3);
    world.run(4000);
    assert_eq!(counts(&mut world), [40, 43, 40]);
}

#[test]
fn counts_that_differ_for_other_reasons_start_no_rebuild() {
    type Event = fn(&mut World);
    let events: [(&str, Event); 7] = [
        ("flush", |world| assert_eq!(ask(world, 0, 0, "FLUSHALL"), "+OK\r\n")),
        ("expiry", |world| write(world, "k", 40, " PX 1700")),
        ("unreclaimed keys", |world| (1..3).for_each(|at| world.nodes[at].datastore.unreclaimed = Some(5000))),
        ("foreign keys", |world| write_directly(world, 2, "foreign", 500)),
        ("slow datastore", |world| {
            world.nodes[2].datastore_paused_until = world.now + 3000;
            write(world, "new", 200, "");
        }),
        ("clock", |world| {
            world.nodes[2].skew = 5000;
            write(world, "k", 40, " PX 4900");
        }),
        ("few keys", |world| {
            assert_eq!(ask(world, 0, 0, "FLUSHALL"), "+OK\r\n");
            write(world, "k", 9, "");
            world.delete_directly(1, Some(0));
        }),
    ];
    for (name, event) in events {
        let mut world = cluster(&[3], false);
        write(&mut world, "k", 40, "");
        world.run(1500);
        event(&mut world);
        world.run(3000);
        world.restart_datastore(0);
        world.run(4000);
        assert!(shortfalls(&world) == [0; 3] && world.is_settled(true), "{name}: {:?}", shortfalls(&world));
    }
}

#[test]
fn a_hash_tag_and_a_move_start_no_rebuild() {
    let mut world = start(&[&[0], &[0, HALF], &[HALF / 2, HALF, HALF + HALF / 2]]);
    write(&mut world, "{tag}", 200, " EX 1000");
    write(&mut world, "k", 40, "");
    world.run(3000);
    world.begin_to_move(3, vec![HALF / 4]);
    world.join(0, vec![HALF]);
    world.run(6000);
    assert_eq!((keys(&mut world).len(), shortfalls(&world).iter().sum::<u64>()), (240, 0));
}

/// The leader's datastore evicts everything so long after a request, or before it if that is negative. Returns the replies.
fn replies_after_eviction(policies: [Policy; 2], evicts_at: i64) -> String {
    let mut world = cluster(&[3], true);
    world.nodes.iter_mut().for_each(|node| node.policy = policies[0]);
    world.run(1500);
    let leader = world.leader().unwrap();
    assert_eq!(ask(&mut world, leader, 0, &format!("{QUORUM};SET n 100;SET lock first")), "+OK\r\n".repeat(3));
    for now in evicts_at.min(0)..3000 {
        if now == evicts_at {
            world.delete_directly(leader, None);
            world.nodes[leader].policy = policies[1];
        }
        if now == 0 {
            world.send(leader, 0, &[words("INCR n"), words("SETNX lock second")].concat());
        }
        world.step();
    }
    replies(&mut world, 0)
}

#[test]
fn a_leader_that_has_evicted_everything_resets_no_counter_and_frees_no_lock() {
    use Policy::{AllKeys, Unlimited};
    let cases: [([Policy; 2], &[i64]); 3] = [
        // The eviction comes between the search for the keys and the decision.
        ([AllKeys, AllKeys], &[-2000, 0, 1, 2, 3, 4, 5, 6]),
        // The limit is lifted afterwards, or has held only for a moment.
        ([AllKeys, Unlimited], &[-2000, -1]),
        ([Unlimited, Unlimited], &[-2000, -1]),
    ];
    for (policies, times) in cases {
        let case = || times.iter().map(|at| replies_after_eviction(policies, *at)).collect::<Vec<_>>();
        let [right, wrong] = with_and_without(Rule::Evicted, case);
        assert!(right.iter().all(|one| one == ":101\r\n:0\r\n") && wrong != right, "{policies:?}: {right:?} {wrong:?}");
    }
}

#[test]
fn a_flushed_datastore_gives_no_other_replica_the_absence_of_a_key() {
    let mut world = cluster(&[3], false);
    write(&mut world, "k", 40, "");
    world.run(1500);
    world.flush_datastore(0, Some(0));
    let source = world.id(0);
    world.nodes[1].writer.as_mut().unwrap().copy(source, &[b"k0"[..].into()]);
    world.run(8000);
    assert_eq!(counts(&mut world), [40; 3]);
}

#[test]
fn a_flush_while_the_node_is_away_is_noticed_although_most_keys_are_newer() {
    for is_cut in [false, true] {
        let mut world = cluster(&[3], false);
        write(&mut world, "old", 100, "");
        world.run(1500);
        if is_cut {
            isolate(&mut world, 2);
        } else {
            world.kill(2, true);
        }
        world.flush_datastore(2, Some(0));
        write(&mut world, "new", 150, "");
        world.run(1500);
        world.cuts.clear();
        world.start(2);
        assert_eq!(keys(&mut world).len(), 250);
    }
}

#[test]
fn evictions_explain_no_key_that_is_missing_after_a_flush() {
    let mut world = cluster(&[3], false);
    world.nodes[2].policy = Policy::AllKeys;
    write(&mut world, "old", 40, "");
    world.run(1500);
    assert!(world.evict_key(2, b"old0"));
    world.run(1500);
    isolate(&mut world, 2);
    world.flush_datastore(2, Some(0));
    write(&mut world, "new", 150, "");
    world.run(1500);
    world.cuts.clear();
    assert_eq!(keys(&mut world).len(), 190);
}

#[test]
fn a_flush_is_noticed_beside_a_larger_database_and_with_a_policy_that_has_evicted_nothing() {
    for (policy, other_keys) in [(Policy::NoEviction, 100), (Policy::Volatile, 0), (Policy::AllKeys, 0)] {
        let mut world = cluster(&[3], false);
        world.nodes.iter_mut().for_each(|node| node.policy = policy);
        write(&mut world, "k", 40, "");
        ask(&mut world, 0, 0, "SELECT 1");
        (0..other_keys / 50).for_each(|round| write(&mut world, &format!("other{round}-"), 50, ""));
        world.run(1500);
        world.flush_datastore(1, Some(0));
        assert_eq!(keys(&mut world).len(), 40 + other_keys);
    }
}

#[test]
fn a_flushed_leader_grants_no_held_lock_and_resets_no_counter() {
    for (racks, keys, age) in [(3, 40, 1500), (3, 40, 0), (3, 0, 20), (2, 40, 0), (2, 0, 1500)] {
        let [right, wrong] = with_and_without(Rule::OutsideFlush, || {
            let mut world = cluster(&[racks], false);
            let leader = world.leader().unwrap();
            let first = [QUORUM, "SET n 100", "SET lock first EX 1000"].map(str::to_owned);
            write_quickly(&mut world, leader, first.into_iter().chain(sets("k", keys)).collect());
            world.run(age);
            world.flush_datastore(leader, Some(0));
            world.send(leader, 0, &[words("SETNX lock second"), words("INCR n")].concat());
            world.run(4000);
            (replies(&mut world, 0), counts(&mut world))
        });
        assert_eq!(right, (":0\r\n:101\r\n".to_owned(), vec![keys + 2; racks]), "{racks} {keys} {age}");
        assert_eq!(wrong.0, ":1\r\n:1\r\n");
    }
}

#[test]
fn a_flush_that_an_absent_replica_has_not_had_frees_no_lock_and_is_undone() {
    // The flushed nodes restart never, before they have noticed the flush, or afterwards.
    let case = |restart: Option<(u64, bool)>| {
        let mut world = cluster(&[3], false);
        write(&mut world, "old", 40, "");
        assert_eq!(ask(&mut world, 0, 0, &format!("{QUORUM};SET lock first")), "+OK\r\n+OK\r\n");
        world.run(2500);
        world.kill(2, true);
        (0..2).for_each(|at| world.flush_datastore(at, Some(0)));
        if let Some((millis, is_orderly)) = restart {
            world.run(millis);
            (0..2).for_each(|at| world.kill(at, is_orderly));
            (0..2).for_each(|at| world.start(at));
        }
        world.run(3000);
        world.send(0, 9, &[words(QUORUM), words("SETNX lock second")].concat());
        world.run(6000);
        let is_granted = replies(&mut world, 9).ends_with(":1\r\n");
        world.start(2);
        world.run(8000);
        (is_granted, counts(&mut world))
    };
    for restart in [None, Some((0, false)), Some((3000, false)), Some((3000, true))] {
        let [right, wrong] = with_and_without(Rule::AbsentWitness, || case(restart));
        assert_eq!((right, wrong.0), ((false, vec![41; 3]), true), "{restart:?}");
    }
}

#[test]
fn a_flush_of_the_keys_at_one_replica_and_of_the_marker_at_the_other_stops_nothing() {
    let mut world = cluster(&[2], false);
    write(&mut world, "old", 40, "");
    world.run(1500);
    world.flush_datastore(0, Some(0));
    world.flush_datastore(1, Some(crate::datastore::OWN_DATABASE));
    world.run(5000);
    assert_eq!(ask(&mut world, 1, 1, &format!("{QUORUM};INCR n")), "+OK\r\n:1\r\n");
    assert!(keys(&mut world).contains(&"n".to_owned()));
}

#[test]
fn a_flush_of_all_replicas_counts_as_intended() {
    let mut world = cluster(&[3], false);
    write(&mut world, "old", 40, "");
    world.run(1500);
    (0..3).for_each(|at| world.flush_datastore(at, Some(0)));
    world.run(3000);
    assert_eq!(ask(&mut world, 1, 1, &format!("{QUORUM};INCR n")), "+OK\r\n:1\r\n");
    assert_eq!((counts(&mut world), shortfalls(&world)), (vec![1; 3], vec![0; 3]));
}

#[test]
fn a_leader_stays_when_its_clients_or_deadlines_empty_a_database_or_another_one_is_flushed() {
    type Event = fn(&mut World, usize);
    let events: [Event; 4] = [
        |world, at| _ = ask(world, at, 0, "FLUSHALL"),
        |world, at| _ = ask(world, at, 0, &(0..40).fold("DEL".to_owned(), |line, key| format!("{line} k{key}"))),
        |world, _| world.run(710),
        |world, at| world.flush_datastore(at, Some(7)),
    ];
    for (number, event) in events.into_iter().enumerate() {
        let mut world = cluster(&[3], false);
        world.run(1500);
        let leader = world.leader().unwrap();
        ask(&mut world, leader, 0, QUORUM);
        let options = if number == 2 { " PX 1200" } else { "" };
        write_quickly(&mut world, leader, sets("k", 40).into_iter().map(|line| line + options).collect());
        ask(&mut world, leader, 0, "GET k0");
        let term = status(&world, leader).term;
        event(&mut world, leader);
        assert_eq!(ask(&mut world, leader, 0, "INCR n"), ":1\r\n");
        world.run(3000);
        assert_eq!((status(&world, leader).term, shortfalls(&world)), (term, vec![0; 3]), "event {number}");
    }
}

#[test]
fn a_flush_is_noticed_whatever_the_counts_say() {
    // The keys are younger than any count, few, or fewer than those that follow the flush.
    for (racks, start, old, new) in [(2, 0, 40, 0), (2, 5000, 40, 0), (3, 5000, 3, 0), (3, 5000, 40, 100)] {
        let [right, wrong] = with_and_without(Rule::OutsideFlush, || {
            let mut world = World::new(fastrand::Rng::with_seed(1), &[racks]);
            world.run(start);
            write_quickly(&mut world, 0, sets("old", old));
            world.run(10);
            world.flush_datastore(1, Some(0));
            write_quickly(&mut world, 0, sets("new", new));
            world.run(5000);
            counts(&mut world)[1]
        });
        assert!(right == old + new && (wrong == new || start == 0), "{racks} {start} {old} {new}: {right} {wrong}");
    }
}

#[test]
fn only_evictions_since_the_counts_have_agreed_explain_missing_keys() {
    type Event = fn(&mut World);
    let events: [(Event, usize, u64); 4] = [
        (|world| world.flush_datastore(1, Some(0)), 100, 1),
        (|world| world.delete_directly(1, Some(0)), 100, 1),
        (|world| _ = world.evict_where(1, |database, key| database == 0 && key != b"k0"), 1, 0),
        // The keys that were evicted long ago are now most of the rest.
        (|world| _ = ask(world, 0, 0, &(1..70).fold("DEL".to_owned(), |line, key| format!("{line} k{key}"))), 1, 0),
    ];
    for (number, (event, keys, rebuilds)) in events.into_iter().enumerate() {
        let mut world = cluster(&[3], false);
        world.nodes.iter_mut().for_each(|node| node.policy = Policy::AllKeys);
        write(&mut world, "k", 70, "");
        write(&mut world, "evicted", 30, "");
        world.run(1500);
        world.evict_where(1, |database, key| database == 0 && key.starts_with(b"evicted"));
        world.run(4000);
        event(&mut world);
        world.run(5000);
        assert_eq!((counts(&mut world)[1], shortfalls(&world)), (keys, vec![0, rebuilds, 0]), "event {number}");
    }
}

#[test]
fn a_flushed_datastore_is_no_source_for_one_that_has_only_lost_its_log() {
    for (racks, keeps_logs) in [(2, true), (3, true), (2, false)] {
        let [right, wrong] = with_and_without(Rule::FlushedSource, || {
            let mut world = cluster(&[racks], false);
            write(&mut world, "old", 40, "");
            world.run(5000);
            world.kill(0, true);
            world.lose_files(0, false);
            assert_eq!(ask(&mut world, 1, 1, "SET old0 2"), "+OK\r\n");
            for at in 1..racks {
                world.flush_datastore(at, Some(0));
                if !keeps_logs {
                    world.kill(at, true);
                    world.lose_files(at, false);
                    world.start(at);
                }
            }
            world.run(2000);
            world.start(0);
            world.run(6000);
            counts(&mut world)
        });
        assert!(right == vec![40; racks] && wrong[0] <= 1, "{keeps_logs}: {right:?} {wrong:?}");
    }
}

#[test]
fn a_datastore_that_is_flushed_during_its_rebuild_is_not_ready_without_its_keys() {
    let [right, wrong] = with_and_without(Rule::FlushedRebuild, || {
        let mut world = cluster(&[1, 1], false);
        // The keys are too few for the counts to show their loss.
        write(&mut world, "k", 3, "");
        world.empty_datastore(1);
        while counts(&mut world)[1] == 0 {
            assert!(world.now < 20_000);
            world.step();
        }
        assert!(status(&world, 1).is_rebuilding);
        world.flush_datastore(1, Some(0));
        world.send(1, 1, &[words(QUORUM), words("EXISTS k0 k1 k2")].concat());
        world.run(6000);
        replies(&mut world, 1)
    });
    assert_eq!(right, "+OK\r\n:3\r\n");
    assert!(wrong.starts_with("+OK\r\n:") && wrong != right, "{wrong}");
}

#[test]
fn a_small_datastore_that_evicts_is_not_rebuilt_after_its_restart() {
    // Only the datastore with room for the missing keys has lost them.
    for (used_memory, restarts_node, rebuilds) in [(900 << 20, false, 0), (900 << 20, true, 0), (1 << 20, true, 1)] {
        let mut world = cluster(&[3], false);
        world.nodes[1].policy = Policy::AllKeys;
        write(&mut world, "k", 30, "");
        write(&mut world, "evicted", 60, "");
        world.run(1500);
        world.evict_where(1, |database, key| database == 0 && key.starts_with(b"evicted"));
        world.run(4000);
        world.restart_datastore(1);
        world.nodes[1].datastore.evicted = 0;
        world.nodes[1].datastore.used_memory = used_memory;
        if restarts_node {
            world.kill(1, true);
            world.start(1);
        }
        world.run(5000);
        assert_eq!(shortfalls(&world), [0, rebuilds, 0], "{used_memory} bytes");
    }
}

#[test]
fn replicas_give_each_other_keys_while_only_a_distant_datacenter_has_far_more() {
    let mut world = crate::outages::start(&[3, 3], crate::outages::LARGE_DISK);
    world.bytes_max = 64 << 20;
    world.restart_all(|_| {});
    world.run(4000);
    crate::outages::cut(&mut world, 3);
    write_quickly(&mut world, 3, (0..60).map(|key| format!("SET large{key} {}", "x".repeat(40_000))).collect());
    write_quickly(&mut world, 3, (0..30).map(|key| format!("SET distant{key} 1 EX 900")).collect());
    write(&mut world, "short", 30, " PX 4000");
    write(&mut world, "counter", 1, " EX 900");
    world.run(2000);
    for node in &mut world.nodes {
        node.bandwidth = Some(150_000);
        node.has_fast_local_links = true;
    }
    world.cuts.clear();
    world.run(4000);
    let leader = (0..3).find(|at| status(&world, *at).shards_led > 0).unwrap();
    let (follower, millis) = ((leader + 1) % 3, world.wall_millis(leader));
    world.nodes[leader].datastore.ask(&[b"DEL", b"counter0"], millis);
    world.send(follower, 7, &words("INCR counter0"));
    world.run(100);
    world.send(leader, 8, &[words(QUORUM), words("GET counter0")].concat());
    world.run(200);
    assert_eq!([7, 8].map(|client| replies(&mut world, client)), [":2\r\n", "+OK\r\n$1\r\n2\r\n"]);
}
