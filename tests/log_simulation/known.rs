//! The faults of the log that seeds are known to show.
//!
//! The list cannot go out of date unnoticed: a seed fails on a finding that no row explains, and a run fails if the example of a row
//! no longer shows its fault. `--known` plays the examples. Delete a row together with its fault.

use crate::faults::Fault;
use crate::features::Feature;
use crate::model::Request;
use crate::schedule::Run;
use crate::verdict::{KeyCase, Kind};

pub struct Known {
    pub name: &'static str,
    pub description: &'static str,
    kinds: &'static [Kind],
    applies: fn(&Evidence<'_>) -> bool,
    /// The features and the faults of the seeds that show it soonest, and the seed at which the search begins.
    pub example: (&'static [Feature], &'static [Fault], u64),
}

/// The circumstances of a finding.
pub struct Evidence<'a> {
    pub run: &'a Run,
    pub key: Option<&'a KeyCase<'a>>,
}

pub const KNOWN: &[Known] = &[Known {
    name: "flushed datastore serves until it is noticed",
    description: "A flush is noticed after a second at `dc_one`, and at every level only once the log has version 8.",
    kinds: &[Kind::Value, Kind::Differing],
    applies: |evidence| evidence.key_precedes(Fault::FlushKeys) && !evidence.is_at_rest_in_noticed_flushes(),
    example: (&[Feature::Flushes], &[Fault::FlushKeys], 0),
}];

pub fn find(kind: Kind, evidence: &Evidence<'_>) -> Option<&'static Known> {
    KNOWN.iter().find(|known| known.kinds.contains(&kind) && (known.applies)(evidence))
}

impl Evidence<'_> {
    /// Returns true if the key was in use before a fault of this kind.
    fn key_precedes(&self, fault: Fault) -> bool {
        let first = self.key.map_or(u64::MAX, |case| case.key.history[0].began);
        self.run.injected.iter().any(|one| one.fault == fault && one.at >= first)
    }

    /// Returns true if each shard has noticed each flush of its datastore, and no request has met the key since the first one.
    /// A further shortfall is that of a replica which was rebuilt from a flushed one.
    fn is_at_rest_in_noticed_flushes(&self) -> bool {
        let flushes = || self.run.injected.iter().filter(|one| one.fault == Fault::FlushKeys).map(|one| one.at);
        let all = || self.run.world.nodes.iter().filter_map(|node| Some(node.writer.as_ref()?.status()));
        let shards = all().map(|status| status.shards).max().unwrap_or(1);
        let last = self.key.and_then(|case| case.key.history.iter().map(Request::ended).max()).unwrap_or(u64::MAX);
        all().map(|status| status.counts.shortfalls).sum::<u64>() == (flushes().count() * shards) as u64
            && self.run.injected.iter().all(|one| one.is_newest)
            && flushes().all(|at| last.saturating_add(1000) < at)
    }
}
