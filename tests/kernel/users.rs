//! The kernel answers only the requests that the client's user may send.

use std::fs;

use dynomite_tests::resp::words;
use dynomite_tests::{Client, Value, until};

use crate::{adopted, count, node, taken_in, verdicts};

const GET: &str = "*2\r\n$3\r\nGET\r\n$1\r\nk\r\n";
const SMALL: &str = "-NOPERM this user has no permissions to access one of the keys used as arguments\r\n";

#[track_caller]
fn ask_often(client: &mut Client, reply: &str) {
    for _ in 0..200 {
        client.send(GET.as_bytes());
        assert_eq!(String::from_utf8_lossy(&client.bytes(reply.len())), reply);
    }
}

#[test]
fn the_kernel_answers_only_users_that_may_ask() {
    let _alone = crate::alone();
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("users.acl");
    let users = "user default off\nuser all on >p ~* &* +@all\nuser most on >p ~* +@all -@dangerous\nuser keys on >p ~x +@all\n\
        user reads on >p ~* +@read\n";
    // The node itself waits for an answer to PING.
    fs::write(&path, users.replace("default off", "default on nopass ~* +@all")).expect("written");
    let Some((_datastore, node)) = node(&[&format!("acl_file: {}", path.display())]) else { return };
    let mut first = adopted(&node);
    let mut admin = node.client();
    assert_eq!(admin.ask("AUTH all p"), Value::ok());
    fs::write(&path, users).expect("written");
    assert_eq!(admin.ask("ACL LOAD"), Value::ok());
    // Workers close connections in their next wake-up.
    until("its user is disconnected", || first.try_send(GET.as_bytes()).is_err() || first.try_reply().is_err());

    let before = count(&node, "flows_adopted");
    ask_often(&mut node.client(), "-NOAUTH Authentication required.\r\n");
    let mut client = node.client();
    assert_eq!(client.ask("AUTH keys p"), Value::ok());
    ask_often(&mut client, SMALL);
    assert_eq!(count(&node, "flows_adopted"), before);
    for user in ["all", "most", "reads"] {
        let mut client = node.client();
        assert_eq!(client.ask(&format!("AUTH {user} p")), Value::ok());
        let mut client = taken_in(&node, client, GET, "$-1\r\n");
        // The same connection as another user.
        assert_eq!(client.ask("AUTH keys p"), Value::ok());
        let routed = verdicts(&node, "routed");
        ask_often(&mut client, SMALL);
        assert_eq!(verdicts(&node, "routed"), routed);
        until("it is released", || count(&node, "flows_now") == 0);
    }
}

#[test]
fn a_flow_has_the_permissions_of_its_present_user() {
    let (_alone, users) = (crate::alone(), tempfile::NamedTempFile::new().expect("a file"));
    fs::write(&users, "user default on nopass ~* +@all\nuser app on >p ~app:* ~b?* +@read -strlen\n").expect("written");
    let Some((datastore, node)) = node(&[&format!("acl_file: {}", users.path().display())]) else { return };
    let mut client = adopted(&node);
    // A pipeline leaves the flow in place.
    client.send(&[words("AUTH app p"), words("GET app:1")].concat());
    assert_eq!([client.reply(), client.reply()], [Value::ok(), Value::Null]);
    let denied = ["GET k", "GET app", "GET xapp:1", "SET app:1 v", "STRLEN app:1"];
    until("the kernel has judged the requests", || {
        let before = ["routed", "not_permitted"].map(|reason| verdicts(&node, reason));
        denied.iter().for_each(|line| assert!(client.ask(line).text().starts_with("NOPERM"), "{line}"));
        assert!(client.ask("EXISTS app:1 k").is_error());
        assert_eq!([client.ask("GET app:1"), client.ask("GET b1")], [Value::Null, Value::Null]);
        ["routed", "not_permitted"].map(|reason| verdicts(&node, reason)) == [before[0] + 1, before[1] + 6]
    });
    assert_eq!(count(&node, "flows_released"), 0);
    assert_eq!(datastore.client().ask("DBSIZE"), Value::Integer(0));
}

#[test]
fn no_request_is_served_by_rules_that_were_replaced() {
    let (_alone, users) = (crate::alone(), tempfile::NamedTempFile::new().expect("a file"));
    let allow = |keys| fs::write(&users, format!("user default on nopass ~* &* +@all\nuser app on >p ~{keys} +get\n"));
    allow("x*").expect("written");
    let Some((_datastore, node)) = node(&[&format!("acl_file: {}", users.path().display())]) else { return };
    let mut operator = node.client();
    let mut load = |keys| assert!(allow(keys).is_ok() && operator.ask("ACL LOAD") == Value::ok());
    for _ in 0..20 {
        load("k*");
        let mut client = node.client();
        assert_eq!(client.ask("AUTH app p"), Value::ok());
        let mut client = taken_in(&node, client, GET, "$-1\r\n");
        load("x*");
        let reply = client.try_send(GET.as_bytes()).and_then(|()| client.try_reply());
        assert!(reply.ok().is_none_or(|reply| reply.is_error()));
    }
}
