//! The local route: clients on this kernel, whose own sockets are in a map. Random schedules are in `order`.

use std::net::{Ipv6Addr, SocketAddr, TcpListener};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use dynomite_tests::need::{need, skip};
use dynomite_tests::netns::Lan;
use dynomite_tests::resp::words;
use dynomite_tests::until::{holds_within, until_above};
use dynomite_tests::{Client, Datastore, Kind, Node, NodeOptions, Random, SetOnDrop, Value, random, until};

use crate::{Served, count, verdicts};

pub const LOCAL: &str = "kernel: {mode: required, busy_clients_max: 1000000, local_clients: ignore_fionread}";
pub const HOT: &str = "hot_keys: {mode: auto, lease: 60000}";
const NIL: &[u8] = b"$-1\r\n";

/// Returns a node whose replies skip TCP, or `None` after a message that this kernel cannot do that.
pub fn node_with_local_replies(lines: &[&str]) -> Option<(Datastore, Served)> {
    let (datastore, mut node) = crate::node(&[&[LOCAL], lines].concat())?;
    let document: serde_json::Value = serde_json::from_str(&node.get("/v1/kernel")).expect("JSON");
    if let Some(why) = document["local"]["replies_why"].as_str() {
        assert!(why.contains("FIONREAD does not count") || why.contains("needs Linux 5.15"), "{why}");
        skip(why);
        node.share = 0;
        return None;
    }
    Some((datastore, node))
}

/// Repeats a request until a program has ended for this reason.
#[track_caller]
pub fn ask_until(node: &Node, client: &mut Client, request: &str, reason: &str) {
    let before = verdicts(node, reason);
    until(reason, || {
        (0..100).for_each(|_| _ = client.ask(request));
        verdicts(node, reason) > before
    });
}

/// Returns a client with one local reply, `NIL`, that it has not read.
fn client_with_reply(node: &Node) -> Client {
    let mut client = Client::connect_nonblocking(node.address());
    ask_until(node, &mut client, "GET nothing", "local_replied");
    until("a reply skips TCP", || {
        let before = verdicts(node, "local_replied");
        client.send(&words("GET nothing"));
        until("the reply is there", || client.stream().peek(&mut [0]).is_ok());
        verdicts(node, "local_replied") > before || client.bytes(NIL.len()) != NIL
    });
    client
}

#[test]
fn fionread_is_right_unless_the_operator_ignores_it() {
    let _alone = crate::alone();
    let Some((_datastore, mut node)) = crate::node(&["kernel: {mode: required, local_clients: auto}"]) else { return };
    node.share = 0;
    let mut client = Client::connect_nonblocking(node.address());
    client.send(&words("PING"));
    until("the reply is there", || client.stream().peek(&mut [0]).is_ok());
    assert_eq!(rustix::io::ioctl_fionread(client.stream()), Ok(b"+PONG\r\n".len() as u64));
    let document: serde_json::Value = serde_json::from_str(&node.get("/v1/kernel")).expect("JSON");
    assert!(document["local"]["why"].as_str().is_none_or(|why| why.contains("ignore_fionread")), "{document}");
}

#[test]
fn only_nonblocking_sockets_of_this_nodes_clients_are_changed() {
    let _alone = crate::alone();
    let Some((datastore, node)) = crate::node(&[LOCAL]) else { return };
    let counts = || (verdicts(&node, "local_connected"), verdicts(&node, "local_blocking"));
    let (connected, blocking) = counts();
    let same_port = TcpListener::bind((datastore.address().ip(), node.address().port())).unwrap();
    let _others = [same_port.local_addr().unwrap(), datastore.address()].map(Client::connect_nonblocking);
    assert_eq!(Client::connect_from([127, 0, 0, 1].into(), node.address()).ask("GET a"), Value::Null);
    assert_eq!(counts(), (connected, blocking + 1));

    // This one connects with a timeout, and is in blocking mode afterwards.
    let removed = verdicts(&node, "local_removed");
    let mut blocking = Client::connect_nonblocking(node.address());
    blocking.stream().set_nonblocking(false).unwrap();
    blocking.send(&words("GET a"));
    assert_eq!(verdicts(&node, "local_removed"), removed + 1);

    let mut client = Client::connect_nonblocking(node.address());
    ask_until(&node, &mut client, "GET a", "local_routed");
    client.stream().set_nonblocking(false).unwrap();
    ask_until(&node, &mut client, "GET a", "local_removed");

    let mut client = Client::connect_nonblocking(node.address());
    ask_until(&node, &mut client, "GET a", "local_routed");
    node.post("/v1/kernel?mode=off");
    ask_until(&node, &mut client, "GET a", "local_removed");
}

