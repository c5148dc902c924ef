//! The findings for clusters with one fault.

mod joins;

use super::*;
use crate::admin::codes::LinkCode;

/// Returns the lines for two healthy nodes of one rack, after `change` to the second one.
fn lines(change: impl FnOnce(&mut MemberRow)) -> String {
    let hosts = [("a", 0), ("b", 9)];
    let ring = hosts.map(|(host, token)| api::RingMember {
        member: api::Member { address: format!("{host}:1"), up: true, ..api::Member::default() },
        tokens: vec![token],
        ..api::RingMember::default()
    });
    let datastore = api::Datastore { keys: 9000, memory_bytes: 900, ..api::Datastore::default() };
    let report =
        NodeReport { state: "NORMAL".into(), ring: ring.into(), datastore: Some(datastore), ..NodeReport::default() };
    let mut members = hosts.map(|(host, _)| MemberRow {
        host: host.into(),
        port: 1,
        report: Some(report.clone()),
        ..MemberRow::default()
    });
    change(&mut members[1]);
    text(&judge(&members))
}

#[track_caller]
fn finds(line: &str, change: impl FnOnce(&mut NodeReport)) {
    let text = lines(|member| change(member.report.as_mut().unwrap()));
    assert!(text.starts_with(line) && text.lines().count() == 2, "{text}");
    assert_eq!(text.contains("NOT healthy"), line.starts_with("PROBLEM"), "{text}");
}

#[test]
fn a_limit_that_has_closed_connections_is_named() {
    finds("WARNING  b:1: its datastore has closed or refused 2 connections because of maxmemory-clients", |report| {
        report.datastore.as_mut().unwrap().connections_closed = vec![("maxmemory-clients".to_owned(), 2)];
    });
}

#[test]
fn no_character_of_a_key_changes_the_direction_of_the_text() {
    let text = lines(|member| member.report.as_mut().unwrap().figures.double_pops = (1, "a\u{202e}b".to_owned()));
    assert!(text.contains("'a b'"), "{text}");
    assert_eq!(crate::admin::text::printable("ä\u{202e}\u{2066}"), "ä\\u{202e}\\u{2066}");
}

#[test]
fn no_rebalance_is_suggested_for_caches_of_different_sizes() {
    let text = lines(|member| {
        let smaller = api::Datastore { keys: 3000, memory_bytes_max: 1 << 20, evicts: true, ..Default::default() };
        member.report.as_mut().unwrap().datastore = Some(smaller);
    });
    assert!(text.contains("the same maxmemory") && !text.contains("rebalance"), "{text}");
}

#[test]
fn a_datastore_that_is_down_is_not_compared_with_its_rack() {
    finds("PROBLEM  b:1: its datastore is down", |report| {
        (report.figures.is_datastore_up, report.datastore) = (Some(false), Some(api::Datastore::default()));
    });
}

#[test]
fn the_removal_of_a_node_is_suggested_only_while_no_key_waits_for_a_copy() {
    let action = |keys_in_doubt| {
        let mut report = NodeReport::default();
        report.figures.log = Some(api::LogStatus { keys_in_doubt, ..Default::default() });
        let down = MemberRow { host: "down".into(), seen: Some("DOWN".into()), ..MemberRow::default() };
        let check = judge(&[down, MemberRow { report: Some(report), ..MemberRow::default() }]);
        check.findings.into_iter().find(|one| one.finding == "the node is down").unwrap().action
    };
    assert!(action(0).contains("admin remove"));
    assert_eq!(action(3), "start it if its disk exists: other nodes wait for 3 keys, and only this one may have them");
}

#[test]
fn the_lag_of_a_node_that_cannot_join_has_no_line_of_its_own() {
    let text = lines(|member| {
        let server = &mut member.report.as_mut().unwrap().server;
        (server.not_ready, server.not_ready_codes) = (vec!["why".into()], vec![NotReadyCode::CannotJoinLog]);
        member.lag = Some(61);
    });
    assert!(text.starts_with("PROBLEM  b:1: why;") && text.lines().count() == 2, "{text}");
}

