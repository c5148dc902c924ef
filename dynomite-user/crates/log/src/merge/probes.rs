//! Compares what two replicas have found under a key.

use super::Setting;
use crate::base::rules::Rule;
use crate::model::effect::{ABSENT, UNPROBED};
use crate::model::trouble::Trouble;

/// The clock of another datastore may be ahead by so much.
pub const SKEW_MILLIS: u64 = 1000;

/// Returns true if a probe has found a deadline that may have passed at this time, by the clock of another datastore.
pub fn may_have_expired(probe: i64, millis: u64) -> bool {
    u64::try_from(probe).is_ok_and(|deadline| deadline <= millis + SKEW_MILLIS)
}

/// Compares what this replica has found under a key with what the origin of an effect found.
pub fn judge_probe(here: i64, there: i64, setting: Setting) -> Option<Trouble> {
    let has_deadlines = setting.has_deadlines || setting.may_be_evicted || here >= 0 || there >= 0;
    let has_expired_there = there == ABSENT && may_have_expired(here, setting.millis);
    let has_passed = u64::try_from(here).is_ok_and(|deadline| deadline <= setting.millis);
    // A key that has lost its deadline by a write is no sign that the key has expired and was created again.
    let is_explained = here == -1 && setting.is_persisted;
    if here == UNPROBED || !Rule::Probe.holds() {
        None
    } else if here == ABSENT && setting.is_created && setting.may_be_evicted {
        Some(Trouble::Lacks)
    } else if here.min(0) == there.min(0) {
        None
    } else if setting.is_concurrent && !has_deadlines {
        // One of the concurrent effects has created or removed the key, and the conflict rules cover that.
        None
    } else if here < there && !is_explained || has_expired_there && (!setting.is_concurrent || has_passed) {
        Some(Trouble::Lacks)
    } else {
        Some(Trouble::Differs)
    }
}

/// Returns true if the origin of an effect has probably evicted a key that this replica has kept.
pub fn has_kept(here: i64, there: i64, setting: Setting) -> bool {
    there == ABSENT && here > ABSENT && setting.may_be_evicted && !setting.is_created
}
