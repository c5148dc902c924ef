//! Draws documents like those of a node on screens of several sizes.

use ratatui::Terminal;
use ratatui::backend::TestBackend;
use serde_json::{Value, json};

use super::*;

fn document(at: u64, peers: usize) -> Value {
    let peer = |number: usize| {
        json!({
            "address": format!("10.0.0.{number}:8101"), "datacenter": "dc1", "rack": "rack1", "state": "NORMAL",
            "up": number != 2, "datastore_up": number != 3, "latency": [0, at], "missed_writes": 12, "waiting": 3,
            "hints_pending": if number == 2 { 1500 } else { 0 }, "hints_oldest_seconds": if number == 2 { 95 } else { 0 },
        })
    };
    json!({
        "at": at * 1_000_000,
        "node": { "host": "db1", "datacenter": "dc1", "rack": "rack1", "version": "0.1.0", "state": "NORMAL", "uptime_seconds": 273_600 },
        "counters": { "requests": at * 12_000, "kernel": at * 9000, "memory": at * 2000, "errors": 0, "missed_writes": 0, "cpu_seconds": at as f64 * 0.25 },
        "gauges": { "clients": 120, "in_progress": 3, "datastore_connections": 2, "memory_bytes": 34_000_000 },
        "latency": { "epoch": 0, "limits": [100, 200, 400, 800], "read": [0, at * 99, at, 0], "write": [0, 0, 0, 0], "datastore": [at, 0, 0, 0] },
        "peers": (1..=peers).map(peer).collect::<Vec<_>>(),
        "hot_keys": [{ "key": "user:1", "requests_per_second": 4000.0, "share": 0.33 }],
        "slow_log": [{ "age_seconds": 5, "duration_seconds": 0.25, "command": "eval", "key": "jobs", "request_bytes": 100, "reply_bytes": 5 }],
        "ring": [{ "address": "10.0.0.100:8101", "this_node": true }],
        "health": {
            "summary": "The cluster is NOT healthy.",
            "check": { "healthy": false, "findings": [{ "level": "problem", "subject": "10.0.0.2:8101", "finding": "the node is down", "action": "start it" }] },
            "members": [{ "address": "10.0.0.1:8101", "keys": 912_004, "memory_bytes": 1_200_000_000 }, { "address": "10.0.0.100:8101", "keys": 77 }],
            "jobs": [{ "address": "10.0.0.1:8101", "name": "repair", "state": "running", "percent": 43, "seconds": 7 }],
        },
        "events": [{ "age_seconds": 9, "level": "warn", "message": "a peer is unreachable" }],
        "history": { "requests": [5.0, 8.0] },
    })
}

fn sample(at: u64, peers: usize) -> Look {
    crate::top::parse(&document(at, peers).to_string()).expect("a document")
}

/// Returns the state after the first look at a node with three peers, whose document has had `change`.
fn first_look(change: impl FnOnce(&mut Value)) -> History {
    let (mut document, mut history) = (document(100, 3), History::default());
    change(&mut document);
    history.add(crate::top::parse(&document.to_string()).expect("a document"));
    history
}

fn history(peers: usize) -> History {
    let mut history = History::default();
    (100..110).for_each(|at| history.add(sample(at, peers)));
    history
}

fn drawn(width: u16, height: u16, history: &mut History) -> String {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).expect("a terminal");
    terminal.draw(|frame| draw(frame, history)).expect("drawn");
    terminal.backend().to_string()
}

fn screen(width: u16, height: u16, peers: usize) -> String {
    drawn(width, height, &mut history(peers))
}

#[test]
fn everything_is_there_in_a_small_and_in_a_wide_terminal() {
    for (width, height) in [(80, 24), (160, 50)] {
        let screen = screen(width, height, 3);
        for part in [
            "db1",
            "dc1/rack1",
            "up 3d4h",
            "NORMAL",
            "Requests 12k/s",
            "75 % in the kernel",
            "300µs",
            "clients 120",
            "CPU 25 %",
            "memory 34.0MB",
            "Peers: 3, 1 down",
            "10.0.0.2:8101",
            "DOWN",
            "no datastore",
            "datastore up",
            "1.5k",
            "1m",
            "2.0k/s from memory",
            "user:1",
            "33 %",
            "5s ago",
            "250ms",
            "eval",
            "jobs",
            "q quit",
            "PROBLEM  10.0.0.2:8101: the node is down; start it",
            "10.0.0.1:8101: repair ████████░░░░░░░░░░░░ 43 %, running, 7s",
            "912k",
            "77 keys",
            "9s ago",
            "a peer is unreachable",
        ] {
            assert!(screen.contains(part), "no '{part}' at {width}×{height}:\n{screen}");
        }
    }
}

