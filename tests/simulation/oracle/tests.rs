//! The checks and their excuses on written histories, in one datacenter of three racks at `dc_safe_quorum`.

use std::time::Duration;

use dynomite_base::Moment;
use dynomite_ring::ConsistencyLevel::DcSafeQuorum;
use dynomite_tests::resp::Value;

use super::excuses::Excuse;
use super::{Check, Content, Oracle, Stand};
use crate::faults::Fault;
use crate::history::History;
use crate::node::Levels;
use crate::updates::Action::{self, Acquire, Increment, Pop, Push, Release, Transaction};

/// The time in milliseconds, the coordinator, the write, and the reply: `ok`, `nil`, `error`, or a popped element.
type Request = (u64, usize, Action, &'static str);

fn at(millis: u64) -> Moment {
    Moment(0) + Duration::from_millis(millis)
}

fn cut(nodes: (usize, usize), from: u64) -> (Moment, Fault) {
    (at(from), Fault::Cut { nodes, until: at(from + 1000) })
}

fn crash(node: usize, has_disk: bool, from: u64) -> (Moment, Fault) {
    (at(from), Fault::Crash { node, has_disk, until: at(from + 1000) })
}

fn wipe(node: usize, from: u64) -> (Moment, Fault) {
    (at(from), Fault::DatastoreDies { node, has_disk: false, until: at(from + 1000) })
}

/// Requires that the check fails for a key with this history and these replicas, and that it has this excuse.
#[track_caller]
fn fails(check: Check, faults: &[(Moment, Fault)], requests: &[Request], replicas: [&str; 3], excuse: Option<Excuse>) {
    let oracle = judge(faults, requests, replicas);
    assert_eq!(oracle.ledger.counts.get(check, excuse).failed, 1, "\n{}", oracle.ledger.counts);
    assert_eq!(oracle.ledger.violations.iter().any(|violation| violation.check == check), excuse.is_none());
}

fn judge(faults: &[(Moment, Fault)], requests: &[Request], replicas: [&str; 3]) -> Oracle {
    let stands = (0..3).map(|rack| Stand { datacenter: 0, rack }).collect();
    let mut history = History::new(stands, Box::new(|_| vec![0, 1, 2]));
    history.faults = faults.to_vec();
    for &(millis, node, action, reply) in requests {
        let reply = match reply {
            "ok" => Value::Simple("OK".into()),
            "nil" => Value::Null,
            "error" => Value::Error("ERR".into()),
            element => Value::Bulk(element.into()),
        };
        let write = history.record_request("key", action, node, node as u32, at(millis));
        history.record_reply(&write, &reply, at(millis + 1));
    }
    let levels = Levels { read: DcSafeQuorum, write: DcSafeQuorum, hot_keys: false, heals: true };
    let mut oracle = Oracle::new(levels, faults.is_empty(), history);
    let content = |node: usize| Content { node, words: replicas[node].split_whitespace().map(String::from).collect() };
    oracle.judge_content("key", &[0, 1, 2].map(content));
    oracle
}

#[test]
fn correct_histories_pass() {
    let queue = [(0, 0, Push(1), "ok"), (100, 1, Push(2), "ok"), (200, 2, Pop, "1"), (300, 0, Push(3), "error")];
    let lock =
        [(0, 0, Acquire(1), "ok"), (0, 1, Acquire(2), "nil"), (100, 0, Release(1), "ok"), (200, 1, Acquire(3), "ok")];
    let counter = [(0, 0, Increment, "ok"), (0, 1, Increment, "error")];
    for (requests, content) in [(&queue[..], "2"), (&queue, "2 3"), (&lock, "3"), (&counter, "1"), (&counter, "2")] {
        let violations = judge(&[], requests, [content; 3]).ledger.violations;
        assert!(violations.is_empty(), "{violations:?}");
    }
}

#[test]
fn a_crash_excuses_only_the_writes_in_flight_at_that_node() {
    let increment = [(5000, 0, Increment, "ok")];
    let lost = |fault, excuse| fails(Check::IncrementsKept, &[fault], &increment, [""; 3], excuse);
    lost(crash(0, true, 5005), Some(Excuse::InFlightAtCrash));
    lost(crash(0, true, 5500), None);
    lost(crash(0, false, 5500), None);
    lost(crash(0, true, 1000), None);
    lost(crash(1, true, 5005), None);
    let two = [(1000, 0, Increment, "ok"), increment[0]];
    fails(Check::IncrementsKept, &[crash(0, true, 5005)], &two, [""; 3], None);
    fails(Check::ReplicasEqual, &[crash(0, true, 5005)], &increment, ["1", "1", ""], Some(Excuse::InFlightAtCrash));
    fails(Check::ReplicasEqual, &[crash(0, true, 5500)], &increment, ["1", "1", ""], None);
}

#[test]
fn a_lost_disk_excuses_only_writes_that_needed_a_hint() {
    let lost = |faults: &[_], excuse| fails(Check::PushKept, faults, &[(100, 0, Push(1), "ok")], [""; 3], excuse);
    lost(&[cut((0, 1), 0), crash(0, false, 9000)], Some(Excuse::HintsLost));
    lost(&[cut((0, 1), 0), crash(0, true, 9000)], None);
    lost(&[cut((1, 2), 0), crash(0, false, 9000)], None);
    lost(&[wipe(1, 2000)], None);
    lost(&[cut((0, 2), 0), wipe(0, 2000), wipe(1, 2000)], Some(Excuse::DataWiped));
}

#[test]
fn a_conflict_needs_a_missed_write_at_every_replica() {
    let faults = [cut((0, 1), 0), cut((0, 2), 5000)];
    let writes = [(100, 0, Transaction(1), "ok"), (5100, 0, Transaction(2), "ok"), (5100, 2, Transaction(3), "ok")];
    fails(Check::TransactionKept, &faults, &writes, ["a2 b2 a3 b3"; 3], Some(Excuse::EveryReplicaBehind));
    fails(Check::TransactionKept, &faults, &writes[..2], ["a2 b2"; 3], None);
    let later = [&writes[..], &[(11_000, 0, Transaction(4), "ok")]].concat();
    fails(Check::TransactionKept, &faults, &later, ["a1 b1 a2 b2 a3 b3"; 3], None);
}

#[test]
fn only_overlapping_writes_of_two_nodes_may_differ_in_order() {
    let differ = |second, excuse| {
        fails(Check::ReplicasEqual, &[], &[(0, 0, Push(1), "ok"), second], ["1 2", "2 1", "1 2"], excuse);
    };
    differ((0, 1, Push(2), "ok"), Some(Excuse::ConcurrentWrites));
    differ((100, 1, Push(2), "ok"), None);
    differ((0, 0, Push(2), "ok"), None);
    fails(Check::PushKept, &[], &[(0, 0, Push(1), "ok"), (0, 1, Push(2), "ok")], ["1 2", "2", "1 2"], None);
    fails(Check::ReplicasEqual, &[], &[(0, 0, Increment, "ok"), (0, 1, Increment, "ok")], ["2", "1", "2"], None);
}

#[test]
fn a_pop_without_a_reply_excuses_one_element() {
    let requests = [(0, 0, Push(1), "ok"), (100, 0, Push(2), "ok"), (200, 0, Pop, "error")];
    fails(Check::PushKept, &[], &requests, ["2"; 3], Some(Excuse::UnansweredPop));
    fails(Check::PushKept, &[], &requests, [""; 3], None);
}

#[test]
fn an_element_or_a_lock_goes_to_two_clients_only_if_the_leader_can_have_changed() {
    let pops = [(0, 0, Push(1), "ok"), (5000, 0, Pop, "1"), (5000, 1, Pop, "1")];
    let grants = [(5000, 0, Acquire(1), "ok"), (5000, 1, Acquire(2), "ok")];
    for (check, requests) in [(Check::PoppedOnce, &pops[..]), (Check::OneHolder, &grants)] {
        fails(check, &[], requests, [""; 3], None);
        fails(check, &[cut((0, 1), 500)], requests, [""; 3], None);
        fails(check, &[cut((0, 1), 4500)], requests, [""; 3], Some(Excuse::LeaderChange));
    }
}

#[test]
fn a_release_that_overlaps_the_next_grant_excuses_no_second_holder() {
    for (millis, node) in [(100, 1), (100, 0), (500, 1)] {
        let requests = [
            (0, 0, Acquire(1), "ok"),
            (100, 0, Release(1), "ok"),
            (millis, node, Acquire(2), "ok"),
            (900, 2, Acquire(3), "ok"),
        ];
        let violations = judge(&[], &requests, ["3"; 3]).ledger.violations;
        assert!(violations.iter().any(|violation| violation.check == Check::OneHolder), "{millis} {node}");
    }
}

#[test]
fn wrong_contents_are_found() {
    let pushes = [(0, 0, Push(1), "ok"), (100, 0, Push(2), "ok")];
    fails(Check::PushOrder, &[], &pushes, ["1 2", "2 1", "1 2"], None);
    fails(Check::ExecutedOnce, &[crash(0, false, 105)], &pushes, ["1 2", "1 2 2", "1 2"], None);
    fails(Check::ExecutedOnce, &[crash(0, false, 5)], &[(0, 0, Increment, "ok")], ["2"; 3], None);
    fails(Check::PopKept, &[], &[pushes[0], (100, 1, Pop, "1")], ["1"; 3], None);
    fails(Check::LockKept, &[], &[(0, 0, Acquire(1), "ok")], [""; 3], None);
    fails(Check::TransactionWhole, &[], &[(0, 0, Transaction(1), "error")], ["a1", "", ""], None);
}
