//! The kernel keeps answering the reads of a client whose other requests need the daemon.

use std::fs;

use dynomite_tests::resp::words;
use dynomite_tests::{Client, Random, Shape, Value, random};

use crate::{count, real_or_emulated, taken_in, verdicts};

const USERS: &str = "user default on nopass ~* +@all\nuser app on >p ~app:* +@all\nuser reader on >p ~* +@read\n";

/// Sends what a client sends before the read with this number.
type Other = fn(&mut Client, usize);

fn write(client: &mut Client, number: usize, bytes: usize) {
    if number.is_multiple_of(9) {
        assert_eq!(client.call(["SET", "app:written", &"v".repeat(bytes)]), Value::ok());
    }
}

fn pipeline(client: &mut Client, number: usize) {
    if number.is_multiple_of(100) {
        client.send(&words("GET app:none").repeat(16));
        (0..16).for_each(|_| assert_eq!(client.reply(), Value::Null));
    }
}

/// Sends a transaction in one piece, as `pipeline()` of redis-py does.
fn transaction(client: &mut Client, number: usize) {
    if number.is_multiple_of(100) {
        client.send(&["MULTI", "INCR app:n", "EXPIRE app:n 60", "EXEC"].map(words).concat());
        assert_eq!([(); 3].map(|()| client.line()), ["+OK", "+QUEUED", "+QUEUED"]);
        assert!(matches!(client.reply(), Value::Array(replies) if replies.len() == 2));
    }
}

fn stepwise_transaction(client: &mut Client, number: usize) {
    if number.is_multiple_of(100) {
        for (line, reply) in [("WATCH app:none", "OK"), ("MULTI", "OK"), ("GET app:none", "QUEUED")] {
            assert_eq!(client.ask(line).text(), reply);
        }
        assert_eq!(client.ask("EXEC"), Value::Array(vec![Value::Null]));
    }
}

fn check(shape: Shape, rows: &[(&str, &str, Other)]) {
    let (_alone, users) = (crate::alone(), tempfile::NamedTempFile::new().expect("a file"));
    fs::write(&users, USERS).expect("written");
    let shape = shape.line(&format!("acl_file: {}", users.path().display()));
    let Some(cluster) = crate::cluster(shape) else { return };
    cluster.until_led();
    let (node, mut random) = (&cluster.members[0].node, Random::from_seed(random::seed()));
    let is_own = |key: &String| cluster.owners(key)[0] == 0;
    for (traffic, user, other) in rows {
        let keys: Vec<String> =
            (0..real_or_emulated(1000, 300)).map(|_| format!("app:{}", random.below(10_000))).collect();
        let own: Vec<&String> = keys.iter().filter(|key| is_own(key)).collect();
        let mut client = node.client();
        assert_eq!(client.ask(&format!("AUTH {user} p")), Value::ok());
        let read = String::from_utf8(words(&format!("GET {}", own[0]))).expect("text");
        let mut client = taken_in(node, client, &read, "$-1\r\n");
        let (before, adoptions) = (verdicts(node, "routed"), count(node, "flows_adopted"));
        for (number, key) in keys.iter().enumerate() {
            other(&mut client, number);
            assert_eq!(client.ask(&format!("GET {key}")), Value::Null);
        }
        let percent = 100 * (verdicts(node, "routed") - before) / own.len() as u64;
        println!("{traffic}: the kernel answered {percent} % of the reads of the node's keys");
        assert!((95..=101).contains(&percent), "{traffic}: {percent} %");
        assert_eq!(count(node, "flows_adopted"), adoptions, "{traffic}");
    }
}

#[test]
fn other_requests_leave_a_flow_in_place() {
    let rows: [(&str, &str, Other); 6] = [
        ("writes of 100 B", "default", |client, number| write(client, number, 100)),
        ("writes of 1 KB", "default", |client, number| write(client, number, 1024)),
        ("pipelines", "default", pipeline),
        ("PING before each request", "default", |client, _| assert_eq!(client.ask("PING").text(), "PONG")),
        ("a user with ~app:*", "app", |client, number| write(client, number, 100)),
        ("a user with +@read", "reader", |_, _| {}),
    ];
    check(Shape::log(1, 2, 1), &rows);
}

#[test]
fn keys_of_other_nodes_leave_a_flow_in_place() {
    let shape = real_or_emulated(Shape::log(1, 2, 3), Shape::redis(1, 1, 2).line("replication: log"));
    check(shape, &[("several nodes in a rack", "default", |client, number| write(client, number, 100))]);
}

#[test]
fn the_kernel_serves_a_prefix_at_dc_one_and_no_other_key() {
    let lines =
        ["read_consistency: dc_quorum", "write_consistency: dc_quorum", "read_consistency_by_prefix: ['app:=dc_one']"];
    // The share would exceed all reads of the prefix if the kernel served these, too.
    let lock: Other = |client, _| assert_eq!(client.ask("GET lock:1"), Value::Null);
    let rows: [(&str, &str, Other); 3] = [
        ("quorum reads", "default", lock),
        ("quorum writes", "default", |client, number| write(client, number, 100)),
        ("a user with ~app:*", "app", |_, _| {}),
    ];
    check(lines.into_iter().fold(Shape::log(1, 2, 1), Shape::line), &rows);
}

#[test]
fn transactions_and_uploads_leave_a_flow_in_place() {
    let rows: [(&str, &str, Other); 3] = [
        ("transactions", "default", transaction),
        ("transactions, one request at a time", "default", stepwise_transaction),
        ("writes of 50 KB", "default", |client, number| write(client, number, 50_000)),
    ];
    check(Shape::log(1, 2, 1).line("write_consistency: dc_quorum"), &rows);
}

#[test]
fn the_kernel_serves_all_keys_but_those_of_a_prefix_at_a_quorum_level() {
    let lock: Other = |client, _| assert_eq!(client.ask("GET app:lock:1"), Value::Null);
    let rows = [("quorum reads", "default", lock), ("a user with ~app:*", "app", lock)];
    check(Shape::log(1, 2, 1).line("read_consistency_by_prefix: ['app:lock:=dc_quorum']"), &rows);
}

#[test]
fn a_client_returns_to_the_kernel_when_its_own_datastore_connection_is_idle() {
    let _alone = crate::alone();
    let Some(cluster) = crate::cluster(Shape::redis(1, 1, 1)) else { return };
    let (node, read) = (&cluster.members[0].node, String::from_utf8(words("GET app:none")).expect("text"));
    for lines in ["WATCH k;MULTI;EXEC", "BLPOP none 0.01", "SUBSCRIBE news;UNSUBSCRIBE"] {
        let mut client = node.client();
        for line in lines.split(';') {
            assert!(!client.ask(line).is_error(), "{line}");
        }
        let mut client = taken_in(node, client, &read, "$-1\r\n");
        stepwise_transaction(&mut client, 0);
        // The read must not overtake the blocked request.
        client.send(&words("BLPOP none 0.1"));
        client.send(&words("EXISTS app:none"));
        assert_eq!([client.line(), client.line()], ["*-1", ":0"]);
    }
}
