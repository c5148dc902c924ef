//! The checkers: pure functions from a history to its anomalies, one for each data type.
//!
//! Every checker is sound: it reports only what no execution could explain. A request that ended in an error or a
//! timeout may take effect once, at any time after its start, or never. No checker knows the faults, and a node's report
//! of a loss can only add an anomaly. So nothing excuses one.

mod cache;
mod counter;
mod elements;
mod lock;
mod queue;
mod register;
mod reports;
#[cfg(test)]
mod testing;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::history::{Action, Content, Event, History, Micros, Operation, Outcome, Promise, Retention, Workload};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Anomaly {
    /// An acknowledged write is at no replica in the end. Under linearizability a reply that shows it counts too.
    Lost,
    /// A write took effect more than once.
    Duplicated,
    /// A reply ignores a write that was complete before the request began.
    Stale,
    /// A key is not the same at all replicas in the end.
    Differing,
    /// A key is at two hosts of one rack in the end, although only one of them owns it.
    Stray,
    /// A lock, an element of a queue or a counter's value went to two clients.
    GivenTwice,
    /// A list or stream was seen in two orders, so a reader that follows it skips entries.
    Reordered,
    /// A value appeared that no client had written.
    Invented,
    /// A process ended although the schedule did not end it, did not stop cleanly, or had a panic.
    Crashed,
    /// A node did not serve although no fault was left, or all writes or all reads of a workload failed.
    Unavailable,
    /// In an upgrade, a node left the log, rebuilt its datastore, or used a version that a member may not read.
    Interrupted,
    /// `admin check` reports a loss although no write is missing, or none although one is.
    Misreported,
}

/// One or more anomalies of one kind, with a description for the person who looks for the cause.
#[derive(Debug)]
pub struct Finding {
    pub anomaly: Anomaly,
    pub count: u64,
    pub text: String,
}

#[derive(Debug, Default)]
pub struct Report {
    pub acknowledged_writes: usize,
    pub unknown_writes: usize,
    pub longest_stall: Micros,
    pub converged_after: Option<Micros>,
    pub findings: Vec<Finding>,
}

impl Report {
    pub fn count(&self, anomaly: Anomaly) -> u64 {
        self.findings.iter().filter(|finding| finding.anomaly == anomaly).map(|finding| finding.count).sum()
    }

    /// Returns the share of lost writes among those that may have taken effect, rounded up.
    pub fn lost_percent(&self) -> u64 {
        (100 * self.count(Anomaly::Lost)).div_ceil((self.acknowledged_writes + self.unknown_writes).max(1) as u64)
    }

    pub fn anomalies(&self) -> BTreeSet<Anomaly> {
        self.findings.iter().map(|finding| finding.anomaly).collect()
    }
}

/// The part of a history that concerns one key.
struct KeyHistory<'a> {
    operations: Vec<&'a Operation>,
    /// The key's values at each replica in the end.
    replicas: Vec<&'a [u64]>,
    is_linearizable: bool,
    /// A read must show the writes that were acknowledged before it.
    is_fresh: bool,
}

impl<'a> KeyHistory<'a> {
    /// Returns the successful requests of one kind, each with the values of its reply.
    fn replies(&self, action: Action) -> impl Iterator<Item = (&'a Operation, &'a [u64])> {
        let operations = self.operations.iter().filter(move |operation| operation.action == action);
        operations.filter_map(|operation| Some((*operation, operation.values()?)))
    }

    /// Returns the additions that may have taken effect, by their element.
    fn additions(&self) -> BTreeMap<u64, &'a Operation> {
        let possible = self.operations.iter().filter(|operation| operation.may_take_effect());
        possible
            .filter_map(|operation| match operation.action {
                Action::Add(element) => Some((element, *operation)),
                _ => None,
            })
            .collect()
    }

    /// Returns the values that at least one replica has in the end.
    fn surviving(&self) -> BTreeSet<u64> {
        self.replicas.iter().flat_map(|values| values.iter().copied()).collect()
    }
}

impl Finding {
    fn one(anomaly: Anomaly, text: String) -> Finding {
        Finding { anomaly, count: 1, text }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (start, end) = (self.start as f64 / 1e6, self.end as f64 / 1e6);
        write!(f, "{:?} at node {} ({start:.3} to {end:.3} s)", self.action, self.node)
    }
}

