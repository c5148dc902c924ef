//! Derives from the members' reports which keys the cluster still serves at its consistency levels.

use std::collections::BTreeSet;

use dynomite_base::address::is_invisible;
use dynomite_ring::ConsistencyLevel;

use super::keys::has_unreachable_keys;
use crate::admin::api::{Availability, Consistency, LogStatus};
use crate::admin::codes::{LogCode, NotReadyCode};
use crate::admin::rebalance::plan::RING;
use crate::admin::status::{self, MemberRow, NodeReport};

/// `None`: the reports allow no statement.
pub(super) fn judge(members: &[MemberRow]) -> Option<Availability> {
    if members.iter().filter_map(|member| member.report.as_ref()).any(may_withhold_keys) {
        return None;
    }
    // Without the log, a range stays with its previous owner while the new one is JOINING.
    let is_owner = |member: &&MemberRow| log_of(member).is_some() || !matches!(state_of(member), "JOINING" | "LEFT");
    let ranges = status::ranges(members.iter().filter(is_owner));
    let needs_all_datacenters =
        members.iter().filter_map(levels_of).any(|levels| levels.write == ConsistencyLevel::DcEachSafeQuorum.name());
    let has_log = members.iter().any(|member| log_of(member).is_some());
    let mut unserved = 0;
    let mut impaired = BTreeSet::new();
    for (length, owners) in &ranges {
        let datacenters = owners.chunk_by(|one, other| one.datacenter == other.datacenter);
        let (serving, failing): (Vec<_>, Vec<_>) = datacenters.partition(|replicas| serves(replicas, has_log));
        if serving.is_empty() || needs_all_datacenters && !failing.is_empty() {
            unserved += length;
        }
        impaired.extend(failing.iter().map(|replicas| replicas[0].datacenter.clone()));
    }
    // A node whose stats port is silent may serve the rest.
    let is_unchecked = |member: &MemberRow| member.report.is_none() && member.answers_anybody(members);
    if ranges.is_empty() || !impaired.is_empty() && members.iter().any(is_unchecked) {
        return None;
    }
    let is_silent = |name: &String| members.iter().all(|one| one.datacenter != *name || one.report.is_none());
    let (silent_datacenters, impaired_datacenters) = impaired.into_iter().partition(is_silent);
    Some(Availability {
        unserved_percent: (100 * unserved).div_ceil(RING),
        impaired_datacenters,
        silent_datacenters,
        keys_unreachable: members.chunk_by(MemberRow::shares_rack).map(keys_unreachable).max().unwrap_or(0),
    })
}

/// Other racks have copies of the same keys.
fn keys_unreachable(rack: &[MemberRow]) -> u64 {
    let datastores = rack.iter().filter_map(|member| member.report.as_ref()?.datastore.as_ref());
    datastores.filter(|datastore| has_unreachable_keys(datastore)).map(|datastore| datastore.keys_unreachable).sum()
}

/// Returns true if requests may succeed and still miss writes: those are lost, or only a datastore that is not read has them.
fn may_withhold_keys(report: &NodeReport) -> bool {
    report.figures.log.as_ref().is_some_and(|log| {
        log.lost_entries > 0 || !log.diverged_from.is_empty() || log.state_code == LogCode::Incomplete
    }) || report.figures.unmerged.iter().any(Option::is_some)
        || report.server.not_ready_codes.contains(&NotReadyCode::CannotJoinLog)
}

