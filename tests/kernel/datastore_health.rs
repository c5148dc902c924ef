//! The kernel answers from a datastore only while the daemon would.

use std::time::{Duration, Instant};

use dynomite_tests::resp::words;
use dynomite_tests::{Client, Cluster, Node, Shape, Value, until};

use crate::{FORCED, adopted_by, verdicts};

/// Three racks whose datastores all have `k` with the value `old`.
fn three_racks(shape: fn(usize, usize, usize) -> Shape, lines: &[&str]) -> Option<Cluster> {
    crate::cgroup()?;
    let shape = shape(1, 3, 1).line(FORCED).line("timeout: 30000");
    let cluster = Cluster::start(lines.iter().fold(shape, |shape, line| shape.line(line)))?;
    assert_eq!(cluster.client(0).ask("SET k old"), Value::ok());
    for mut datastore in cluster.datastores() {
        until("every rack has the key", || datastore.ask("GET k").text() == "old");
    }
    cluster.members.iter().for_each(|member| until("the node is ready", || is_ready(&member.node)));
    Some(cluster)
}

fn is_ready(node: &Node) -> bool {
    node.get("/readyz").starts_with("OK")
}

fn reader(node: &Node) -> Client {
    adopted_by(node, "*2\r\n$3\r\nGET\r\n$1\r\nk\r\n", "$3\r\nold\r\n")
}

#[test]
fn no_client_reads_a_datastore_that_was_restarted_empty() {
    let _alone = crate::alone();
    let Some(mut cluster) = three_racks(Shape::redis, &["workers: 1", "hot_keys: {mode: auto}"]) else { return };
    let member = &mut cluster.members[0];
    let (node, datastore) = (&member.node, member.datastore.as_mut().expect("its own"));
    drop(reader(node));
    // Each client sends enough requests to be adopted.
    let read = || {
        let mut client = node.client();
        (0..100).for_each(|_| assert_eq!(client.ask("GET k").text(), "old"));
    };
    datastore.kill();
    // The healer fails in this time, and pauses before its next round.
    let killed = Instant::now();
    while killed.elapsed() < Duration::from_millis(1300) {
        read();
    }
    datastore.restart();
    until("the datastore has the key again", || {
        read();
        datastore.client().ask("GET k").text() == "old"
    });
    reader(node);
}

#[test]
fn a_flow_is_not_used_while_writes_miss_the_datastore() {
    let _alone = crate::alone();
    let Some(cluster) = three_racks(Shape::plain, &["workers: 1"]) else { return };
    let (node, mut operator) = (&cluster.members[0].node, cluster.datastores().remove(0));
    let before_flow = operator.ask("CLIENT LIST").text();
    let mut client = reader(node);
    assert_eq!(operator.ask("CONFIG SET maxclients 1"), Value::ok());
    for line in before_flow.lines() {
        let id = line.split([' ', '=']).nth(1).expect("an id");
        operator.ask(&format!("CLIENT KILL ID {id} SKIPME yes"));
    }
    assert_eq!(client.ask("SET k new"), Value::ok());
    (0..100).for_each(|_| assert_eq!(client.ask("GET k").text(), "new"));
    assert_eq!(operator.ask("CONFIG SET maxclients 1000"), Value::ok());
    until("the kernel answers again", || {
        let routed = verdicts(node, "routed");
        (0..100).for_each(|_| assert_eq!(client.ask("GET k").text(), "new"));
        verdicts(node, "routed") > routed
    });
}

/// Returns how many of the reads at a busy datastore the kernel has had.
fn read_beside_script(shape: fn(usize, usize, usize) -> Shape) -> Option<u64> {
    let _alone = crate::alone();
    let cluster = three_racks(shape, &["workers: 1"])?;
    let (node, datastore) = (&cluster.members[0].node, cluster.members[0].datastore.as_ref().expect("its own"));
    let (mut client, mut operator, mut script) = (reader(node), datastore.client(), datastore.client());
    assert_eq!(operator.ask("CONFIG SET lua-time-limit 1"), Value::ok());
    script.send(&dynomite_tests::resp::request(["EVAL", "while true do end", "0"]));
    until("the datastore is busy", || operator.ask("PING").text().starts_with("BUSY"));
    let routed = verdicts(node, "routed");
    assert_eq!(client.ask("GET k").text(), "old");
    let routed = verdicts(node, "routed") - routed;
    assert_eq!(operator.ask("SCRIPT KILL"), Value::ok());
    Some(routed)
}

#[test]
fn another_rack_answers_a_read_that_the_datastore_refuses() {
    assert!(read_beside_script(Shape::plain).is_none_or(|routed| routed == 1), "the kernel did not have the request");
}

/// The log's writer may meet the script first, and then the daemon has the read.
#[test]
fn another_rack_answers_a_read_that_the_datastore_refuses_with_the_log() {
    read_beside_script(Shape::log);
}

#[test]
fn a_read_does_not_overtake_the_acknowledged_write_of_another_connection() {
    let _alone = crate::alone();
    let Some(cluster) = three_racks(Shape::plain, &["workers: 2", "write_consistency: dc_quorum"]) else { return };
    let (node, mut operator) = (&cluster.members[0].node, cluster.datastores().remove(0));
    let mut readers: Vec<Client> = (0..4).map(|_| reader(node)).collect();
    // Redis holds writes back, and answers reads on its other connections.
    assert_eq!(operator.ask("CLIENT PAUSE 30000 WRITE"), Value::ok());
    assert_eq!(node.client().ask("SET k new"), Value::ok());
    readers.iter_mut().for_each(|reader| reader.send(&words("GET k")));
    readers.iter_mut().for_each(|reader| assert_eq!(reader.reply().text(), "new"));

    assert_eq!(operator.ask("CLIENT UNPAUSE"), Value::ok());
    let routed = verdicts(node, "routed");
    until("the kernel answers again", || readers[0].ask("GET k").text() == "new" && verdicts(node, "routed") > routed);
}
