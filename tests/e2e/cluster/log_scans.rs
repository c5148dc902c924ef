//! KEYS, SCAN and DBSIZE at quorum levels see every write that was acknowledged before them.

use std::collections::BTreeSet;

use dynomite_tests::resp::{walk, words};
use dynomite_tests::{Client, Cluster, Lan, Shape, Value, until};

use super::log_rings::{at_quorum, start_racks};

/// Counts the keys with one of the three commands.
fn count(client: &mut Client, command: usize) -> Option<i64> {
    match command {
        0 => client.ask("DBSIZE").integer(),
        1 => Some(client.ask("KEYS *").elements().len() as i64),
        _ => Some(walk(|cursor| client.ask(&format!("SCAN {cursor} COUNT 50"))).len() as i64),
    }
}

pub fn check_each_write(cluster: &Cluster) {
    let nodes = cluster.members.len();
    let mut clients: Vec<_> = (0..nodes).map(|at| cluster.client(at)).collect();
    for number in 0..3 * nodes * nodes {
        // Under a load a follower applies the writes of other nodes a little later.
        (0..10).for_each(|_| assert_eq!(clients[number % nodes].ask("SET busy 1"), Value::ok()));
        assert_eq!(clients[number % nodes].ask(&format!("SET key{number} 1")), Value::ok());
        assert_eq!(count(&mut clients[number / nodes % nodes], number / nodes / nodes), Some(number as i64 + 2));
    }
    clients[0].send(&["FLUSHALL", "SET a 1", "DBSIZE", "SET b 1", "DBSIZE"].map(words).concat());
    assert_eq!([(); 5].map(|()| clients[0].reply().integer()), [None, None, Some(1), None, Some(2)]);
}

#[test]
fn every_node_of_unequal_racks_sees_each_write() {
    let racks: [&[u32]; 3] = [&[0], &[0, 1 << 31], &[1 << 30, 3 << 30]];
    start_racks(at_quorum(Shape::log(1, 3, 1)), &racks).inspect(check_each_write);
}

#[test]
fn a_client_of_redis_cluster_sees_each_write() {
    let shape = at_quorum(Shape::log(1, 3, 1).line("hash: redis_cluster"));
    start_racks(shape, &[&[0], &[0], &[0]]).inspect(check_each_write);
}

#[test]
fn another_rack_answers_for_a_replica_that_applies_nothing() {
    let Some(cluster) = start_racks(at_quorum(Shape::log(1, 3, 1)), &[&[0], &[0], &[0]]) else { return };
    let leader = cluster.until_led();
    let follower = (leader + 1) % 3;
    assert_eq!(cluster.datastores()[follower].ask("CLIENT PAUSE 600000 WRITE"), Value::ok());
    assert_eq!(cluster.client(leader).ask("SET k 1"), Value::ok());
    assert_eq!([0, 1, 2].map(|command| count(&mut cluster.client(follower), command)), [Some(1); 3]);
}

#[test]
fn a_read_that_keeps_its_owner_busy_is_not_repeated_in_another_rack() {
    let Some(cluster) = start_racks(at_quorum(Shape::log(1, 3, 1)), &[&[0], &[0], &[0]]) else { return };
    let follower = (cluster.until_led() + 1) % 3;
    let mut client = cluster.client(follower);
    (0..40).for_each(|key| assert_eq!(client.ask(&format!("SET k{key} 1")), Value::ok()));
    let cursor = client.ask("SCAN 0 COUNT 1").elements()[0].text();
    assert_eq!(cluster.datastores()[follower].ask("CLIENT PAUSE 1800"), Value::ok());
    assert!(!client.ask(&format!("SCAN {cursor} COUNT 1")).is_error());
    assert_eq!(cluster.members[follower].node.stat("reads_failed_over"), 0);
}

#[test]
fn keys_that_a_previous_owner_has_kept_are_not_listed() {
    let Some(cluster) = start_racks(at_quorum(Shape::log(1, 2, 1)), &[&[0, 1 << 31], &[0]]) else { return };
    let (mut client, mut datastores) = (cluster.client(0), cluster.datastores());
    for line in (0..40).map(|key| format!("SET k{key} 1")) {
        assert_eq!(
            [client.ask(&line), datastores[0].ask(&line), datastores[1].ask(&line)],
            [(); 3].map(|()| Value::ok())
        );
    }
    assert_eq!([1, 2].map(|command| count(&mut client, command)), [Some(40); 2]);
    (0..40).for_each(|key| assert_eq!(client.ask(&format!("DEL k{key}")), Value::Integer(1)));
    assert_eq!([1, 2].map(|command| count(&mut client, command)), [Some(0); 2]);
}

#[test]
fn a_minority_answers_only_at_dc_one() {
    let Some(lan) = Lan::new(3) else { return };
    let Some(cluster) = Cluster::start_on(at_quorum(Shape::log(1, 3, 1)).line("timeout: 500"), &lan) else { return };
    cluster.until_led();
    lan.split(&[2]);
    until("the majority writes", || cluster.client(0).ask("SET k 1") == Value::ok());
    let mut alone = cluster.client(2);
    for line in ["DBSIZE", "KEYS *", "SCAN 0"] {
        assert!(alone.ask(line).is_error(), "{line}");
    }
    assert_eq!(alone.ask("DYNO_CONFIG:CONN_CONSISTENCY dc_one"), Value::ok());
    assert_eq!(alone.ask("DBSIZE"), Value::Integer(0));
}

#[test]
fn randomkey_finds_the_keys_of_every_owner() {
    for shape in [at_quorum(Shape::log(1, 2, 2)), Shape::plain(1, 1, 3)] {
        let Some(cluster) = Cluster::start(shape) else { return };
        let mut client = cluster.client(0);
        let key_of = |member| (0..).map(|number| format!("k{number}")).find(|key| cluster.owners(key)[0] == member);
        let [own, other] = [0, 1].map(|member| key_of(member).unwrap());
        assert_eq!(client.ask("RANDOMKEY"), Value::Null);
        assert_eq!(client.ask(&format!("SET {other} v")), Value::ok());
        assert_eq!(client.ask("RANDOMKEY").text(), other);
        assert_eq!(client.ask(&format!("SET {own} v")), Value::ok());
        let found: BTreeSet<String> = (0..60).map(|_| client.ask("RANDOMKEY").text()).collect();
        assert_eq!(found, BTreeSet::from([own, other]));
    }
}
