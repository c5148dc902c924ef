//! Network partitions: packets are lost without any notification. Each node and its datastore have a network namespace
//! of their own, with clients in it; the network between the namespaces fails under load.

use std::time::Duration;

use dynomite_tests::{Cluster, Lan, Shape, Value, until};

use super::load::under_load;

fn start(shape: Shape) -> Option<(Lan, Cluster)> {
    let lan = Lan::new(shape.datacenters * shape.racks * shape.nodes)?;
    let cluster = Cluster::start_on(shape, &lan)?;
    Some((lan, cluster))
}

fn quorum(shape: Shape) -> Shape {
    super::log_rings::at_quorum(shape).line("timeout: 500")
}

/// Returns true for the error of a node that is cut off. The log names the lost link if the request was on its way to the leader.
fn lacks_majority(error: &str, has_log: bool, level: &str) -> bool {
    match has_log {
        true => error.contains("Failed to achieve Quorum (") || error.ends_with("Peer Node refused connection"),
        false => error.contains(&format!("{level} needs 2 of 3")),
    }
}

/// Longer than any request may take: the timeout, the additional time for a peer, and the delays of a busy machine.
const SLOWEST: Duration = Duration::from_millis(2500);

#[test]
fn a_rack_that_is_cut_off_is_not_missed_at_quorum_and_knows_that_it_is_alone() {
    let Some((lan, mut cluster)) = start(quorum(Shape::redis(1, 3, 1))) else { return };
    cluster.until_first_leads();
    let load = under_load(&mut cluster, &[0, 1], |cluster, load| {
        for _ in 0..2 {
            lan.split(&[2]);
            load.until_answered(500);
            let mut alone = cluster.client(2);
            until("it says why it refuses", || {
                let reply = alone.ask("SET alone v").text();
                match cluster.members[2].node.has_log() {
                    true => reply.contains("the replicas of the key have no leader"),
                    false => {
                        reply.starts_with("ERR Peer: Peer Node ")
                            && reply.contains("DC_QUORUM needs 2 of 3 racks of dc0, 1 ans")
                    }
                }
            });
            until("the others know that it is away", || {
                (0..2).all(|member| cluster.members[member].node.stat("peers_down") == 1)
            });
            load.until_answered(500);
            lan.heal();
            cluster.until_connected();
            load.until_answered(500);
            until("it serves again", || alone.ask("SET alone v") == Value::ok());
        }
    });
    assert_eq!(load.errors(), Vec::<String>::new());
    assert!(load.slowest() < SLOWEST, "an answer took {:?}", load.slowest());
}

#[test]
fn a_node_relays_the_log_for_a_neighbour_that_reaches_no_other_rack() {
    let Some((lan, cluster)) = start(quorum(Shape::log(1, 3, 2))) else { return };
    cluster.until_led();
    for other in 2..6 {
        lan.drop_packets(1, other);
        lan.drop_packets(other, 1);
    }
    let key = (0..).map(|number| format!("key{number}")).find(|key| cluster.owners(key).contains(&1)).unwrap();
    let mut client = cluster.client(0);
    until("the write has a quorum", || client.ask(&format!("SET {key} v")) == Value::ok());
    cluster.until_equal();
}

#[test]
fn clients_in_a_minority_partition_get_errors_in_time() {
    let Some((lan, mut cluster)) = start(quorum(Shape::redis(1, 3, 1))) else { return };
    // With the log, each request waits for a leader until its timeout.
    let has_log = cluster.members[2].node.has_log();
    let load = under_load(&mut cluster, &[2], |cluster, load| {
        lan.split(&[2]);
        load.until_errors(if has_log { 10 } else { 200 });
        lan.heal();
        cluster.until_connected();
        load.until_answered(500);
    });
    // A node is connected, or not read yet, when the network is back.
    let says_so = |error: &&String| error.contains(": ERR ") && lacks_majority(error, has_log, "DC_QUORUM");
    let errors = load.errors();
    assert!(errors.iter().all(|error| says_so(&error)), "{:?}", errors.iter().find(|error| !says_so(error)));
    assert!(load.slowest() < SLOWEST, "an answer took {:?}", load.slowest());
}

