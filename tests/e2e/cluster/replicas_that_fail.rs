//! Replicas that hang or refuse while their nodes work: what others can answer costs nothing, and what they miss is counted.

use std::time::{Duration, Instant};

use dynomite_tests::{Cluster, Shape, Value, address, until};

/// Answers to the same line, and how long they took together.
fn ask_often(cluster: &Cluster, member: usize, line: &str, expected: &Value) -> Duration {
    let mut client = cluster.client(member);
    let started = Instant::now();
    for _ in 0..100 {
        assert_eq!(client.ask(line), *expected, "{line}");
    }
    started.elapsed()
}

/// If each of a hundred requests waited for a timeout of four seconds, or for half of it, this would be minutes.
const LEARNT: Duration = Duration::from_secs(30);

#[test]
fn a_datastore_that_hangs_costs_few_requests_at_dc_one() {
    let Some(cluster) = Cluster::start(Shape::redis(1, 3, 1).line("timeout: 4000").line("workers: 1")) else { return };
    assert_eq!(cluster.client(0).ask("SET k v"), Value::ok());
    for mut datastore in cluster.datastores() {
        until("everybody has it", || datastore.ask("GET k") == Value::bulk("v"));
    }
    let own = cluster.members[0].datastore.as_ref().expect("a datastore");
    own.pause();
    let reads = ask_often(&cluster, 0, "GET k", &Value::bulk("v"));
    if cluster.members[0].node.has_log() {
        // One replica executes a write, so the first one fails if it has gone to the datastore that hangs.
        let first = cluster.client(0).ask("SET k v");
        assert!(first == Value::ok() || first.text().starts_with("ERR Storage: "), "{first:?}");
    }
    let writes = ask_often(&cluster, 0, "SET k v", &Value::ok());
    own.resume();
    assert!(reads < LEARNT && writes < LEARNT, "reads took {reads:?}, writes {writes:?}");
    until("it is preferred again", || cluster.members[0].node.stat("replicas_avoided") == 0);
}

#[test]
fn a_refused_write_is_counted_and_is_not_a_vote() {
    let Some(cluster) = Cluster::start(Shape::plain(1, 3, 1).line("timeout: 4000")) else { return };
    let mut datastores = cluster.datastores();
    assert_eq!(datastores[0].ask("CONFIG SET maxmemory 1"), Value::ok());
    ask_often(&cluster, 0, "SET k v", &Value::ok());
    let missed = |member: usize, peer: &str, reason: &str| {
        cluster.members[member].node.try_stat(&format!("missed_writes_by_reason_{peer}_{reason}")).unwrap_or_default()
    };
    until("its own node has counted it", || missed(0, "own_datastore", "out_of_memory") == 100);
    cluster.client(1).ask("SET k v");
    let address = cluster.members[0].place.host.port(address::PEER_PORT).to_string();
    until("another node has counted it", || missed(1, &address, "out_of_memory") == 1);
    assert_eq!(cluster.members[0].node.stat("writes_missed"), 100);
}

#[test]
fn reads_fail_over_from_a_datastore_that_has_lost_its_primary() {
    let Some(cluster) = Cluster::start(Shape::redis(1, 2, 1)) else { return };
    assert_eq!(cluster.client(0).ask("SET k v"), Value::ok());
    let mut datastores = cluster.datastores();
    until("the other rack has it", || datastores[1].ask("GET k") == Value::bulk("v"));
    assert_eq!(datastores[0].ask("CONFIG SET replica-serve-stale-data no"), Value::ok());
    assert_eq!(datastores[0].ask("REPLICAOF 127.0.0.1 1"), Value::ok());
    assert!(datastores[0].ask("GET k").text().starts_with("MASTERDOWN"));
    ask_often(&cluster, 0, "GET k", &Value::bulk("v"));
}

/// The owner is stopped while a write is on its way to it: it must not find that write when it goes on.
#[test]
fn a_write_that_failed_is_not_executed_later() {
    let Some(cluster) = Cluster::start(Shape::redis(1, 1, 2).line("timeout: 1000")) else { return };
    let mut keys = (0..).map(|number| format!("key{number}")).filter(|key| cluster.owners(key) == [1]);
    let (failed, marker) = (keys.next().expect("a key"), keys.next().expect("a key"));
    let owner = cluster.members[1].node.process();
    owner.pause();
    let reply = cluster.client(0).ask(&format!("SET {failed} v"));
    owner.resume();
    assert!(reply.text().starts_with("ERR Peer: "), "{reply:?}");
    until("the owner serves again", || cluster.client(0).ask(&format!("SET {marker} v")) == Value::ok());
    assert_eq!(cluster.datastores()[1].ask(&format!("GET {failed}")), Value::Null);
}
