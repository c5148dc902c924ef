//! Racks whose datastores are different programs or versions.

use std::path::PathBuf;

use dynomite_tests::datastore::newer;
use dynomite_tests::{Client, Cluster, Datastore, Shape, Value, until};

/// Returns Redis 7.0, Redis 8 and Valkey.
pub fn programs() -> Option<[PathBuf; 3]> {
    Some([Datastore::redis()?.program().to_owned(), newer("redis-server")?, newer("valkey-server")?])
}

fn start(shape: Shape, programs: &[PathBuf]) -> Option<Cluster> {
    Cluster::start_with_programs(shape.line("enable_gossip: true").line("gos_interval: 300"), programs)
}

/// Writes a value of each encoding that the versions do not share.
fn fill(client: &mut Client, has_field_deadlines: bool) {
    let numbers = "0 127 128 -1 -4096 4095 -30000 8000000 -2000000000 9000000000000";
    let mut lines = vec![format!("SADD set a {numbers} {} {}", "x".repeat(63), "y".repeat(64))];
    lines.extend((1..=150).map(|id| format!("XADD stream {id}-1 field {}", "v".repeat(id))));
    // The versions encode the lengths of these elements differently.
    for long in [16_378, 2_097_146].map(|bytes| "z".repeat(bytes)) {
        lines.extend([format!("XADD stream * f {long} g after"), format!("RPUSH list before {long} after")]);
    }
    for group in ["first", "second"] {
        lines.push(format!("XGROUP CREATE stream {group} 0"));
        lines.extend(["a", "7"].map(|name| format!("XREADGROUP GROUP {group} {name} COUNT 3 STREAMS stream >")));
    }
    for (key, bytes) in [("small", 1), ("large", 500)].into_iter().filter(|_| has_field_deadlines) {
        lines.push(format!("HSET {key} a -7 b {} c 3", "v".repeat(bytes)));
        lines.extend(
            [(1, "a"), (2, "b")].map(|(at, name)| format!("HPEXPIREAT {key} 900000{at}000000 FIELDS 1 {name}")),
        );
    }
    lines.iter().for_each(|line| assert!(!client.ask(line).is_error(), "{line}"));
}

fn content(client: &mut Client, has_field_deadlines: bool) -> Vec<Value> {
    let common = [
        "LRANGE list 0 -1",
        "XREVRANGE stream + -",
        "SORT set ALPHA",
        "XRANGE stream - +",
        "XPENDING stream first",
        "XPENDING stream second",
    ];
    let of_hash = |key| [format!("HMGET {key} a b c"), format!("HPEXPIRETIME {key} FIELDS 3 a b c")];
    let hashes = ["small", "large"].into_iter().filter(|_| has_field_deadlines).flat_map(of_hash);
    common.map(String::from).into_iter().chain(hashes).map(|line| client.ask(&line)).collect()
}

/// The second rack joins, and must get the values of the first one.
fn check_join(shape: fn(usize, usize, usize) -> Shape, pairs: &[(usize, usize)]) {
    let Some(programs) = programs() else { return };
    for &(from, to) in pairs {
        let pair = [from, to].map(|at| programs[at].clone());
        let Some(cluster) = start(shape(1, 2, 1).line("databases: 1"), &pair) else { return };
        until("both are ready", || cluster.members.iter().all(|one| one.node.get("/readyz").starts_with("OK")));
        let (mut datastores, has_deadlines) = (cluster.datastores(), from > 0 && to > 0);
        fill(&mut datastores[0], has_deadlines);
        let mut foreign = cluster.datastores().remove(1);
        foreign.ask("SELECT 5");
        (from == to).then(|| foreign.ask("SET foreign 1"));
        let (expected, node) = (content(&mut datastores[0], has_deadlines), &cluster.members[1].node);
        node.post("/v1/join");
        until(&format!("{pair:?} are equal"), || content(&mut datastores[1], has_deadlines) == expected);
        node.until_ready();
        assert_eq!(foreign.ask("DBSIZE"), Value::Integer((from == to).into()));
    }
}

#[test]
fn the_log_copies_between_all_versions() {
    check_join(Shape::log, &[(1, 0), (2, 0), (1, 2), (2, 1), (0, 2)]);
}

#[test]
fn a_plain_join_copies_between_versions_and_keeps_other_databases() {
    check_join(Shape::redis, &[(1, 0), (1, 2), (0, 1), (0, 0)]);
}

#[test]
fn results_reach_older_datastores_and_a_missing_one_is_an_error() {
    let Some([old, _, new]) = programs() else { return };
    let Some(mut cluster) = start(Shape::log(1, 3, 1), &[new, old.clone(), old]) else { return };
    while let leader @ 1.. = cluster.until_led() {
        cluster.members[leader].node.restart();
    }
    let mut client = cluster.client(0);
    let lines =
        ["DYNO_CONFIG:CONN_CONSISTENCY dc_quorum", "SADD s a b", "RENAME s set", "HSETEX hash EX 900 FIELDS 1 f v"];
    lines.iter().for_each(|line| assert!(!client.ask(line).is_error(), "{line}"));
    client.ask("RENAME hash unreadable");
    until("the key is reported", || cluster.members[1..].iter().all(|one| one.node.stat("keys_refused") == 1));
    cluster.members[0].node.stop();
    let mut client = cluster.client(1);
    client.ask(lines[0]);
    assert_eq!(client.ask("SCARD set"), Value::Integer(2));
    assert!(client.ask("HLEN unreadable").text().contains("datastore refuses the value"));
    assert!(!client.ask("DEL unreadable").is_error());
    assert_eq!(client.ask("HLEN unreadable"), Value::Integer(0));
    until("no key is reported", || cluster.members[1..].iter().all(|one| one.node.stat("keys_refused") == 0));
}
