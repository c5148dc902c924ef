//! The findings about keys that have reached a datastore past the log. Such a key may be the only copy, so no advice deletes one.

use std::collections::{BTreeMap, BTreeSet};

use super::{Findings, Reports};
use crate::admin::api::{Comparison, Datastore};
use crate::admin::status::{MemberRow, NodeReport, duration};

/// A full Redis in a rack of several nodes has at least twice this share of unreachable keys.
const UNREACHABLE_PERCENT: u64 = 25;
/// The counts of racks may differ by so many keys, and by one in so many keys.
const DIFFERENCE_KEYS: u64 = 10;
const DIFFERENCE_DIVISOR: u64 = 1000;
/// Redis counts an expired key until it finds that key, and tolerates one in so many keys with a deadline.
const EXPIRED_DIVISOR: u64 = 10;
const FIND_CLIENT: &str = "look for a client that writes directly to a datastore, move it to a node, and then follow \
                           \"Replicas differ\" in docs/recovery.md";

pub(super) fn judge(members: &[MemberRow], reports: &Reports<'_>, found: &mut Findings) {
    // Nodes with the same tokens have copies of the same keys, so one cleanup gives them all to their owners.
    let mut named = BTreeSet::new();
    for (member, report) in reports {
        let (address, figures) = (&member.address(), &report.figures);
        if let Some(datastore) = report.datastore.as_ref().filter(|datastore| has_unreachable_keys(datastore)) {
            let finding = format!(
                "no client can read about {} keys of its datastore, because other nodes own them and lack them",
                datastore.keys_unreachable
            );
            if named.insert(&member.tokens) {
                let action = "run `dynomite admin cleanup move` on it, which gives them to their owners";
                found.problem(address, finding, action);
            }
        } else if figures.foreign_keys_kept > 0 {
            let finding =
                format!("its last cleanup has kept {} keys that their owners lack", figures.foreign_keys_kept);
            found.warning(address, finding, "each may be the only copy: see \"Clean up\" in docs/scaling.md");
        }
        if figures.flushes_repeated > 0 {
            found.warning(
                address,
                "its datastore has started with keys that the cluster had flushed or deleted, and they were deleted again",
                "to get them back, run `dynomite restore --missing` with a copy of its RDB file, or with a backup",
            );
        }
        if let Some(Comparison { age_seconds, keys_undecided, .. }) = open_comparison(member, report, reports) {
            let age = duration(*age_seconds);
            let finding =
                format!("its comparison of {age} ago has left {keys_undecided} keys in which the replicas differ");
            found.warning(address, finding, FIND_CLIENT);
        }
    }
    if let Some(counts) = differing_counts(members) {
        found.warning("cluster", format!("the racks have different numbers of keys ({counts})"), FIND_CLIENT);
    }
}

pub(super) fn has_unreachable_keys(datastore: &Datastore) -> bool {
    datastore.keys_unreachable * 100 > datastore.keys * UNREACHABLE_PERCENT
}

/// Returns the datastore if the log keeps it equal to its replicas. Those of a cache evict different keys.
fn replicated(report: &NodeReport) -> Option<&Datastore> {
    let datastore = report.datastore.as_ref()?;
    let is_cache = datastore.id.is_none() || datastore.evicts && datastore.memory_bytes_max > 0;
    (report.figures.log.as_ref()?.enabled && !is_cache).then_some(datastore)
}

/// Returns the node's last comparison if it has left differences, and no replica has compared the same keys since.
fn open_comparison<'a>(member: &MemberRow, report: &'a NodeReport, reports: &Reports<'_>) -> Option<&'a Comparison> {
    let own = report.figures.healing.comparison.as_ref()?;
    let replicas = reports.iter().filter(|(other, _)| other.tokens == member.tokens);
    let mut comparisons = replicas.filter_map(|(_, report)| report.figures.healing.comparison.as_ref());
    let is_settled = comparisons.any(|one| one.age_seconds <= own.age_seconds && one.keys_undecided == 0);
    (replicated(report).is_some() && !is_settled).then_some(own)
}

/// Returns the list of the racks' numbers of keys if neither a fault, a copy, expiry nor the load explains their difference.
pub fn differing_counts(members: &[MemberRow]) -> Option<String> {
    #[derive(Default)]
    struct Count {
        keys: u64,
        uncertain: u64,
    }
    let mut racks = BTreeMap::<_, Count>::new();
    for member in members {
        let report = member.report.as_ref()?;
        let (datastore, log) = (replicated(report)?, report.figures.log.as_ref()?);
        let is_copying = report.figures.holds_shards || log.keys_stale > 0;
        if is_copying || member.why_not_current().is_some() || has_unreachable_keys(datastore) {
            return None;
        }
        let count = racks.entry((&member.datacenter, &member.rack)).or_default();
        count.keys += datastore.keys;
        count.uncertain += member.key_drift + datastore.keys_expiring / EXPIRED_DIVISOR;
        count.uncertain += log.keys_in_doubt + log.keys_refused + report.figures.foreign_keys_kept;
    }
    let least = racks.values().map(|count| count.keys).min()?;
    let uncertain = racks.values().map(|count| count.uncertain).max()?;
    let limit = least + DIFFERENCE_KEYS + least / DIFFERENCE_DIVISOR + uncertain;
    let counts = racks.iter().map(|((datacenter, rack), count)| format!("{datacenter}/{rack} {}", count.keys));
    racks.values().any(|count| count.keys > limit).then(|| counts.collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::api::LogStatus;

    fn datastore(member: &mut MemberRow) -> &mut Datastore {
        member.report.as_mut().unwrap().datastore.as_mut().unwrap()
    }

    fn counts_after(change: impl FnOnce(&mut MemberRow)) -> Option<String> {
        let mut members = [("a", 6000), ("b", 5000)].map(|(rack, keys)| {
            let datastore = Some(Datastore { keys, id: Some(rack.into()), ..Datastore::default() });
            let mut report = NodeReport { state: "NORMAL".into(), datastore, ..NodeReport::default() };
            report.figures.log = Some(LogStatus { enabled: true, ..LogStatus::default() });
            MemberRow { datacenter: "dc".into(), rack: rack.into(), report: Some(report), ..MemberRow::default() }
        });
        change(&mut members[0]);
        differing_counts(&members)
    }

    #[test]
    fn counts_differ_only_without_an_explanation() {
        assert_eq!(counts_after(|member| datastore(member).keys_expiring = 6000).unwrap(), "dc/a 6000, dc/b 5000");
        let explanations: [fn(&mut MemberRow); 6] = [
            |member| member.key_drift = 1000,
            |member| member.lag = Some(1),
            |member| member.report = None,
            |member| datastore(member).keys = 5015,
            |member| *datastore(member) = Datastore { keys: 5400, keys_expiring: 5400, ..datastore(member).clone() },
            |member| *datastore(member) = Datastore { evicts: true, memory_bytes_max: 1, ..datastore(member).clone() },
        ];
        assert_eq!(explanations.map(counts_after), [const { None }; 6]);
    }
}
