//! Random schedules of writes and expiries on both sides of a partition. The size of the log must not change their result.

use std::collections::BTreeSet;

use dynomite_tests::resp::words;

use crate::histories::QUORUM;
use crate::outages::{LARGE_DISK, counts, cut, lost, start};
use crate::shards::{ask, keys, replies};
use crate::world::World;

const KEYS: usize = 150;
/// The partition begins after round 0. The writes of the last round have a long time to live.
const ROUNDS: usize = 9;
const ROUND_MILLIS: u64 = 500;
/// A key expires if its side skips two rounds.
const LIFE_MILLIS: u64 = 1300;

/// The fields of a key. Each write has its own one, such as `b3` for the second side in round 3.
type Fields = BTreeSet<String>;

fn schedules(seed: u64) -> Vec<Fields> {
    let mut random = fastrand::Rng::with_seed(seed);
    let all = || (1..ROUNDS).flat_map(|round| [format!("a{round}"), format!("b{round}")]);
    (0..KEYS).map(|_| all().filter(|_| random.u8(..100) < 55).chain(["a0".to_owned()]).collect()).collect()
}

fn fields(world: &mut World, at: usize) -> Vec<Fields> {
    let millis = world.wall_millis(at);
    let read = |key| world.nodes[at].datastore.ask(&[b"HKEYS", format!("k{key}").as_bytes()], millis);
    (0..KEYS).map(read).map(Fields::from_iter).collect()
}

/// Returns the fields that either side serves at the end of the partition, and those that all replicas have after it.
/// The sides in `reducing` write more than their memory holds.
fn play(schedules: &[Fields], racks: usize, reducing: &[usize]) -> (Vec<Fields>, Vec<Fields>) {
    let mut world = start(&[racks, racks], LARGE_DISK);
    let nodes = [0, racks];
    for at in nodes {
        ask(&mut world, at, at, QUORUM);
    }
    for round in 0..ROUNDS {
        let life = if round + 1 < ROUNDS { LIFE_MILLIS } else { 900_000 };
        for (side, at) in ["a", "b"].into_iter().zip(nodes) {
            let field = format!("{side}{round}");
            for key in (0..KEYS).filter(|key| schedules[*key].contains(&field)) {
                let lines = [format!("HSET k{key} {field} 1"), format!("PEXPIRE k{key} {life}")];
                world.send(at, at, &lines.map(|line| words(&line)).concat());
            }
            world.run(ROUND_MILLIS / 2);
            assert!(!replies(&mut world, at).contains('-'));
        }
        if round == 0 {
            world.cuts.extend(
                (0..racks).flat_map(|one| (racks..2 * racks).flat_map(move |other| [(one, other), (other, one)])),
            );
        }
    }
    // The result of a key that expires during the catch-up would depend on the speed of that catch-up.
    cut(&mut world, racks);
    for at in reducing.iter().map(|side| nodes[*side]) {
        for _ in 0..6 {
            assert_eq!(ask(&mut world, at, at, &format!("SET other{at} {}", "x".repeat(60_000))), "+OK\r\n");
        }
        assert!(counts(&world, at).entries_overflowed > 0);
    }
    let [one, other] = nodes.map(|at| fields(&mut world, at));
    world.cuts.clear();
    keys(&mut world);
    assert_eq!(lost(&world), 0);
    (one.iter().zip(&other).map(|(one, other)| one | other).collect(), fields(&mut world, 0))
}

/// Returns the fields that one Redis would keep.
fn of_one_redis(schedule: &Fields) -> Fields {
    let (mut kept, mut deadline) = (Fields::new(), 0);
    for (step, field) in (0..).zip((0..ROUNDS).flat_map(|round| [format!("a{round}"), format!("b{round}")])) {
        let now = step * ROUND_MILLIS / 2;
        if schedule.contains(&field) {
            if now > deadline {
                kept.clear();
            }
            deadline = if step / 2 + 1 < ROUNDS as u64 { now + LIFE_MILLIS } else { u64::MAX };
            kept.insert(field);
        }
    }
    if deadline == u64::MAX { kept } else { Fields::new() }
}

#[test]
fn a_merge_keeps_the_served_fields_and_the_same_others_whatever_the_log_has_in_memory() {
    let mut failures = Vec::new();
    let show = |fields: &Fields| fields.iter().cloned().collect::<Vec<_>>().join(" ");
    for (seed, racks) in [(1, 1), (2, 1), (3, 3)] {
        let schedules = schedules(seed);
        let (_, in_memory) = play(&schedules, racks, &[]);
        for reducing in [&[][..], &[0], &[1], &[0, 1]] {
            let (served, merged) = play(&schedules, racks, reducing);
            for key in 0..KEYS {
                let fault = match &merged[key] {
                    merged if !merged.is_superset(&served[key]) => "LOSES",
                    merged if !merged.is_subset(&of_one_redis(&schedules[key])) => "REVIVES",
                    merged if *merged != in_memory[key] => "DIFFERS",
                    _ => continue,
                };
                let [all, served, merged, large] =
                    [&schedules, &served, &merged, &in_memory].map(|one| show(&one[key]));
                failures.push(format!(
                    "{fault} seed {seed} {reducing:?} k{key}: [{all}] served [{served}] merged [{merged}] in memory [{large}]"
                ));
            }
        }
    }
    assert!(failures.is_empty(), "{} keys:\n{}", failures.len(), failures.join("\n"));
}