pub fn check(history: &History) -> Report {
    let mut keys: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
    for operation in &history.operations {
        keys.entry(&operation.key).or_default().push(operation);
    }
    for key in history.replicas.iter().flat_map(|replica| replica.keys()) {
        keys.entry(key).or_default();
    }
    let mut findings = availability(history);
    for (key, operations) in keys {
        let of_key = check_key(history, key, operations).into_iter();
        findings.extend(of_key.map(|finding| Finding { text: format!("{key}: {}", finding.text), ..finding }));
    }
    findings.extend(reports::check(history, &findings));
    let writes = || history.operations.iter().filter(|operation| operation.action != Action::Read);
    Report {
        acknowledged_writes: writes().filter(|write| write.is_acknowledged()).count(),
        unknown_writes: writes().filter(|write| matches!(write.outcome, Outcome::Unknown(_))).count(),
        longest_stall: longest_stall(&history.operations),
        converged_after: history.converged_after,
        findings,
    }
}

fn check_key(history: &History, key: &str, operations: Vec<&Operation>) -> Vec<Finding> {
    let Some(workload) = operations.first().map(|operation| operation.workload) else {
        return vec![Finding::one(Anomaly::Invented, "no client has used this key".into())];
    };
    let missing = Content::default();
    let contents: Vec<_> = history.replicas.iter().map(|replica| replica.get(key).unwrap_or(&missing)).collect();
    let key = KeyHistory {
        operations,
        replicas: contents.iter().map(|content| &content.values[..]).collect(),
        is_linearizable: history.promise == Promise::Linearizable,
        is_fresh: history.promise != Promise::Convergent,
    };
    let may_miss = history.retention == Retention::Nothing;
    let may_lose_changes = may_miss || (history.retention == Retention::Items && !key.is_linearizable);
    let mut findings = match workload {
        Workload::Registers | Workload::Deletes | Workload::Idle if may_miss => cache::check_register(&key),
        Workload::Lists if may_lose_changes => cache::check_list(&key),
        Workload::Counters | Workload::Watch if may_lose_changes => cache::check_counter(&key),
        Workload::Watch if history.retention == Retention::Items => cache::check_cas(&key),
        Workload::Sets | Workload::Hashes | Workload::Scripts | Workload::CachedScripts | Workload::FailingScripts => {
            elements::check(&key)
        }
        Workload::Lists | Workload::Streams => elements::check_sequence(&key),
        Workload::Counters | Workload::Watch => counter::check(&key),
        Workload::Registers | Workload::Deletes | Workload::Idle => register::check(&key),
        Workload::Locks => lock::check(&key),
        Workload::Queues => queue::check(&key),
    };
    let additions = key.additions();
    for (request, values) in key.replies(Action::Read).chain(key.replies(Action::Pop)) {
        if let Some(add) = values.iter().filter_map(|value| additions.get(value)).find(|add| request.end < add.start) {
            findings.push(Finding::one(Anomaly::Invented, format!("{request} got the element of the later {add}")));
        }
    }
    if contents.iter().any(|content| *content != contents[0]) {
        let ends: Vec<_> = key.replicas.iter().map(|values| (values.len(), values.last())).collect();
        let tokens: Vec<_> = contents.iter().filter_map(|content| content.cas_token).collect();
        let tokens = if tokens.is_empty() { String::new() } else { format!("; cas tokens: {tokens:?}") };
        findings
            .push(Finding::one(Anomaly::Differing, format!("length and last value at each replica: {ends:?}{tokens}")));
    }
    findings
}

/// Reports the events that are anomalies, and workloads whose histories would pass only because they are empty.
fn availability(history: &History) -> Vec<Finding> {
    let events = history.events.iter().filter_map(|(_, event)| match event {
        Event::Step(_) | Event::Checked { .. } => None,
        Event::Crashed(text) => Some(Finding::one(Anomaly::Crashed, text.clone())),
        Event::Unavailable(text) => Some(Finding::one(Anomaly::Unavailable, text.clone())),
        Event::Stray(text) => Some(Finding::one(Anomaly::Stray, text.clone())),
        Event::Interrupted(text) => Some(Finding::one(Anomaly::Interrupted, text.clone())),
    });
    let mut has_succeeded: BTreeMap<(Workload, &str), bool> = BTreeMap::new();
    for operation in &history.operations {
        let kind = if operation.action == Action::Read { "read" } else { "write" };
        has_succeeded.entry((operation.workload, "write")).or_default();
        *has_succeeded.entry((operation.workload, kind)).or_default() |= operation.is_acknowledged();
    }
    let idle = has_succeeded.into_iter().filter(|(_, has_succeeded)| !has_succeeded);
    let idle = idle.map(|((workload, kind), _)| format!("no {kind} of the workload {workload:?} has succeeded"));
    events.chain(idle.map(|text| Finding::one(Anomaly::Unavailable, text))).collect()
}

