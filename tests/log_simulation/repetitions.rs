//! Writes that a second leader executes, because the datastore of the first one has not answered.

use dynomite_log::rules::{Rule, WITHOUT};
use dynomite_tests::resp::words;

use crate::datastore::Datastore;
use crate::world::World;

/// The leader's datastore pauses before two writes. Its successor acknowledges them, and then every other host loses its
/// log and its data. Returns the values that each replica has in the end.
fn values_after_losses(seed: u64, racks: usize) -> Vec<String> {
    let mut world = World::new(fastrand::Rng::with_seed(seed), &[racks]);
    world.run(5000);
    let leader = world.leader().unwrap();
    let entry = (leader + seed as usize) % racks;
    let send = |world: &mut World, lines: &[&str]| {
        world.replies.clear();
        world.send(entry, 0, &lines.iter().flat_map(|line| words(line)).collect::<Vec<u8>>());
        world.run(2500);
        String::from_utf8(world.replies.iter().flat_map(|(_, bytes)| bytes.clone()).collect()).unwrap()
    };
    let first = send(&mut world, &["DYNO_CONFIG:CONN_CONSISTENCY dc_quorum", "INCR n", "RPUSH list a"]);
    assert_eq!(first, "+OK\r\n:1\r\n:1\r\n", "seed {seed}");
    world.nodes[leader].datastore_paused_until = world.now + 3000;
    assert_eq!(send(&mut world, &["INCR n", "RPUSH list b"]), ":2\r\n:2\r\n", "seed {seed}");
    let others = || (0..racks).filter(|at| *at != leader);
    for at in others() {
        world.kill(at, true);
        world.lose_files(at, false);
        world.nodes[at].datastore = Datastore::new(seed);
    }
    world.run(1000);
    others().for_each(|at| world.start(at));
    world.run(10_000);
    assert!(world.is_settled(true), "seed {seed}");
    let values = |at: usize| {
        let (millis, datastore) = (world.wall_millis(at), &mut world.nodes[at].datastore);
        [datastore.ask(&[b"GET", b"n"], millis), datastore.ask(&[b"LRANGE", b"list", b"0", b"-1"], millis)]
            .concat()
            .join(" ")
    };
    (0..racks).map(values).collect()
}

#[test]
fn a_repeated_write_counts_once_if_only_the_first_leader_survives() {
    for (seed, racks) in (0..6).flat_map(|seed| [(seed, 2), (seed, 3)]) {
        assert_eq!(values_after_losses(seed, racks), vec!["2 a b"; racks], "seed {seed}");
    }
}

#[test]
fn without_the_images_it_counts_twice() {
    WITHOUT.set(Some(Rule::Repetition));
    assert!((0..6).any(|seed| values_after_losses(seed, 2) == ["3 a b b"; 2]));
}
