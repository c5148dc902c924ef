//! A client that changes its protocol version while its flow is dialled.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use dynomite_tests::{Client, Datastore, Kind, Node, NodeOptions, until};

use crate::{FORCED, Served, count, verdicts};

/// A relay to a datastore that can delay new connections.
#[derive(Default)]
struct Relay {
    is_slow: AtomicBool,
    /// Connections that wait.
    delayed: AtomicUsize,
}

impl Relay {
    /// Runs until the test ends.
    fn start(to: SocketAddr) -> (Arc<Relay>, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("it listens");
        let relay = Arc::new(Relay::default());
        let accepting = Arc::clone(&relay);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let relay = Arc::clone(&accepting);
                std::thread::spawn(move || relay.serve(&stream, to));
            }
        });
        (relay, address)
    }

    fn serve(&self, stream: &TcpStream, to: SocketAddr) {
        self.delayed.fetch_add(1, Ordering::SeqCst);
        while self.is_slow.load(Ordering::SeqCst) {
            std::thread::sleep(Duration::from_millis(1));
        }
        self.delayed.fetch_sub(1, Ordering::SeqCst);
        let Ok(datastore) = TcpStream::connect(to) else { return };
        std::thread::scope(|scope| {
            scope.spawn(|| copy(stream, &datastore));
            copy(&datastore, stream);
        });
    }
}

fn copy(mut from: &TcpStream, mut to: &TcpStream) {
    let _ = to.set_nodelay(true);
    let mut space = [0; 4096];
    while let Ok(count @ 1..) = from.read(&mut space)
        && to.write_all(&space[..count]).is_ok()
    {}
    let _ = to.shutdown(std::net::Shutdown::Write);
}

#[test]
fn a_client_that_changes_its_version_while_its_flow_is_dialled_is_answered_in_the_new_one() {
    let _alone = crate::alone();
    let (Some(_), Some(datastore)) = (crate::cgroup(), Datastore::redis()) else { return };
    datastore.client().ask("ZADD set 1.5 member");
    let (relay, address) = Relay::start(datastore.address());
    let settings =
        NodeOptions { server: format!("{address}:1"), embedded: false, ..NodeOptions::embedded(Kind::Redis) };
    let node = Served::by(Node::start(settings.line(FORCED).line("workers: 1").line("timeout: 20000")));
    let score = |client: &mut Client, expected: &str| {
        client.send(b"*3\r\n$6\r\nZSCORE\r\n$3\r\nset\r\n$6\r\nmember\r\n");
        assert_eq!(String::from_utf8_lossy(&client.bytes(expected.len())), expected);
    };
    let change = |client: &mut Client| {
        client.send(b"*2\r\n$5\r\nHELLO\r\n$1\r\n3\r\n");
        client.through(b"modules\r\n*0\r\n");
    };
    // The node has shared connections of both versions before new ones are delayed.
    let mut other = node.client();
    change(&mut other);
    score(&mut other, ",1.5\r\n");
    let mut client = node.client();
    score(&mut client, "$3\r\n1.5\r\n");

    relay.is_slow.store(true, Ordering::SeqCst);
    until("its flow is dialled", || {
        score(&mut client, "$3\r\n1.5\r\n");
        relay.delayed.load(Ordering::SeqCst) > 0
    });
    change(&mut client);
    score(&mut client, ",1.5\r\n");
    assert_eq!(count(&node, "flows_adopted"), 0);
    relay.is_slow.store(false, Ordering::SeqCst);
    until("the kernel answers it", || {
        score(&mut client, ",1.5\r\n");
        verdicts(&node, "routed") > 100
    });
}
