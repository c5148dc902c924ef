//! Copies from datastores whose dumps are slow.

use dynomite_log::{NodeId, Writer};
use dynomite_tests::resp::words;

use crate::outages;
use crate::shards::keys;
use crate::world::World;

/// Returns a cluster with one key, its leader, and a follower.
fn start(seed: u64) -> (World, usize, usize) {
    let mut world = World::new(fastrand::Rng::with_seed(seed), &[3]);
    world.run(5000);
    world.send(0, 0, &words("SET large 1"));
    world.run(1000);
    world.nodes.iter_mut().for_each(|node| node.dump_millis = 5000);
    let leader = world.leader().unwrap();
    (world, leader, (leader + 1 + seed as usize % 2) % 3)
}

fn writer(world: &mut World, at: usize) -> &mut Writer {
    world.nodes[at].writer.as_mut().unwrap()
}

#[test]
fn a_rebuild_waits_for_the_follower_and_spares_the_leader() {
    for seed in 0..4 {
        let (mut world, leader, follower) = start(seed);
        assert!(writer(&mut world, follower).rebuild());
        world.run(30_000);
        assert!(world.is_settled(true), "seed {seed}: {:?}", writer(&mut world, follower).status());
        assert_eq!((world.leader(), world.nodes[leader].dumps), (Some(leader), 0), "seed {seed}");
        assert!(world.nodes[3 - leader - follower].dumps > 0);
    }
}

#[test]
fn an_ordered_rebuild_is_refused_while_the_only_source_lacks_writes_of_the_datastore() {
    let mut world = outages::start(&[1, 1], outages::SMALL_DISK);
    outages::cut(&mut world, 1);
    outages::overflow(&mut world, 0);
    world.cuts.clear();
    let has_begun = (0..30_000).any(|_| {
        world.run(1);
        writer(&mut world, 0).rebuild()
    });
    assert!(has_begun);
    assert_eq!(outages::count_keys(&mut world, 1), outages::count_keys(&mut world, 0));
    assert_eq!((keys(&mut world).len(), outages::lost(&world)), (100, 0));
}

#[test]
fn a_rebuild_spares_a_leader_that_was_just_elected() {
    for seed in 0..8 {
        let mut world = World::new(fastrand::Rng::with_seed(seed), &[4]);
        world.run(5000);
        world.send(0, 0, &words("SET large 1"));
        world.run(1000 + 13 * seed);
        world.nodes.iter_mut().for_each(|node| node.dump_millis = 1);
        let previous = world.leader().unwrap();
        world.kill(previous, true);
        let elected = (0..1000).find_map(|_| {
            world.step();
            let leader = world.leader()?;
            let follower = (0..4).rfind(|at| ![previous, leader].contains(at))?;
            let id = writer(&mut world, leader).id();
            (writer(&mut world, follower).status().leader == Some(id)).then_some((leader, follower))
        });
        let (leader, follower) = elected.unwrap();
        assert!(writer(&mut world, follower).rebuild());
        world.run(3000);
        assert_eq!(world.nodes[leader].dumps, 0, "seed {seed}");
        assert!(world.nodes.iter().any(|node| node.dumps > 0), "seed {seed}");
    }
}

#[test]
fn a_replica_that_lacks_the_key_gets_it_in_the_end() {
    for seed in 0..4 {
        let (mut world, leader, follower) = start(seed);
        let before = writer(&mut world, follower).status().counts.keys_copied;
        writer(&mut world, follower).copy(NodeId(leader as u64 + 1), &[b"large"[..].into()]);
        world.run(40_000);
        let status = writer(&mut world, follower).status();
        assert_eq!((status.keys_in_doubt, status.counts.keys_copied), (0, before + 1), "seed {seed}");
    }
}

#[test]
fn each_source_dumps_a_key_once_however_long_that_takes() {
    for (seed, dump_millis) in (0..4).zip([3000, 5000, 9000, 20_000]) {
        let (mut world, _, follower) = start(seed);
        world.nodes.iter_mut().for_each(|node| node.dump_millis = dump_millis);
        // The connection breaks behind the batch, so the follower does not know what the write has done.
        world.nodes[follower].datastore_paused_until = world.now + 200;
        world.send((follower + 1) % 3, 0, &words("INCR large"));
        world.run(100);
        let (millis, node) = (world.wall_millis(follower), &mut world.nodes[follower]);
        node.to_datastore.drain(..).for_each(|batch| _ = node.datastore.execute(&batch, millis));
        world.disconnect(follower);
        world.run(500);
        assert_eq!(writer(&mut world, follower).status().keys_in_doubt, 1, "seed {seed}");
        // The follower reads its own value, too.
        world.run(2 * dump_millis + 2000);
        assert!(world.is_settled(true), "seed {seed}: {:?}", writer(&mut world, follower).status());
        assert!(world.nodes.iter().all(|node| node.dumps <= 1), "seed {seed}");
    }
}

