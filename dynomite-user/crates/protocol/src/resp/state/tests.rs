//! Tests of `state`.

use super::*;
use crate::request::{Decoded, Limits};
use crate::resp::decode::Decoder;

/// A client's connection. In texts `|` stands for CR LF.
#[derive(Default)]
struct Connection {
    state: ConnectionState,
    version: Version,
    is_quiet: bool,
}

impl Connection {
    /// Returns the reply to `line`, or the step.
    #[track_caller]
    fn ask(&mut self, line: &str) -> String {
        let (bytes, mut decoder, mut reply) = (format!("{line}\r\n"), Decoder::default(), Vec::new());
        let request = match decoder.decode(bytes.as_bytes(), &Limits::default()) {
            Decoded::Request { request, .. } => request,
            Decoded::Refused { error, .. } => {
                self.state.on_refused(&error);
                return text(&error);
            }
            other => panic!("{line}: {other:?}"),
        };
        match self.state.step(&request, self.version, self.is_quiet, &mut reply) {
            NextStep::Reply => return text(&reply),
            NextStep::Serve => "serve",
            NextStep::Wait => "wait",
            NextStep::Select(number) => return format!("select {number}"),
            NextStep::Private => {
                self.state.begin(&request);
                "private"
            }
            NextStep::Enqueue => {
                self.state.enqueue(&request, &mut reply);
                return text(&reply);
            }
            NextStep::Execute { transaction, is_watched } => {
                let replies = transaction.replies();
                return format!("{replies} {is_watched}: {}", text(&transaction.into_frames().0));
            }
        }
        .to_owned()
    }

    /// Checks the reply or step of each line. A line that starts with `<` is a frame of the datastore.
    #[track_caller]
    fn check(&mut self, lines: &[(&str, &str)]) {
        for (line, said) in lines {
            let got = match line.strip_prefix('<') {
                Some(frame) => format!("{:?}", self.state.on_push(frame.replace('|', "\r\n").as_bytes())),
                None => self.ask(line),
            };
            assert_eq!(got, *said, "{line}");
        }
    }
}

fn text(frame: &[u8]) -> String {
    String::from_utf8_lossy(frame).replace("\r\n", "|")
}

fn quiet(version: Version) -> Connection {
    Connection { version, is_quiet: true, ..Connection::default() }
}

#[test]
fn ended_state_is_freed() {
    let mut connection = quiet(Version::Resp2);
    connection.check(&[("multi", "+OK|"), ("discard", "+OK|"), ("watch a", "private"), ("unwatch", "+OK|")]);
    connection.check(&[("select 1", "select 1"), ("select -1", "-ERR DB index is out of range|")]);
    connection.check(&[("subscribe a", "private"), ("<*3|$9|subscribe|$1|a|:1|", "Answer")]);
    assert!(!connection.state.is_idle());
    connection.check(&[("unsubscribe", "private"), ("<*3|$11|unsubscribe|$1|a|:0|", "Answer")]);
    assert!(connection.state.is_idle());
}

#[test]
fn whether_a_request_is_served_depends_on_subscriptions_that_are_not_confirmed() {
    let mut connection = quiet(Version::Resp2);
    connection.check(&[
        ("subscribe a b", "private"),
        ("get k", "wait"),
        ("multi", "wait"),
        ("psubscribe a*", "private"),
    ]);
    connection.check(&[
        ("<*3|$9|subscribe|$1|a|:1|", "More"),
        ("<*3|$7|message|$1|a|$11|unsubscribe|", "More"),
        ("<*3|$9|subscribe|$1|b|:2|", "Answer"),
        ("get k", "wait"),
        ("<*3|$10|psubscribe|$2|a*|:3|", "Answer"),
    ]);
    let only = "only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context|";
    connection.check(&[
        ("client id", &format!("-ERR Can't execute 'client|id': {only}")),
        ("sort a store b", &format!("-ERR Can't execute 'sort': {only}")),
        ("ping x", "*2|$4|pong|$1|x|"),
        ("quit", "serve"),
        ("unsubscribe", "private"),
        ("<*3|$11|unsubscribe|$1|a|:2|", "More"),
        ("<*3|$11|unsubscribe|$1|b|:1|", "Answer"),
        ("unsubscribe", "private"),
        ("<*3|$11|unsubscribe|$-1|:1|", "Answer"),
        ("sunsubscribe x", "private"),
        ("<*3|$12|sunsubscribe|$1|x|:0|", "Answer"),
        ("get k", &format!("-ERR Can't execute 'get': {only}")),
        ("punsubscribe a*", "private"),
        ("<*3|$12|punsubscribe|$2|a*|:0|", "Answer"),
        ("get k", "serve"),
    ]);
}