#[test]
fn a_datacenter_that_is_cut_off_goes_on_by_itself() {
    let Some((lan, mut cluster)) = start(quorum(Shape::redis(2, 2, 1))) else { return };
    let load = under_load(&mut cluster, &[0, 3], |cluster, load| {
        lan.split(&[2, 3]);
        load.until_answered(500);
        // Writes detect it.
        until("writes are not sent there any more", || {
            [0, 3].map(|member| &cluster.members[member].node).iter().all(|node| match node.has_log() {
                true => node.stat("peers_down") == 2,
                false => node.stat("remote_peer_dropped_requests") > 0,
            })
        });
        load.until_answered(500);
        lan.heal();
        cluster.until_connected();
        load.until_answered(500);
    });
    assert_eq!(load.errors(), Vec::<String>::new());
    assert!(load.slowest() < SLOWEST, "an answer took {:?}", load.slowest());
    assert_eq!(cluster.client(0).ask("SET after v"), Value::ok());
    for mut far in cluster.datastores().drain(2..) {
        until("the write has arrived there", || far.ask("GET after") == Value::bulk("v"));
    }
}

/// With the default timeout, the log has reset its silent links when the error comes. Member 0 leads, and member 2 follows.
#[test]
fn a_write_that_failed_does_not_come_behind_a_later_one() {
    check_failed_writes(Shape::log(1, 3, 1), &[2, 0]);
}

#[test]
fn a_plain_write_that_failed_does_not_come_behind_a_later_one() {
    check_failed_writes(Shape::plain(1, 3, 1).line("timeout: 500"), &[0; 4]);
}

/// Each of these members is cut off in turn, and its client gets an error for a write; the client writes through member 1.
/// When the network is back TCP would deliver the first write behind the second.
fn check_failed_writes(shape: Shape, members: &[usize]) {
    let Some((lan, cluster)) = start(shape.line("write_consistency: dc_safe_quorum")) else { return };
    for (round, &cut) in members.iter().enumerate() {
        let key = format!("key{round}");
        cluster.until_first_leads();
        lan.split(&[cut]);
        let reply = cluster.client(cut).ask(&format!("SET {key} failed"));
        assert!(lacks_majority(&reply.text(), cluster.members[cut].node.has_log(), "DC_SAFE_QUORUM"), "{reply:?}");
        assert_eq!(cluster.client(1).ask(&format!("SET {key} later")), Value::ok());
        lan.heal();
        cluster.until_connected();
        // Behind whatever may be in the node's links.
        let (mut client, mut datastores) = (cluster.client(cut), cluster.datastores());
        until("the node reaches every replica again", || {
            let marker = round.to_string();
            client.ask(&format!("SET marker {marker}"));
            datastores.iter_mut().all(|datastore| datastore.ask("GET marker") == Value::bulk(&marker))
        });
        for datastore in &mut datastores[1..] {
            assert_eq!(datastore.ask(&format!("GET {key}")), Value::bulk("later"), "round {round}");
        }
    }
}

#[test]
fn datacenters_keep_the_writes_of_both_when_their_hints_overflow() {
    let Some((lan, cluster)) = start(Shape::plain(2, 1, 1).line("timeout: 500").line("hints_bytes_max: 1000")) else {
        return;
    };
    let write_both = |line: &str| {
        for side in 0..2 {
            let mut client = cluster.client(side);
            (0..30).for_each(|key| assert!(!client.ask(&line.replace('#', &format!("{side}:{key}"))).is_error()));
        }
    };
    let until_both_have = |expected: [&str; 3]| {
        for mut datastore in cluster.datastores() {
            for key in (0..2).flat_map(|side| (0..30).map(move |key| format!("{side}:{key}"))) {
                let line = format!("MGET created{key} changed{key} deleted{key}");
                until(&line, || datastore.ask(&line).elements().iter().map(Value::text).eq(expected));
            }
        }
    };
    write_both("MSET changed# old deleted# old");
    until_both_have(["", "old", "old"]);
    lan.split(&[1]);
    write_both("MSET created# new changed# new");
    write_both("DEL deleted#");
    let nodes = || cluster.members.iter().map(|member| &member.node);
    until("the links are lost", || nodes().all(|node| node.stat("peers_down") == 1));
    until("keys are dropped", || nodes().all(|node| node.get("/v1/hints").contains("\"misses_unknown_keys\":true")));
    lan.heal();
    until("there are no hints", || nodes().all(|node| node.get("/v1/hints").contains("[]")));
    until_both_have(["new", "new", ""]);
}
