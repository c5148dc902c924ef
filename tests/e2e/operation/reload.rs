//! Another configuration for a running node: each option that the table calls live takes effect, all others wait.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use dynomite_tests::resp::{request, words};
use dynomite_tests::{Answer, Client, Fake, Kind, Node, NodeOptions, Value, until};
use nix::sys::signal::Signal;
use serde_json::Value as Json;

/// Returns what the node says to a request on a new connection.
fn said(node: &Node, line: &str) -> String {
    node.client().ask(line).text()
}

fn refuses(node: &Node, request: &[u8]) -> bool {
    let mut client = node.client();
    client.try_send(request).is_err() || client.try_reply().is_ok_and(|reply| matches!(reply, Value::Error(_)))
}

/// An option, its new value, and a check that fails before the reload and succeeds after it.
type Case = (&'static str, &'static str, fn(&Node) -> bool);

const CASES: &[Case] = &[
    ("stats_names", "[lb.example]", |node| node.http("GET", "/v1/hot-keys", "Host: lb.example\r\n").0 == 200),
    ("stats_legacy", "off", |node| node.http("GET", "/state/normal", "").0 == 403),
    ("allow_dangerous_commands", "true", |node| !said(node, "REPLICAOF 127.0.0.1 no-port").contains("drop its data")),
    ("read_consistency", "dc_quorum", |node| node.get("/v1/consistency").contains("\"read\":\"DC_QUORUM\"")),
    ("write_consistency", "dc_quorum", |node| node.get("/v1/consistency").contains("\"write\":\"DC_QUORUM\"")),
    ("wrong_passwords_max", "2", |node| {
        let mut client = node.client();
        (0..2).for_each(|_| _ = client.ask("AUTH app guess"));
        client.ask("AUTH app guess").text().contains("too many wrong passwords")
    }),
    ("log_format", "json", |node| node.log().contains("\"message\":\"reload: log_format: text -> json\"")),
    ("request_bytes_max", "1024", |node| refuses(node, &request([b"SET".as_slice(), b"k", &[b'x'; 2000]]))),
    ("request_arguments_max", "16", |node| refuses(node, &request(vec!["EXISTS"; 20]))),
    ("reply_bytes_max", "1024", |node| said(node, "GET long").contains("longer than reply_bytes_max")),
    ("first_request_timeout", "50", |node| {
        let mut silent = Client::connect(node.address());
        !silent.is_silent(std::time::Duration::from_millis(300)) && silent.is_closed()
    }),
    ("dyn_seeds", "127.0.0.99:8101:other:dc1:1", |node| node.get("/v1/ring").contains("127.0.0.99:8101")),
    ("client_connections", "1", |node| {
        until("others are gone", || node.stat("client_connections") == 0);
        let first = node.client();
        let mut second = node.client();
        let _ = second.try_send(&words("PING"));
        let is_refused = second.try_reply().map_or(true, |reply| matches!(reply, Value::Error(_)));
        drop(first);
        is_refused
    }),
    ("admin_token", "hush-hush", |node| node.http("POST", "/v1/state?state=normal", "Content-Length: 0\r\n").0 == 401),
];

/// These are tested below, with a datastore that does not answer, with a node that ends, or with a cluster.
const OTHERS: [&str; 14] = [
    "log_bytes_max",
    "log_disk_bytes_max",
    "timeout",
    "drain_seconds",
    "handover_seconds",
    "memory_bytes_max",
    "client_outstanding_max",
    "client_output_bytes_max",
    "subscriber_output_bytes_max",
    "datastore_queue_bytes_max",
    "max_msgs",
    "read_consistency_by_prefix",
    "read_failover",
    "split_transactions",
];

#[test]
fn live_options_act_after_a_reload() {
    let directory = tempfile::tempdir().expect("a directory");
    let acl = directory.path().join("users.acl");
    fs::write(&acl, "user default on nopass ~* &* +@all\nuser app on >secret +@all\n").expect("written");
    let settings = NodeOptions::embedded(Kind::Redis).line(&format!("acl_file: {}", acl.display()));
    let mut node = Node::start(settings.line("datacenter: dc1"));
    node.client().call([b"SET".as_slice(), b"long", &[b'x'; 2000]]);
    for (option, value, acts) in CASES {
        assert!(!acts(&node), "{option} acts before it is set");
        let lines = node.settings.lines.clone();
        node.settings.lines.push(match *option {
            "dyn_seeds" => format!("{option}: ['{value}']"),
            _ => format!("{option}: {value}"),
        });
        node.write_configuration();
        let answer = node.post("/v1/reload");
        assert!(answer.starts_with(&format!("{{\"changed\":[\"{option}: ")), "{answer}");
        until(option, || acts(&node));
        // The token would be needed for the next reload.
        if *option != "admin_token" {
            node.settings.lines = lines;
            node.write_configuration();
            assert!(node.post("/v1/reload").contains("\"changed\":[\""), "{option}");
        }
        if *option == "dyn_seeds" {
            until("it is no member any more", || !acts(&node));
        }
    }
    let options: Json = serde_json::from_str(&node.get("/v1/config")).expect("JSON");
    let live = options.as_array().into_iter().flatten().filter(|option| option["live"] == true);
    let live: BTreeSet<&str> = live.filter_map(|option| option["option"].as_str()).collect();
    let tested = CASES.iter().map(|(option, ..)| *option).chain(OTHERS).chain(["admin_token_file"]).collect();
    assert_eq!(live, tested, "every live option is tested");
    assert!(!node.get("/v1/config").contains("hush-hush"));
}

