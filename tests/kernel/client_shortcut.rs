//! The shortcut between a local client and the daemon. Random schedules with switches are in `order`.

use std::io::{ErrorKind, Read, Write};
use std::time::Instant;

use dynomite_tests::resp::words;
use dynomite_tests::{Client, Datastore, Node, Random, TIMEOUT, Value, random, until};
use rustix::event::{Timespec, epoll};

use crate::local::{LOCAL, ask_until, node_with_local_replies};
use crate::{Served, count, verdicts};

/// A request that the kernel does not answer, and its reply.
const MGET: &str = "MGET a b";
const NILS: &[u8] = b"*2\r\n$-1\r\n$-1\r\n";

/// Returns a node whose kernel need not answer any request itself.
pub fn node() -> Option<(Datastore, Served)> {
    let (datastore, mut node) = node_with_local_replies(&["timeout: 20000"])?;
    node.share = 0;
    Some((datastore, node))
}

/// Returns a client whose requests and replies skip TCP.
pub fn client(node: &Node) -> Client {
    let mut client = Client::connect_nonblocking(node.address());
    ask_until(node, &mut client, MGET, "local_to_client");
    client
}

/// Returns a client with one reply, `NILS`, that has skipped TCP and is not read.
fn client_with_reply(node: &Node) -> Client {
    let (mut client, replies) = (client(node), verdicts(node, "local_to_client"));
    client.send(&words(MGET));
    until("the reply is there", || client.stream().peek(&mut [0]).is_ok());
    assert_eq!(verdicts(node, "local_to_client"), replies + 1);
    client
}

#[test]
fn a_client_changes_between_shortcut_and_flow() {
    let _alone = crate::alone();
    let Some((_datastore, node)) = crate::node(&[LOCAL]) else { return };
    let mut client = Client::connect_nonblocking(node.address());
    for _ in 0..2 {
        let before = verdicts(&node, "local_to_daemon");
        until("pipelines skip TCP", || {
            client.send(&["MULTI", "INCR n", "DECR n", "EXEC"].map(words).concat());
            client.through(b"*2\r\n:1\r\n:0\r\n");
            verdicts(&node, "local_to_daemon") > before
        });
        assert_eq!((count(&node, "client_shortcuts_now"), count(&node, "local_flows_now")), (1, 0));
        ask_until(&node, &mut client, "GET n", "local_routed");
        assert_eq!((count(&node, "client_shortcuts_now"), count(&node, "local_flows_now")), (0, 1));
    }
}

/// Rules 1 to 3. The client waits for an event after each short read or write, and often fills both queues.
#[test]
fn an_edge_triggered_client_gets_every_byte_in_order() {
    let _alone = crate::alone();
    let Some((_datastore, node)) = node() else { return };
    let mut random = Random::from_seed(random::seed());
    let end = Instant::now() + random::seconds(3);
    while Instant::now() < end || count(&node, "client_shortcuts_full") < crate::real_or_emulated(3, 1) {
        let client = client(&node);
        let poll = epoll::create(epoll::CreateFlags::CLOEXEC).unwrap();
        let flags = epoll::EventFlags::IN | epoll::EventFlags::OUT | epoll::EventFlags::ET;
        epoll::add(&poll, client.stream(), epoll::EventData::new_u64(0), flags).unwrap();
        for _ in 0..20 {
            let (count, len_max) = random.pick(&[(1, 100), (16, 100), (200, 100), (30, 40_000), (3, 600_000)]);
            let (mut requests, mut expected) = (Vec::new(), Vec::new());
            for _ in 0..count {
                let len = random.below(len_max);
                let value = random.bytes(len);
                requests.push(dynomite_tests::resp::request([&b"ECHO"[..], &value]));
                expected.extend([format!("${len}\r\n").as_bytes(), &value, b"\r\n"].concat());
            }
            exchange(&client, &poll, &requests, &expected, random.one_in(2));
        }
    }
}

