//! The faults of the log that seeds are known to show.
//!
//! The list cannot go out of date unnoticed: a seed fails on a finding that no row explains, and a run fails if the example of a row
//! no longer shows its fault. `--known` plays the examples. Delete a row together with its fault.

use crate::faults::Fault;
use crate::features::Feature;
use crate::model::{Level, Request, is_read, is_simple};
use crate::schedule::{Injected, Run};
use crate::verdict::{KeyCase, Kind};

/// A node looks for a flush once a second, at the time of its next report.
const FLUSH_NOTICED_MILLIS: u64 = 1100;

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

pub const KNOWN: &[Known] = &[
    Known {
        name: "flushed datastore serves until it is noticed",
        description: "A flush is noticed after a second at `dc_one`, and at every level before the first count of the keys.",
        kinds: &[Kind::Value, Kind::Differing],
        applies: |evidence| evidence.meets_unnoticed_flush(),
        example: (&[Feature::Flushes], &[Fault::FlushKeys], 0),
    },
    Known {
        name: "restart hides a flush",
        description: "A datastore that saves and restarts before its node has counted a flush keeps no sign of that flush.",
        kinds: &[Kind::Value, Kind::Differing, Kind::Other],
        applies: |evidence| evidence.has_hidden_flush(),
        example: (&[Feature::Flushes], &[Fault::FlushKeys, Fault::Kill, Fault::DatastoreRollback], 0),
    },
];

pub fn find(kind: Kind, evidence: &Evidence<'_>) -> Option<&'static Known> {
    KNOWN.iter().find(|known| known.kinds.contains(&kind) && (known.applies)(evidence))
}

impl Evidence<'_> {
    /// Returns true if a datastore has restarted from a file after a flush.
    fn has_hidden_flush(&self) -> bool {
        let restarts =
            |one: &Injected| matches!(one.fault, Fault::DatastoreRollback | Fault::PowerFailure | Fault::Restore(_));
        let (all, is_flush) = (&self.run.injected, |one: &&Injected| one.fault == Fault::FlushKeys);
        all.iter()
            .filter(is_flush)
            .any(|flush| all.iter().any(|one| one.node == flush.node && one.at >= flush.at && restarts(one)))
    }

    /// Returns true if a request was in progress in the datacenter of a flush before that had to be noticed.
    fn follows_closely(&self, request: &Request, flush: &Injected) -> bool {
        request.datacenter == self.run.world.nodes[flush.node].place.datacenter
            && request.began <= flush.at + FLUSH_NOTICED_MILLIS
            && request.ended() >= flush.at
    }

    /// Returns true if a request without a leader may have met the key in a flushed datastore, or any request before the
    /// first count.
    fn meets_unnoticed_flush(&self) -> bool {
        let Some(case) = self.key else { return false };
        let history = &case.key.history;
        let mut flushes = self.run.injected.iter().filter(|one| one.fault == Fault::FlushKeys);
        flushes.any(|flush| {
            let meets = |request: &Request| {
                let is_leaderless = request.level == Level::One
                    && request.commands.iter().all(|words| is_read(words) || is_simple(words));
                (is_leaderless || flush.at < FLUSH_NOTICED_MILLIS) && self.follows_closely(request, flush)
            };
            history[0].began <= flush.at && history.iter().any(meets)
        })
    }
}
