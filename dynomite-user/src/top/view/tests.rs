//! Draws documents like those of a node on screens of several sizes.

use ratatui::Terminal;
use ratatui::backend::TestBackend;
use serde_json::json;

use super::*;

fn sample(at: u64, peers: usize) -> Snapshot {
    let peer = |number: usize| {
        json!({
            "address": format!("10.0.0.{number}:8101"), "datacenter": "dc1", "rack": "rack1", "state": "NORMAL",
            "up": number != 2, "datastore_up": number != 3, "latency": [0, at], "missed_writes": 12, "waiting": 3,
            "hints_pending": if number == 2 { 1500 } else { 0 }, "hints_oldest_seconds": if number == 2 { 95 } else { 0 },
        })
    };
    let document = json!({
        "at": at * 1_000_000,
        "node": { "host": "db1", "datacenter": "dc1", "rack": "rack1", "version": "0.1.0", "state": "NORMAL", "uptime_seconds": 273_600 },
        "counters": { "requests": at * 12_000, "kernel": at * 9000, "memory": at * 2000, "errors": 0, "missed_writes": 0, "cpu_seconds": at as f64 * 0.25 },
        "gauges": { "clients": 120, "in_progress": 3, "datastore_connections": 2, "memory_bytes": 34_000_000 },
        "latency": { "epoch": 0, "limits": [100, 200, 400, 800], "read": [0, at * 99, at, 0], "write": [0, 0, 0, 0], "datastore": [at, 0, 0, 0] },
        "peers": (1..=peers).map(peer).collect::<Vec<_>>(),
        "hot_keys": [{ "key": "user:1", "requests_per_second": 4000.0, "share": 0.33 }],
        "slow_log": [{ "age_seconds": 5, "duration_seconds": 0.25, "command": "eval", "key": "jobs", "request_bytes": 100, "reply_bytes": 5 }],
    });
    Snapshot::of(document).expect("a document")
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
        ] {
            assert!(screen.contains(part), "no '{part}' at {width}×{height}:\n{screen}");
        }
    }
}

#[test]
fn every_peer_can_be_seen() {
    let mut history = history(40);
    let has = |screen: &str, number: usize| screen.contains(&format!("10.0.0.{number}:8101"));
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
