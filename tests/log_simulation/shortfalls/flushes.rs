//! Datastores that another client has flushed.

use super::*;

#[test]
fn a_flushed_datastore_gets_its_keys_back() {
    let cases = [(&[3][..], &[0][..]), (&[3], &[2]), (&[3], &[0, 1]), (&[2], &[1]), (&[1, 1, 1], &[1])];
    for (racks, flushed) in cases {
        let [right, wrong] = with_and_without(Rule::OutsideFlush, || {
            let mut world = cluster(racks, false);
            write(&mut world, "k", 40, "");
            world.run(1500);
            flushed.iter().for_each(|at| world.flush_datastore(*at, Some(0)));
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
fn each_shard_of_a_flushed_datastore_gets_its_keys_back() {
    let mut world = start(&[&[0], &[0, HALF], &[HALF / 2, HALF, HALF + HALF / 2]]);
    write(&mut world, "k", 200, "");
    world.run(1500);
    world.flush_datastore(0, Some(0));
    assert_eq!((keys(&mut world).len(), shortfalls(&world)), (200, vec![4, 0, 0, 0, 0, 0]));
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
        let [right, wrong] = with_and_without(Rule::OutsideFlush, || case(restart));
        assert_eq!((right, wrong.0), ((false, vec![41; 3]), true), "{restart:?}");
    }
}

#[test]
fn a_flush_of_all_replicas_without_checkpoints_waits_for_an_operator_and_is_reported() {
    let mut world = cluster(&[3], false);
    write(&mut world, "old", 40, "");
    world.run(5000);
    (0..3).for_each(|at| world.flush_datastore(at, Some(0)));
    assert_eq!(crate::histories::resolve_losses(&mut world), 1);
    world.run(1000);
    assert_eq!(ask(&mut world, 1, 1, &format!("{QUORUM};INCR n")), "+OK\r\n:1\r\n");
    assert_eq!((counts(&mut world), shortfalls(&world), crate::outages::lost(&world)), (vec![1; 3], vec![1; 3], 1));
}

#[test]
fn a_flush_of_another_programs_database_at_all_replicas_needs_no_operator() {
    let mut world = cluster(&[3], false);
    write(&mut world, "old", 40, "");
    world.run(5000);
    (0..3).for_each(|at| world.flush_datastore(at, Some(7)));
    assert_eq!((keys(&mut world).len(), crate::outages::lost(&world)), (40, 0));
}

#[test]
fn a_leader_stays_when_its_clients_or_deadlines_empty_a_database() {
    type Event = fn(&mut World, usize);
    let events: [Event; 3] = [
        |world, at| _ = ask(world, at, 0, "FLUSHALL"),
        |world, at| _ = ask(world, at, 0, &(0..40).fold("DEL".to_owned(), |line, key| format!("{line} k{key}"))),
        |world, _| world.run(710),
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
            while counts(&mut world)[1] < old {
                assert!(world.now < start + 5000);
                world.step();
            }
            world.flush_datastore(1, Some(0));
            write_quickly(&mut world, 0, sets("new", new));
            world.run(5000);
            counts(&mut world)[1]
        });
        assert!(right == old + new && (wrong == new || start == 0), "{racks} {start} {old} {new}: {right} {wrong}");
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
        let mut world = cluster(&[2], false);
        write(&mut world, "k", 200, "");
        // The log drops the writes, so the keys come as copies.
        world.run(5000);
        world.empty_datastore(1);
        while counts(&mut world)[1] == 0 {
            assert!(world.now < 20_000);
            world.step();
        }
        assert!(counts(&mut world)[1] < 200 && status(&world, 1).is_rebuilding);
        world.flush_datastore(1, Some(0));
        while status(&world, 1).obstacle.is_some() {
            assert!(world.now < 30_000);
            world.step();
        }
        counts(&mut world)[1]
    });
    assert!(right == 200 && wrong < 200, "{right} {wrong}");
}
