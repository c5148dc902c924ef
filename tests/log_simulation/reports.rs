//! The losses that the cluster has reported, for the comparison with the writes that are really missing.
//!
//! | report | excuses | is false if |
//! |---|---|---|
//! | a key has lost a conflict | its overruled writes, and those whose only copy is lost | the logs are large, or the key has only one write |
//! | no datastore has some entries | the writes that all racks have lost | no write is missing, and none can have vanished unseen |
//! | a rebuild has discarded entries that only a datastore had | the same | the same, and no log is lost |

use dynomite_log::coverage::COVERAGE;

use crate::faults::Fault;
use crate::features::Feature;
use crate::schedule::Run;
use crate::workload::Key;
use crate::world::World;

#[derive(Default)]
pub struct Reports {
    /// The most entries that a node has reported.
    entries: u64,
    /// A report has another cause than a conflict.
    pub has_lost_entries: bool,
}

impl Reports {
    /// Reads what `admin check` would show. Call this after each episode, because the next one may destroy all logs.
    pub fn collect(&mut self, world: &World) {
        for writer in world.nodes.iter().filter_map(|node| node.writer.as_ref()) {
            let loss = writer.status().loss;
            self.entries = self.entries.max(loss.entries);
            self.has_lost_entries |= loss.entries > 0 && !loss.is_conflict;
        }
    }

    /// Returns true if the writes that all racks have lost may be missing. An emptied cache needs no report.
    pub fn excuses_lost_entries(&self) -> bool {
        self.has_lost_entries || COVERAGE.with_borrow(|coverage| coverage.has_emptied_cache)
    }

    pub fn names(&self, key: &Key) -> bool {
        self.entries > 0 && COVERAGE.with_borrow(|coverage| coverage.overruled.contains(&key.full_name()))
    }
}

/// Returns true if a rebuild has discarded entries that only its datastore had. The final values need not show such a loss,
/// because a write may have had no effect, or a later or concurrent write may hide it.
fn has_discarded(run: &Run) -> bool {
    let has_lost_log = run.injected.iter().any(|one| one.fault.loss().is_some_and(|lost| lost.log));
    COVERAGE.with_borrow(|coverage| coverage.has_discarded_entries)
        && (has_lost_log || run.features.has(Feature::NoVolume))
}

/// Describes a report of a loss that has not happened. `lacks_writes`: the final value of some key needs an excuse.
pub fn find_false(run: &Run, lacks_writes: bool) -> Option<String> {
    let Run { reports, losses, .. } = run;
    if run.is_inside_model {
        return (reports.entries > 0 && !has_discarded(run)).then(|| "a loss inside the fault model".to_owned());
    }
    let has_overflow = run.features.has(Feature::Overflow);
    // A write that no client has seen acknowledged, or that was overwritten later, leaves no trace of its loss.
    let has_had = |fault| run.injected.iter().any(|one| one.fault == fault);
    let may_be_unseen = losses.has_struck_all_racks()
        || has_overflow && has_had(Fault::Kill)
        || (has_overflow || has_had(Fault::ClockJump)) && losses.has_any_since(0);
    if reports.has_lost_entries && !lacks_writes && !may_be_unseen && !has_discarded(run) {
        return Some("lost entries, although no write is missing".to_owned());
    }
    let keys = &run.workload.as_ref()?.keys;
    for key in keys.iter().filter(|key| reports.names(key)) {
        let flushes = if key.database == keys[0].database { keys[0].history.len() } else { 0 };
        let writes = flushes + key.history.iter().filter(|request| !request.is_read()).count();
        if !has_overflow || writes < 2 && !losses.has_any_since(0) {
            return Some(format!("a lost conflict of {}, which has {writes} writes", key.name));
        }
    }
    None
}
