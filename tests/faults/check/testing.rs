//! A notation for the histories of one key in the checkers' tests.
//!
//! Requests are separated by `;`. Each is `START-END ACTION OUTCOME`, optionally followed by `@NODE`. The outcome is
//! `=VALUES` for a success, `no` for a refusal, `!` for a certain failure and `?` for an unknown result. The final
//! values of the replicas are separated by `|`.

use super::{Anomaly, check_key};
use crate::history::{Action, Content, History, Operation, Outcome, Promise, Replica, Retention, Workload};

const KEY: &str = "key";

/// Requests, final values, and the anomalies under the convergent and under the linearizable promise.
pub type Case = (&'static str, &'static str, &'static [Anomaly], &'static [Anomaly]);

#[track_caller]
pub fn check_cases(workload: Workload, cases: &[Case]) {
    check_cases_with(Retention::Writes, workload, cases);
}

#[track_caller]
pub fn check_cases_with(retention: Retention, workload: Workload, cases: &[Case]) {
    for (operations, replicas, convergent, linearizable) in cases {
        for (promise, expected) in [(Promise::Convergent, convergent), (Promise::Linearizable, linearizable)] {
            let history = History { promise, retention, ..history(workload, operations, replicas) };
            assert_eq!(anomalies(&history), *expected, "{promise:?}: {operations} -> {replicas}");
        }
    }
}

/// Returns the kind of each anomaly as often as it was counted.
pub fn anomalies(history: &History) -> Vec<Anomaly> {
    let findings = check_key(history, KEY, history.operations.iter().collect());
    let mut found: Vec<_> = findings.iter().flat_map(|finding| vec![finding.anomaly; finding.count as usize]).collect();
    found.sort();
    found
}

pub fn history(workload: Workload, operations: &str, replicas: &str) -> History {
    let replica = |text| Replica::from([(KEY.into(), Content { values: numbers(text), ..Content::default() })]);
    History {
        operations: operations.split(';').map(|text| operation(workload, text)).collect(),
        replicas: replicas.split('|').map(replica).collect(),
        ..History::default()
    }
}

fn operation(workload: Workload, text: &str) -> Operation {
    let words: Vec<_> = text.split_whitespace().collect();
    let (start, end) = words[0].split_once('-').unwrap();
    let (verb, value) = words[1].split_once(':').unwrap_or((words[1], "0"));
    let value = value.parse().unwrap();
    let action = match verb {
        "add" => Action::Add(value),
        "incr" => Action::Increment,
        "write" => Action::Write(value),
        "del" => Action::Delete,
        "read" => Action::Read,
        "lock" => Action::Lock(value),
        "unlock" => Action::Unlock(value),
        "pop" => Action::Pop,
        other => panic!("unknown action {other}"),
    };
    let outcome = match words[2] {
        "no" => Outcome::Refused,
        "!" => Outcome::Failed(String::new()),
        "?" => Outcome::Unknown(String::new()),
        values => Outcome::Done(numbers(values.strip_prefix('=').unwrap())),
    };
    let node = words.get(3).map_or(0, |node| node[1..].parse().unwrap());
    let (start, end) = (start.parse().unwrap(), end.parse().unwrap());
    Operation { start, end, node, workload, key: KEY.into(), action, outcome, is_host_down: false }
}

fn numbers(text: &str) -> Vec<u64> {
    text.split(',').filter(|number| !number.is_empty()).map(|number| number.parse().unwrap()).collect()
}