#[test]
fn unsubscribing_without_subscriptions_is_confirmed() {
    quiet(Version::Resp2).check(&[
        ("unsubscribe a b", "*3|$11|unsubscribe|$1|a|:0|*3|$11|unsubscribe|$1|b|:0|"),
        ("punsubscribe", "*3|$12|punsubscribe|$-1|:0|"),
    ]);
    quiet(Version::Resp3).check(&[("sunsubscribe", ">3|$12|sunsubscribe|_|:0|")]);
}

#[test]
fn resp3_distinguishes_messages_from_replies() {
    quiet(Version::Resp3).check(&[
        ("subscribe a", "private"),
        ("get k", "wait"),
        ("<>3|$9|subscribe|$1|a|:1|", "Answer"),
        ("get k", "serve"),
        ("multi", "+OK|"),
        ("exec", "2 false: *1|$5|MULTI|*1|$4|EXEC|"),
    ]);
}

#[test]
fn an_invalid_command_aborts_its_transaction() {
    let aborted = "-EXECABORT Transaction discarded because of previous errors.|";
    let mut connection = quiet(Version::Resp2);
    connection.check(&[
        ("multi", "+OK|"),
        ("unwatch", "+QUEUED|"),
        ("multi", "-ERR MULTI calls can not be nested|"),
        ("watch a", "-ERR WATCH inside MULTI is not allowed|"),
        ("exec", "3 false: *1|$5|MULTI|*1|$7|unwatch|*1|$4|EXEC|"),
        ("multi", "+OK|"),
        ("get", "-ERR wrong number of arguments for 'get' command|"),
        ("get a", "+QUEUED|"),
        ("exec", aborted),
        ("multi", "+OK|"),
        ("exec x", "-EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command|"),
        ("exec", "-ERR EXEC without MULTI|"),
    ]);
    assert!(connection.state.is_idle());
}

#[test]
fn a_watch_waits_for_what_was_asked_before() {
    let mut connection = Connection::default();
    connection.check(&[("watch a", "wait"), ("blpop a 0", "wait"), ("subscribe a", "wait"), ("multi", "+OK|")]);
    connection.check(&[("exec", "2 false: *1|$5|MULTI|*1|$4|EXEC|")]);
    connection.is_quiet = true;
    connection.check(&[("watch a", "private"), ("multi", "+OK|")]);
    connection.is_quiet = false;
    connection.check(&[("exec", "wait")]);
    connection.is_quiet = true;
    connection.check(&[("exec", "2 true: *1|$5|MULTI|*1|$4|EXEC|")]);
    assert!(connection.state.is_idle());
}

#[test]
fn a_lost_connection_takes_watches_and_subscriptions_with_it() {
    let mut connection = quiet(Version::Resp3);
    connection.check(&[("watch a", "private")]);
    assert!(!connection.state.on_private_lost());
    let lost = "-EXECABORT Transaction discarded because of: WATCH was refused, or its connection was lost|";
    connection.check(&[("watch b", "private"), ("multi", "+OK|"), ("exec", lost), ("multi", "+OK|")]);
    connection.check(&[("discard", "+OK|"), ("subscribe a", "private")]);
    assert!(!connection.state.on_private_lost(), "it was not confirmed");
    connection.check(&[("subscribe a", "private"), ("<>3|$9|subscribe|$1|a|:1|", "Answer")]);
    assert!(connection.state.on_private_lost());
    assert!(connection.state.is_idle());
}
