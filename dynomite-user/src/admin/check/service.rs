//! The findings about nodes that serve only some requests: groups without a leader, and faults with which a node stays ready.

use std::collections::BTreeSet;

use super::{Findings, Reports, advice};
use crate::admin::codes::LogCode;
use crate::admin::status::{MemberRow, NodeReport};

pub(super) fn judge(members: &[MemberRow], reports: &Reports<'_>, causes: &BTreeSet<String>, found: &mut Findings) {
    let leaderless = elections(members, reports, causes, found);
    for (member, report) in reports {
        let address = member.address();
        let is_named = found.0.iter().any(|one| one.level != "warning" && one.subject == address);
        let Some(limitation) = &report.server.limitation else { continue };
        if is_named || leaderless.contains(&address) {
            continue;
        }
        let finding = format!("the node is {limitation}");
        if has_only_busy_links(report) && members.iter().any(MemberRow::is_copying) {
            found.warning(&address, finding, "wait for the copy, or lower heal_keys_per_second");
        } else {
            found.problem(&address, finding, "read the node's log, and remove that cause");
        }
    }
}

/// Names each group of replicas without a leader once, unless the nodes that it waits for are `causes`. Returns the nodes whose
/// only fault these findings cover.
fn elections(
    members: &[MemberRow],
    reports: &Reports<'_>,
    causes: &BTreeSet<String>,
    found: &mut Findings,
) -> BTreeSet<String> {
    let (mut named, mut covered) = (BTreeSet::new(), BTreeSet::new());
    for (member, report) in reports {
        let Some(log) = report.figures.log.as_ref().filter(|log| log.enabled && log.leader.is_empty()) else {
            continue;
        };
        let has_own_fault =
            matches!(log.state_code, LogCode::DiskFailed | LogCode::ReadOnly) || !log.diverged_from.is_empty();
        let is_explained = log.awaited.split(", ").all(|awaited| causes.contains(awaited));
        let is_starting = |address: &str| members.iter().any(|one| one.is_starting() && one.address() == address);
        let has_all_voters = log.awaited.is_empty() || log.awaited.split(", ").all(is_starting);
        // The replicas of a new datacenter elect their first leader after their copies.
        let is_new = log.rebuilding && member.is_busy() || member.is_starting() && has_all_voters;
        if has_own_fault || is_explained || is_new {
            continue;
        }
        // A node reports the lack of a leader as a fault when that has lasted longer than an election.
        let is_electing = has_all_voters && report.server.limitation.is_none() && report.server.not_ready.is_empty();
        if log.state_code == LogCode::Ready {
            covered.insert(member.address());
        }
        if !named.insert((&member.datacenter, &log.awaited, is_electing)) {
            continue;
        }
        if is_electing {
            found.progress(&member.address(), "its replicas are electing a leader");
            continue;
        }
        let action = match log.awaited.as_str() {
            "" => "wait for the election".to_owned(),
            awaited => format!("they need {awaited}: {}", advice::for_absent(awaited, members)),
        };
        found.problem(&member.address(), "its replicas have no leader, so quorum levels fail", action);
    }
    covered
}

/// Returns true if the report rules out every other fault with which a node stays ready.
fn has_only_busy_links(report: &NodeReport) -> bool {
    let Some(log) = &report.figures.log else { return false };
    log.state_code == LogCode::Ready && !log.full && !log.leader.is_empty() && report.server.datastore_denies.is_empty()
}
