//! Tests of `session`.

use super::*;
use crate::request::{Decoded, Limits};
use crate::resp::decode::Decoder;

struct Told {
    session: Session,
    users: Users,
}

impl Told {
    fn new(requirepass: Option<&'static str>) -> Told {
        let users = Users::open(requirepass);
        Told { session: Session::new(7, &users), users }
    }

    /// Returns the reply with `|` for CR LF, and other effects in brackets.
    fn ask(&mut self, line: &str) -> String {
        let (line, mut decoder) = (format!("{line}\r\n"), Decoder::default());
        let request = match decoder.decode(line.as_bytes(), &Limits::default()) {
            Decoded::Request { request, .. } => request,
            Decoded::Refused { error, .. } => return String::from_utf8(error).unwrap().replace("\r\n", "|"),
            other => panic!("{line}: {other:?}"),
        };
        let mut out = Vec::new();
        let facts = NodeFacts {
            has_client: &|_| false,
            users: &self.users,
            epoch_micros: 1_700_000_000_000_123,
            mode: "standalone",
        };
        let more = match self.session.answer(&request, &facts, &mut out) {
            SessionResult::Said | SessionResult::WrongPassword => String::new(),
            SessionResult::LoadUsers => "(load users)".into(),
            SessionResult::Close => "(close)".into(),
            SessionResult::Reset => "(reset)".into(),
            SessionResult::Level(level) => format!("(level {})", level.escape_ascii()),
            SessionResult::Mute(mute) => format!("(mute {mute:?})"),
            SessionResult::Clients(_) => "(clients)".into(),
            SessionResult::Kill(_) => "(kill)".into(),
            SessionResult::Unblock { id, with_error } => format!("(unblock {id} {with_error})"),
        };
        String::from_utf8(out).unwrap().replace("\r\n", "|") + &more
    }

    #[track_caller]
    fn check(&mut self, line: &str, expected: &str) {
        assert_eq!(self.ask(line), expected, "{line}");
    }
}

#[test]
fn plain_answers() {
    let mut client = Told::new(None);
    client.check("ping", "+PONG|");
    client.check("ping 'a b'", "$3|a b|");
    client.check("ping a b", "-ERR wrong number of arguments for 'ping' command|");
    client.check("echo x", "$1|x|");
    client.check("time", "*2|$10|1700000000|$3|123|");
    client.check("acl whoami", "$7|default|");
    client.check("dyno_config:conn_consistency dc_quorum", "(level dc_quorum)");
    client.check("quit", "+OK|(close)");
}

#[test]
fn hello() {
    let fields = |version: u8| {
        format!(
            "$6|server|$5|redis|$7|version|$6|7.0.15|$5|proto|:{version}|$2|id|:7|$4|mode|$10|standalone|$4|role|$6|master|$7|modules|*0|"
        )
    };
    let mut client = Told::new(None);
    client.check("hello", &format!("*14|{}", fields(2)));
    client.check("hello 3 setname me", &format!("%7|{}", fields(3)));
    client.check("client getname", "$2|me|");
    client.check("hello", &format!("%7|{}", fields(3)));
    client.check("hello 4", "-NOPROTO unsupported protocol version|");
    client.check("hello x", "-ERR Protocol version is not an integer or out of range|");
    client.check("hello 2 foo", "-ERR Syntax error in HELLO option 'foo'|");
    client.check("hello 2 auth default", "-ERR Syntax error in HELLO option 'auth'|");
    client.check("hello 2 setname 'a b'", "-ERR Client names cannot contain spaces, newlines or special characters.|");
    assert_eq!(client.session.version(), Version::Resp3, "a HELLO that fails changes nothing");
    client.check("hello 2 auth other x", "-WRONGPASS invalid username-password pair or user is disabled.|");
    client.check("hello 2 auth default x", &format!("*14|{}", fields(2)));
}

#[test]
fn a_password_is_asked_for() {
    let mut client = Told::new(Some("secret"));
    for line in ["ping", "client setname x", "command", "dyno_config:conn_consistency dc_one"] {
        client.check(line, "-NOAUTH Authentication required.|");
    }
    assert!(client.ask("hello 3").starts_with("-NOAUTH HELLO must be called"));
    for line in ["auth wrong", "auth secre", "auth secrets", "auth other secret", "hello 3 auth default wrong"] {
        client.check(line, "-WRONGPASS invalid username-password pair or user is disabled.|");
    }
    client.check("auth a b c", "-ERR syntax error|");
    client.check("auth secret", "+OK|");
    client.check("ping", "+PONG|");
    client.check("reset", "+RESET|(reset)");
    client.check("ping", "-NOAUTH Authentication required.|");
    assert!(client.ask("hello 3 auth default secret").starts_with("%7|"));
    client.check("client getname", "_|");
    client.check("reset", "+RESET|(reset)");
    assert_eq!(client.session.version(), Version::Resp2);
    client.check("quit", "+OK|(close)");
}

