//! The faults of the log that seeds are known to show.
//!
//! The list cannot go out of date unnoticed: a seed fails on a finding that no row explains, and a run fails if the example of a row
//! no longer shows its fault. `--known` plays the examples. Delete a row together with its fault.

use crate::faults::Fault;
use crate::features::Feature;
use crate::schedule::{Injected, Run};
use crate::verdict::Kind;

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
}

pub const KNOWN: &[Known] = &[Known {
    name: "restart hides a flush",
    description: "A datastore that saves and restarts before its node has counted a flush keeps no sign of that flush.",
    kinds: &[Kind::Value, Kind::Differing, Kind::Other],
    applies: |evidence| evidence.has_hidden_flush(),
    example: (&[Feature::Flushes], &[Fault::FlushKeys, Fault::Kill, Fault::DatastoreRollback], 158),
}];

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
}
