//! The batches of a replica under a steady load, and with a backlog.

use dynomite_tests::resp::words;

use crate::histories::QUORUM;
use crate::shards::{ask, replies};
use crate::votes::{at_quorum, relaxed_at_quorum};
use crate::world::World;

#[test]
fn a_follower_that_collects_entries_applies_all_and_reads_its_own_writes() {
    let (mut world, leader, [idle, follower]) = at_quorum();
    let count = |world: &mut World, at: usize, key: &[u8]| {
        let millis = world.wall_millis(at);
        world.nodes[at].datastore.ask(&[b"GET", key], millis).concat()
    };
    let mut own = 0;
    world.send(follower, follower, &words("INCR own"));
    for step in 0..1000 {
        world.send(leader, 10 + step % 20, &words("INCR steady"));
        world.step();
        if !replies(&mut world, follower).is_empty() {
            own += 1;
            assert_eq!(count(&mut world, follower, b"own"), own.to_string());
            world.send(follower, follower, &words("INCR own"));
        }
    }
    world.run(100);
    assert!(own > 10, "{own} writes");
    assert_eq!(count(&mut world, idle, b"steady"), "1000");
}

#[test]
fn decisions_do_not_wait_for_a_backlog_from_another_datacenter() {
    let mut world = World::new(fastrand::Rng::with_seed(1), &[1, 1]);
    world.bytes_max = 64 << 20;
    for at in [0, 1] {
        world.kill(at, true);
        world.start(at);
    }
    world.run(4000);
    assert_eq!(ask(&mut world, 0, 0, "DYNO_CONFIG:CONN_CONSISTENCY dc_quorum"), "+OK\r\n");
    world.nodes[0].datastore_paused_until = world.now + 600;
    let pairs: String = (0..2100).map(|key| format!(" {key} v")).collect();
    for client in 10..70 {
        world.send(1, client, &words(&format!("MSET{pairs}")));
        world.run(10);
    }
    let mut acknowledged = 0;
    world.send(0, 0, &words("INCR n"));
    while world.nodes[0].writer.as_ref().unwrap().status().unapplied > 2 {
        world.step();
        if replies(&mut world, 0).starts_with(':') {
            acknowledged += 1;
            world.send(0, 0, &words("INCR n"));
        }
    }
    assert!(acknowledged >= 5, "{acknowledged} writes");
}

#[test]
fn a_slow_datastore_is_not_read_before_it_has_the_writes_that_other_replicas_took_for_it() {
    let (mut world, _, [slow, _]) = at_quorum();
    world.nodes[slow].datastore_paused_until = world.now + 3000;
    world.run(2000);
    assert_eq!(ask(&mut world, slow, 9, "SET own 1"), "+OK\r\n");
    let is_readable = |world: &World| world.nodes[slow].writer.as_ref().unwrap().is_readable();
    for _ in 0..1000 {
        if !is_readable(&world) {
            world.step();
        }
    }
    let millis = world.wall_millis(slow);
    assert!(is_readable(&world) && world.nodes[slow].datastore.ask(&[b"GET", b"own"], millis) == ["1"]);
}

#[test]
fn a_client_that_lowers_its_level_under_a_steady_load_reads_its_own_writes() {
    assert!(count_overtaken_reads(0) + count_overtaken_reads(1) > 0);
}

/// Returns how often such a read has been right although the follower's datastore lacked the write at that moment.
fn count_overtaken_reads(follower: usize) -> usize {
    let (mut world, _, followers) = at_quorum();
    let at = followers[follower];
    world.jitter = 0;
    (9..14).for_each(|client| assert_eq!(ask(&mut world, at, client, QUORUM), "+OK\r\n"));
    let (mut expected, mut rounds, mut overtaken) = (String::new(), 0, 0);
    while rounds < 400 {
        world.send(at, 10 + world.now as usize % 4, &words("INCR n"));
        world.step();
        if replies(&mut world, 9) != expected {
            assert!(world.now < 40_000, "no {expected:?}");
            continue;
        }
        rounds += 1;
        let (line, value) = (format!("SET own {rounds}"), format!("{}", rounds - 1));
        if rounds % 2 == 1 {
            world.send(at, 9, &words(&line));
            expected = "+OK\r\n".to_owned();
            continue;
        }
        let millis = world.wall_millis(at);
        overtaken += usize::from(world.nodes[at].datastore.ask(&[b"GET", b"own"], millis).concat() != value);
        world.send(at, 9, &words("DYNO_CONFIG:CONN_CONSISTENCY dc_one"));
        world.send(at, 9, &[words("GET own"), words(QUORUM)].concat());
        let (mut all, wanted) = (String::new(), format!("+OK\r\n${}\r\n{value}\r\n+OK\r\n", value.len()));
        while all.len() < wanted.len() && all.matches("+OK").count() < 2 {
            world.send(at, 10 + world.now as usize % 4, &words("INCR n"));
            world.step();
            all += &replies(&mut world, 9);
        }
        assert_eq!(all, wanted);
        expected.clear();
    }
    overtaken
}

#[test]
fn an_idle_relaxed_follower_gets_all_decisions_in_fewer_messages_and_takes_the_place_of_a_dead_one() {
    let (mut world, leader, followers) = relaxed_at_quorum();
    world.jitter = 0;
    (10..30).for_each(|client| assert_eq!(ask(&mut world, leader, client, QUORUM), "+OK\r\n"));
    let write = |world: &mut World| {
        let before = followers.map(|at| world.nodes[at].sent.0);
        for step in 0..1000 {
            world.send(leader, 10 + step % 20, &words("INCR n"));
            world.step();
        }
        [0, 1].map(|at| world.nodes[followers[at]].sent.0 - before[at])
    };
    let sent = write(&mut world);
    let (busy, spare) = if sent[0] > sent[1] { (0, 1) } else { (1, 0) };
    assert!(10 * sent[spare] < 9 * sent[busy], "{sent:?}");
    world.nodes[followers[busy]].paused_until = u64::MAX;
    write(&mut world);
    world.run(30);
    let millis = world.wall_millis(0);
    assert_eq!(world.nodes[followers[spare]].datastore.ask(&[b"GET", b"n"], millis), ["2000"]);
}