/// Returns true if the replicas of one range in one datacenter serve reads and writes. `has_log`: the cluster has the log, so a
/// replica without it does not count.
fn serves(replicas: &[&MemberRow], has_log: bool) -> bool {
    let needs_quorum = replicas.iter().copied().filter_map(levels_of).any(Consistency::needs_quorum);
    let full = || replicas.iter().filter(|replica| log_of(replica).is_some_and(|log| log.full));
    let leads = |replica: &&MemberRow| log_of(replica).is_some_and(|log| log.leader == replica.address());
    if needs_quorum && (2 * full().count() >= replicas.len() || full().any(leads)) {
        return false;
    }
    let (mut voters, mut readable) = (0, 0);
    for replica in replicas {
        let is_readable = matches!(state_of(replica), "NORMAL" | "LEAVING")
            && replica
                .report
                .as_ref()
                .is_some_and(|report| report.figures.is_datastore_up != Some(false) && !report.figures.is_excluded);
        if let Some(log) = log_of(replica) {
            let has_leader = !log.leader.is_empty();
            // A leader decides nothing while it waits for the copy of a wrong key.
            let only_catches_up = log.state_code == LogCode::Behind && !(needs_quorum && log.keys_in_doubt > 0);
            let executes = is_readable && log.state_code == LogCode::Ready || only_catches_up;
            let serves_itself = executes && (has_leader || !needs_quorum);
            // The leader of a range that moves may be its previous owner.
            if !log.full && !is_out_of_memory(replica) && (serves_itself || replica.is_copying() && has_leader) {
                return true;
            }
        } else if !has_log {
            // A replica that copies its range does not count toward quorums.
            voters += usize::from(is_readable || !replica.is_copying());
            readable += usize::from(is_readable && !is_out_of_memory(replica));
        }
    }
    if needs_quorum { 2 * readable > voters } else { readable > 0 }
}

/// Such a datastore refuses most writes.
fn is_out_of_memory(member: &MemberRow) -> bool {
    let datastore = member.report.as_ref().and_then(|report| report.datastore.as_ref());
    datastore.is_some_and(|one| one.has_hard_limit() && one.memory_bytes >= one.memory_bytes_max)
}

fn log_of(member: &MemberRow) -> Option<&LogStatus> {
    member.report.as_ref()?.figures.log.as_ref().filter(|log| log.enabled)
}

fn levels_of(member: &MemberRow) -> Option<&Consistency> {
    member.report.as_ref()?.levels.as_ref()
}

fn state_of(member: &MemberRow) -> &str {
    member.report.as_ref().map_or("", |report| &report.state)
}

