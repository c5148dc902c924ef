//! Draws a scenario from a seed: a cluster, all workloads, and overlapping faults in quick succession.
//!
//! A schedule stays within what replication promises to survive, so that every anomaly is a fault of the product. Nodes
//! keep their disks, and only one datastore ever loses its data or the end of its file.

use fastrand::Rng;

use crate::history::{Promise, Workload};
use crate::scenario::{Keys, Level, Scenario, Step, Target};
use crate::scenarios::{ALL_WORKLOADS, BASE};

pub const NAME: &str = "random";
const SCHEDULE_MS: u64 = 15_000;
const CLUSTERS: &[&[usize]] = &[&[3], &[3], &[3], &[2], &[1, 1], &[2, 2], &[3, 1]];

/// The part of the cluster that a fault occupies. A part has one fault at a time.
#[derive(Clone, Copy, PartialEq)]
enum Part {
    Process(Target),
    Cuts,
    Delays,
    Clock(usize),
}

pub fn scenario(seed: u64) -> Scenario {
    let mut random = Rng::with_seed(seed);
    let mut scenario = Scenario {
        name: NAME,
        racks: pick(&mut random, CLUSTERS),
        level: pick(&mut random, &[Level::One, Level::Quorum, Level::SafeQuorum]),
        has_aof: random.bool(),
        workloads: ALL_WORKLOADS,
        keys: pick(&mut random, &[Keys::Shared, Keys::Shared, Keys::OneWriter]),
        ..BASE
    };
    scenario.steps = schedule(&mut random, &scenario).leak();
    scenario.in_scripts = random.u8(..4) == 0;
    if scenario.promise() == Promise::Convergent {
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

fn schedule(random: &mut Rng, scenario: &Scenario) -> Vec<Step> {
    let fragile = random.usize(..scenario.datacenters().len());
    let mut timed: Vec<(u64, Step)> = Vec::new();
    let mut occupied: Vec<(Part, u64)> = Vec::new();
    let mut now = 0;
    while now < SCHEDULE_MS {
        let (part, begin, end) = fault(random, scenario, fragile);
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
    // Every workload has written before the first fault.
    [Step::Writes(200)].into_iter().chain(timed.into_iter().flat_map(with_wait)).collect()
}

/// Returns a fault's part, and the steps that begin and end it.
fn fault(random: &mut Rng, scenario: &Scenario, fragile: usize) -> (Part, Step, Step) {
    let hosts = scenario.datacenters().len();
    let host = random.usize(..hosts);
    let other = (host + random.usize(1..hosts)) % hosts;
    let any = pick(random, &[Target::Node(host), Target::Datastore(host)]);
    let lossy = pick(random, &[Target::Node(host), Target::Datastore(fragile)]);
    let restarted = if scenario.has_aof { any } else { lossy };
    let partition = if scenario.racks.len() > 1 { Step::CutDatacenters } else { Step::Isolate(host) };
    let faults = [
        (Part::Process(restarted), Step::Kill(restarted), Step::Start(restarted)),
        (Part::Process(restarted), Step::Stop(restarted), Step::Start(restarted)),
        (Part::Process(any), Step::Pause(any), Step::Resume(any)),
        (Part::Process(lossy), Step::FillDisk(lossy), Step::FreeDisk(lossy)),
        (Part::Cuts, Step::Cut(host, other), Step::Reconnect),
        (Part::Cuts, Step::CutOneWay(host, other), Step::Reconnect),
        (Part::Cuts, Step::Isolate(host), Step::Reconnect),
        (Part::Cuts, partition, Step::Reconnect),
        (Part::Delays, Step::Delay(host, random.u64(5..200)), Step::Delay(host, 0)),
        (Part::Clock(host), Step::Skew(host, pick(random, &[-3600, -5, 5, 3600])), Step::Skew(host, 0)),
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
    fn at_most_one_datastore_loses_data() {
        for scenario in (0..500).map(scenario) {
            let losing = scenario.steps.iter().filter_map(|step| match step {
                Step::Kill(Target::Datastore(host)) | Step::Stop(Target::Datastore(host)) if !scenario.has_aof => {
                    Some(host)
                }
                Step::FillDisk(Target::Datastore(host)) => Some(host),
                _ => None,
            });
            assert!(losing.collect::<BTreeSet<_>>().len() <= 1, "{scenario:?}");
        }
    }
}