#[test]
fn a_client_in_another_network_namespace_skips_tcp() {
    let _alone = crate::alone();
    let (Some(_), Some(lan)) = (crate::cgroup(), Lan::new(2)) else { return };
    let [(host, netns), (_, other)] = lan.machines() else { unreachable!() };
    let Some(datastore) = Datastore::start_at(Kind::Redis, &[], *host, Some(netns.clone())) else { return };
    let node = Served::by(Node::start(NodeOptions { host: *host, ..NodeOptions::before(&datastore) }.line(LOCAL)));
    let mut client = other.within(|| Client::connect_nonblocking(node.address()));
    ask_until(&node, &mut client, "INCR n", "local_routed");
    assert_eq!(client.ask("GET n"), datastore.client().ask("GET n"));
}

#[test]
fn clients_of_both_ip_versions_skip_tcp() {
    let _alone = crate::alone();
    let (Some(_), Some(netns)) = (crate::cgroup(), dynomite_tests::Netns::new()) else { return };
    if netns.within(|| TcpListener::bind((Ipv6Addr::LOCALHOST, 0))).is_err() {
        return skip("this machine has no IPv6");
    }
    let (host, netns) = (dynomite_tests::address::Host::fresh(), std::sync::Arc::new(netns));
    let Some(datastore) = Datastore::start_at(Kind::Redis, &[], host, Some(netns.clone())) else { return };
    let port = dynomite_tests::address::CLIENT_PORT;
    let node =
        Served::by(Node::start(NodeOptions::before(&datastore).line(LOCAL).line(&format!("listen: '[::]:{port}'"))));
    for address in [node.address(), SocketAddr::from((Ipv6Addr::LOCALHOST, port))] {
        ask_until(&node, &mut netns.within(|| Client::connect_nonblocking(address)), "GET a", "local_routed");
    }
}

/// Rule 2: the client gets one event, and reads once.
#[test]
fn no_reply_hides_behind_a_local_one() {
    let _alone = crate::alone();
    let Some((datastore, node)) = node_with_local_replies(&[]) else { return };
    // For the daemon, and for `route`.
    for (number, request) in (1..).zip(["EVAL return(redis.call('incr',KEYS[1])) 1 n", "INCR n"]) {
        let mut client = client_with_reply(&node);
        client.send(&words(request));
        until("it is executed", || datastore.client().ask("INCRBY n 0") == Value::Integer(number));
        assert_eq!(node.client().ask("GET nothing"), Value::Null);
        assert_eq!((client.reply(), client.reply()), (Value::Null, Value::Integer(number)));
    }
}

/// Rule 3: the daemon answers PING by itself, while the reply before it is being moved.
#[test]
fn no_reply_overtakes_a_local_one() {
    let _alone = crate::alone();
    let Some((_datastore, node)) = node_with_local_replies(&[]) else { return };
    let mut random = Random::from_seed(random::seed());
    until_above("many local replies were followed by one of the daemon", 500, || {
        // A client is released for seconds when the daemon reads two of its requests at once, so each round has a new one.
        let mut client = Client::connect_nonblocking(node.address());
        ask_until(&node, &mut client, "GET nothing", "local_replied");
        for _ in 0..50 {
            (0..5).for_each(|_| assert_eq!(client.ask("GET nothing"), Value::Null));
            client.send(&words("GET nothing"));
            crate::busy_wait(Duration::from_micros(random.below(60) as u64));
            client.send(&words("PING"));
            assert_eq!(client.bytes(12), b"$-1\r\n+PONG\r\n");
        }
        verdicts(&node, "local_confirmed")
    });
}