#[test]
fn each_fault_has_one_line() {
    assert_eq!(lines(|_| ()), "The cluster is healthy: 2 members, 0 problems, 0 warnings.\n");
    assert!(lines(|member| member.report = None).starts_with("PROBLEM  b:1: its stats port does not answer"));
    assert!(lines(|member| member.lag = Some(61)).starts_with("PROBLEM  b:1: the replica has lacked writes for 1m 1s"));
    finds("PROBLEM  b:1: its state is STANDBY", |report| report.state = "STANDBY".into());
    finds("PROBLEM  b:1: the node is not ready: a b;", |report| report.server.not_ready.push("a\nb".into()));
    finds("PROBLEM  b:1: the node is ready, but x", |report| {
        report.server.limitation = Some("ready, but x".into());
    });
    finds("PROBLEM  b:1: its ring differs from that of a:1", |report| report.ring[1].tokens.push(5));
    finds("PROBLEM  b:1: its datastore is slow", |report| report.server.datastore_slow_seconds = 7);
    finds("WARNING  b:1: a restart is pending for workers", |report| {
        report.pending.needs_restart.push("workers".into());
    });
    finds("WARNING  b:1: its configuration file is invalid: x", |report| report.pending.errors.push("x".into()));
    finds("WARNING  c:1: the node has not joined", |report| report.server.unconfirmed.push("c:1".into()));
    finds("PROBLEM  c:1: the node runs, and has not joined: x", |report| {
        report.server.unconfirmed.push("c:1".into());
        report.newcomers.insert("c:1".into(), api::Server { certificates: vec!["x".into()], ..Default::default() });
    });
    finds("PROBLEM  b:1: the node does not reach a:1", |report| report.ring[0].member.up = false);
    finds("PROBLEM  b:1: its datastore uses 900 B of 1000 B", |report| {
        report.datastore.as_mut().unwrap().memory_bytes_max = 1000;
    });
    finds("PROBLEM  b:1: its replicas have no leader", |report| {
        report.server.limitation = Some("ready only for dc_one".into());
        report.figures.log = Some(api::LogStatus { enabled: true, ..api::LogStatus::default() });
    });
    finds("PROBLEM  b:1: the log's file cannot be written", |report| {
        let state = dynomite_log::Status::DISK_FAILED.into();
        report.figures.log =
            Some(api::LogStatus { enabled: true, state, state_code: LogCode::DiskFailed, ..api::LogStatus::default() });
    });
    finds("PROBLEM  b:1: no replica of a shard has all writes", |report| {
        let (leader, state_code) = ("a:1".into(), LogCode::Incomplete);
        report.figures.log = Some(api::LogStatus { enabled: true, leader, state_code, ..api::LogStatus::default() });
    });
    finds("PROBLEM  b:1: its datastore refuses 2 keys", |report| {
        let leader = "a:1".into();
        report.figures.log = Some(api::LogStatus { enabled: true, leader, keys_refused: 2, ..Default::default() });
    });
    finds("PROBLEM  b:1: its datastore still lacks the writes of a long outage to 7 keys", |report| {
        let leader = "a:1".into();
        report.figures.log = Some(api::LogStatus { enabled: true, leader, keys_stale: 7, ..Default::default() });
    });
    for (line, clock_difference_seconds, clock_wrong) in [
        ("PROBLEM  b:1: its clock is up to 1m 30s away", 90, true),
        ("PROBLEM  cluster: the clocks of b:1 differ by up to 1m 30s", 90, false),
        ("WARNING  cluster: the clocks of b:1 differ by up to 2s", 2, false),
    ] {
        let log = api::LogStatus { enabled: true, leader: "a:1".into(), ..Default::default() };
        let log = api::LogStatus { clock_difference_seconds, clock_wrong, ..log };
        finds(line, |report| report.figures.log = Some(log));
    }
    let led = || api::LogStatus { enabled: true, leader: "a:1".into(), ..Default::default() };
    finds("PROBLEM  b:1: the entries that another replica lacks fill 85 %", |report| {
        report.figures.log = Some(api::LogStatus { backlog_percent: 85, ..led() });
    });
    finds("PROBLEM  b:1: its log has overflowed", |report| {
        report.figures.log = Some(api::LogStatus { backlog_percent: 85, overflowed: true, ..led() });
    });
    finds("WARNING  b:1: the keys that another replica lacks take 60 %", |report| {
        report.figures.log = Some(api::LogStatus { reduced_percent: 60, ..led() });
    });
    finds("PROBLEM  cluster: writes to the keys of b:1 are lost or may be, because both sides", |report| {
        report.figures.log = Some(api::LogStatus { lost_entries: 1, lost_in_conflicts: true, ..led() });
    });
    finds("WARNING  cluster: no write waits for a disk, because b:1 cannot sync", |report| {
        report.figures.log = Some(api::LogStatus { version_max: 9, ..led() });
    });
    finds("WARNING  b:1: a sync of its log takes over half a second", |report| {
        report.figures.log = Some(api::LogStatus { disk_slow: true, ..led() });
    });
    for (line, checkpoint_bytes, reloading) in [
        ("WARNING  b:1: it fails; so its keys survive a restart of all datastores only", 0, false),
        ("WARNING  b:1: it fails", 9, false),
        ("PROBLEM  b:1: it fails", 9, true),
    ] {
        let checkpoint_trouble = Some("it fails".to_owned());
        let log = api::LogStatus { checkpoint_bytes, checkpoint_trouble, reloading, ..led() };
        finds(line, |report| report.figures.log = Some(log.clone()));
    }
    for (level, backlog_percent) in [("WARNING", 10), ("PROBLEM", 90)] {
        let line = format!("{level}  b:1: the writes that another datacenter lacks will fill its disk in about 2h");
        let log = api::LogStatus { full_in_seconds: 7200, backlog_percent, ..led() };
        finds(&line, |report| report.figures.log = Some(log.clone()));
    }
    finds("WARNING  cluster: writes can be lost", |report| report.figures.log = Some(api::LogStatus::default()));
    finds("WARNING  cluster: the nodes have the versions", |report| report.figures.version = "2".into());
    finds("WARNING  b:1: it has more than the others", |report| report.datastore.as_mut().unwrap().keys *= 2);
    finds("WARNING  b:1: it has more than the others", |report| {
        report.datastore.as_mut().unwrap().memory_bytes = 1 << 30;
    });
}

