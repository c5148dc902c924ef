//! Tests of the requests that use a client's private connection.

use std::time::Duration;

use super::*;
use crate::coordinator::Requester;
use crate::coordinator::plan::route::RouteSettings;
use crate::coordinator::testing::{Recorder, ask_in, coordinator};

const CLIENT: ClientId = ClientId(0);
const GONE: &str = "=-ERR Storage: Datastore refused connection";

fn connected(topology: &str) -> Coordinator {
    let mut coordinator = coordinator(topology, RouteSettings::default());
    coordinator.connect(CLIENT, Requester::Client, Moment(0));
    coordinator
}

/// Checks the effects of `line` and of `then`.
#[track_caller]
fn check(
    coordinator: &mut Coordinator,
    datastore_is_down: bool,
    line: &str,
    then: impl FnOnce(&mut Coordinator, &mut Recorder),
    said: &[&str],
) {
    let recorder = Recorder { datastore_is_down, ..Recorder::default() };
    let recorder = ask_in(coordinator, recorder, line, |coordinator, request, recorder| {
        coordinator.on_request(CLIENT, request, Moment(0), recorder);
        then(coordinator, recorder);
    });
    assert_eq!(recorder.said, said, "{line}");
    assert_eq!(coordinator.in_flight(), 0, "{line}");
}

/// Checks the effects of each line. The datastore answers everything with OK.
#[track_caller]
fn check_all(topology: &str, lines: &[(&str, &[&str])]) {
    let mut coordinator = connected(topology);
    for (line, said) in lines {
        let answer = |coordinator: &mut Coordinator, recorder: &mut Recorder| {
            for leg in std::mem::take(&mut recorder.legs) {
                coordinator.on_reply(leg, Reply { frame: b"+OK\r\n", is_error: false }, Moment(0), recorder);
            }
        };
        check(&mut coordinator, false, line, answer, said);
    }
}

#[test]
fn a_subscription_that_cannot_be_made_is_an_error_and_no_more() {
    for (line, kind) in [("SUBSCRIBE a", "subscribe"), ("PSUBSCRIBE a*", "psubscribe"), ("SSUBSCRIBE a", "ssubscribe")]
    {
        let (mut coordinator, asked) = (connected("a/r1:0"), format!("private {line}"));
        check(&mut coordinator, true, line, |_, _| (), &[GONE]);
        let lost = |c: &mut Coordinator, r: &mut Recorder| c.on_private_lost(CLIENT, Moment(1), r);
        check(&mut coordinator, false, line, lost, &[&asked, GONE]);
        let confirmed = format!("*3\r\n${}\r\n{kind}\r\n$1\r\na\r\n:1\r\n", kind.len());
        let late = |c: &mut Coordinator, r: &mut Recorder| c.on_wake(Moment(0) + Duration::from_secs(2), r);
        check(&mut coordinator, false, line, late, &[&asked, GONE]);
        // No state is left.
        assert!(coordinator.clients[0].as_ref().is_some_and(|state| state.begun.is_idle()));
        let made = |c: &mut Coordinator, r: &mut Recorder| {
            c.on_push(CLIENT, confirmed.as_bytes(), Moment(1), r);
            c.on_push(CLIENT, b"*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$1\r\nm\r\n", Moment(1), r);
            c.on_private_lost(CLIENT, Moment(1), r);
        };
        let client_output = format!("={kind} a");
        check(&mut coordinator, false, line, made, &[&asked, &client_output, "=message a m", "close"]);
    }
}

#[test]
fn a_reset_is_answered_when_the_datastore_has_ended_the_subscriptions() {
    let ask = |coordinator: &mut Coordinator, line| {
        ask_in(coordinator, Recorder::default(), line, |coordinator, request, recorder| {
            coordinator.on_request(CLIENT, request, Moment(0), recorder);
        })
    };
    for (hello, mark) in [("HELLO 2", '*'), ("HELLO 3", '>')] {
        for confirmation in ["+RESET\r\n", "-ERR unknown command\r\n"] {
            let mut coordinator = connected("a/r1:0");
            ask(&mut coordinator, hello);
            let mut recorder = ask(&mut coordinator, "SUBSCRIBE a");
            let subscribed = format!("{mark}3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n");
            coordinator.on_push(CLIENT, subscribed.as_bytes(), Moment(0), &mut recorder);
            let mut recorder = ask(&mut coordinator, "RESET");
            assert_eq!(recorder.said, ["private RESET"]);
            let message = format!("{mark}3\r\n$7\r\nmessage\r\n$1\r\na\r\n$1\r\nm\r\n");
            coordinator.on_push(CLIENT, message.as_bytes(), Moment(0), &mut recorder);
            coordinator.on_push(CLIENT, confirmation.as_bytes(), Moment(0), &mut recorder);
            let replies: Vec<&String> = recorder.said.iter().filter(|one| one.starts_with('=')).collect();
            assert!(
                matches!(replies[..], [message, reset] if message.contains("message") && reset == "=+RESET"),
                "{replies:?}"
            );
            assert!(coordinator.clients[0].as_ref().is_some_and(|state| state.begun.is_idle()));
            assert_eq!(coordinator.in_flight(), 0);
        }
    }
}

