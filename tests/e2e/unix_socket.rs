//! A datastore that is configured with a loopback address and has a unix socket, too.

use std::io::Read;
use std::os::unix::net::UnixListener;
use std::path::Path;

use dynomite_tests::{Datastore, Kind, Node, NodeOptions, Value, until};

fn redis(socket: &Path) -> Option<Datastore> {
    Datastore::start_with(Kind::Redis, &["--unixsocket", socket.to_str()?])
}

fn node(datastore: &Datastore) -> Node {
    Node::start(NodeOptions::before(datastore).line("prefer_unix_socket: true").line("kernel: {mode: off}"))
}

#[test]
fn requests_move_to_the_socket_also_after_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let Some(mut datastore) = redis(&directory.path().join("socket")) else { return };
    let node = node(&datastore);
    let mut client = node.client();
    for restarts in [false, true] {
        if restarts {
            datastore.restart();
        }
        until("the datastore is served", || client.ask("SET count 0") == Value::ok());
        let mut count = 0;
        until("requests come through the socket", || {
            count += 1;
            assert_eq!(client.ask("INCR count").integer(), Some(count));
            let clients = datastore.client().ask("CLIENT LIST").text();
            clients.lines().any(|line| line.contains("flags=U") && line.contains("cmd=incr"))
        });
    }
}

#[test]
fn the_log_moves_to_the_socket_without_an_error() {
    let directory = tempfile::tempdir().unwrap();
    let Some(datastore) = redis(&directory.path().join("socket")) else { return };
    let lines = ["prefer_unix_socket: true", "replication: log", "preconnect: true"];
    let node = Node::start(lines.into_iter().fold(NodeOptions::before(&datastore), NodeOptions::line));
    let mut client = node.client();
    until("the log serves", || client.ask("SET count 0") == Value::ok());
    let mut count = 0;
    until("batches come through the socket", || {
        count += 1;
        assert_eq!(client.ask("INCR count").integer(), Some(count));
        let clients = datastore.client().ask("CLIENT LIST").text();
        clients.lines().any(|line| line.contains("flags=U") && line.contains("cmd=exec"))
    });
    // The socket takes only a part of this value at once.
    assert_eq!(client.ask(&format!("APPEND long {}", "v".repeat(2 << 20))).integer(), Some(2 << 20));
}

#[test]
fn another_process_at_the_path_gets_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("socket");
    let Some(datastore) = redis(&socket) else { return };
    datastore.client().ask("SET key value");
    std::fs::remove_file(&socket).unwrap();
    let other = UnixListener::bind(&socket).unwrap();
    other.set_nonblocking(true).unwrap();
    let node = node(&datastore);
    until("the socket is refused", || node.log().contains("it belongs to another process"));
    assert_eq!(other.accept().unwrap().0.read(&mut [0]).unwrap(), 0);
    assert_eq!(node.client().ask("GET key"), Value::bulk("value"));
}
