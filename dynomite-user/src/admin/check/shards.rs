//! The finding about shards that could be merged. With one node in each rack, applications expect that a request may use any keys.

use std::collections::BTreeSet;

use super::{Findings, advice};
use crate::admin::status::MemberRow;

pub(super) fn judge(members: &[MemberRow], found: &mut Findings) {
    if let Some((count, member)) = count_unmerged(members).zip(members.first()) {
        let finding =
            format!("each rack has one node, but the log has {count} shards, so requests with several keys can fail");
        found.warning("cluster", finding, advice::for_merge(member));
    }
}

/// Returns the number of shards if all have the same owners, and those can merge them now.
fn count_unmerged(members: &[MemberRow]) -> Option<u64> {
    let mut racks = BTreeSet::new();
    let mut count = 0;
    for member in members {
        let figures = &member.report.as_ref()?.figures;
        let log = figures.log.as_ref()?;
        let may_merge = log.enabled && !figures.holds_shards;
        if !may_merge || !racks.insert((&member.datacenter, &member.rack)) {
            return None;
        }
        count = count.max(figures.shards);
    }
    (count > 1).then_some(count)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::api::LogStatus;
    use crate::admin::status::NodeReport;

    fn count(racks: [&str; 3], shards: u64) -> Option<u64> {
        count_unmerged(&racks.map(|rack| {
            let mut report = NodeReport::default();
            report.figures.log = Some(LogStatus { enabled: true, ..LogStatus::default() });
            report.figures.shards = shards;
            MemberRow { rack: rack.into(), report: Some(report), ..MemberRow::default() }
        }))
    }

    #[test]
    fn only_racks_of_one_node_should_have_one_shard() {
        assert_eq!(count(["a", "b", "c"], 2), Some(2));
        assert_eq!(count(["a", "b", "c"], 1), None);
        assert_eq!(count(["a", "a", "c"], 2), None);
    }
}