#[test]
fn a_client_may_write_a_deep_pipeline_before_it_reads_a_local_reply() {
    let _alone = crate::alone();
    let Some((_datastore, node)) = node_with_local_replies(&[]) else { return };
    let mut client = client_with_reply(&node);
    client.send(&words(&format!("SET key {}", "v".repeat(2000))).repeat(5000));
    client.half_close();
    assert!(client.rest() == [NIL, &b"+OK\r\n".repeat(5000)].concat());
}

#[test]
fn a_local_reply_outlives_the_connection_and_the_node() {
    let _alone = crate::alone();
    let Some((_datastore, mut node)) = node_with_local_replies(&[]) else { return };
    let [mut half_closed, reset, closed, mut last] = [(); 4].map(|()| client_with_reply(&node));
    half_closed.half_close();
    reset.reset();
    drop(closed);
    until("their flows have ended", || count(&node, "local_flows_now") == 1);
    assert_eq!(half_closed.rest(), NIL);
    node.kill();
    node.restart();
    assert_eq!(last.rest(), NIL);
    client_with_reply(&node);
}

#[test]
fn a_node_that_stops_sends_the_replies_that_wait() {
    let _alone = crate::alone();
    let Some((datastore, mut node)) = node_with_local_replies(&["timeout: 1500"]) else { return };
    let mut client = client_with_reply(&node);
    client.send(&words("INCR n"));
    until("it is executed", || datastore.client().ask("EXISTS n") == Value::Integer(1));
    assert_eq!(node.stop(), Some(0));
    assert_eq!(client.rest(), b"$-1\r\n:1\r\n");
}

#[test]
fn a_client_that_waits_for_nothing_outlasts_a_datastore_that_hangs() {
    let _alone = crate::alone();
    let Some((datastore, node)) = node_with_local_replies(&["timeout: 1000"]) else { return };
    let mut client = Client::connect_nonblocking(node.address());
    ask_until(&node, &mut client, "GET nothing", "local_replied");
    (0..10).for_each(|_| _ = client.ask("GET nothing"));
    datastore.pause();
    assert!(!holds_within(Duration::from_millis(1500), || count(&node, "flows_given_up") > 0));
    datastore.resume();
    assert_eq!(client.ask("GET nothing"), Value::Null);
}

#[test]
fn client_list_counts_the_bytes_that_skip_tcp() {
    let _alone = crate::alone();
    let Some((_datastore, node)) = node_with_local_replies(&[]) else { return };
    let mut client = Client::connect_nonblocking(node.address());
    ask_until(&node, &mut client, "GET nothing", "local_replied");
    let mut operator = node.client();
    until("the totals include local replies", || {
        let list = operator.ask("CLIENT LIST");
        let total = |name: &str| -> Option<usize> {
            let line = list.text().lines().find(|line| line.contains(" cmd=get "))?.to_owned();
            line.split(' ').find_map(|field| field.strip_prefix(name))?.parse().ok()
        };
        let Some(requests) = total("tot-cmds=").filter(|requests| *requests >= 100) else { return false };
        total("tot-net-in=") == Some(requests * words("GET nothing").len())
            && total("tot-net-out=") == Some(requests * NIL.len())
    });
}

#[test]
fn a_subscriber_has_an_ordinary_socket() {
    let _alone = crate::alone();
    let Some((_datastore, node)) = crate::node(&[LOCAL]) else { return };
    let [mut adopted, new] = [(); 2].map(|()| Client::connect_nonblocking(node.address()));
    ask_until(&node, &mut adopted, "GET a", "local_routed");
    for mut client in [adopted, new] {
        client.ask("SUBSCRIBE news");
        let seen = verdicts(&node, "local_passed");
        client.ask("PING");
        assert_eq!(verdicts(&node, "local_passed"), seen);
    }
}

