//! Flows use resources that clients, peers and others need as well: descriptors of the node, connections of the
//! datastore.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use dynomite_tests::{Client, Datastore, Kind, Node, NodeOptions, Value, until};

use crate::{Served, adopted, count};

/// Enough requests of one client, one at a time, for the kernel to serve the last one.
fn ask(client: &mut Client) {
    for _ in 0..20 {
        assert_eq!(client.ask("GET nothing-here"), Value::Null);
    }
}

#[test]
fn every_client_finds_a_descriptor() {
    const LIMIT: usize = 400;
    let _alone = crate::alone();
    let (Some(_), Some(datastore)) = (crate::cgroup(), Datastore::redis()) else { return };
    let mut settings = NodeOptions::before(&datastore).line(crate::FORCED);
    let directory = tempfile::tempdir().expect("a temporary directory");
    let script = directory.path().join("few-descriptors");
    fs::write(&script, format!("#!/bin/sh\nulimit -n {LIMIT}\nexec {} \"$@\"\n", settings.program.display()))
        .and_then(|()| fs::set_permissions(&script, fs::Permissions::from_mode(0o755)))
        .expect("a script");
    settings.program = script;
    let node = Served::by(Node::start(settings));
    let taken = || fs::read_dir(format!("/proc/{}/fd", node.process().pid())).expect("it runs").count();
    // Each worker has connected to the datastore.
    until("every worker serves", || (0..10).all(|_| node.client().ask("GET nothing-here") == Value::Null));
    let others = taken();
    let mut clients = Vec::new();
    // Clients do not use the descriptors that are reserved for others.
    for _ in 0..LIMIT / 2 {
        let mut client = node.client();
        ask(&mut client);
        clients.push(client);
    }
    println!("{others} others, {} clients, {} taken, {} flows", clients.len(), taken(), count(&node, "flows_now"));
    // Few, and most of their descriptors were released for clients that came later.
    let adopted = count(&node, "flows_adopted");
    assert!((10..=100).contains(&adopted), "{adopted} of {} clients were taken in", clients.len());
    assert!(count(&node, "flows_refused") > 0);
    assert_eq!(count(&node, "flows_max"), 100);
    let log = node.log();
    assert!(log.contains("at most 100 flows, not 1024: a quarter of the 400 descriptors"), "{log}");
    assert!(!log.contains("cannot accept"), "{log}");
}

#[test]
fn one_flow_is_enough() {
    let _alone = crate::alone();
    let (Some(_), Some(datastore)) = (crate::cgroup(), Datastore::redis()) else { return };
    let node = Served::by(Node::start(NodeOptions::before(&datastore).line("kernel: {mode: required, flows_max: 1}")));
    let mut client = adopted(&node);
    ask(&mut node.client());
    assert_eq!((count(&node, "flows_now"), count(&node, "flows_adopted")), (1, 1));
    ask(&mut client);
}

/// Eighty clients in front of a datastore that accepts forty connections: they are served, and so is a client that
/// connects directly.
fn check_forty(kind: Kind, options: &[&str], flows: u64, request: &str, reply: &str) {
    let _alone = crate::alone();
    let (Some(_), Some(datastore)) = (crate::cgroup(), Datastore::start_with(kind, options)) else { return };
    let node = Served::by(Node::start(NodeOptions::before(&datastore).line(crate::FORCED)));
    // Two workers, each with a connection that its clients share; memcached reserves five for its one thread.
    assert_eq!(count(&node, "flows_max"), flows, "{}", node.log());
    assert!(node.get("/v1/kernel").contains("connections that the datastore takes"), "{}", node.get("/v1/kernel"));
    let mut clients: Vec<Client> = (0..80).map(|_| node.client()).collect();
    for client in clients.iter_mut().chain([&mut datastore.client()]) {
        for _ in 0..20 {
            client.send(request.as_bytes());
            assert_eq!(client.bytes(reply.len()), reply.as_bytes());
        }
    }
    until("as many as may be are taken in", || {
        for client in &mut clients {
            client.send(request.as_bytes());
            assert_eq!(client.bytes(reply.len()), reply.as_bytes());
        }
        count(&node, "flows_now") == flows
    });
}

#[test]
fn redis_has_connections_for_others() {
    check_forty(Kind::Redis, &["--maxclients", "40"], 18, "*2\r\n$3\r\nGET\r\n$1\r\nk\r\n", "$-1\r\n");
}

#[test]
fn memcached_has_connections_for_others() {
    check_forty(Kind::Memcached, &["-c", "40"], 15, "get k\r\n", "END\r\n");
}

#[test]
fn a_datastore_that_starts_late_is_used_once_it_listens() {
    let _alone = crate::alone();
    let (Some(_), Some(mut datastore)) = (crate::cgroup(), Datastore::redis()) else { return };
    datastore.kill();
    let node = Node::start_unchecked(NodeOptions::before(&datastore).line(crate::FORCED));
    until("the stats port answers", || {
        node.process().log().contains("at most 256 flows, not 1024: the datastore has yet to say")
    });
    datastore.restart();
    until("it has said so", || count(&node, "flows_max") == 1024);
}

#[test]
fn a_datastore_with_an_unknown_connection_limit_gets_few_flows() {
    let _alone = crate::alone();
    let silent = Datastore::start_with(Kind::Redis, &["--rename-command", "CONFIG", ""]);
    let (Some(_), Some(datastore)) = (crate::cgroup(), silent) else { return };
    let node = Served::by(Node::start(NodeOptions::before(&datastore).line(crate::FORCED)));
    assert_eq!(count(&node, "flows_max"), 256, "{}", node.log());
    adopted(&node);
}
