//! The features of a seed. Each one is rare enough that most seeds are cheap, and free of any known fault.

use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Feature {
    /// The clients of `clients` run beside those of `workload`.
    FixedKeys,
    /// A last phase keeps a minority broken.
    BrokenMinority,
    ShortDeadlines,
    Scripts,
    Streams,
    /// Some keys are written at `dc_each_safe_quorum`, and read in every datacenter.
    EachQuorum,
    /// Each connection has keys of its own, on which it mixes simple writes with the leader's commands.
    OwnKeys,
    LargeValues,
    LimitedLinks,
    SlowDatastores,
    /// The datastores of one rack evict keys.
    Eviction,
    /// Several hosts lose state in one episode.
    SeveralLosses,
    Snapshots,
    /// Each node loses its files with its process, as in a container without a volume.
    NoVolume,
    /// Another client of a datastore flushes its keys or its marker.
    Flushes,
    /// Nodes are removed from the ring while they run.
    Removals,
    /// The logs are so small that an outage fills them.
    Overflow,
    /// The clock of one host at a time is minutes or a year off.
    ClockJumps,
    /// Syncs take milliseconds, some disks become slow, and all hosts lose their power or all datastores restart together.
    Blackouts,
    /// About half of the nodes have `durability: relaxed`.
    Relaxed,
    /// The datastores allow no checkpoints.
    NoCheckpoints,
}

/// Each feature with the percentage of the seeds that have it.
const SHARES: &[(Feature, u8)] = &[
    (Feature::FixedKeys, 20),
    (Feature::BrokenMinority, 40),
    (Feature::ShortDeadlines, 40),
    (Feature::Scripts, 25),
    (Feature::Streams, 30),
    (Feature::EachQuorum, 40),
    (Feature::OwnKeys, 30),
    (Feature::LargeValues, 6),
    (Feature::LimitedLinks, 10),
    (Feature::SlowDatastores, 12),
    (Feature::Eviction, 10),
    (Feature::SeveralLosses, 15),
    (Feature::Snapshots, 7),
    (Feature::NoVolume, 7),
    (Feature::Flushes, 5),
    (Feature::Removals, 6),
    (Feature::Overflow, 6),
    (Feature::ClockJumps, 6),
];
/// The same for the further features of seeds whose replicas can sync.
const SHARES_WITH_SYNCS: &[(Feature, u8)] =
    &[(Feature::Blackouts, 20), (Feature::Relaxed, 15), (Feature::NoCheckpoints, 10)];

/// The checks of `clients` know only the loss of one host in an episode.
const BEYOND_FIXED_KEYS: &[Feature] = &[
    Feature::SeveralLosses,
    Feature::Snapshots,
    Feature::NoVolume,
    Feature::Flushes,
    Feature::Removals,
    Feature::Overflow,
    Feature::Eviction,
    Feature::LimitedLinks,
    Feature::SlowDatastores,
    Feature::ClockJumps,
    Feature::Blackouts,
];

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Features(u32);

impl Features {
    pub fn of(features: &[Feature]) -> Features {
        Features(features.iter().fold(0, |bits, feature| bits | 1 << *feature as u32))
    }

    pub fn random(random: &mut fastrand::Rng, has_syncs: bool) -> Features {
        let shares = SHARES.iter().chain(SHARES_WITH_SYNCS.iter().filter(|_| has_syncs));
        let mut chosen: Vec<Feature> =
            shares.filter(|(_, percent)| random.u8(..100) < *percent).map(|(feature, _)| *feature).collect();
        // Large values are a danger on limited links.
        chosen.extend((chosen.contains(&Feature::LargeValues) && random.bool()).then_some(Feature::LimitedLinks));
        if chosen.iter().any(|feature| BEYOND_FIXED_KEYS.contains(feature)) {
            chosen.retain(|feature| *feature != Feature::FixedKeys);
        }
        Features::of(&chosen)
    }

    pub fn without(self, features: &[Feature]) -> Features {
        Features(self.0 & !Features::of(features).0)
    }

    pub fn has(self, feature: Feature) -> bool {
        self.0 & 1 << feature as u32 != 0
    }

    /// Returns true if a write can take long to reach a replica without any fault.
    pub fn has_delays(self) -> bool {
        [Feature::LimitedLinks, Feature::SlowDatastores, Feature::Overflow].into_iter().any(|one| self.has(one))
    }
}

impl fmt::Debug for Features {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = SHARES.iter().chain(SHARES_WITH_SYNCS).map(|(feature, _)| feature);
        out.debug_list().entries(all.filter(|one| self.has(**one))).finish()
    }
}
