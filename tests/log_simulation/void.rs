//! Decisions that become void, because the leader's datastore has not answered them.

use dynomite_log::rules::{Rule, WITHOUT};
use dynomite_tests::resp::words;

use crate::datastore::Datastore;
use crate::world::World;

type Exchange = (&'static [&'static str], &'static str);

/// The next leader repeats these writes.
const REPEATED: Exchange = (&["INCR n", "RPUSH list b"], ":2\r\n:2\r\n");
/// The time of this wait is over before there is a next leader, but the list was never empty.
const OVERDUE: Exchange = (&["BLPOP list 0.3"], "*2\r\n$4\r\nlist\r\n$1\r\na\r\n");

/// The leader's datastore pauses before a client's requests, which get these replies. Then every other host loses its log and
/// its data. Returns the values that each replica has in the end.
fn values_after_losses(seed: u64, racks: usize, (requests, replies): Exchange) -> Vec<String> {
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
    assert_eq!(send(&mut world, requests), replies, "seed {seed}");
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
fn a_void_write_does_not_count_if_only_its_leader_survives() {
    for (seed, racks) in (0..4).flat_map(|seed| [(seed, 2), (seed, 3)]) {
        assert_eq!(values_after_losses(seed, racks, REPEATED), vec!["2 a b"; racks], "seed {seed}");
        assert_eq!(values_after_losses(seed, racks, OVERDUE), vec!["1"; racks], "seed {seed}");
    }
}

#[test]
fn without_the_images_it_counts() {
    WITHOUT.set(Some(Rule::Suspects));
    assert_eq!(values_after_losses(0, 2, REPEATED), ["3 a b b"; 2]);
}