#[test]
fn a_copy_is_a_problem_only_when_it_stalls() {
    let copying = |stalled| {
        lines(|member| {
            member.lag = Some(60);
            let report = member.report.as_mut().unwrap();
            report.state = "JOINING".into();
            report.server.progress = Some(api::Progress { percent: Some(40), stalled, ..Default::default() });
        })
    };
    assert!(copying(false).starts_with("PROGRESS  b:1: copy at 40 %"));
    assert!(copying(false).contains("busy: 2 members, 0 problems"));
    assert!(copying(true).starts_with("PROBLEM  b:1: copy stalled at 40 %"));
}

/// Returns five healthy members, one in each rack.
fn five() -> Vec<MemberRow> {
    let hosts = ["a", "b", "c", "d", "e"];
    let ring = hosts.map(|host| api::RingMember {
        member: api::Member { address: format!("{host}:1"), rack: host.into(), up: true, ..api::Member::default() },
        tokens: vec![0],
        ..api::RingMember::default()
    });
    let report = Some(NodeReport { state: "NORMAL".into(), ring: ring.into(), ..NodeReport::default() });
    let row = |host: &str| MemberRow {
        host: host.into(),
        port: 1,
        rack: host.into(),
        report: report.clone(),
        ..MemberRow::default()
    };
    hosts.map(row).into()
}

fn report_of(members: &mut [MemberRow], at: usize) -> &mut NodeReport {
    members[at].report.as_mut().unwrap()
}

/// Cuts the links of the last member.
fn cut_off(members: &mut [MemberRow]) {
    for at in 0..4 {
        report_of(members, at).ring[4].member.up = false;
        report_of(members, 4).ring[at].member.up = false;
    }
}

#[track_caller]
fn has_one_line(members: &[MemberRow], start: &str) {
    let text = text(&judge(members));
    assert!(text.starts_with(start) && text.lines().count() == 2, "{text}");
}

#[test]
fn a_node_that_all_others_refuse_or_cannot_reach_has_one_line() {
    let mut members = five();
    cut_off(&mut members);
    has_one_line(&members, "PROBLEM  e:1: the node does not reach a:1, b:1, c:1, d:1");
    for (at, issuer) in ["x", "x", "x", "x", "y"].into_iter().enumerate() {
        let credentials = &mut report_of(&mut members, at).server.credentials;
        (credentials.authorities, credentials.issuer) = (vec![issuer.into()], Some(issuer.into()));
    }
    has_one_line(&members, "PROBLEM  e:1: it shares no CA with a:1, b:1, c:1, d:1");

    let mut members = five();
    cut_off(&mut members);
    for (at, host) in ["a:1", "b:1", "c:1", "d:1"].into_iter().enumerate() {
        report_of(&mut members, at)
            .figures
            .mismatches
            .insert("e:1".into(), (LinkCode::Other, "it has another token".into()));
        report_of(&mut members, 4)
            .figures
            .mismatches
            .insert(host.into(), (LinkCode::Other, "it has another token".into()));
    }
    let stale = report_of(&mut members, 4);
    (stale.ring[4].tokens, stale.server.not_ready) = (vec![7], vec!["excluded".into()]);
    (members[4].is_asked, members[4].lag) = (true, Some(60));
    has_one_line(&members, "PROBLEM  e:1: a link is refused: it has another token, and so are its links with 3 more");
}