#[test]
fn a_rebuild_ends_while_clients_write_the_same_keys_faster_than_it_copies() {
    rebuild_under_load(|round, key| match key {
        0..10 => format!("SADD s{round}:{key} a"),
        _ => format!("INCR n{}", round % 5 * 500 + key),
    });
}

#[test]
fn a_rebuild_ends_while_clients_create_keys_faster_than_it_copies() {
    rebuild_under_load(|round, key| match key % 2 {
        0 => format!("SET s{round}:{} 1", key / 2),
        _ => format!("INCR s{round}:{}", key / 2),
    });
}

/// `line` makes each of the 500 requests of a round.
fn rebuild_under_load(line: impl Fn(usize, usize) -> String) {
    let (mut world, leader, follower) = start(0);
    // A dump has at most 500 keys.
    world.nodes.iter_mut().for_each(|node| node.dump_millis = 500);
    let write = |world: &mut World, round: usize| {
        world.send(leader, 0, &(0..500).flat_map(|key| words(&line(round, key))).collect::<Vec<u8>>());
        world.run(200);
    };
    (0..5).for_each(|round| write(&mut world, round));
    assert!(writer(&mut world, follower).rebuild());
    let has_ended = (5..150).any(|round| {
        write(&mut world, round);
        writer(&mut world, follower).is_readable()
    });
    assert!(has_ended, "{:?}", writer(&mut world, follower).status());
    world.run(2000);
    assert!(world.is_settled(true));
}

#[test]
fn a_key_comes_from_the_replica_that_a_comparison_has_chosen() {
    let (mut world, leader, follower) = start(0);
    world.nodes.iter_mut().for_each(|node| node.dump_millis = 0);
    let (source, millis) = (3 - leader - follower, world.wall_millis(0));
    for (at, node) in world.nodes.iter_mut().enumerate() {
        node.datastore.ask(&[b"SET", b"odd", at.to_string().as_bytes()], millis);
    }
    // The writer's periodic work comes before the question.
    world.kill(source, true);
    world.run(500);
    writer(&mut world, follower).copy(NodeId(source as u64 + 1), &[b"odd"[..].into()]);
    world.run(300);
    world.start(source);
    world.run(1500);
    assert_eq!(world.nodes[follower].datastore.ask(&[b"GET", b"odd"], millis), [source.to_string()]);
}

#[test]
fn a_source_reads_few_large_values_at_once_after_many_small_ones() {
    let (mut world, leader, follower) = start(0);
    world.nodes.iter_mut().for_each(|node| node.dump_millis = 0);
    let (source, millis, large) = (3 - leader - follower, world.wall_millis(0), vec![b'v'; 400_000]);
    for at in [leader, source] {
        for key in 0..3100 {
            let value = if key < 3000 { b"1" } else { &large[..] };
            world.nodes[at].datastore.ask(&[b"SET", format!("k{key:04}").as_bytes(), value], millis);
        }
    }
    assert!(writer(&mut world, follower).rebuild());
    let step = |_| {
        let before = world.nodes[source].work.bytes;
        world.step();
        world.nodes[source].work.bytes - before
    };
    let bytes: Vec<u64> = (0..5000).map(step).collect();
    // The count has each value twice: as the reply within a script, and as the script's reply.
    assert!(
        bytes.iter().sum::<u64>() > 40_000_000 && bytes.iter().max() < Some(&10_000_000),
        "{:?}",
        bytes.iter().max()
    );
    assert_eq!(keys(&mut world).len(), 3101);
}

#[test]
fn a_rebuild_keeps_its_progress_while_it_hears_nobody() {
    let (mut world, leader, follower) = start(0);
    world.nodes.iter_mut().for_each(|node| node.dump_millis = 500);
    let pairs: String = (0..6000).map(|key| format!(" {{a}}{key} 1")).collect();
    world.send(leader, 0, &words(&format!("MSET{pairs}")));
    world.run(5000);
    let before = writer(&mut world, follower).status().counts;
    assert!(writer(&mut world, follower).rebuild());
    let gaps = (0..20).position(|_| {
        world.run(2500);
        let has_ended = writer(&mut world, follower).is_readable();
        (0..3).filter(|at| *at != follower).for_each(|at| world.nodes[at].paused_until = world.now + 800);
        has_ended
    });
    let counts = writer(&mut world, follower).status().counts;
    assert!(gaps >= Some(2), "{gaps:?}");
    // The functions count as a key.
    assert_eq!((counts.rebuilds - before.rebuilds, counts.keys_copied - before.keys_copied), (1, 6002));
}
