//! Chooses the cluster, the clients and the kinds of faults of a seed, and plays it.

use dynomite_log::Version;

use super::{FIRST_WITH_CHANGES, INSIDE_MODEL, Run, STABLE_FAULTS, WIDE, WITH_DATABASES, WITH_MEMCACHED, WITH_SYNCS};
use crate::cache;
use crate::clients::Clients;
use crate::datastore::Policy;
use crate::faults::{CHANGES, FAULTS, Fault};
use crate::features::{Feature, Features};
use crate::host::Restored;
use crate::losses::Losses;
use crate::progress::Timeline;
use crate::reports::Reports;
use crate::ring::random_tokens;
use crate::verdict::{self, Verdict};
use crate::workload::Workload;
use crate::world::{Slowness, World};

const SHAPES: &[&[usize]] = &[&[3], &[3], &[3], &[5], &[2], &[3, 1], &[2, 2], &[3, 3], &[1, 1, 1]];

/// The faults that a feature adds to those of a seed.
const FEATURE_FAULTS: &[(Feature, &[Fault])] = &[
    (Feature::SeveralLosses, &[Fault::DatastoreRollback, Fault::PowerFailure, Fault::StopWithoutFiles]),
    (Feature::Removals, &[Fault::RemoveRunning, Fault::RemoveRunning]),
    (Feature::Overflow, &[Fault::Isolate, Fault::CutDatacenter]),
    (Feature::SlowDatastores, &[Fault::SlowDatastore, Fault::SlowDatastore]),
    (Feature::NoVolume, &[Fault::Kill, Fault::Kill, Fault::Stop]),
    (Feature::Flushes, &[Fault::FlushKeys, Fault::FlushMarker]),
    (Feature::ClockJumps, &[Fault::ClockJump, Fault::ClockJump]),
    (Feature::Blackouts, &[Fault::Blackout, Fault::Blackout, Fault::DatastoresRestart, Fault::SlowDisk]),
    (
        Feature::Snapshots,
        &[Fault::Restore(Restored::Host), Fault::Restore(Restored::Files), Fault::Restore(Restored::Datastore)],
    ),
];

/// Narrows what seeds play.
#[derive(Clone, Copy)]
pub struct Focus<'a> {
    /// Unless it is empty, only these faults occur.
    pub faults: &'a [Fault],
    pub features: Option<Features>,
}

/// Returns the tokens of one to three nodes, and of two spare ones.
fn random_rack(random: &mut fastrand::Rng) -> Vec<Vec<u32>> {
    let mut nodes: Vec<Vec<u32>> = Vec::new();
    for _ in 0..random.usize(1..4) {
        let tokens = random_tokens(random);
        nodes.extend(nodes.iter().flatten().all(|token| !tokens.contains(token)).then_some(tokens));
    }
    [nodes, vec![Vec::new(); 2]].concat()
}

