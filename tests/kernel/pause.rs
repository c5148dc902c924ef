//! No data may arrive on a client's socket while it is handed over.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::AsFd;

use dynomite_fastpath::{DatastoreProtocol, FastPath, FastPathSettings};

#[test]
fn bytes_and_fin_for_a_paused_socket_come_later() {
    let _alone = crate::alone();
    let Some(cgroup) = crate::cgroup() else { return };
    let settings = FastPathSettings {
        datastore: ([127, 0, 0, 1], 1).into(),
        language: DatastoreProtocol::Resp,
        flows_max: 1,
        cgroup,
        local_clients: false,
    };
    let path = FastPath::start(&settings).unwrap_or_else(|error| panic!("{error}"));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (node, _) = listener.accept().unwrap();
    let pause = path.pause_receive(node.as_fd()).unwrap();
    client.write_all(b"x").unwrap();
    // On loopback a segment has arrived or was dropped when `write` returns.
    node.set_nonblocking(true).unwrap();
    assert!((&node).read(&mut [0]).is_err(), "a paused socket got a byte");
    drop(pause);
    node.set_nonblocking(false).unwrap();
    let mut byte = [0];
    (&node).read_exact(&mut byte).unwrap();
    assert_eq!(byte, *b"x");

    let pause = path.pause_receive(node.as_fd()).unwrap();
    client.shutdown(Shutdown::Write).unwrap();
    node.set_nonblocking(true).unwrap();
    assert!((&node).read(&mut [0]).is_err(), "a paused socket got FIN");
    drop(pause);
    node.set_nonblocking(false).unwrap();
    assert_eq!((&node).read(&mut byte).unwrap(), 0);
}
