//! Random schedules of writes and expiries on both sides of a partition. The size of the log must not change their result.

use std::collections::{BTreeMap, BTreeSet};

use dynomite_tests::resp::words;

use crate::histories::QUORUM;
use crate::outages::{LARGE_DISK, counts, lost, start};
use crate::shards::{ask, keys, replies};

const KEYS: usize = 150;
/// The two sides write in turn. The partition begins after the first write, and the last write of each side lasts.
const STEPS: u64 = 18;
const STEP_MILLIS: u64 = 250;
const LASTING_MILLIS: u64 = 900_000;

/// The steps in which a key is written, each with its time to live. Each write sets a field that is named after its step.
type Schedule = BTreeMap<u64, u64>;
type Fields = BTreeSet<u64>;

/// The datacenters, and the number of nodes on each side. Two datacenters use quorums.
#[derive(Clone, Copy, Debug)]
struct Shape(&'static [usize], usize);

fn schedules(seed: u64, lives: &[u64]) -> Vec<Schedule> {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut schedules = vec![Schedule::new(); KEYS];
    for schedule in &mut schedules {
        for step in [0].into_iter().chain(2..STEPS) {
            if step == 0 || random.u8(..100) < 55 {
                schedule
                    .insert(step, if step + 2 < STEPS { lives[random.usize(..lives.len())] } else { LASTING_MILLIS });
            }
        }
    }
    schedules
}

/// Returns the fields that one Redis keeps after these writes.
fn of_one_redis(writes: impl Iterator<Item = (u64, u64)>) -> Fields {
    let (mut kept, mut deadline) = (Fields::new(), 0);
    for (step, life) in writes {
        if step * STEP_MILLIS > deadline {
            kept.clear();
        }
        kept.insert(step);
        deadline = step * STEP_MILLIS + life;
    }
    if deadline >= LASTING_MILLIS { kept } else { Fields::new() }
}

/// Returns the fields that all replicas have after the partition, which ends `rest_millis` after the last write.
/// The sides in `reducing` write more than their memory holds.
fn play(schedules: &[Schedule], Shape(racks, side): Shape, reducing: &[usize], rest_millis: u64) -> Vec<Fields> {
    let mut world = start(racks, LARGE_DISK);
    let nodes = [0, side];
    if racks.len() > 1 {
        assert_eq!(nodes.map(|at| ask(&mut world, at, at, QUORUM)), ["+OK\r\n"; 2]);
    }
    for (step, at) in (0..STEPS).zip(nodes.into_iter().cycle()) {
        // The last writes of the keys stay in memory, so they are reduced after earlier ones of the other side.
        if step > 1 && reducing.contains(&usize::from(at > 0)) {
            world.send(at, at, &words(&format!("SET other{at} {}", "x".repeat(5000))).repeat(15));
        }
        for (key, schedule) in schedules.iter().enumerate() {
            let Some(life) = schedule.get(&step) else { continue };
            let lines = [format!("HSET k{key} {step} 1"), format!("PEXPIRE k{key} {life}")];
            world.send(at, at, &lines.map(|line| words(&line)).concat());
        }
        world.run(STEP_MILLIS);
        assert!(!replies(&mut world, at).contains('-'));
        if step == 1 {
            world
                .cuts
                .extend((0..side).flat_map(|one| (side..2 * side).flat_map(move |other| [(one, other), (other, one)])));
        }
    }
    world.run(rest_millis);
    assert!(reducing.iter().all(|side| counts(&world, nodes[*side]).entries_overflowed > 0));
    world.cuts.clear();
    keys(&mut world);
    assert_eq!(lost(&world), 0);
    let millis = world.wall_millis(0);
    let read = |key| world.nodes[0].datastore.ask(&[b"HKEYS", format!("k{key}").as_bytes()], millis);
    (0..KEYS).map(read).map(|names| names.iter().map(|name| name.parse().unwrap()).collect()).collect()
}

/// Returns the keys with a wrong result. If all writes have one time to live, no write shortens the life of another one.
fn wrong_keys(seed: u64, shape: Shape, lives: &[u64]) -> Vec<String> {
    let schedules = schedules(seed, lives);
    let in_memory = play(&schedules, shape, &[], 2500);
    let mut wrong = Vec::new();
    for (reducing, rest_millis) in [(&[][..], 0), (&[0, 1], 0), (&[0], 2500), (&[1], 2500), (&[0, 1], 2500)] {
        let merged = play(&schedules, shape, reducing, rest_millis);
        for ((schedule, merged), in_memory) in schedules.iter().zip(&merged).zip(&in_memory) {
            let writes = || schedule.iter().map(|(step, life)| (*step, *life));
            let [one, other] =
                [0, 1].map(|side| of_one_redis(writes().filter(|(step, _)| *step == 0 || step % 2 == side)));
            let right = of_one_redis(writes());
            let served = &(&one | &other) & &right;
            // The result of a key that expires during the catch-up depends on the speed of that catch-up.
            let differs = rest_millis > 0 && merged & &right != in_memory & &right;
            if differs
                || !served.is_subset(merged)
                || !served.is_subset(in_memory)
                || lives.len() == 1 && !merged.is_subset(&right)
            {
                wrong.push(format!(
                    "{shape:?}, {reducing:?} reduce after {rest_millis} ms: {schedule:?} leaves {merged:?}, and {in_memory:?} in memory"
                ));
            }
        }
    }
    wrong
}

#[test]
fn a_merge_keeps_the_served_fields_and_the_same_others_whatever_the_log_has_in_memory() {
    let mut wrong = Vec::new();
    for (seed, shape) in (1..).zip([Shape(&[1, 1], 1), Shape(&[3, 3], 3), Shape(&[2], 1), Shape(&[4], 2)]) {
        for lives in [&[1300][..], &[600, 1300, 2100]] {
            wrong.extend(wrong_keys(seed, shape, lives));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