#[test]
fn a_transaction_is_sent_in_one_piece() {
    check_all(
        "a/r1:0",
        &[
            ("MULTI", &["=+OK"]),
            ("INCR a", &["=+QUEUED"]),
            ("SET b 1", &["=+QUEUED"]),
            ("EXEC", &["MULTI INCR a SET b 1 EXEC", "=+OK"]),
            ("GET a", &["GET a", "=+OK"]),
        ],
    );
}

#[test]
fn a_blocking_command_of_a_client_that_has_ended_does_not_block() {
    let nothing: &[&str] = &["MULTI BLPOP a 0 EXEC", "=", "close"];
    for (reply, said) in [
        (&b"*1\r\n*2\r\n$1\r\na\r\n$1\r\nv\r\n"[..], &["MULTI BLPOP a 0 EXEC", "=a v"][..]),
        (b"*1\r\n*-1\r\n", nothing),
        (b"*1\r\n_\r\n", nothing),
        (b"-EXECABORT why\r\n", &["MULTI BLPOP a 0 EXEC", "=-EXECABORT why"]),
    ] {
        let mut coordinator = connected("a/r1:0");
        coordinator.input_ended(CLIENT);
        let answer = |c: &mut Coordinator, r: &mut Recorder| {
            for leg in std::mem::take(&mut r.legs) {
                c.on_reply(leg, Reply { frame: reply, is_error: reply.starts_with(b"-") }, Moment(0), r);
            }
        };
        check(&mut coordinator, false, "BLPOP a 0", answer, said);
    }
}

#[test]
fn a_transaction_with_a_guard_runs_where_its_keys_are_watched() {
    check_all(
        "a/r1:0",
        &[
            ("WATCH a", &["private UNWATCH WATCH a", "=+OK"]),
            ("WATCH b", &["private WATCH b", "=+OK"]),
            ("GET a", &["GET a", "=+OK"]),
            ("MULTI", &["=+OK"]),
            ("SET a 1", &["=+QUEUED"]),
            ("EXEC", &["private MULTI SET a 1 EXEC", "=+OK"]),
            ("MULTI", &["=+OK"]),
            ("EXEC", &["MULTI EXEC", "=+OK"]),
        ],
    );
}

#[test]
fn a_transaction_that_lost_its_guard_is_not_executed() {
    let mut coordinator = connected("a/r1:0");
    check(&mut coordinator, true, "WATCH a", |_, _| (), &[GONE]);
    check(&mut coordinator, false, "MULTI", |_, _| (), &["=+OK"]);
    check(&mut coordinator, false, "SET a 1", |_, _| (), &["=+QUEUED"]);
    let lost = "=-EXECABORT Transaction discarded because of: WATCH was refused, or its connection was lost";
    check(&mut coordinator, false, "EXEC", |_, _| (), &[lost]);
    check(&mut coordinator, false, "MULTI", |_, _| (), &["=+OK"]);
    check(&mut coordinator, false, "DISCARD", |_, _| (), &["=+OK"]);
}

#[test]
fn nothing_is_executed_for_another_database() {
    let elsewhere =
        "=-ERR Dynomite: nothing is executed, the database that was selected is not served; another SELECT ends this";
    let out_of_range = "=-ERR DB index is out of range: this node serves the databases 0 to 14";
    check_all(
        "a/r1:0",
        &[
            ("SELECT 15", &[out_of_range]),
            ("FLUSHDB", &[elsewhere]),
            ("BLPOP a 0", &[elsewhere]),
            ("PING", &["=+PONG"]),
            ("MULTI", &["=+OK"]),
            ("SET a 1", &[elsewhere]),
            ("EXEC", &["=-EXECABORT Transaction discarded because of previous errors."]),
            ("SELECT 0", &["=+OK"]),
            ("GET a", &["GET a", "=+OK"]),
            ("SELECT -1", &["=-ERR DB index is out of range"]),
            ("GET a", &["GET a", "=+OK"]),
        ],
    );
}
