//! Nodes, datastores and connections that die, stall and come back under load: clients see errors only where their
//! consistency level cannot be met, no request exceeds its time limit, and the cluster recovers by itself.

use std::time::{Duration, Instant};

use dynomite_tests::until::holds_within;
use dynomite_tests::{Cluster, Shape, Value, address, until};

use super::load::under_load;

fn quorum(shape: Shape) -> Shape {
    shape.line("read_consistency: dc_quorum").line("write_consistency: dc_quorum").line("timeout: 1000")
}

/// The cluster gets no requests. Even so, a host that vanished without closing its connections is found to be down, and one that answers late is not.
#[test]
fn an_idle_node_that_hangs_is_down_within_ten_seconds() {
    let cluster = Cluster::start(Shape::embedded(1, 3, 1).line("timeout: 3000")).expect("embedded datastores");
    let is_down = |member: usize| cluster.members[member].node.get("/cluster_describe").contains("\"state\":\"DOWN\"");
    let hanging = &cluster.members[2].node;
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(3) {
        hanging.process().pause();
        std::thread::sleep(Duration::from_millis(700));
        hanging.process().resume();
        until("it goes on", || hanging.client().ask("SET k v") == Value::ok());
        assert!(!is_down(0) && !is_down(1), "it was late, and not away");
    }
    hanging.process().pause();
    let is_found = holds_within(Duration::from_secs(10), || is_down(0) && is_down(1));
    hanging.process().resume();
    assert!(is_found, "{}", cluster.members[0].node.log());
    until("it is up again", || !is_down(0) && !is_down(1));
}

#[test]
fn a_node_that_dies_and_comes_back_is_not_missed_at_quorum() {
    let Some(mut cluster) = Cluster::start(quorum(Shape::redis(1, 3, 1))) else { return };
    cluster.until_first_leads();
    let load = under_load(&mut cluster, &[0, 1], |cluster, load| {
        for _ in 0..3 {
            cluster.members[2].node.kill();
            load.until_answered(1000);
            cluster.members[2].node.restart();
            cluster.until_connected();
            load.until_answered(500);
        }
    });
    assert_eq!(load.errors(), Vec::<String>::new());
    assert!(load.slowest() < Duration::from_secs(1), "an answer took {:?}", load.slowest());
}

#[test]
fn a_datastore_that_dies_and_comes_back_is_not_missed_at_quorum() {
    let Some(mut cluster) = Cluster::start(quorum(Shape::redis(1, 3, 1)).line("server_retry_timeout: 100")) else {
        return;
    };
    cluster.until_first_leads();
    let load = under_load(&mut cluster, &[0, 1, 2], |cluster, load| {
        for _ in 0..3 {
            let datastore = cluster.members[2].datastore.as_mut().expect("it has one");
            datastore.kill();
            load.until_answered(1000);
            datastore.restart();
            load.until_answered(1000);
        }
    });
    assert_eq!(load.errors(), Vec::<String>::new());
    assert!(load.slowest() < Duration::from_secs(2), "an answer took {:?}", load.slowest());
}

#[test]
fn a_stalled_node_delays_no_quorum_request() {
    let Some(mut cluster) = Cluster::start(quorum(Shape::redis(1, 3, 1))) else { return };
    cluster.until_first_leads();
    let load = under_load(&mut cluster, &[0, 1], |cluster, load| {
        cluster.members[2].node.process().pause();
        load.until_answered(2000);
        let stalled = || cluster.members[0].node.stat("peers_down") == 1;
        until("the node is found to be down", stalled);
        until("the log says so", || cluster.members[0].node.log().contains(" is unreachable: it does not answer"));
        load.until_answered(500);
        cluster.members[2].node.process().resume();
        cluster.until_connected();
        load.until_answered(500);
        let log = cluster.members[0].node.log();
        let peer = format!("the peer at {} is", cluster.members[2].place.host.port(address::PEER_PORT));
        let said: Vec<&str> = log.lines().filter_map(|line| line.split_once(&peer)).map(|(_, said)| said).collect();
        assert_eq!(said.last(), Some(&" connected"), "{log}");
    });
    assert_eq!(load.errors(), Vec::<String>::new());
    assert!(load.slowest() < Duration::from_millis(900), "an answer took {:?}", load.slowest());
}

#[test]
fn reads_fail_over_to_another_rack_at_dc_one() {
    // Only the dead node knows whether it has executed a write, so the write that each of the two clients has sent may fail.
    check_failover_at_dc_one(Shape::log(1, 2, 2), 2);
}

#[test]
fn plain_reads_and_writes_fail_over_to_another_rack_at_dc_one() {
    check_failover_at_dc_one(Shape::plain(1, 2, 2), 0);
}

fn check_failover_at_dc_one(shape: Shape, failed_writes_max: usize) {
    let Some(mut cluster) = Cluster::start(shape.line("timeout: 1000")) else { return };
    // All requests go through one node of the first rack; its neighbour there dies.
    let load = under_load(&mut cluster, &[0], |cluster, load| {
        cluster.members[1].node.kill();
        load.until_answered(2000);
    });
    let errors = load.errors();
    assert!(errors.len() <= failed_writes_max && errors.iter().all(|error| error.starts_with("SET ")), "{errors:?}");
    assert!(cluster.members[0].node.stat("reads_failed_over") < 50, "the plan avoids who is down");
    cluster.members[1].node.restart();
    cluster.until_connected();
    assert_eq!(cluster.client(0).ask("SET k v"), Value::ok());
}

#[test]
fn without_a_quorum_there_are_errors_that_say_so_and_at_once() {
    let Some(mut cluster) = Cluster::start(quorum(Shape::plain(1, 3, 1))) else { return };
    let load = under_load(&mut cluster, &[0], |cluster, load| {
        cluster.members[1].node.kill();
        cluster.members[2].node.kill();
        load.until_errors(500);
        cluster.members[2].node.restart();
        cluster.members[1].node.restart();
        cluster.until_connected();
        load.until_answered(500);
    });
    let errors = load.errors();
    // A node that is back is not read before it has what it has missed.
    let reasons = [": ERR Peer: Peer Node ", "current state does not allow"];
    let says_so = |error: &&String| {
        reasons.iter().any(|reason| error.contains(reason)) && error.contains("DC_QUORUM needs 2 of 3")
    };
    assert!(
        errors.len() >= 500 && errors.iter().all(|error| says_so(&error)),
        "{:?}",
        errors.iter().find(|e| !says_so(e))
    );
    assert!(load.slowest() < Duration::from_secs(1), "an answer took {:?}", load.slowest());
}

#[test]
fn another_datacenter_that_is_away_is_not_waited_for() {
    let Some(mut cluster) = Cluster::start(quorum(Shape::redis(2, 1, 1))) else { return };
    let load = under_load(&mut cluster, &[0], |cluster, load| {
        for _ in 0..2 {
            cluster.members[1].node.kill();
            load.until_answered(1000);
            cluster.members[1].node.restart();
            cluster.until_connected();
            load.until_answered(500);
        }
    });
    assert_eq!(load.errors(), Vec::<String>::new());
    assert!(load.slowest() < Duration::from_millis(900), "an answer took {:?}", load.slowest());
    let node = &cluster.members[0].node;
    assert!(node.has_log() || node.stat("remote_peer_dropped_requests") > 0);
    // New writes arrive there.
    assert_eq!(cluster.client(0).ask("SET after v"), Value::ok());
    let mut far = cluster.datastores().remove(1);
    until("the write has arrived", || far.ask("GET after") == Value::bulk("v"));
}