/// Returns the longest time for which a client got only errors or no reply, while its own node and datastore ran.
fn longest_stall(operations: &[Operation]) -> Micros {
    let mut waiting_since = BTreeMap::new();
    let mut longest = 0;
    for operation in operations {
        let client = (operation.node, operation.workload);
        if !operation.is_host_down {
            longest = longest.max(operation.end - *waiting_since.entry(client).or_insert(operation.start));
        }
        if operation.is_host_down || matches!(operation.outcome, Outcome::Done(_) | Outcome::Refused) {
            waiting_since.remove(&client);
        }
    }
    longest
}

/// Returns the values that occur more than once.
fn repeated(values: impl IntoIterator<Item = u64>) -> Vec<u64> {
    let mut seen = BTreeSet::new();
    values.into_iter().filter(|value| !seen.insert(*value)).collect()
}

#[cfg(test)]
mod tests {
    use super::Anomaly::{Crashed, Differing, Interrupted, Invented, Stray, Unavailable};
    use super::testing::history;
    use super::*;

    fn anomalies(history: &History) -> Vec<Anomaly> {
        check(history).anomalies().into_iter().collect()
    }

    #[test]
    fn a_history_without_a_successful_write_or_read_does_not_pass() {
        assert_eq!(anomalies(&history(Workload::Sets, "0-1 add:1 =; 2-3 read ?", "1|1")), [Unavailable]);
        assert_eq!(anomalies(&history(Workload::Sets, "0-1 add:1 ?; 2-3 read =", "|")), [Unavailable]);
    }

    #[test]
    fn events_and_unknown_keys_are_anomalies() {
        let mut history = history(Workload::Sets, "0-1 add:1 =", "1|1");
        history.events.push((0, Event::Step("Kill".into())));
        assert_eq!(anomalies(&history), []);
        history.events.extend([(1, Event::Crashed(String::new())), (2, Event::Unavailable(String::new()))]);
        history.events.extend([(3, Event::Stray(String::new())), (4, Event::Interrupted(String::new()))]);
        history.replicas[0].insert("other".into(), Content::default());
        assert_eq!(anomalies(&history), [Stray, Invented, Crashed, Unavailable, Interrupted]);
    }

    #[test]
    fn streams_with_different_ids_differ() {
        let mut history = history(Workload::Streams, "0-1 add:1 =", "1|1");
        history.replicas[1].values_mut().for_each(|content| content.stream_ids.push("5-0".into()));
        assert_eq!(anomalies(&history), [Differing]);
    }

    #[test]
    fn a_stall_lasts_through_errors_unless_the_host_is_down() {
        let mut history =
            history(Workload::Sets, "0-1 add:1 =; 2-4 add:2 ?; 5-6 add:3 !; 7-9 add:4 =; 10-13 read =", "");
        assert_eq!(longest_stall(&history.operations), 7);
        history.operations[2].is_host_down = true;
        assert_eq!(longest_stall(&history.operations), 3);
    }

    #[test]
    fn a_saved_history_is_loaded_whole() {
        let make = || History {
            promise: Promise::Linearizable,
            retention: Retention::Nothing,
            events: vec![(2, Event::Crashed("node 1".into()))],
            converged_after: Some(7),
            ..history(Workload::Sets, "0-1 add:1 =; 2-4 add:2 ?; 5-6 read =1,2", "1,2|1")
        };
        let path = std::env::temp_dir().join(format!("dynomite-history-{}.jsonl", std::process::id()));
        make().save(&path).unwrap();
        let loaded = History::load(&path);
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, text.trim_end().rsplit_once('\n').unwrap().0).unwrap();
        assert!(History::load(&path).unwrap_err().to_string().contains("incomplete"));
        std::fs::remove_file(&path).unwrap();
        assert_eq!(loaded.unwrap(), make());
    }
}
