//! Draws a scenario from a seed: a cluster, all workloads, and overlapping faults in quick succession.
//!
//! A schedule stays within what replication promises to survive, so that every anomaly is a fault of the product. Nodes
//! keep their disks, and only one datastore ever loses its data or the end of its file. Only the host of that
//! datastore is ever destroyed, flushed, or restored from a snapshot. A clock that is far ahead expires keys, so of two
//! replicas only that host gets one. A host that leaves takes a copy of its keys along, so the only other copy stays
//! intact until that change is complete.

use fastrand::Rng;

use crate::history::{Promise, Workload};
use crate::ring::{Position, Ring};
use crate::scenario::{Keys, Level, Scenario, Step, Target};
use crate::scenarios::{ALL_WORKLOADS, BASE, UNEQUAL};

pub const NAME: &str = "random";
const SCHEDULE_MS: u64 = 15_000;
const CLUSTERS: &[&[usize]] = &[&[3], &[3], &[3], &[2], &[1, 1], &[2, 2], &[3, 1]];
const CHANGES: usize = 3;
/// Faults begin for so long after the start of each change.
const CHANGE_MS: u64 = 2500;
const FAR_SECONDS: i64 = 3600;
/// Stands for the host that may lose its data, while none may.
const NO_HOST: usize = usize::MAX;

/// The kind of cluster that a seed draws.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Kind {
    /// Even seeds: each rack is one host
    Fixed,
    /// Odd seeds: racks have different tokens, and the members change
    Changing,
}

impl Kind {
    pub fn of(seed: u64) -> Kind {
        if seed.is_multiple_of(2) { Kind::Fixed } else { Kind::Changing }
    }
}

/// The part of the cluster that a fault occupies. A part has one fault at a time.
#[derive(Clone, Copy, PartialEq)]
enum Part {
    Process(Target),
    Cuts,
    Delays,
    Bandwidth(usize),
    Clock(usize),
}

pub fn scenario(seed: u64) -> Scenario {
    let mut random = Rng::with_seed(seed);
    let mut scenario = Scenario {
        name: NAME,
        racks: pick(&mut random, CLUSTERS),
        level: pick(&mut random, &[Level::One, Level::Quorum, Level::SafeQuorum, Level::EachSafeQuorum]),
        has_aof: random.bool(),
        workloads: ALL_WORKLOADS,
        keys: pick(&mut random, &[Keys::Shared, Keys::Shared, Keys::OneWriter]),
        ..BASE
    };
    let steps = match Kind::of(seed) {
        Kind::Fixed => {
            let hosts = Vec::from_iter(scenario.ring().members);
            let fragile = pick(&mut random, &hosts);
            // A restored host that is cut off cannot know of later writes, and may be the majority of its datacenter.
            if random.u8(..3) == 0 && scenario.promise() != Promise::Fresh {
                faults_with_snapshot(&mut random, &scenario, &hosts, fragile)
            } else {
                let mut steps = faults(&mut random, &scenario, &hosts, fragile, SCHEDULE_MS);
                // Other levels may read a flushed datastore for a second.
                if scenario.promise() == Promise::Linearizable && random.bool() {
                    steps.insert(random.usize(..steps.len()), Step::Flush(fragile));
                }
                steps
            }
        }
        Kind::Changing => changes(&mut random, &mut scenario),
    };
    // Every workload has written before the first fault.
    scenario.steps = [vec![Step::Writes(200)], steps].concat().leak();
    scenario.in_scripts = random.u8(..4) == 0;
    if scenario.promise() != Promise::Linearizable {
        // Transactions do not exclude each other here, and with skewed clocks the earlier of two writes may win.
        let has_skew = scenario.steps.iter().any(|step| matches!(step, Step::Skew(..)));
        let is_promised = |workload: &Workload| match workload {
            Workload::Watch => false,
            Workload::Registers | Workload::Deletes => !has_skew,
            _ => true,
        };
        scenario.workloads = ALL_WORKLOADS.iter().copied().filter(is_promised).collect::<Vec<_>>().leak();
    }
    scenario
}

/// Returns faults, between which the fragile host is copied and later restored. In most draws it then starts cut off.
fn faults_with_snapshot(random: &mut Rng, scenario: &Scenario, hosts: &[usize], fragile: usize) -> Vec<Step> {
    let (node, datastore) = (Target::Node(fragile), Target::Datastore(fragile));
    let [before, between, after] = [(); 3].map(|()| faults(random, scenario, hosts, fragile, SCHEDULE_MS / 5));
    let save =
        vec![pick(random, &[Step::Stop(node), Step::Kill(node)]), Step::SaveSnapshot(fragile), Step::Start(node)];
    let cut = pick(random, &[Step::Isolate(fragile), Step::Isolate(fragile), Step::Wait(0)]);
    let restore = vec![Step::RestoreSnapshot(fragile), cut, Step::Start(datastore), Step::Start(node)];
    [before, save, between, restore, vec![Step::Wait(random.u64(100..5000)), Step::Reconnect], after].concat()
}

