//! Descriptors: regardless of the number of clients, some remain for the datastore, peers, the stats port and the log.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

use dynomite_tests::resp::words;
use dynomite_tests::{Client, Cluster, Datastore, Kind, Node, NodeOptions, Shape, Value, until};
use socket2::{Domain, Socket, Type};
use tempfile::TempDir;

/// A script that runs the daemon with this limit of descriptors, and the directory that contains it.
fn limited(settings: NodeOptions, descriptors: usize) -> (NodeOptions, TempDir) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let script = directory.path().join("few-descriptors");
    fs::write(&script, format!("#!/bin/sh\nulimit -n {descriptors}\nexec {} \"$@\"\n", settings.program.display()))
        .and_then(|()| fs::set_permissions(&script, fs::Permissions::from_mode(0o755)))
        .expect("a script");
    (NodeOptions { program: script, ..settings }, directory)
}

/// Returns true if a client is served at once, false if it is rejected or disconnected.
fn greet(client: &mut Client) -> bool {
    client.try_send(&words("PING")).is_ok() && client.try_reply().is_ok_and(|reply| reply.text() == "PONG")
}

#[test]
fn clients_do_not_keep_a_node_from_its_datastore() {
    let Some(mut datastore) = Datastore::redis() else { return };
    let (settings, _directory) = limited(NodeOptions::before(&datastore).line("server_retry_timeout: 200"), 200);
    let node = Node::start(settings);
    let (mut served, mut refused) = (Vec::new(), Vec::new());
    for _ in 0..400 {
        let mut client = node.client();
        match greet(&mut client) {
            true => served.push(client),
            false => refused.push(client),
        }
    }
    assert!((80..150).contains(&served.len()), "{} served", served.len());
    datastore.restart();
    until("the datastore is used again", || served[0].ask("SET k v") == Value::ok());
    // A connection of its own.
    assert_eq!(served[0].ask("MULTI"), Value::ok());
    assert!(node.stat("client_connections_refused") >= 200);
    let log = node.log();
    assert!(log.contains("out of file descriptors: "), "{log}");
    assert!(!log.contains("cannot accept") && log.lines().count() < 20, "{log}");
}

/// At each port in turn: silent connections, and connections that send invalid requests.
#[test]
fn connections_without_a_valid_request_are_closed_to_make_room() {
    let Some(mut cluster) = Cluster::start(Shape::redis(1, 2, 1).line("workers: 1")) else { return };
    let (settings, _directory) = limited(cluster.members[0].node.settings.clone(), 200);
    cluster.members[0].node.settings = settings;
    cluster.members[0].node.restart();
    cluster.until_connected();
    let mut first = cluster.client(0);
    assert!(greet(&mut first));
    let node = &cluster.members[0].node;
    for address in [node.address(), node.peer_address(), node.stats_address()] {
        for said in ["", "abc"] {
            let node = &cluster.members[0].node;
            let held: Vec<Client> = (0..240)
                .map(|_| {
                    let mut client = node.connect(address);
                    let _ = client.try_send(said.as_bytes());
                    client
                })
                .collect();
            assert!(greet(&mut node.client()), "a new client is served");
            assert_eq!(node.get("/ping"), "OK\r\n");
            cluster.members[0].datastore.as_mut().expect("it has one").restart();
            until("the datastore is used again", || first.ask("SET k v") == Value::ok());
            let node = &cluster.members[0].node;
            node.get("/peer/reset/all");
            until("the peer is connected again", || node.stat("peers_up") == 1);
            until("the peer connects again", || cluster.members[1].node.stat("peers_up") == 1);
            drop(held);
        }
    }
    assert!(cluster.members[0].node.stat("unproven_connections_closed") > 0);
    assert!(greet(&mut first), "a client that has said something stays");
}

/// Nodes of C Dynomite may be silent for long, so it is unknown whether these are useless.
#[test]
fn silent_connections_from_a_members_address_make_room() {
    let Some(mut cluster) = Cluster::start(Shape::redis(1, 2, 1).line("workers: 1")) else { return };
    let (settings, _directory) = limited(cluster.members[0].node.settings.clone(), 200);
    cluster.members[0].node.settings = settings;
    cluster.members[0].node.restart();
    cluster.until_connected();
    let node = &cluster.members[0].node;
    let connect = || {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
        let from = SocketAddr::from((cluster.members[1].place.host.0, 0));
        socket.bind(&from.into()).and_then(|()| socket.connect(&node.peer_address().into())).expect("a connection");
        socket
    };
    let _held: Vec<Socket> = (0..240).map(|_| connect()).collect();
    let mut clients: Vec<Client> = (0..20).map(|_| node.client()).collect();
    assert!(clients.iter_mut().all(greet), "new clients are served");
    assert_eq!(node.stat("peers_up"), 1);
}

#[test]
fn a_silent_client_is_closed_after_a_timeout() {
    let node = Node::start(NodeOptions::embedded(Kind::Redis).line("first_request_timeout: 300"));
    let (mut silent, mut other) = (node.client(), node.client());
    assert!(greet(&mut other));
    let start = Instant::now();
    assert!(silent.is_closed());
    assert!(start.elapsed() >= Duration::from_millis(250));
    assert!(greet(&mut other));
}

/// A port on all addresses of this machine that never answers because its queue is full, as long as both sockets are
/// open.
fn silent_port() -> (u16, Socket, Vec<Socket>) {
    let new = || Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    let listener = new();
    listener.bind(&SocketAddr::from(([0, 0, 0, 0], 0)).into()).and_then(|()| listener.listen(0)).expect("a port");
    let port = listener.local_addr().ok().and_then(|address| address.as_socket()).expect("it is bound").port();
    let to = SocketAddr::from(([127, 0, 0, 1], port)).into();
    let mut held = Vec::new();
    loop {
        let socket = new();
        let is_taken = socket.connect_timeout(&to, Duration::from_millis(300)).is_ok();
        held.push(socket);
        if !is_taken {
            return (port, listener, held);
        }
    }
}

/// Connections to peers that drop all packets stay in the connecting state for the lifetime of the node.
#[test]
fn links_do_not_grow_with_workers() {
    let (port, _listener, _held) = silent_port();
    let seeds: Vec<String> = (1..=150).map(|n| format!("- 127.9.9.{n}:{port}:r{}:d{}:{n}", n % 15, n / 15)).collect();
    let mut settings = NodeOptions::embedded(Kind::Redis).line("workers: 8").line("datacenter: d").line("rack: own");
    settings = settings.line("dyn_seeds:");
    for seed in &seeds {
        settings = settings.line(seed);
    }
    let (settings, _directory) = limited(settings, 420);
    let start = Instant::now();
    let node = Node::start(settings);
    assert!(start.elapsed() < Duration::from_secs(10), "peers that do not answer are not waited for");
    assert!(node.process().descriptors() < 300, "{}", node.process().descriptors());
    let log = node.log();
    assert!(log.contains("links to 150 peers may take 1200 descriptors, and this process may have 420"), "{log}");
}

#[test]
fn a_node_without_enough_descriptors_does_not_start() {
    let (settings, _directory) = limited(NodeOptions::embedded(Kind::Redis).line("workers: 20"), 100);
    let mut node = Node::start_unchecked(settings);
    assert_eq!(node.ended(), Some(1));
    assert!(node.log().contains("20 workers and 0 peers need"), "{}", node.log());
}
