//! Requests and replies are written with `|` for CR LF.

use proptest::prelude::*;

use super::*;
use crate::memcache::ReplyScanner;
use crate::reply::{Expect, Scanned};

fn bytes(text: &str) -> Vec<u8> {
    text.replace('|', "\r\n").into_bytes()
}

/// Queues the requests as a connection does. Returns the replies that their clients get before the connection is
/// closed.
fn delivered(requests: &[&str], replies: &str) -> Vec<String> {
    let (mut pairing, mut sent) = (Pairing::default(), Vec::new());
    pairing.on_request(MARKER);
    assert!(pairing.on_reply(b"VERSION 1\r\n", true).is_some(), "the greeting");
    for request in requests.iter().map(|request| bytes(request)) {
        if needs_marker(&request) {
            pairing.on_request(MARKER);
            sent.push((Expect::Line, false));
        }
        pairing.on_request(&for_datastore(&request));
        sent.push((commands::find(first_word(&request)).expect("a command").expect, true));
    }
    let (replies, mut found) = (bytes(replies), Vec::new());
    let mut rest = &replies[..];
    for (expect, is_of_client) in sent {
        let Scanned::Reply { len, .. } = ReplyScanner::default().scan(expect, rest) else { break };
        let Some(reply) = pairing.on_reply(&rest[..len], true) else { break };
        found.extend(is_of_client.then(|| String::from_utf8_lossy(&reply).replace("\r\n", "|")));
        rest = &rest[len..];
    }
    found
}

#[track_caller]
fn check(requests: &[&str], replies: &str, expected: &[&str]) {
    assert_eq!(delivered(requests, replies), expected, "{requests:?} {replies}");
}

#[test]
fn a_value_must_be_that_of_a_requested_key() {
    for (request, reply, is_delivered) in [
        ("get a|", "VALUE a 0 1|x|END|", true),
        ("get a|", "END|", true),
        ("get a|", "VALUE b 0 1|x|END|", false),
        ("get ab|", "VALUE a 0 1|x|END|", false),
        ("get a|", "VALUE get 0 1|x|END|", false),
        ("gat 5 a|", "VALUE 5 0 1|x|END|", false),
        ("gats 5 a|", "VALUE a 0 1 7|x|END|", true),
        ("get a b a|", "VALUE a 0 1|x|VALUE a 0 1|x|END|", true),
        ("get a b c|", "VALUE c 0 1|x|VALUE a 0 1|x|END|", true),
        ("get a b|", "VALUE a 0 1|x|VALUE c 0 1|x|END|", false),
        ("get a|", "VALUE a 0 14|VALUE b 0 1|x|END|", true),
        ("stats|", "VALUE a 0 1|x|END|", false),
    ] {
        check(&[request], reply, if is_delivered { std::slice::from_ref(&reply) } else { &[] });
    }
}

#[test]
fn a_value_without_a_key_must_follow_its_marker() {
    let requests = ["ms x 1|x|", "mg a v|", "incr b 1|"];
    check(&requests, "HD|VERSION 1|VA 1|a|VERSION 1|7|", &["HD|", "VA 1|a|", "7|"]);
    check(&requests, "CLIENT_ERROR x|CLIENT_ERROR x|VERSION 1|VA 1|a|VERSION 1|7|", &["CLIENT_ERROR x|"]);
    check(&requests, "VERSION 1|VA 1|a|VERSION 1|7|", &[]);
    check(&["incr a 1|", "incr b 1|"], "VERSION 1|VERSION 1|7|", &[]);
    check(&["incr a 1|", "incr b 1|"], "CLIENT_ERROR x|CLIENT_ERROR x|VERSION 1|7|", &[]);
}

#[test]
fn a_datastore_that_refuses_everything_says_why() {
    let mut pairing = Pairing::default();
    for request in [MARKER, MARKER, b"mg a v\r\n"] {
        pairing.on_request(request);
        assert!(pairing.on_reply(b"CLIENT_ERROR unauthenticated\r\n", true).is_some());
    }
}