fn exchange(client: &Client, poll: &impl std::os::fd::AsFd, requests: &[Vec<u8>], expected: &[u8], writes_first: bool) {
    let mut socket = client.stream();
    let mut unsent: std::collections::VecDeque<&[u8]> = requests.iter().map(Vec::as_slice).collect();
    let (mut received, mut space) = (0, vec![0; 1 << 16]);
    let (mut is_readable, mut is_writable) = (false, true);
    let would_block = |error: std::io::Error| assert_eq!(error.kind(), ErrorKind::WouldBlock);
    while received < expected.len() {
        let may_read = is_readable && (unsent.is_empty() || !writes_first);
        let may_write = is_writable && !unsent.is_empty();
        if may_write {
            let count = socket.write(unsent[0]).map_err(would_block).unwrap_or(0);
            unsent[0] = &unsent[0][count..];
            is_writable = unsent[0].is_empty();
            unsent.drain(..usize::from(is_writable));
        }
        if may_read {
            let count = socket.read(&mut space).map_err(would_block).unwrap_or(0);
            assert!(expected[received..].starts_with(&space[..count]), "wrong bytes after {received}");
            (received, is_readable) = (received + count, count == space.len());
        }
        if !may_read && !may_write {
            let (mut events, limit) = (Vec::with_capacity(1), Timespec::try_from(TIMEOUT).unwrap());
            epoll::wait(poll, rustix::buffer::spare_capacity(&mut events), Some(&limit)).unwrap();
            let flags = events.first().unwrap_or_else(|| panic!("no event after {received} bytes")).flags;
            is_readable |= flags.contains(epoll::EventFlags::IN);
            is_writable |= flags.contains(epoll::EventFlags::OUT);
        }
    }
}

/// Rule 2: the daemon gets one event for both queues.
#[test]
fn requests_for_a_stopped_node_go_over_tcp_when_its_queue_is_full() {
    let _alone = crate::alone();
    let Some((_datastore, mut node)) = crate::node(&[LOCAL]) else { return };
    node.share = 0;
    let mut client = Client::connect_nonblocking(node.address());
    ask_until(&node, &mut client, MGET, "local_to_daemon");
    let before = verdicts(&node, "local_to_daemon");
    node.process().pause();
    (0..66).for_each(|_| client.send(&words("INCR n")));
    node.process().resume();
    (1..=66).for_each(|number| assert_eq!(client.reply(), Value::Integer(number)));
    assert!((1..=64).contains(&(verdicts(&node, "local_to_daemon") - before)));
}

#[test]
fn bytes_that_skip_tcp_outlive_the_connection_and_the_node() {
    let _alone = crate::alone();
    let Some((datastore, mut node)) = node() else { return };
    let [mut half_closed, mut closed, reset, mut last] = [(); 4].map(|()| client_with_reply(&node));
    node.process().pause();
    half_closed.send(&words("INCR half"));
    half_closed.half_close();
    closed.send(&words("INCR closed"));
    drop(closed);
    reset.reset();
    node.process().resume();
    assert_eq!(half_closed.rest(), [NILS, b":1\r\n"].concat());
    until("the last request is executed", || datastore.client().ask("EXISTS closed") == Value::Integer(1));
    until("their shortcuts have ended", || count(&node, "client_shortcuts_now") == 1);
    node.kill();
    assert_eq!(last.rest(), NILS);
}

#[test]
fn the_shortcut_ends_without_losing_a_reply() {
    let _alone = crate::alone();
    let Some((_datastore, node)) = node() else { return };
    let shortcuts_end = || until("the shortcut ends", || count(&node, "client_shortcuts_now") == 0);
    let is_ordinary = |client: &mut Client| {
        client.ask("PING");
        let seen = verdicts(&node, "local_passed");
        client.ask("PING");
        verdicts(&node, "local_passed") == seen
    };

    let mut subscriber = client_with_reply(&node);
    subscriber.send(&words("SUBSCRIBE news"));
    assert_eq!(subscriber.bytes(NILS.len()), NILS);
    subscriber.reply();
    shortcuts_end();
    assert!(is_ordinary(&mut subscriber));

    let mut blocking = client(&node);
    blocking.stream().set_nonblocking(false).unwrap();
    blocking.ask(MGET);
    shortcuts_end();
    assert!(is_ordinary(&mut blocking));

    let mut client = client_with_reply(&node);
    node.post("/v1/kernel?mode=off");
    client.send(&words("PING"));
    assert_eq!(client.bytes(NILS.len() + 7), [NILS, b"+PONG\r\n"].concat());
    shortcuts_end();
    assert!(is_ordinary(&mut client));
}

#[test]
fn a_node_that_stops_does_not_wait_for_a_client_to_read() {
    let _alone = crate::alone();
    let Some((datastore, mut node)) = node() else { return };
    let mut client = client_with_reply(&node);
    node.post("/v1/kernel?mode=off");
    client.send(&words("INCR n"));
    until("it is executed", || datastore.client().ask("EXISTS n") == Value::Integer(1));
    let started = Instant::now();
    assert_eq!(node.stop(), Some(0));
    assert!(started.elapsed().as_secs() < 10, "it has waited for its timeout");
    assert_eq!(client.rest(), [NILS, b":1\r\n"].concat());
}