/// Gives the scenario unequal racks and spares. Returns changes of the members, each followed by faults.
fn changes(random: &mut Rng, scenario: &mut Scenario) -> Vec<Step> {
    let racks = scenario.racks.iter().sum();
    let mut sizes = vec![1; racks];
    (0..2).for_each(|_| sizes[random.usize(..racks)] += 1);
    let positions = sizes.into_iter().map(|size| &*free_positions(random, &[])[..size].to_vec().leak());
    scenario.positions = positions.collect::<Vec<_>>().leak();
    scenario.options = UNEQUAL.options;
    scenario.idle_keys = UNEQUAL.idle_keys;
    scenario.period_ms = UNEQUAL.period_ms;

    let mut ring = scenario.ring();
    let fragile = random.usize(..ring.members.len());
    let mut steps = Vec::new();
    for _ in 0..CHANGES {
        let change = std::iter::repeat_with(|| change(random, scenario, &mut ring, fragile)).flatten().next();
        steps.extend(change.expect("the draws have no end"));
        let hosts = Vec::from_iter(ring.members.clone());
        let mut lossy = fragile;
        if let Some(Step::Leave(host)) = steps.last() {
            ring.members.remove(host);
            if racks == 2 && ring.places[*host].rack != ring.places[fragile].rack {
                lossy = NO_HOST;
            }
        }
        steps.push(Step::Wait(random.u64(0..500)));
        steps.extend(faults(random, scenario, &hosts, lossy, CHANGE_MS));
        steps.push(Step::Changed);
    }
    steps
}

/// Draws a change and applies it to the ring, except that a leaving host stays. `None`: the ring does not allow it.
fn change(random: &mut Rng, scenario: &mut Scenario, ring: &mut Ring, fragile: usize) -> Option<Vec<Step>> {
    let host = pick(random, &Vec::from_iter(ring.members.clone()));
    let (mut place, racks) = (ring.places[host], ring.racks());
    let taken: Vec<_> = racks[place.rack].iter().map(|member| ring.places[*member].position).collect();
    place.position = free_positions(random, &taken)[0];
    // No rack disappears. One rack keeps two hosts.
    let can_go = |host: usize| racks[ring.places[host].rack].len() > 1 && ring.members.len() > racks.len() + 1;
    let destroyed = |wait, then| Some(vec![Step::Destroy(fragile), Step::Wait(wait), then]);
    match random.u8(..5) {
        0 => {
            let spare = ring.places.len();
            scenario.spares = [scenario.spares, &[(place.rack, place.position)]].concat().leak();
            ring.places.push(place);
            ring.members.insert(spare);
            Some(vec![Step::Join(spare)])
        }
        1 => {
            ring.places[host] = place;
            Some(vec![Step::Move(host, place.position)])
        }
        2 if can_go(host) => Some(vec![Step::Leave(host)]),
        3 if ring.members.contains(&fragile) && can_go(fragile) => {
            ring.members.remove(&fragile);
            destroyed(random.u64(0..2000), Step::Remove(fragile))
        }
        4 if ring.members.contains(&fragile) => destroyed(random.u64(0..2000), Step::Replace(fragile)),
        _ => None,
    }
}

/// Returns the positions that are not taken, in a random order. They are few, so that racks often share one.
fn free_positions(random: &mut Rng, taken: &[Position]) -> Vec<Position> {
    let mut free: Vec<_> = (0..100).step_by(10).filter(|position| !taken.contains(position)).collect();
    random.shuffle(&mut free);
    free
}

/// Returns overlapping faults of these hosts that begin within the duration. The last step ends the last fault.
fn faults(random: &mut Rng, scenario: &Scenario, hosts: &[usize], fragile: usize, duration_ms: u64) -> Vec<Step> {
    let mut timed: Vec<(u64, Step)> = Vec::new();
    let mut occupied: Vec<(Part, u64)> = Vec::new();
    let mut now = 0;
    while now < duration_ms {
        let (part, begin, end) = fault(random, scenario, hosts, fragile);
        occupied.retain(|(_, until)| *until >= now);
        if occupied.iter().all(|(other, _)| *other != part) {
            // Short faults end before anything is detected, and long ones outlast the timeouts.
            let until = now + if random.bool() { random.u64(50..1000) } else { random.u64(1000..7000) };
            timed.extend([(now, begin), (until, end)]);
            occupied.push((part, until));
        }
        now += random.u64(100..1500);
    }
    timed.sort_by_key(|(at, _)| *at);
    let mut previous = 0;
    let with_wait = |(at, step)| [Step::Wait(at - std::mem::replace(&mut previous, at)), step];
    timed.into_iter().flat_map(with_wait).collect()
}