#[test]
fn some_errors_mean_that_replies_are_shifted() {
    check(&["set a 0 0 1|x|", "get a|"], "ERROR|ERROR|END|", &[]);
    check(&["ms a 1|x|"], "ERROR|ERROR|", &[]);
    check(&["get a|", "get b|"], "SERVER_ERROR out of memory writing get response|", &[]);
    check(&["stats x|", "gat 0 a|"], "ERROR|ERROR|", &["ERROR|", "ERROR|"]);
    check(&["set a 0 0 1|x|"], "SERVER_ERROR out of memory|", &["SERVER_ERROR out of memory|"]);
    assert_eq!(Pairing::default().on_reply(b"ERROR\r\n", true), None, "no request waits");
}

#[test]
fn a_key_with_the_name_noreply_is_not_the_last_word() {
    assert_eq!(for_datastore(&bytes("delete noreply|")), bytes("delete noreply 0|"));
    assert_eq!(for_datastore(&bytes("delete a|")), bytes("delete a|"));
}

/// `YQpi` is `a`, a line end and `b`.
#[test]
fn memcached_is_not_asked_to_return_a_key_with_a_line_end() {
    for unchanged in ["mg YQpi k|", "mg YQpi b v|", "mg Zm9v b k|", "mg YQpi b k k|"] {
        assert_eq!(for_datastore(&bytes(unchanged)), bytes(unchanged));
    }
    assert_eq!(for_datastore(&bytes("mg YQpi b k v|")), bytes("mg YQpi b   v|"));
    for (request, reply, expected) in [
        ("mg YQpi b k|", "HD|", "HD kYQpi b|"),
        ("mg YQpi f k b v s N30|", "VA 1 f0 s1 W|x|", "VA 1 f0 kYQpi b s1 W|x|"),
        ("mg YQpi b f O1 k|", "EN O1|", "EN O1 kYQpi b|"),
        ("mg YQpi b k y|", "CLIENT_ERROR invalid flag|", "CLIENT_ERROR invalid flag|"),
    ] {
        check(&[request], &format!("VERSION 1|{reply}"), &[expected]);
    }
}

#[test]
fn lines_are_found_while_the_queue_wraps_around() {
    let mut pairing = Pairing::default();
    for number in 0..1000 {
        pairing.on_request(&bytes(&format!("get k{number}|")));
        if number >= 3 {
            assert!(pairing.on_reply(&bytes(&format!("VALUE k{} 0 1|x|END|", number - 3)), true).is_some());
        }
    }
}

/// Requests with their replies. `#` stands for a number that is both the key and its value.
const EXCHANGES: [(&str, &str); 10] = [
    ("get #|", "VALUE # 0 3|#|END|"),
    ("get #|", "END|"),
    ("mg # v|", "VA 3|#|"),
    ("mg # v|", "EN|"),
    ("ma # v|", "VA 3|#|"),
    ("incr # 1|", "#|"),
    ("set # 0 0 1|x|", "STORED|"),
    ("md #|", "HD|"),
    ("stats|", "STAT a b|END|"),
    ("version|", "VERSION 1|"),
];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn no_client_gets_the_value_of_another_key(
        plan in prop::collection::vec((prop::sample::select(&EXCHANGES[..]), 0..12u8), 1..12),
    ) {
        let (mut requests, mut replies) = (Vec::new(), String::new());
        for (number, ((request, reply), fault)) in (100..).zip(&plan) {
            let [request, reply] = [request, reply].map(|text| text.replace('#', &number.to_string()));
            replies += if needs_marker(request.as_bytes()) { "VERSION 1|" } else { "" };
            replies += match fault {
                _ if request.starts_with("version") => &reply,
                0 => "",
                1 => "CLIENT_ERROR x|ERROR|",
                2 => "CLIENT_ERROR x|CLIENT_ERROR x|",
                _ => &reply,
            };
            requests.push(request);
        }
        let found = delivered(&requests.iter().map(String::as_str).collect::<Vec<_>>(), &replies);
        for (own, reply) in (100..).zip(&found) {
            let is_foreign = |other: u32| other != own && reply.contains(&other.to_string());
            prop_assert!(!(100..112).any(is_foreign), "{requests:?} {replies} {found:?}");
        }
        prop_assert!(plan.iter().any(|(_, fault)| *fault < 3) || found.len() == plan.len());
    }
}
