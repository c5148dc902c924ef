//! A node in front of memcached: no client gets the value of another key, whatever another client sends.

mod healing;
mod libraries;
pub mod log;
mod races;
mod strict;

use dynomite_tests::{Client, Datastore, Kind, Node, NodeOptions, until};

use strict::Strict;

fn node_before(datastore: &Strict) -> Node {
    let settings =
        NodeOptions { server: datastore.server(), embedded: false, ..NodeOptions::embedded(Kind::Memcached) };
    Node::start(settings.line("server_retry_timeout: 100").line("auto_eject_hosts: false"))
}

/// Checks an item that was just written with this time to live. memcached shows the whole time until its clock ticks.
#[track_caller]
pub fn check_time_to_live(datastore: &mut Client, key: &str, given: u64) {
    let reply = datastore.memcache(&format!("mg {key} t"));
    let left = reply.trim_end().strip_prefix("HD t").and_then(|seconds| seconds.parse().ok());
    assert!(left.is_some_and(|left| (given - 100..=given).contains(&left)), "{reply}");
}

/// Sends `first` and 20 reads in one piece. Returns the reply to `first`, and how many reads got their own value. The
/// others must have failed.
#[track_caller]
fn reads_behind(client: &mut Client, first: &str, read: fn(u32) -> (String, String)) -> (String, usize) {
    let reads: Vec<_> = (100..120).map(read).collect();
    let lines: String = reads.iter().map(|(line, _)| format!("{line}\r\n")).collect();
    client.send(format!("{first}\r\n{lines}").as_bytes());
    let mut reply = || String::from_utf8_lossy(&client.memcache_reply()).into_owned();
    let own = reply();
    let replies = reads.iter().map(|(line, value)| (line, value, reply()));
    let served = replies.filter(|(line, value, reply)| {
        assert!(reply == *value || reply.contains("ERROR"), "{line} behind {first:?}: {reply:?}");
        reply == *value
    });
    (own, served.count())
}

/// Each kind of read with its reply from `Strict`.
const READS: [fn(u32) -> (String, String); 3] = [
    |key| (format!("get {key}"), format!("VALUE {key} 0 3\r\n{key}\r\nEND\r\n")),
    |key| (format!("mg {key} v"), format!("VA 3\r\n{key}\r\n")),
    |key| (format!("incr {key} 0"), format!("{key}\r\n")),
];

#[test]
fn a_strict_parser_answers_every_request_once() {
    let datastore = Strict::start();
    let node = node_before(&datastore);
    let mut client = node.client();
    for (request, expected) in [
        ("ms x +5\r\nhello", "HD\r\n"),
        ("ms x 000000000005\r\nhello", "HD\r\n"),
        ("ms x 5 !\r\nhello", "CLIENT_ERROR invalid flag\r\n"),
        ("set x 0 0 000000000005\r\nhello", "STORED\r\n"),
        ("delete noreply", "NOT_FOUND\r\n"),
        ("delete noreply 0", "NOT_FOUND\r\n"),
    ] {
        for read in READS {
            assert_eq!(reads_behind(&mut client, request, read), (expected.to_owned(), 20), "{request}");
        }
    }
    assert_eq!(node.stat("datastore_protocol_errors"), 0);
}

#[test]
fn a_connection_with_shifted_replies_is_replaced() {
    let datastore = Strict::start();
    let node = node_before(&datastore);
    let mut client = node.client();
    for request in ["md twice", "get silent", "mg silent v", "incr silent 0"] {
        for read in READS {
            until("the node has a connection", || client.memcache("get 100").starts_with("VALUE"));
            let errors = node.stat("datastore_protocol_errors");
            let (reply, _) = reads_behind(&mut client, request, read);
            assert!(reply.contains("ERROR"), "{request}: {reply:?}");
            until("the fault is counted", || node.stat("datastore_protocol_errors") > errors);
        }
    }
}

/// memcached writes such a key into its reply as it is, if `mg` has created the item.
#[test]
fn a_key_with_a_line_end_is_returned_in_base64() {
    let Some(datastore) = Datastore::memcached() else { return };
    let node = Node::before(&datastore);
    let mut client = node.client();
    assert_eq!(client.memcache("mg YQpi b k O1"), "EN kYQpi b O1\r\n");
    assert_eq!(client.memcache("mg YQpi b s k N30 v"), "VA 0 s0 kYQpi b W\r\n\r\n");
    assert_eq!(client.memcache("ms YQpi 1 b\r\nx"), "HD\r\n");
    assert_eq!(client.memcache("mg YQpi b f k s v"), datastore.client().memcache("mg YQpi b f k s v"));
    assert_eq!(node.stat("datastore_protocol_errors"), 0);
}

#[test]
fn verbosity_is_passed_on() {
    let Some(datastore) = Datastore::memcached() else { return };
    let node = Node::before(&datastore);
    assert_eq!(node.client().memcache("verbosity 1"), "OK\r\n");
    assert!(datastore.client().memcache("stats settings").contains("STAT verbosity 1\r\n"));
}

#[test]
fn a_binary_client_and_the_operator_learn_why_it_is_refused() {
    let node = Node::start(NodeOptions::embedded(Kind::Memcached));
    let mut client = node.client();
    client.send(b"\x80\x0b\0\0\0\0\0\0\0\0\0\0abcd\0\0\0\0\0\0\0\0");
    let header = client.bytes(24);
    assert_eq!((&header[..8], &header[12..16]), (&b"\x81\x0b\0\0\0\0\0\x81"[..], &b"abcd"[..]));
    let reason = String::from_utf8(client.rest()).unwrap();
    assert_eq!(reason.len(), usize::from(header[11]));
    until("the node logs the reason", || node.log().contains(&format!("is refused: {reason}")));
}