/// Returns a fault's part, and the steps that begin and end it.
fn fault(random: &mut Rng, scenario: &Scenario, hosts: &[usize], fragile: usize) -> (Part, Step, Step) {
    let index = random.usize(..hosts.len());
    let (host, other) = (hosts[index], hosts[(index + random.usize(1..hosts.len())) % hosts.len()]);
    let any = pick(random, &[Target::Node(host), Target::Datastore(host)]);
    let lossy = pick(random, &[Target::Node(host), Target::Datastore(fragile)]);
    let lossy = if hosts.contains(&lossy.host()) { lossy } else { Target::Node(host) };
    let restarted = if scenario.has_aof { any } else { lossy };
    let partition = if scenario.racks.len() > 1 { Step::CutDatacenters } else { Step::Isolate(host) };
    let (delay, bandwidth) = (random.u64(5..200), pick(random, &[1, 4, 20]));
    let skew = pick(random, &[-FAR_SECONDS, -5, 5, FAR_SECONDS]);
    let has_two_replicas = scenario.racks.iter().sum::<usize>() == 2;
    let skewed = if skew == FAR_SECONDS && has_two_replicas && hosts.contains(&fragile) { fragile } else { host };
    let faults = [
        (Part::Process(restarted), Step::Kill(restarted), Step::Start(restarted)),
        (Part::Process(restarted), Step::Stop(restarted), Step::Start(restarted)),
        (Part::Process(any), Step::Pause(any), Step::Resume(any)),
        (Part::Process(lossy), Step::FillDisk(lossy), Step::FreeDisk(lossy)),
        (Part::Process(Target::Node(host)), Step::StallDisk(host), Step::ResumeDisk(host)),
        (Part::Cuts, Step::Cut(host, other), Step::Reconnect),
        (Part::Cuts, Step::CutOneWay(host, other), Step::Reconnect),
        (Part::Cuts, Step::Isolate(host), Step::Reconnect),
        (Part::Cuts, partition, Step::Reconnect),
        (Part::Delays, Step::Delay(host, delay), Step::Delay(host, 0)),
        (Part::Bandwidth(host), Step::Bandwidth(host, bandwidth), Step::Bandwidth(host, 0)),
        (Part::Clock(skewed), Step::Skew(skewed, skew), Step::Skew(skewed, 0)),
    ];
    pick(random, &faults)
}

fn pick<T: Copy>(random: &mut Rng, choices: &[T]) -> T {
    choices[random.usize(..choices.len())]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_seed_gives_the_same_scenario_again() {
        assert_eq!(scenario(7), scenario(7));
        assert_ne!(scenario(7).steps, scenario(8).steps);
    }

    #[test]
    fn only_odd_seeds_change_the_members_and_no_fault_starts_a_host_that_is_none() {
        for (seed, scenario) in (0..500).map(|seed| (seed, scenario(seed))) {
            assert_eq!(scenario.changes_members(), Kind::of(seed) == Kind::Changing);
            let (mut members, mut leaving) = (scenario.ring().members, None);
            for step in scenario.steps {
                match *step {
                    Step::Join(host) => assert!(members.insert(host)),
                    Step::Remove(host) => assert!(members.remove(&host)),
                    Step::Leave(host) => leaving = Some(host),
                    Step::Changed => assert!(leaving.take().is_none_or(|host| members.remove(&host))),
                    Step::Start(target) => assert!(members.contains(&target.host()), "{scenario:?}"),
                    _ => {}
                }
            }
        }
    }

    #[test]
    fn some_seed_has_each_level_and_each_fault_of_a_disk_or_of_the_bandwidth() {
        let all = format!("{:?}", (0..100).map(scenario).collect::<Vec<_>>());
        for word in [
            " One",
            " Quorum",
            " SafeQuorum",
            "EachSafeQuorum",
            "FillDisk",
            "StallDisk",
            "Restore",
            "Bandwidth",
            "Flush",
        ] {
            assert!(all.contains(word), "{word}");
        }
    }

    #[test]
    fn at_most_one_datastore_loses_data() {
        for scenario in (0..500).map(scenario) {
            let losing = scenario.steps.iter().filter_map(|step| match step {
                Step::Kill(Target::Datastore(host)) | Step::Stop(Target::Datastore(host)) if !scenario.has_aof => {
                    Some(host)
                }
                Step::Skew(host, FAR_SECONDS) if scenario.ring().places.len() == 2 => Some(host),
                Step::FillDisk(Target::Datastore(host))
                | Step::Destroy(host)
                | Step::RestoreSnapshot(host)
                | Step::Flush(host) => Some(host),
                _ => None,
            });
            assert!(losing.collect::<BTreeSet<_>>().len() <= 1, "{scenario:?}");
        }
    }
}