pub fn play(seed: u64, focus: Focus<'_>) -> Verdict {
    let (mut random, mut wide_random) = (fastrand::Rng::with_seed(seed), fastrand::Rng::with_seed(!seed));
    let is_cache = seed & WITH_MEMCACHED != 0;
    let (is_wide, has_databases) = (seed & WIDE != 0 && !is_cache, seed & WITH_DATABASES != 0);
    let features = match is_wide {
        true => focus.features.unwrap_or(Features::random(&mut wide_random, seed & WITH_SYNCS != 0)),
        false if is_cache => focus.features.unwrap_or(cache::random_features(&mut wide_random)),
        false => Features::of(&[Feature::FixedKeys]),
    };
    let is_inside_model = is_wide && seed & INSIDE_MODEL != 0;
    let features = if is_inside_model { features.inside_model() } else { features };
    let racks = SHAPES[random.usize(..SHAPES.len())];
    let mut kinds: Vec<Fault> = (0..random.usize(2..7)).map(|_| FAULTS[random.usize(..FAULTS.len())]).collect();
    let has_changes = seed & !(WITH_DATABASES | WIDE | WITH_MEMCACHED | STABLE_FAULTS | WITH_SYNCS | INSIDE_MODEL)
        >= FIRST_WITH_CHANGES;
    if has_changes {
        kinds.extend((0..random.usize(2..8)).map(|_| CHANGES[random.usize(..CHANGES.len())]));
    }
    kinds.extend(FEATURE_FAULTS.iter().filter(|(feature, _)| features.has(*feature)).flat_map(|(_, faults)| *faults));
    kinds.extend(is_cache.then(|| cache::FAULTS[random.usize(..cache::FAULTS.len())]));
    if is_inside_model && features.has(Feature::Blackouts) {
        kinds.push(Fault::SyncFails);
    }
    if !focus.faults.is_empty() {
        kinds = focus.faults.to_vec();
    }
    kinds.extend([Fault::Start, Fault::Start, Fault::Reconnect]);
    tracing::info!("racks {racks:?}, faults {kinds:?}, features {features:?}");
    let version = if seed & WITH_SYNCS == 0 { Version::OLDEST } else { Version::NEWEST };
    let tokens = |random: &mut _| if has_changes { random_rack(random) } else { vec![vec![0]] };
    let mut world = World::of_version(random, racks, version, tokens);
    let mut run = Run {
        clients: features.has(Feature::FixedKeys).then(|| Clients::new(&mut world, has_databases)),
        workload: is_wide.then(|| Workload::new(&world, wide_random.fork(), features, has_databases)),
        cache: is_cache.then(|| cache::equip(&mut world, wide_random.fork(), features)),
        timeline: Timeline::new(&world),
        losses: Losses::new(racks),
        reports: Reports::default(),
        injected: Vec::new(),
        is_inside_model,
        racks_without_disk: Default::default(),
        has_resolved: false,
        evicting_rack: None,
        aims_at_calls: is_cache && seed % 4 < 2,
        fault_random: (seed & STABLE_FAULTS != 0).then(|| wide_random.fork()),
        random: wide_random,
        features,
        world,
    };
    run.equip(seed & WITH_SYNCS != 0 && !is_cache && !features.has(Feature::NoCheckpoints));
    let mut verdict = match run.play(&kinds) {
        Ok(()) if is_cache => cache::judge(&mut run),
        Ok(()) => verdict::judge(&mut run),
        Err((kind, text)) => Verdict::of_abort(kind, text, &run),
    };
    if run.promises_only_agreement() {
        verdict.keep_only_disagreements();
    }
    verdict.setting = format!("racks {racks:?}, features {features:?}");
    verdict
}

impl Run {
    /// Gives the nodes what the features ask for.
    fn equip(&mut self, takes_checkpoints: bool) {
        let (world, has) = (&mut self.world, |feature| self.features.has(feature));
        // 100 Mbit/s carry a large value to all replicas within a second, and 10 Mbit/s carry the small ones.
        let bandwidth = if has(Feature::LargeValues) || has(Feature::Overflow) { 12_500_000 } else { 1_250_000 };
        for node in &mut world.nodes {
            node.bandwidth = has(Feature::LimitedLinks).then_some(bandwidth);
            node.loses_files = has(Feature::NoVolume);
            node.policy = if has(Feature::Eviction) { Policy::AllKeys } else { Policy::NoEviction };
            node.sync_millis = if has(Feature::Blackouts) { self.random.u64(..12) } else { 0 };
            node.is_relaxed = has(Feature::Relaxed) && self.random.bool();
            if takes_checkpoints {
                (node.takes_checkpoints, node.checkpoint_period) = (true, [0, 1000, 4000][self.random.usize(..3)]);
            }
            if has(Feature::SlowDatastores) {
                node.slowness = Slowness { micros_per_command: self.random.u64(..200), nanos_per_byte: 2 };
            }
        }
        self.evicting_rack =
            has(Feature::Eviction).then(|| world.nodes[self.random.usize(..world.nodes.len())].place.rack);
        if has(Feature::LargeValues) {
            (world.bytes_max, world.call_bytes_max) = (64 << 20, 32 << 10);
        }
        if has(Feature::Overflow) {
            (world.bytes_max, world.disk_factor) = (128 << 10, [1, 1, 4, 1000][self.random.usize(..4)]);
        }
        if takes_checkpoints || [Feature::Overflow, Feature::LargeValues, Feature::Relaxed].into_iter().any(has) {
            for at in world.members() {
                world.kill(at, true);
                world.start(at);
            }
        }
    }
}