#[test]
fn auth_without_a_configured_password() {
    let mut client = Told::new(None);
    assert!(client.ask("auth x").starts_with("-ERR AUTH <password> called without any password configured"));
    client.check("auth default x", "+OK|");
    client.check("auth other x", "-WRONGPASS invalid username-password pair or user is disabled.|");
}

#[test]
fn clients() {
    let mut client = Told::new(None);
    client.check("client id", ":7|");
    client.check("client getname", "$-1|");
    client.check("client setname x-y", "+OK|");
    client.check("client getname", "$3|x-y|");
    client.check("client setname ''", "+OK|");
    client.check("client getname", "$-1|");
    client.check("client setinfo LIB-NAME redis-py", "+OK|");
    client.check("client setinfo lib-ver 8.1.0", "+OK|");
    client
        .check("client setinfo lib-ver 'a b'", "-ERR lib-ver cannot contain spaces, newlines or special characters.|");
    client.check("client setinfo what x", "-ERR Unrecognized option 'what'|");
    client.check("client no-evict on", "+OK|");
    client.check("client no-touch maybe", "-ERR syntax error|");
    client.check("client reply on", "(mute Nothing)");
    client.check("client reply off", "(mute Everything)");
    client.check("client reply skip", "(mute Next)");
    client.check("client reply x", "-ERR syntax error|");
    client.check("client getredir", ":-1|");
    client.check("client trackinginfo", "*6|$5|flags|*1|$3|off|$8|redirect|:-1|$8|prefixes|*0|");
    client.check("client info", "(clients)");
    client.check("client list", "(clients)");
    client.check("client list foo bar", "-ERR syntax error|");
    client.check("client kill 1.2.3.4:5", "(kill)");
    client.check("client kill id 0", "-ERR client-id should be greater than 0|");
    client.check("client unblock 7", "(unblock 7 false)");
    client.check("client unblock 7 Error", "(unblock 7 true)");
    client.check("client unblock -7 timeout", "(unblock 0 false)");
    client.check("client unblock x", "-ERR value is not an integer or out of range|");
    client.check("client unblock 7 x", "-ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR|");
    let facts = ClientFacts {
        is_blocked: false,
        is_monitor: false,
        address: &"1.2.3.4:5",
        local_address: &"6.7.8.9:10",
        age_seconds: 3,
        idle_seconds: 1,
        command: crate::resp::commands::find(b"client list"),
        begun: StateSummary { channels: 2, queued: Some(3), ..StateSummary::default() },
        sizes: Sizes { unread: 7, unsent: 10, queued: 30 },
        totals: Totals { bytes_in: 28, bytes_out: 14, requests: 2 },
    };
    let mut text = Vec::new();
    client.session.describe(&facts, &mut text);
    let text = String::from_utf8(text).unwrap();
    assert!(
        text.starts_with(
            "id=7 addr=1.2.3.4:5 laddr=6.7.8.9:10 fd=-1 name= age=3 idle=1 flags=Px db=0 sub=2 psub=0 ssub=0 multi=3 "
        ),
        "{text}"
    );
    assert!(
            text.ends_with(" qbuf=7 qbuf-free=0 argv-mem=0 multi-mem=30 rbs=0 rbp=0 obl=0 oll=1 omem=10 tot-mem=47 events=rw cmd=client|list user=default redir=-1 resp=2 lib-name=redis-py lib-ver=8.1.0 tot-net-in=28 tot-net-out=14 tot-cmds=2\n"),
            "{text}"
        );
    let mut out = Vec::new();
    client.session.write_text(b"a\n", &mut out);
    assert_eq!(out, b"$2\r\na\n\r\n");
}

/// Every row that is marked as answered by the node has an answer.
#[test]
fn no_row_is_forgotten() {
    use crate::commands::Routing;
    use crate::resp::commands::COMMANDS;
    for row in COMMANDS.iter().filter(|row| row.routing == Routing::Node) {
        let words = row.arity.unsigned_abs() as usize - row.name.split(' ').count();
        let answer = Told::new(None).ask(&format!("{}{}", row.name, " x".repeat(words)));
        assert!(!answer.is_empty() && !answer.contains("ERR unknown"), "{}: {answer}", row.name);
    }
}