#[test]
fn no_removal_is_advised_for_a_node_that_answers_anybody_or_may_be_in_a_majority() {
    let advises = |members: &[MemberRow]| text(&judge(members)).contains("admin remove");
    let mut members = five();
    cut_off(&mut members);
    (members[4].seen, members[4].report) = (Some("DOWN".into()), None);
    assert!(advises(&members));
    let mut pods = members.clone();
    report_of(&mut pods, 0).server.in_chart = true;
    assert!(!advises(&pods) && text(&judge(&pods)).contains("kubectl"));
    report_of(&mut members, 2).ring[4].member.up = true;
    assert!(!advises(&members));

    let mut members = five();
    members[2..].iter_mut().for_each(|member| (member.seen, member.report) = (Some("DOWN".into()), None));
    (0..2).for_each(|at| report_of(&mut members, at).ring[2..].iter_mut().for_each(|node| node.member.up = false));
    assert!(!advises(&members) && text(&judge(&members)).contains("docs/recovery.md"));
}

#[test]
fn the_copies_of_keys_that_no_client_can_read_count_once() {
    let mut members = five();
    for at in 0..5 {
        members[at].tokens = vec![0];
        let datastore = api::Datastore { keys: 100, keys_unreachable: 48, ..Default::default() };
        report_of(&mut members, at).datastore = Some(datastore);
    }
    has_one_line(&members, "PROBLEM  a:1: no client can read about 48 keys");
    assert!(summary(&judge(&members)).ends_with(" No client can read about 48 keys.\n"));
}

#[test]
fn levels_that_differ_and_two_racks_at_a_quorum_level_are_warnings() {
    let mut members = five();
    for (at, read) in ["DC_QUORUM", "DC_QUORUM", "DC_ONE", "DC_QUORUM", "DC_QUORUM"].into_iter().enumerate() {
        report_of(&mut members, at).levels = Some(api::Consistency { read: read.into(), write: "DC_QUORUM".into() });
    }
    has_one_line(&members, "WARNING  c:1: its consistency levels are read DC_ONE, write DC_QUORUM, unlike");
    has_one_line(&members[..2], "WARNING  cluster: datacenter  has two racks");
}

#[test]
fn a_node_that_is_no_member_any_more_gets_one_line() {
    let left = lines(|member| {
        (member.is_asked, member.rack, member.lag) = (true, "other".into(), Some(60));
        member.report.as_mut().unwrap().state = "LEFT".into();
    });
    let replaced = lines(|member| {
        (member.is_asked, member.host, member.tokens, member.lag) = (true, "old".into(), vec![9], Some(60));
        member.report.as_mut().unwrap().figures.is_excluded = true;
    });
    let down = {
        let mut members = five();
        (members[0].is_asked, members[0].host, members[0].tokens) = (true, "old".into(), vec![0]);
        report_of(&mut members, 0).figures.is_excluded = true;
        (1..5).for_each(|at| report_of(&mut members, at).ring[0].member.up = false);
        text(&judge(&members))
    };
    for (text, start) in [
        (left, "PROBLEM  b:1: the node has left"),
        (replaced, "PROBLEM  old:1: b:1 has replaced this node"),
        (down, "PROBLEM  old:1: the members refuse this node, and have a:1, which is down, at its place"),
    ] {
        assert!(text.starts_with(start) && text.lines().count() == 2, "{text}");
    }
}

#[test]
fn nodes_may_share_a_redis_only_with_databases_of_their_own() {
    let findings = |id: &str, first: u32| {
        let members = [("a", "one", 0), ("b", id, first)].map(|(host, id, first)| {
            let (id, databases) = (Some(id.into()), vec![first, first + 1]);
            let datastore = Some(api::Datastore { id, databases, ..Default::default() });
            let report = Some(NodeReport { state: "NORMAL".into(), datastore, ..Default::default() });
            MemberRow { host: host.into(), port: 1, report, ..Default::default() }
        });
        text(&judge(&members))
    };
    assert!(findings("one", 0).starts_with("PROBLEM  a:1: it has the same datastore as b:1;"));
    assert!(
        findings("one", 1).starts_with("WARNING  a:1: it also serves database 1 of its datastore, which b:1 uses;")
    );
    assert!([findings("one", 2), findings("two", 1)].iter().all(|text| text.contains("0 problems, 0 warnings")));
}