#[test]
fn the_first_line_is_green_only_for_a_cluster_without_findings() {
    let check = |mut history: History, text: &str, color: Color| {
        let mut terminal = Terminal::new(TestBackend::new(80, 24)).expect("a terminal");
        let cells = terminal.draw(|frame| draw(frame, &mut history)).expect("drawn").buffer.content.clone();
        let line: String = cells[..80].iter().map(|cell| cell.symbol()).collect();
        assert!(line.contains(text), "{line}");
        assert_eq!((cells[1].fg, cells.iter().any(|cell| cell.fg == Color::Green)), (color, color == Color::Green));
    };
    let good =
        || first_look(|document| document["health"] = json!({ "summary": "fine", "check": { "healthy": true } }));
    check(good(), "fine", Color::Green);
    check(History { fault: Some("refused".into()), ..good() }, "does not answer: refused", Color::Red);
    check(first_look(|_| ()), "NOT healthy", Color::Red);
    check(first_look(|document| document["health"]["check"]["healthy"] = true.into()), "The cluster", Color::Yellow);
    check(first_look(|document| document["health"] = Value::Null), "is checking", Color::Reset);
}

#[test]
fn the_recent_reason_for_the_daemon_and_the_guard_are_shown() {
    let mut history = History::default();
    let mut look = |at: u64, why_off: Option<&str>| {
        let mut document = document(at, 3);
        document["health"] = json!({ "summary": "fine", "check": { "healthy": true } });
        document["fast_path"] = json!({
            "why_off": why_off, "requests": 900 + at, "by_kernel": 0, "guard": ["The guard observes eth0."],
            "by_daemon": [
                { "reason": "write", "requests": 900, "explanation": "writes need it" },
                { "reason": "quorum", "requests": at, "explanation": "reads need a quorum" },
            ],
        });
        history.add(crate::top::parse(&document.to_string()).expect("a document"));
        drawn(80, 24, &mut history)
    };
    for (at, why_off, part) in [
        (98, None, "Daemon: 900, as writes need it"),
        (99, None, "Daemon: 99, as reads need a quorum"),
        (100, None, "Kernel: 0 of 1000. The guard observes eth0."),
        (101, Some("no privileges"), "The fast path is off: no privileges."),
    ] {
        let screen = look(at, why_off);
        assert!(screen.contains(part), "no '{part}':\n{screen}");
    }
}

#[test]
fn no_address_is_cut() {
    let name = "dynomite-12.dynomite.production.svc.cluster.local:8101";
    for address in ["192.168.100.200:8101", "2001:db8:85a3:8d3:1319:8a2e:370:7348:8101", name] {
        for width in [80, 119, 120, 130, 200] {
            let mut history = first_look(|document| {
                document["peers"][0]["address"] = address.into();
                document["health"]["check"]["findings"][0]["action"] =
                    format!("{} {address}", "word ".repeat(12)).into();
                document["events"][0]["message"] = format!("the peer at {address} is unreachable").into();
            });
            let screen = drawn(width, 40, &mut history);
            assert_eq!(screen.matches(address).count(), 3, "{screen}");
        }
    }
}

#[test]
fn the_chart_starts_with_the_samples_of_the_node() {
    assert_eq!(first_look(|_| ()).rates, [5, 5, 8, 8]);
    assert_eq!(first_look(|document| document["history"]["requests"] = vec![1; 300].into()).rates.len(), RATES_MAX);
}

#[test]
fn text_of_users_cannot_control_the_terminal() {
    let fields = "/health/summary /health/check/findings/0/finding /health/jobs/0/name /events/0/message /peers/0/rack /hot_keys/0/key";
    let mut history = first_look(|document| {
        fields.split(' ').for_each(|field| *document.pointer_mut(field).expect(field) = "\u{1b}[2J\u{7}".into());
    });
    let screen = drawn(130, 40, &mut history);
    assert!(screen.matches("[2J").count() == 6 && !screen.contains(['\u{1b}', '\u{7}']), "{screen:?}");
}

#[test]
fn every_peer_can_be_seen() {
    let mut history = history(40);
    let has = |screen: &str, number: usize| screen.contains(&format!("│10.0.0.{number}:8101"));
    let first = drawn(80, 24, &mut history);
    assert!(has(&first, 2) && !has(&first, 9) && first.contains('↓'), "{first}");
    history.scroll(isize::MAX);
    let last = drawn(80, 24, &mut history);
    assert!(!has(&last, 2) && has(&last, 9) && last.contains('↑'), "{last}");
    // One line up is one line, however far it was scrolled.
    history.scroll(-1);
    assert!(!has(&drawn(80, 24, &mut history), 9));
    history.next_list();
    history.scroll(isize::MIN);
    assert!(drawn(80, 24, &mut history).contains('↑'), "the keys move another list now");
}

/// A terminal may have any size, and a cluster any number of nodes.
#[test]
fn no_size_is_too_small() {
    for (width, height) in [(1, 1), (10, 3), (40, 10), (80, 12), (300, 8)] {
        screen(width, height, 200);
    }
}

#[test]
fn numbers_are_short() {
    assert_eq!(
        [0.0, 999.0, 1234.0, 56_789.0, 1_234_567.0, 2e9].map(short),
        ["0", "999", "1.2k", "57k", "1.2M", "2.0G"]
    );
    assert_eq!([0.000_12, 0.0042, 0.25, 3.0].map(seconds), ["120µs", "4.2ms", "250ms", "3.0s"]);
    assert_eq!([5.0, 90.0, 3700.0, 200_000.0].map(duration), ["5s", "1m", "1h01m", "2d7h"]);
}