pub(super) fn text(availability: &Availability) -> String {
    let Availability { unserved_percent, impaired_datacenters, silent_datacenters, keys_unreachable } = availability;
    if *unserved_percent > 0 {
        return format!("Requests fail for up to {unserved_percent} % of the keys.");
    }
    if *keys_unreachable > 0 {
        return format!("No client can read about {keys_unreachable} keys.");
    }
    let listed = |names: &[String]| names.join(", ").replace(is_invisible, " ");
    let served = if impaired_datacenters.is_empty() {
        "All keys are served.".to_owned()
    } else {
        format!("All keys are served, but not by {}.", listed(impaired_datacenters))
    };
    if silent_datacenters.is_empty() {
        served
    } else {
        format!("{served} No node of {} answers the check.", listed(silent_datacenters))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::api::Datastore;

    /// Each datacenter has three racks of two nodes.
    #[track_caller]
    fn check(datacenters: u32, level: &str, down: &[u32], wanted: &str) {
        let levels = Some(Consistency { read: level.into(), write: level.into() });
        let report = NodeReport { state: "NORMAL".into(), levels, ..NodeReport::default() };
        let member = |at: u32| MemberRow {
            datacenter: format!("dc{}", at / 6),
            rack: format!("r{}", at / 2),
            tokens: vec![(at % 2) << 31],
            report: (!down.contains(&at)).then(|| report.clone()),
            ..MemberRow::default()
        };
        let members: Vec<MemberRow> = (0..6 * datacenters).map(member).collect();
        assert_eq!(text(&judge(&members).unwrap()), wanted);
    }

    #[test]
    fn a_range_is_served_while_enough_of_its_replicas_are() {
        check(1, "DC_QUORUM", &[0, 3], "All keys are served.");
        check(1, "DC_QUORUM", &[0, 2], "Requests fail for up to 50 % of the keys.");
        check(1, "DC_ONE", &[0, 2], "All keys are served.");
        check(2, "DC_QUORUM", &[0, 2], "All keys are served, but not by dc0.");
        check(2, "DC_EACH_SAFE_QUORUM", &[0, 2], "Requests fail for up to 50 % of the keys.");
    }

    /// Returns the statement on two datacenters of one node with the log, after `change` to the second one.
    fn with_log(change: impl FnOnce(&mut MemberRow)) -> Option<String> {
        let mut members = ["dc1", "dc2"].map(|name| {
            let mut report = NodeReport { state: "NORMAL".into(), ..NodeReport::default() };
            report.figures.log = Some(LogStatus { enabled: true, state_code: LogCode::Ready, ..LogStatus::default() });
            let (host, datacenter) = (name.into(), name.into());
            MemberRow { host, datacenter, tokens: vec![0], report: Some(report), ..MemberRow::default() }
        });
        change(&mut members[1]);
        judge(&members).as_ref().map(text)
    }

    fn report(member: &mut MemberRow) -> &mut NodeReport {
        member.report.as_mut().unwrap()
    }

    #[test]
    fn a_datacenter_that_catches_up_or_is_cut_off_is_not_said_to_fail() {
        let in_state = |code| with_log(|member| report(member).figures.log.as_mut().unwrap().state_code = code);
        assert_eq!(in_state(LogCode::Behind).unwrap(), "All keys are served.");
        assert_eq!(in_state(LogCode::NotReady).unwrap(), "All keys are served, but not by dc2.");
        let cut_off = with_log(|member| member.report = None);
        assert_eq!(cut_off.unwrap(), "All keys are served. No node of dc2 answers the check.");
    }

    #[test]
    fn a_leader_that_waits_for_a_key_does_not_serve() {
        let with_doubts = |keys_in_doubt| {
            with_log(|member| {
                let (leader, state_code) = ("dc2:1".to_owned(), LogCode::Behind);
                let log = LogStatus { enabled: true, leader, state_code, keys_in_doubt, ..LogStatus::default() };
                report(member).figures.log = Some(log);
                report(member).levels = Some(Consistency { read: "DC_QUORUM".into(), write: "DC_QUORUM".into() });
            })
        };
        assert_eq!(with_doubts(0).unwrap(), "All keys are served.");
        assert_eq!(with_doubts(1).unwrap(), "All keys are served, but not by dc2.");
    }

    #[test]
    fn a_range_is_not_served_while_the_log_of_its_leader_or_of_a_majority_is_full() {
        for (full, unserved) in [(&[1][..], 0), (&[0], 100), (&[1, 2], 100)] {
            let members = [0, 1, 2].map(|at| {
                let levels = Some(Consistency { read: "DC_QUORUM".into(), write: "DC_QUORUM".into() });
                let mut report = NodeReport { state: "NORMAL".into(), levels, ..NodeReport::default() };
                let (leader, full, state_code) = ("h0:1".to_owned(), full.contains(&at), LogCode::Ready);
                report.figures.log =
                    Some(LogStatus { enabled: true, leader, full, state_code, ..LogStatus::default() });
                let (host, rack) = (format!("h{at}"), format!("r{at}"));
                MemberRow { host, port: 1, rack, tokens: vec![0], report: Some(report), ..MemberRow::default() }
            });
            assert_eq!(judge(&members).unwrap().unserved_percent, unserved, "{full:?}");
        }
    }

    #[test]
    fn a_node_without_the_log_of_its_cluster_does_not_serve() {
        let c_node = with_log(|member| report(member).figures.log = None);
        assert_eq!(c_node.unwrap(), "All keys are served, but not by dc2.");
    }

    #[test]
    fn a_datastore_that_is_out_of_memory_does_not_serve() {
        let with_limit = |memory_bytes_max, evicts| {
            let datastore = Datastore { memory_bytes: 100, memory_bytes_max, evicts, ..Datastore::default() };
            with_log(|member| report(member).datastore = Some(datastore)).unwrap()
        };
        assert_eq!(with_limit(100, false), "All keys are served, but not by dc2.");
        for (limit, evicts) in [(100, true), (101, false), (0, false)] {
            assert_eq!(with_limit(limit, evicts), "All keys are served.");
        }
    }

    #[test]
    fn keys_that_no_client_can_read_are_not_said_to_be_served() {
        let datastore = Datastore { keys: 100, keys_unreachable: 48, ..Datastore::default() };
        let misplaced = with_log(|member| report(member).datastore = Some(datastore));
        assert_eq!(misplaced.unwrap(), "No client can read about 48 keys.");
        let withheld: [fn(&mut MemberRow); 4] = [
            |member| report(member).server.not_ready_codes = vec![NotReadyCode::CannotJoinLog],
            |member| report(member).figures.unmerged[0] = Some("k".into()),
            |member| report(member).figures.log.as_mut().unwrap().diverged_from = "dc1:0".into(),
            |member| report(member).figures.log.as_mut().unwrap().lost_entries = 1,
        ];
        assert_eq!(withheld.map(with_log), [const { None }; 4]);
    }
}
