//! Nodes that start or leave while others are down, and nodes that come back to another range.

use std::time::Duration;

use dynomite_tests::cluster::{places, settings};
use dynomite_tests::until::holds_within;
use dynomite_tests::{Cluster, Node, Shape, Value, until};

const KEYS: usize = 50;

fn gossiping(shape: Shape) -> Shape {
    shape.line("enable_gossip: true").line("gos_interval: 1000")
}

fn has_state(node: &Node, state: &str) -> bool {
    node.get("/state/get_state").contains(state)
}

fn knows_ring(node: &Node) -> bool {
    !node.get("/readyz").contains("know the ring")
}

fn set_keys(node: &Node) {
    let mut client = node.client();
    (0..KEYS).for_each(|key| assert_eq!(client.ask(&format!("SET k:{key} v")), Value::ok()));
}

/// The wait is shorter than the time until the first regular comparison.
fn until_has_keys(cluster: &Cluster, member: usize) {
    let (mut datastore, node) = (cluster.datastores().remove(member), &cluster.members[member].node);
    let has_all = || datastore.ask("KEYS k:*").elements().len() == KEYS && has_state(node, "NORMAL");
    assert!(holds_within(Duration::from_secs(20), has_all), "{}", node.log());
}

#[test]
fn a_node_with_the_only_copy_of_writes_leaves_when_its_replica_has_them() {
    let Some(mut cluster) = Cluster::start(gossiping(Shape::redis(1, 2, 1))) else { return };
    cluster.members[1].node.kill();
    let leaving = &cluster.members[0].node;
    until("it is alone", || leaving.stat("peers_down") == 1 && has_state(leaving, "NORMAL"));
    set_keys(leaving);
    crate::assert_started(&leaving.post("/v1/leave?when=now"));
    assert!(has_state(leaving, "LEAVING"));
    cluster.members[1].node.restart();
    until_has_keys(&cluster, 1);
    until("it has left", || has_state(&cluster.members[0].node, "LEFT"));
}

#[test]
fn a_node_that_has_left_acknowledges_no_write_that_its_neighbour_would_miss() {
    let Some(cluster) = Cluster::start(gossiping(Shape::redis(1, 2, 2))) else { return };
    let leaving = &cluster.members[0].node;
    crate::assert_started(&leaving.post("/v1/leave?when=now"));
    let mut client = leaving.client();
    until("it refuses keys", || client.ask("SET k v").text().contains("no member of the ring"));
    assert!(has_state(leaving, "LEFT"));
    assert!((0..KEYS).all(|key| client.ask(&format!("SET k:{key} v")).is_error()));
}

#[test]
fn a_node_that_had_left_copies_its_keys() {
    let Some(mut cluster) = Cluster::start(gossiping(Shape::redis(1, 2, 1))) else { return };
    // An empty datastore is compared in any case.
    assert_eq!(cluster.datastores()[1].ask("SET k:0 v"), Value::ok());
    crate::assert_started(&cluster.members[1].node.post("/v1/leave?when=force"));
    let stays = &cluster.members[0].node;
    until("it has left", || stays.get("/cluster_describe").matches("\"token\"").count() == 1);
    set_keys(stays);
    cluster.members[1].node.restart();
    until_has_keys(&cluster, 1);
}

#[test]
fn an_empty_node_is_filled_from_a_replica_that_starts_late() {
    // With saved members it serves before any other node answers.
    let directory = tempfile::tempdir().expect("a directory");
    let shape = gossiping(Shape::plain(1, 2, 1)).line(&format!("state_directory: {}", directory.path().display()));
    let Some(mut cluster) = Cluster::start(shape) else { return };
    set_keys(&cluster.members[0].node);
    (0..2).for_each(|member| until_has_keys(&cluster, member));
    cluster.members.iter_mut().for_each(|member| member.node.kill());
    assert_eq!(cluster.datastores()[1].ask("FLUSHALL"), Value::ok());
    let empty = &mut cluster.members[1].node;
    empty.settings.lines.push("fill_empty_datastore: true".to_owned());
    empty.restart();
    assert!(holds_within(Duration::from_secs(30), || has_state(empty, "NORMAL")), "{}", empty.log());
    cluster.members[0].node.restart();
    until_has_keys(&cluster, 1);
}

#[test]
fn a_node_that_starts_before_its_seed_has_the_whole_ring() {
    let directory = tempfile::tempdir().expect("a directory");
    let shape = gossiping(Shape::embedded(1, 1, 3)).line(&format!("state_directory: {}", directory.path().display()));
    let places = places(&shape);
    let start = |(own, seed): (usize, usize)| {
        Node::start(settings(&shape, &places[own], &[places[own].clone(), places[seed].clone()], None))
    };
    let mut nodes = [(0, 1), (1, 0), (2, 0)].map(start);
    let members = |node: &Node| node.get("/cluster_describe").matches("\"token\"").count();
    until("it knows all", || members(&nodes[2]) == 3 && knows_ring(&nodes[2]));
    nodes.iter_mut().for_each(Node::kill);
    nodes[2].restart();
    assert_eq!(members(&nodes[2]), 3);
    until("it serves", || knows_ring(&nodes[2]));
}

#[test]
fn no_write_is_acknowledged_with_a_partial_ring() {
    let shape = gossiping(Shape::embedded(1, 1, 3));
    let places = places(&shape);
    let start = |(own, seed): (usize, usize)| {
        Node::start(settings(&shape, &places[own], &[places[own].clone(), places[seed].clone()], None))
    };
    // The seed of the second one answers, but waits for its own seed.
    let early = [(1, 0), (2, 1)].map(start);
    for mut client in early.iter().map(Node::client) {
        assert_eq!(client.ask("MULTI"), Value::ok());
        assert!(client.ask("SET k v").text().contains("does not know the ring"));
        assert!(client.ask("EXEC").text().contains("EXECABORT"));
    }
    let seed = start((0, 1));
    until("all serve", || early.iter().chain([&seed]).all(|node| knows_ring(node) && node.stat("peers_up") == 2));
    set_keys(&early[1]);
    (0..KEYS).for_each(|key| assert_eq!(seed.client().ask(&format!("GET k:{key}")).text(), "v"));

    drop((early, seed));
    let survivor = start((1, 0));
    assert!(!knows_ring(&survivor));
    survivor.get("/state/normal");
    assert!(knows_ring(&survivor));
}

#[test]
fn a_node_that_was_down_while_its_range_grew_is_read_when_it_has_the_keys() {
    let Some(mut cluster) = Cluster::start(gossiping(Shape::redis(1, 2, 2))) else { return };
    set_keys(&cluster.members[2].node);
    cluster.members[..2].iter_mut().for_each(|member| member.node.kill());
    let path = format!("/v1/remove?node={}&mode=force", cluster.members[1].place.host.0);
    until("it is removed", || cluster.members[2].node.post(&path).contains("true"));
    until("both know it", || cluster.members[2..].iter().all(|member| member.node.log().contains("has 3 nodes now")));
    cluster.members[0].node.restart();
    let mut client = cluster.client(0);
    (0..KEYS).for_each(|key| assert_eq!(client.ask(&format!("GET k:{key}")).text(), "v"));
    until_has_keys(&cluster, 0);
}

#[test]
fn gossip_is_enabled_node_by_node() {
    let Some(mut cluster) = Cluster::start(Shape::embedded(1, 2, 1)) else { return };
    let first = &mut cluster.members[0].node;
    first.settings.lines.push("enable_gossip: true".to_owned());
    first.restart();
    until("it serves", || first.client().ask("SET k v") == Value::ok());
}