#[test]
fn limits_act_after_a_reload() {
    let fake = Fake::start(|_| Answer::After(std::time::Duration::from_secs(600), Vec::new()));
    let settings = NodeOptions { server: fake.server(), embedded: false, ..NodeOptions::embedded(Kind::Redis) };
    let mut node = Node::start(settings.line("workers: 1").line("timeout: 60000"));
    let reload = |node: &mut Node, lines: &[&str]| {
        node.settings.lines = lines.iter().map(|line| (*line).to_owned()).collect();
        node.write_configuration();
        let answer = node.post("/v1/reload");
        assert!(answer.contains("\"needs_restart\":[]"), "{answer}");
    };
    reload(&mut node, &["workers: 1", "timeout: 60000", "max_msgs: 100000", "client_outstanding_max: 200000"]);
    let mut many = node.client();
    many.send(&words("GET k").repeat(100_001));
    until("one is refused", || node.stat("client_shed") == 1);
    reload(
        &mut node,
        &["workers: 1", "timeout: 60000", "datastore_queue_bytes_max: 65536", "client_output_bytes_max: 65536"],
    );
    let mut large = node.client();
    large.send(&request([b"SET".as_slice(), b"k", &vec![b'x'; 32 << 20]]));
    // The node reads nothing more from that client until its request is answered.
    until("the request is taken", || node.stat("client_write_requests") == 1);
    let mut other = node.client();
    other.send(&words("GET k"));
    until("one is refused", || node.stat("datastore_shed") > 0);
    reload(&mut node, &["workers: 1", "timeout: 100"]);
    let before = std::time::Instant::now();
    assert!(matches!(node.client().ask("GET k"), Value::Error(_)));
    assert!(before.elapsed().as_secs() < 30);
}

#[test]
fn an_invalid_change_has_no_effect() {
    let mut node = Node::start(NodeOptions::embedded(Kind::Redis));
    node.settings.lines = vec!["timeout: soon".to_owned(), "read_consistency: dc_quorum".to_owned()];
    node.write_configuration();
    let (status, answer) = node.http("POST", "/v1/reload", "Content-Length: 0\r\n");
    assert!(status == 409 && answer.contains("directive \\\"timeout\\\" is not a number"), "{answer}");
    assert!(node.get("/v1/consistency").contains("\"read\":\"DC_ONE\""));
    node.settings.lines = vec!["backlog: 9".to_owned(), "timeout: 300".to_owned()];
    node.write_configuration();
    let path = node.write_configuration();
    let output = Command::new(&node.settings.program).arg("-t").arg("-c").arg(path).output().expect("it runs");
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(said.contains("the running node changes with a reload: timeout: 5000 -> 300"), "{said}");
    assert!(said.contains("the running node needs a restart: backlog: 512 -> 9"), "{said}");
    node.process().signal(Signal::SIGHUP);
    until("it was read", || node.log().contains("reload: timeout: 5000 -> 300"));
    assert!(node.log().contains("reload: backlog: 512 -> 9 needs a restart"), "{}", node.log());
    let options = node.get("/v1/config");
    assert!(options.contains(r#"{"option":"backlog","value":"512","origin":"default","live":false}"#), "{options}");
    assert!(options.contains(r#"{"option":"timeout","value":"300","origin":"file","live":true}"#), "{options}");
    // A value that an operator has set stays until the file has another one.
    assert!(node.post("/v1/config?option=timeout&value=700").contains("\"value\":\"700\""));
    assert!(node.post("/v1/reload").contains("\"changed\":[]"));
    let options = node.get("/v1/config");
    assert!(options.contains(r#"{"option":"timeout","value":"700","origin":"run time","live":true}"#), "{options}");
    assert!(node.post("/v1/config?option=listen&value=1").contains("cannot be set while the node runs"));
}

#[test]
fn the_token_file_is_read_by_a_reload() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let mut node = Node::start(NodeOptions::embedded(Kind::Redis));
    node.settings.lines.push(format!("admin_token_file: {}", file.path().display()));
    node.write_configuration();
    let reload = |token: &str| {
        node.http("POST", "/v1/reload", &format!("Content-Length: 0\r\nAuthorization: Bearer {token}\r\n"))
    };
    for (old, new) in [("none", "first"), ("first", "second")] {
        fs::write(file.path(), new).expect("written");
        assert!(reload(old).1.contains(r#""needs_restart":[]"#));
        assert_eq!((reload(old).0, reload(new).0), (401, 200));
    }
}

#[test]
fn a_reload_renames_an_old_option() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(file.path(), "secret").expect("written");
    let mut node = Node::start(NodeOptions::embedded(Kind::Redis));
    node.settings.lines.push(format!("stats_token_file: {}", file.path().display()));
    node.write_configuration();
    let reload = || node.http("POST", "/v1/reload", "Content-Length: 0\r\n").0;
    assert_eq!((reload(), reload()), (200, 401));
    until("the node has warned", || node.log().contains(r#"is now called "admin_token_file": rename it"#));
}

#[test]
fn a_node_is_operated_while_its_file_is_invalid() {
    let mut node = Node::start(NodeOptions::embedded(Kind::Redis));
    node.settings.lines.push("timeout: soon".to_owned());
    let path = node.write_configuration();
    for (words, code, text) in [
        ("healthz --json", 0, r#"{"text":"OK"}"#),
        ("config timeout", 0, "5000"),
        ("reload", 1, "is not a number"),
        ("status now", 2, "use dynomite admin status"),
        ("state --wait", 2, "--wait is for 'drain'"),
        ("--help", 0, "owners <KEY>"),
    ] {
        let mut command = std::process::Command::new(dynomite_tests::node::dynomite());
        let output = command.args(["admin", "-c"]).arg(&path).args(words.split(' ')).output().expect("it runs");
        let said = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
        assert!(output.status.code() == Some(code) && said.contains(text), "{words}: {said}");
    }
}
