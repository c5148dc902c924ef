//! `/readyz`, `admin check` and the errors of clients under faults that several nodes share.

use dynomite_tests::site::command;
use dynomite_tests::{Cluster, Node, Shape, Value, until};

use super::log_choice::start;
use super::log_rings::at_quorum;

#[track_caller]
fn until_readyz(node: &Node, status: u16, words: &str) {
    until(&format!("/readyz returns {status} with {words:?}"), || {
        let (found, text) = node.http("GET", "/readyz", "");
        found == status && text.contains(words)
    });
}

fn set_acl(cluster: &Cluster, members: &[usize], rule: &str) {
    let mut datastores = cluster.datastores();
    members.iter().for_each(|at| assert_eq!(datastores[*at].ask(&format!("ACL SETUSER default {rule}")), Value::ok()));
}

#[test]
fn a_batch_that_all_datastores_deny_is_named_and_leaves_the_nodes_ready() {
    let Some(cluster) = start(at_quorum(Shape::log(1, 2, 2)).line("timeout: 1500")) else { return };
    let owners = cluster.owners("k");
    let other = (0..4).find(|at| !owners.contains(at)).unwrap();
    let [first, second] = [0, 1].map(|at| &cluster.members[owners[at]].node);
    let mut client = cluster.client(other);
    assert_eq!(client.ask("DYNO_CONFIG:CONN_CONSISTENCY dc_one"), Value::ok());
    [first, second].into_iter().for_each(|node| until_readyz(node, 200, "OK"));

    // Each write stores the datastore's position with HSET.
    set_acl(&cluster, &owners[..1], "-hset");
    assert_eq!(client.ask("SET k 1"), Value::ok());
    until_readyz(first, 503, "NOPERM");
    set_acl(&cluster, &owners[1..], "-hset");
    assert!(client.ask("SET k 2").is_error());
    [first, second].into_iter().for_each(|node| until_readyz(node, 200, "NOPERM"));
    let (write, read) = (client.ask("SET k 2").text(), client.ask("GET k").text());
    assert!(write.contains("refuse the commands of the replication log") && read.contains("NOPERM"), "{write} {read}");
    let check = command(&first.write_configuration(), "admin check").output().unwrap();
    assert!(!check.status.success() && String::from_utf8_lossy(&check.stdout).contains("NOPERM"), "{check:?}");

    set_acl(&cluster, &owners, "+hset");
    until("the fault has ended", || [first, second].iter().all(|node| node.get("/readyz") == "OK\r\n"));
}

#[test]
fn a_node_without_a_majority_is_ready_when_it_knows_that_the_others_are_down() {
    let Some(mut cluster) = start(at_quorum(Shape::log(1, 3, 1))) else { return };
    assert_eq!(cluster.client(0).ask("SET k 1"), Value::ok());
    cluster.until_equal();
    let (first, others) = cluster.members.split_first_mut().unwrap();
    others.iter().for_each(|other| other.node.process().pause());
    until_readyz(&first.node, 503, "reaches no majority");
    others.iter_mut().for_each(|other| other.node.kill());
    until_readyz(&first.node, 200, "ready only for dc_one");
}
