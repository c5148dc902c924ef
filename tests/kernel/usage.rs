//! Each request is counted once: for the kernel, or under the reason why the daemon has served it.

use std::fs;

use dynomite_tests::resp::words;
use dynomite_tests::site::{command, run};
use dynomite_tests::{Client, Kind, Node, NodeOptions, Shape, Value, until};

use crate::{adopted, cluster, count, node};

/// Sends the requests in one piece.
#[track_caller]
fn check(node: &Node, client: &mut Client, lines: &[&str], reason: &str) {
    let counted = || count(node, &format!("daemon_requests_{reason}"));
    let before = counted();
    client.send(&lines.iter().flat_map(|line| words(line)).collect::<Vec<u8>>());
    for line in lines {
        assert!(!client.reply().is_error(), "{line}");
    }
    until(&format!("{lines:?} is counted as {reason}"), || counted() == before + lines.len() as u64);
}

#[test]
fn the_habits_of_clients_are_named() {
    let (_alone, users) = (crate::alone(), tempfile::NamedTempFile::new().expect("a file"));
    fs::write(&users, "user default on nopass ~* &* +@all\nuser app on >p ~app:* ~b?* +@all\n").expect("written");
    let lines = [&format!("acl_file: {}", users.path().display()), "kernel: {mode: required, flows_max: 1}"];
    let Some((_datastore, node)) = node(&lines) else { return };
    let long = format!("GET {}", "k".repeat(600));
    let mut clients = [node.client(), adopted(&node)];
    for client in &mut clients {
        check(&node, client, &["GET a", "GET b"], "pipeline");
        check(&node, client, &["MULTI", "GET a", "EXEC"], "transaction");
        check(&node, client, &["HGETALL a"], "command");
        check(&node, client, &["EXISTS a b"], "command");
        check(&node, client, &[&long], "long");
    }
    let client = &mut clients[0];
    check(&node, client, &["GET a"], "not_adopted");
    until("the only flow is taken", || client.ask("GET a") == Value::Null && count(&node, "flows_refused") > 0);
    check(&node, client, &["GET a"], "no_flow");
    client.ask("AUTH app p");
    check(&node, client, &["GET b1"], "permissions");
    client.ask("HELLO 3");
    assert_eq!(client.ask("CLIENT TRACKING ON"), Value::ok());
    check(&node, client, &["GET app:1"], "connection_state");
    node.post("/v1/kernel?mode=off");
    check(&node, client, &["GET app:1"], "off");
    let document: serde_json::Value = serde_json::from_str(&node.get("/v1/kernel")).expect("JSON");
    assert_eq!(document["usage"]["requests"], node.stat("client_requests"));
    assert_eq!(document["usage"]["by_kernel"], count(&node, "served_requests"));
}

#[test]
fn a_cluster_at_a_quorum_level_explains_its_zero() {
    let _alone = crate::alone();
    let Some(cluster) = cluster(Shape::log(1, 2, 1).line("read_consistency: dc_quorum")) else { return };
    let (node, mut client) = (&cluster.members[0].node, cluster.client(0));
    for _ in 0..30 {
        assert_eq!(client.ask("GET k"), Value::Null);
    }
    check(node, &mut client, &["SET k v"], "write");
    let text = run(&node.write_configuration(), "admin kernel", 0);
    for part in ["has served 0 of ", " 30 quorum: these reads need a quorum; see `read_consistency_by_prefix`"] {
        assert!(text.contains(part), "{text}");
    }
    assert!(node.get("/metrics").contains("reason=\"quorum\"} 30\n"));
    assert!(node.get("/v1/overview").contains("these reads need a quorum"));
}

#[test]
fn the_reasons_of_keys_are_named() {
    let _alone = crate::alone();
    let shape = Shape::redis(1, 1, 2).line("read_consistency_by_prefix: ['q:=dc_quorum', 'q:one:=dc_one']");
    let Some(cluster) = cluster(shape) else { return };
    for (prefix, owner, reason) in [("q:", 0, "quorum"), ("q:one:", 0, "prefixes"), ("k", 1, "other_node")] {
        let key = (0..100).map(|number| format!("{prefix}{number}")).find(|key| cluster.owners(key) == [owner]);
        check(&cluster.members[0].node, &mut cluster.client(0), &[&format!("GET {}", key.expect("a key"))], reason);
    }
}

#[test]
fn both_checks_warn_of_an_interface_that_does_not_exist() {
    let node = Node::start(NodeOptions::embedded(Kind::Redis).line("kernel: {interface: [lo, eht0], xdp: 'off'}"));
    let file = node.write_configuration();
    let tested = command(&file, "-t").output().expect("the daemon runs");
    assert!(tested.status.success(), "{tested:?}");
    for text in [String::from_utf8_lossy(&tested.stderr).into_owned(), run(&file, "admin check", 0)] {
        let warnings: Vec<&str> = text.lines().filter(|line| line.contains("`ip link` lists")).collect();
        assert!(matches!(warnings[..], [only] if only.contains("eht0")), "{text}");
    }
}
