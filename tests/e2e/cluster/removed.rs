//! `admin remove` of nodes that still run, and the ways to add them again.

use dynomite_tests::cluster::Member;
use dynomite_tests::{Cluster, Lan, Node, Shape, Value, until};
use tempfile::TempDir;

use super::log_rings::at_quorum;
use super::status::admin;

const REMOVED: &str = "an operator has removed this node from the cluster";

fn three_racks(replication: &str, directory: &TempDir) -> Shape {
    let shape = at_quorum(Shape::redis(1, 3, 1)).line(&format!("replication: {replication}"));
    let shape = shape.line("enable_gossip: true").line("fill_empty_datastore: true");
    shape.line(&format!("state_directory: {}", directory.path().display()))
}

fn members(node: &Node) -> usize {
    node.get("/cluster_describe").matches("\"token\"").count()
}

fn removal_of(removed: &[Member]) -> String {
    let names: Vec<String> = removed.iter().map(|member| member.node.peer_address().to_string()).collect();
    format!("/v1/remove?node={}", names.join(","))
}

fn remove(at: &Node, removed: &[Member], query: &str) {
    let (before, path) = (members(at), removal_of(removed) + query);
    until("the removal is accepted", || at.post(&path).contains("true"));
    until("the ring has changed", || members(at) == before - removed.len());
}

fn set_keys(node: &Node, value: &str) {
    let mut client = node.client();
    until("the node takes writes", || client.ask(&format!("SET {value} 1")) == Value::ok());
    (0..50).for_each(|key| assert_eq!(client.ask(&format!("SET k{key} {value}")), Value::ok()));
}

fn assert_has(node: &Node, value: &str) {
    let mut client = node.client();
    until("the node serves reads", || !client.ask("GET k0").is_error());
    (0..50).for_each(|key| assert_eq!(client.ask(&format!("GET k{key}")).text(), value));
}

fn until_refused(node: &Node) {
    until("the node knows of its removal", || node.get("/readyz").contains(REMOVED));
    assert!(node.client().ask("SET k0 lost").text().contains(REMOVED));
}

fn add_again(members: &mut [Member]) {
    for Member { node, datastore, .. } in &mut *members {
        node.kill();
        assert_eq!(datastore.as_ref().expect("it has one").client().ask("FLUSHALL"), Value::ok());
    }
    members.iter_mut().for_each(|member| member.node.restart());
    members.iter().for_each(|member| readmit(&member.node));
}

/// The node must have stayed outside until then.
fn readmit(node: &Node) {
    until("the node asks for the command", || node.get("/readyz").contains(REMOVED) && node.log().contains("readmit"));
    until("the node takes the command", || node.post("/v1/readmit").contains("readmitted"));
}

/// Removes the last member, which is dead, and empties its datastore.
fn lose_last(cluster: &mut Cluster) {
    cluster.members[2].node.kill();
    cluster.members[2].datastore.as_mut().expect("it has one").restart();
    remove(&cluster.members[0].node, &cluster.members[2..], "");
    until("the other member follows", || members(&cluster.members[1].node) == 2);
}

fn until_filled(cluster: &Cluster, value: &str) {
    cluster.until_connected();
    until("the node has the keys", || cluster.datastores()[2].ask("GET k49").text() == value);
    assert_has(&cluster.members[2].node, value);
}

fn check_removed_majority(replication: &str) {
    let (directory, Some(lan)) = (tempfile::tempdir().unwrap(), Lan::new(3)) else { return };
    let Some(mut cluster) = Cluster::start_on(three_racks(replication, &directory), &lan) else { return };
    cluster.until_led();
    set_keys(&cluster.members[0].node, "first");
    cluster.until_equal();
    lan.split(&[0]);
    set_keys(&cluster.members[1].node, "removed");
    let survivor = &cluster.members[0].node;
    until("the cut is noticed", || survivor.stat("peers_up") == 0);
    for removed in [&cluster.members[1..], &cluster.members[1..2]] {
        let reply = survivor.post(&removal_of(removed));
        assert!(reply.contains("reaches no quorum") && members(survivor) == 3, "{reply}");
    }
    remove(survivor, &cluster.members[1..], "&mode=force");
    set_keys(&cluster.members[0].node, "survivor");
    // Only its file tells the survivor of the removal now.
    cluster.members[0].node.restart();
    assert_eq!(members(&cluster.members[0].node), 1);
    lan.heal();
    cluster.members[1..].iter().for_each(|member| until_refused(&member.node));
    cluster.members[1].node.restart();
    until_refused(&cluster.members[1].node);
    assert_has(&cluster.members[0].node, "survivor");
    assert_eq!(members(&cluster.members[0].node), 1);
    assert_eq!(cluster.datastores()[1].ask("GET k0").text(), "removed");

    // Both keep the files of their log, whose decisions contradict those of the survivor.
    add_again(&mut cluster.members[1..]);
    cluster.until_connected();
    cluster.until_led();
    cluster.until_equal();
    cluster.members.iter().for_each(|member| assert_has(&member.node, "survivor"));
    assert_eq!(cluster.client(1).ask("EXISTS removed"), Value::Integer(0));
}

