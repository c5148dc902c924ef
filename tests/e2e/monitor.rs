//! MONITOR shows the requests of all clients of a node.

use dynomite_tests::resp::words;
use dynomite_tests::{Client, Cluster, Datastore, Node, NodeOptions, Shape, Value};

/// Returns the next line without its time and address.
fn next(monitor: &mut Client) -> String {
    let line = monitor.reply().text();
    let (head, request) = line.split_once("] ").unwrap_or_else(|| panic!("{line}"));
    format!("{} {request}", head.split(['[', ' ']).nth(2).unwrap())
}

pub fn check(node: &Node) {
    let (mut monitor, mut clients) = (node.client(), [0; 4].map(|_| node.client()));
    // The kernel may answer these clients by now.
    clients.iter_mut().for_each(|client| (0..200).for_each(|_| _ = client.ask("GET k")));
    assert_eq!(monitor.ask("MONITOR"), Value::ok());
    for client in &mut clients {
        client.ask("GET k");
        assert_eq!(next(&mut monitor), r#"0 "GET" "k""#);
    }
    let lines = ["SET k v", "GET k", "GET k", "SELECT 1", "CONFIG GET x", "MULTI", "INCR n", "EXEC", "BLPOP q 0.01"];
    clients[0].send(&lines.iter().flat_map(|line| words(line)).collect::<Vec<u8>>());
    lines.iter().for_each(|_| _ = clients[0].reply());
    let wanted = ["0 SET k v", "0 GET k", "0 GET k", "1 SELECT 1", "1 MULTI", "1 INCR n", "1 EXEC", "1 BLPOP q 0.01"];
    assert_eq!(wanted.map(|_| next(&mut monitor).replace('"', "")), wanted);
    clients[1].call(["SET", "k", "a\r\n+b"]);
    assert_eq!(next(&mut monitor), r#"0 "SET" "k" "a\r\n+b""#);
    assert!(clients[1].ask("CLIENT LIST").text().contains("flags=O"));
    assert_eq!(monitor.ask("RESET").text(), "RESET");
    let mut monitor = monitor.logged_in(node.password());
    clients[1].ask("GET k");
    assert_eq!(monitor.ask("PING").text(), "PONG");
    assert!(!node.get("/v1/kernel").contains("MONITOR"));
}

#[test]
fn a_monitor_sees_the_clients_of_all_workers() {
    let (Some(datastore), Some(cluster)) = (Datastore::redis(), Cluster::start(Shape::log(1, 2, 1).line("workers: 2")))
    else {
        return;
    };
    check(&Node::start(NodeOptions::before(&datastore).line("workers: 2")));
    cluster.until_led();
    check(&cluster.members[0].node);
}

#[test]
fn a_restart_closes_a_monitor() {
    let Some(datastore) = Datastore::redis() else { return };
    let mut node = Node::before(&datastore);
    let mut monitor = node.client();
    assert_eq!(monitor.ask("MONITOR"), Value::ok());
    node.replace().unwrap();
    let lines = String::from_utf8(monitor.rest()).unwrap();
    assert!(lines.lines().all(|line| line.ends_with("\"PING\"")), "{lines}");
}

#[test]
fn a_monitor_needs_the_permission_for_dangerous_commands_and_sees_no_password() {
    let Some(datastore) = Datastore::redis() else { return };
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("users.acl");
    std::fs::write(
        &file,
        "user default on nopass +ping\nuser root on >one ~* &* +@all\nuser app on >two ~* +@all -@dangerous\n",
    )
    .unwrap();
    let node = Node::start(NodeOptions::before(&datastore).line(&format!("acl_file: {}", file.display())));
    let (mut monitor, mut client) = (node.client(), node.client());
    assert!(monitor.ask("MONITOR").text().starts_with("NOPERM"));
    assert_eq!([monitor.ask("AUTH root one"), monitor.ask("MONITOR")], [Value::ok(), Value::ok()]);
    assert_eq!(client.ask("AUTH app two"), Value::ok());
    assert!(client.ask("MONITOR").text().starts_with("NOPERM") && client.ask("KEYS *").is_error());
    client.ask("GET k");
    assert_eq!([0; 2].map(|_| next(&mut monitor)), [r#"0 "AUTH" "(redacted)" "(redacted)""#, r#"0 "GET" "k""#]);
}
