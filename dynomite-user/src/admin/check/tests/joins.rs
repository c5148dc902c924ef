//! The passing states of a join are no problems until they last.

use super::*;

/// Returns five members with the log, of which the last one has started so many seconds ago, and has no source yet.
fn joining(uptime_seconds: u64) -> Vec<MemberRow> {
    let mut members = five();
    for at in 0..5 {
        let leader = "a:1".into();
        let log = api::LogStatus { enabled: true, leader, state_code: LogCode::Ready, ..Default::default() };
        report_of(&mut members, at).figures.log = Some(log);
    }
    (members[4].tokens, members[4].lag) = (vec![0], Some(60));
    let log = log_of(&mut members, 4);
    (log.leader, log.state_code, log.rebuilding) = (String::new(), LogCode::NotReady, true);
    let report = report_of(&mut members, 4);
    report.state = "JOINING".into();
    report.server = api::Server {
        state: "JOINING".into(),
        uptime_seconds,
        not_ready: vec!["x".into(), "y".into()],
        not_ready_codes: vec![NotReadyCode::State, NotReadyCode::Log],
        ..Default::default()
    };
    members
}

fn copying() -> Vec<MemberRow> {
    let mut members = joining(600);
    report_of(&mut members, 4).server.progress = Some(api::Progress { percent: Some(40), ..Default::default() });
    members
}

fn log_of(members: &mut [MemberRow], at: usize) -> &mut api::LogStatus {
    report_of(members, at).figures.log.as_mut().unwrap()
}

/// Returns the first letters of the lines: `P` for a problem, `b` for progress, and `w` for a warning.
fn levels(members: &[MemberRow]) -> String {
    let letter = |finding: &Finding| match finding.level.as_str() {
        "problem" => 'P',
        "progress" => 'b',
        _ => 'w',
    };
    judge(members).findings.iter().map(letter).collect()
}

#[test]
fn a_node_has_a_minute_to_find_its_peers_and_its_source() {
    let after = |seconds| {
        let mut members = joining(seconds);
        cut_off(&mut members);
        report_of(&mut members, 4).ring.drain(1..4);
        let source = report_of(&mut members, 0);
        source.figures.behind.insert("e:1".into(), 60);
        log_of(&mut members, 0).overflowed = true;
        members
    };
    has_one_line(&after(59), "PROGRESS  e:1: the node is starting (x; y); wait for it");
    assert_eq!(levels(&after(60)), "PPPPPP");
    let mut members = joining(1);
    report_of(&mut members, 4).server.not_ready_codes[1] = NotReadyCode::Excluded;
    assert!(levels(&members).starts_with('P'));
}

#[test]
fn a_node_that_no_member_lists_has_a_minute_to_join() {
    for (seconds, start) in [(59, "PROGRESS  f:1: the node is starting"), (60, "PROBLEM  f:1: the node runs")] {
        let (mut members, newcomer) = (five(), report_of(&mut joining(seconds), 4).server.clone());
        let report = report_of(&mut members, 0);
        report.server.unconfirmed.push("f:1".into());
        report.newcomers.insert("f:1".into(), newcomer);
        has_one_line(&members, start);
    }
}

#[test]
fn rings_may_differ_by_a_joining_node() {
    for (state, start) in [("JOINING", "PROGRESS  cluster: some members"), ("NORMAL", "PROBLEM  b:1: its ring")] {
        let (mut members, member) = (five(), api::Member { state: state.into(), ..Default::default() });
        report_of(&mut members, 1).ring.push(api::RingMember { member, tokens: vec![7], ..Default::default() });
        has_one_line(&members, start);
    }
}

#[test]
fn the_load_of_a_copy_is_no_problem() {
    let mut members = copying();
    report_of(&mut members, 4).server.datastore_slow_seconds = 10;
    report_of(&mut members, 0).server.limitation = Some("ready, but the links are busy".into());
    report_of(&mut members, 1).figures.behind.insert("e:1".into(), 60);
    log_of(&mut members, 1).backlog_percent = 85;
    assert_eq!(levels(&members), "bww");
    report_of(&mut members, 4).server.progress.as_mut().unwrap().stalled = true;
    assert_eq!(levels(&members), "PPPPPP");
}

#[test]
fn an_election_has_one_line_and_is_a_problem_when_it_lasts() {
    let mut members = copying();
    for at in 0..4 {
        log_of(&mut members, at).leader.clear();
    }
    assert_eq!(levels(&members), "bb");
    for at in 0..4 {
        report_of(&mut members, at).server.limitation = Some("ready only for dc_one".into());
    }
    assert_eq!(levels(&members), "Pb");
}

#[test]
fn a_catch_up_that_loses_ground_says_so() {
    let mut members = copying();
    let progress = report_of(&mut members, 4).server.progress.as_mut().unwrap();
    (progress.unit, progress.seconds) = (crate::admin::codes::Unit::Entries, 60);
    has_one_line(&members, "PROGRESS  e:1: copy at 40 %, 0 entries/s; clients write faster");
}