#[test]
fn a_removed_majority_stays_outside_of_a_required_log() {
    check_removed_majority("log");
}

#[test]
fn a_removed_majority_stays_outside_when_the_survivor_leaves_the_log() {
    check_removed_majority("auto");
}

#[test]
fn a_dead_node_returns_only_with_an_empty_datastore() {
    let directory = tempfile::tempdir().unwrap();
    let Some(mut cluster) = Cluster::start(three_racks("auto", &directory)) else { return };
    cluster.until_led();
    let hosts: Vec<_> = cluster.members.iter().map(|member| member.place.host).collect();
    // The node learns of the first removal with its keys, and of the second one when it is empty.
    for (value, returns_with_keys) in [("one", true), ("two", false)] {
        set_keys(&cluster.members[0].node, "old");
        cluster.until_equal();
        cluster.members[2].node.kill();
        remove(&cluster.members[0].node, &cluster.members[2..], "");
        until("the other member follows", || members(&cluster.members[1].node) == 2);
        set_keys(&cluster.members[0].node, value);
        if returns_with_keys {
            cluster.members[2].node.restart();
            until_refused(&cluster.members[2].node);
            let (code, text, _) = admin(hosts[2], "check");
            assert!(code == Some(1) && text.contains(REMOVED) && text.contains("FLUSHALL"), "{text}");
            let (code, _, error) = admin(hosts[2], "readmit");
            assert!(code == Some(1) && error.contains("empty datastore"), "{error}");
            until("the members are healthy, and name the node", || {
                let (code, text, _) = admin(hosts[0], "check");
                code == Some(0) && text.contains("was removed from the cluster, and still runs")
            });
        }
        add_again(&mut cluster.members[2..]);
        cluster.until_connected();
        cluster.until_led();
        cluster.until_equal();
        assert_has(&cluster.members[2].node, value);
    }
}

#[test]
fn a_removed_host_whose_datastore_saves_nothing_stays_outside_when_it_restarts() {
    let directory = tempfile::tempdir().unwrap();
    let plain = at_quorum(Shape::plain(1, 3, 1)).line("enable_gossip: true").line("fill_empty_datastore: true");
    for shape in [three_racks("log", &directory), plain] {
        let Some(mut cluster) = Cluster::start(shape) else { return };
        set_keys(&cluster.members[0].node, "v");
        assert!(cluster.members[2].node.post("/v1/readmit").contains("no removal"));
        lose_last(&mut cluster);
        for _ in 0..2 {
            cluster.members[2].node.restart();
            until_refused(&cluster.members[2].node);
            let (code, text, _) = admin(cluster.members[2].place.host, "check");
            assert!(code == Some(1) && text.contains("`dynomite admin readmit`"), "{text}");
            assert_eq!(members(&cluster.members[0].node), 2);
        }
        readmit(&cluster.members[2].node);
        until_filled(&cluster, "v");
    }
}

#[test]
fn a_new_installation_takes_the_place_of_a_removed_one_by_itself() {
    let [directory, empty] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let Some(mut cluster) = Cluster::start(three_racks("log", &directory)) else { return };
    set_keys(&cluster.members[0].node, "v");
    lose_last(&mut cluster);
    let lines = &mut cluster.members[2].node.settings.lines;
    lines.retain(|line| !line.starts_with("state_directory"));
    lines.push(format!("state_directory: {}", empty.path().display()));
    cluster.members[2].node.restart();
    until_filled(&cluster, "v");

    // `init` writes such a comment, and the host keeps its directory.
    lose_last(&mut cluster);
    cluster.members[2].node.settings.lines.push("# installation 2".into());
    cluster.members[2].node.restart();
    until_filled(&cluster, "v");
    lose_last(&mut cluster);
    cluster.members[2].node.restart();
    until_refused(&cluster.members[2].node);
}

#[test]
fn a_member_may_move_to_the_tokens_of_a_removed_one() {
    let Some(mut cluster) = Cluster::start(at_quorum(Shape::log(1, 2, 2)).line("enable_gossip: true")) else { return };
    cluster.until_led();
    set_keys(&cluster.members[0].node, "v");
    cluster.until_equal();
    cluster.members[1].node.kill();
    remove(&cluster.members[0].node, &cluster.members[1..2], "&mode=force");
    let (mover, token) = (cluster.members[0].node.peer_address().to_string(), cluster.members[1].place.token);
    until("it moves", || cluster.members[0].node.post(&format!("/v1/move?tokens={token}")).contains("true"));
    until("the others follow", || {
        let seeds = cluster.members[2].node.get("/REST/v1/admin/get_seeds");
        seeds.contains(&format!("{mover}:rack0:dc0:{token}"))
    });
    cluster.members[1].node.restart();
    until_refused(&cluster.members[1].node);
    assert_has(&cluster.members[0].node, "v");
}