#[test]
fn a_lost_datastore_resets_only_clients_with_an_unconfirmed_reply() {
    let _alone = crate::alone();
    let Some((mut datastore, node)) = node_with_local_replies(&[]) else { return };
    let mut idle = Client::connect_nonblocking(node.address());
    ask_until(&node, &mut idle, "GET nothing", "local_replied");
    // A reply of the daemon comes after the confirmation.
    idle.ask("PING");
    let mut busy = Client::connect_nonblocking(node.address());
    ask_until(&node, &mut busy, "GET nothing", "local_replied");
    std::thread::scope(|scope| {
        scope.spawn(|| datastore.kill());
        // It gets an error if the last reply happens to have gone over TCP.
        let end = loop {
            match busy.try_send(&words("GET nothing")).and_then(|()| busy.try_reply()) {
                Ok(Value::Null) => {}
                end => break end,
            }
        };
        assert!(!end.is_err_and(|error| error.kind() == std::io::ErrorKind::TimedOut));
    });
    datastore.restart();
    until("the idle client is served again", || idle.ask("GET nothing") == Value::Null);
}

/// `docker-proxy` and other relays move bytes with `splice`, which does not find local replies.
#[test]
fn clients_that_use_splice_or_a_low_water_mark_get_replies_over_tcp() {
    const SCRIPT: &str = r"
import os, select, socket, sys
request = b'*2\r\n$3\r\nGET\r\n$1\r\na\r\n'
relay, marked = (socket.create_connection((sys.argv[1], int(sys.argv[2])), 20) for _ in 'ab')
marked.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 5)
out, into = os.pipe()
for _ in range(2000):
    os.write(into, request)
    os.splice(out, relay.fileno(), 99)
    select.select([relay], [], [], 20)
    os.splice(relay.fileno(), into, 99)
    marked.send(request)
    assert os.read(out, 99) == marked.recv(99) == b'$-1\r\n'
";
    let _alone = crate::alone();
    let Some(python) = need("python3") else { return };
    let Some((_datastore, node)) = node_with_local_replies(&[]) else { return };
    let address = [node.address().ip().to_string(), node.address().port().to_string()];
    assert!(Command::new(python).args(["-c", SCRIPT]).args(address).status().unwrap().success());
    assert!(verdicts(&node, "local_routed") > 0 && verdicts(&node, "local_replied") == 0);
}

#[test]
fn a_hot_key_is_never_older_than_an_acknowledged_write() {
    let _alone = crate::alone();
    let Some((_datastore, node)) = node_with_local_replies(&[HOT]) else { return };
    let (written, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
    let number = |client: &mut Client| match client.ask("GET n") {
        Value::Bulk(bytes) => String::from_utf8(bytes).unwrap().parse().unwrap(),
        other => panic!("{other:?}"),
    };
    let mut writer = Client::connect_nonblocking(node.address());
    writer.ask("SET n 0");
    std::thread::scope(|scope| {
        let _end = SetOnDrop(&is_over);
        scope.spawn(|| {
            let mut reader = Client::connect_nonblocking(node.address());
            while !is_over.load(Ordering::SeqCst) {
                let least: u64 = written.load(Ordering::SeqCst);
                assert!(least <= number(&mut reader));
            }
        });
        for (round, write) in (1..=8).zip(["INCR n", "EVAL return(redis.call('incr','n')) 0"].into_iter().cycle()) {
            ask_until(&node, &mut writer, "GET n", "local_hot");
            writer.ask(write);
            written.store(round, Ordering::SeqCst);
            assert_eq!(round, number(&mut writer));
        }
    });
}

#[test]
fn a_hot_key_follows_the_datastore_and_the_protocol_version() {
    let _alone = crate::alone();
    let Some((datastore, node)) = node_with_local_replies(&[HOT]) else { return };
    let [mut resp2, mut resp3] = [(); 2].map(|()| Client::connect_nonblocking(node.address()));
    resp3.ask("HELLO 3");
    for (client, nil) in [(&mut resp2, NIL), (&mut resp3, b"_\r\n")] {
        ask_until(&node, client, "GET key", "local_hot");
        client.send(&words("GET key"));
        assert_eq!(client.frame(), nil);
    }
    datastore.client().ask("SET key value");
    until("a write past the node is seen", || resp2.ask("GET key") != Value::Null);
    datastore.client().ask("PEXPIRE key 1500");
    let expired_at = Instant::now() + Duration::from_millis(1502);
    while Instant::now() < expired_at {
        resp2.ask("GET key");
    }
    assert_eq!(resp2.ask("GET key"), Value::Null);
}
