//! A broken replica holds up neither the copies nor the requests of the others.

use crate::histories::{QUORUM, cluster, status, values};
use crate::shards::{ask, keys, replies};

#[test]
fn a_replica_without_a_majority_gives_the_keys_that_its_open_decisions_have_not_written() {
    let mut world = cluster(&[1, 2], false);
    let leader = (1..3).find(|at| status(&world, *at).leader == Some(world.id(*at))).unwrap();
    assert_eq!(ask(&mut world, leader, 0, &format!("{QUORUM};SET open old")), "+OK\r\n+OK\r\n");
    world.kill(3 - leader, true);
    assert_eq!(ask(&mut world, leader, 0, "SET open new"), "");
    world.run(1000);
    let (source, millis) = (world.id(leader), world.wall_millis(0));
    world.nodes[leader].datastore.ask(&[b"SET", b"other", b"1"], millis);
    for (key, expected) in [("other", "1"), ("open", "old")] {
        world.nodes[0].writer.as_mut().unwrap().copy(source, &[key.as_bytes().into()]);
        world.run(500);
        assert_eq!(values(&mut world, key)[0], expected);
    }
}

#[test]
fn a_write_that_a_datastore_has_refused_is_no_repetition() {
    for at in 0..2 {
        let mut world = cluster(&[2], false);
        assert_eq!(ask(&mut world, 0, 0, "SET n 1"), "+OK\r\n");
        // The source of the following rebuild takes no repeated write for some minutes.
        (0..2).for_each(|at| world.flush_datastore(at, Some(7)));
        assert_eq!(keys(&mut world), ["n"]);
        world.nodes[at].datastore.is_refusing = true;
        assert_eq!(ask(&mut world, at, 1, "INCR n"), ":2\r\n", "node {at}");
    }
}

#[test]
fn a_link_that_is_dead_in_one_direction_holds_up_a_write_for_under_a_second() {
    for cut in [(0, 1), (1, 0)] {
        let mut world = cluster(&[1, 1, 1], false);
        assert_eq!(ask(&mut world, 0, 0, "DYNO_CONFIG:CONN_CONSISTENCY dc_each_safe_quorum"), "+OK\r\n");
        world.cuts.insert(cut);
        let early = ask(&mut world, 0, 0, "SET k 1");
        world.run(490);
        assert_eq!(early + &replies(&mut world, 0), "+OK\r\n", "{cut:?}");
    }
}

#[test]
fn datastores_that_all_refuse_writes_serve_the_newest_values() {
    for first in 0..3 {
        let mut world = cluster(&[3], false);
        world.nodes[first].datastore.is_refusing = true;
        assert_eq!(ask(&mut world, first, 9, "SET k new"), "+OK\r\n");
        world.nodes.iter_mut().for_each(|node| node.datastore.is_refusing = true);
        for (at, level) in (0..3).flat_map(|at| [(at, "dc_one"), (at, "dc_quorum")]) {
            let mut all = ask(&mut world, at, at, &format!("DYNO_CONFIG:CONN_CONSISTENCY {level};SET k newer;GET k"));
            world.run(1000);
            all += &replies(&mut world, at);
            assert!(all.starts_with("+OK\r\n-MISCONF") && all.ends_with("\r\n$3\r\nnew\r\n"), "{at} {level}: {all}");
        }
        world.nodes.iter_mut().for_each(|node| node.datastore.is_refusing = false);
        assert_eq!((keys(&mut world).len(), values(&mut world, "k").concat()), (1, "new".repeat(3)));
    }
}

#[test]
fn a_rebuild_does_not_wait_for_a_source_that_hangs_or_refuses_writes() {
    for (broken, hangs) in [(0, false), (1, false), (0, true), (1, true)] {
        let mut world = cluster(&[3], false);
        assert_eq!(ask(&mut world, 2, 2, "SET old 1"), "+OK\r\n");
        world.run(5000);
        if hangs {
            world.nodes[broken].datastore_paused_until = u64::MAX;
        } else {
            world.nodes[broken].datastore.is_refusing = true;
        }
        assert_eq!(ask(&mut world, 2, 2, "SET new 1"), "+OK\r\n");
        world.run(2000);
        assert!(world.rebuild(2));
        world.run(1000);
        assert!(!status(&world, 2).is_rebuilding, "node {broken} hangs: {hangs}");
    }
}
