//! Users with passwords and rights.

use std::fs;
use std::io::{Write, read_to_string};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;

use dynomite_tests::certificates::Authority;
use dynomite_tests::{Cluster, Kind, Lan, Node, NodeOptions, Shape, Value, until};
use tempfile::TempDir;

const NOPERM: &str = "NOPERM this user has no permissions to";

/// A node with these users.
fn start(users: &str, lines: &[&str]) -> (Node, PathBuf, TempDir) {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("users.acl");
    fs::write(&path, users).expect("written");
    let settings = NodeOptions::embedded(Kind::Redis).line(&format!("acl_file: {}", path.display()));
    (Node::start(lines.iter().fold(settings, |settings, line| settings.line(line))), path, directory)
}

#[test]
fn users_are_limited_to_their_permissions() {
    let users = "user default on nopass resetkeys -@all +ping\nuser app on >secret ~app:* +@all -@dangerous\nuser admin on >root ~* &* +@all\n";
    let (node, path, _directory) = start(users, &[]);
    let error = |text: &str| Value::Error(text.to_owned());
    let mut client = node.client();
    assert_eq!(client.ask("GET app:1"), error(&format!("{NOPERM} run the 'get' command")));
    assert_eq!(client.ask("AUTH app secret"), Value::ok());
    assert_eq!(client.ask("SET app:1 x"), Value::ok());
    assert_eq!(client.ask("GET other"), error(&format!("{NOPERM} access one of the keys used as arguments")));
    // One request that is not permitted aborts the transaction.
    assert_eq!(client.ask("MULTI"), Value::ok());
    assert_eq!(client.ask("SET app:1 y").text(), "QUEUED");
    assert_eq!(client.ask("FLUSHALL"), error(&format!("{NOPERM} run the 'flushall' command")));
    assert_eq!(client.ask("EXEC"), error("EXECABORT Transaction discarded because of previous errors."));
    assert_eq!(node.stat("client_denied"), 3);

    let mut admin = node.client();
    assert!(admin.ask("HELLO 3 AUTH admin root").at("proto").is_some());
    assert!(admin.ask("CLIENT LIST").text().contains(" user=app "));
    fs::write(&path, users.replace("~app:*", "~foo:*").replace("user admin", "user admin foo")).expect("written");
    assert_eq!(
        admin.ask("ACL LOAD"),
        error(&format!("ERR Dynomite: {}: line 3: a word is no rule; a password begins with >", path.display()))
    );
    assert_eq!(client.ask("GET app:1").text(), "x", "an invalid file changes nothing");
    fs::write(&path, users.replace("~app:*", "~foo:*")).expect("written");
    assert_eq!(admin.ask("ACL LOAD"), Value::ok());
    assert!(client.try_send(b"PING\r\n").is_err() || client.try_reply().is_err(), "its user was changed");
    assert_eq!(admin.ask("ACL WHOAMI").text(), "admin", "its user is the same");
}

#[test]
fn passwords_cannot_be_guessed_quickly() {
    let (node, _, _directory) =
        start("user default on nopass +ping\nuser app on >secret +@all\n", &["wrong_passwords_max: 3"]);
    let mut client = node.client();
    for _ in 0..3 {
        assert!(client.ask("AUTH app guess").text().starts_with("WRONGPASS "));
    }
    for line in ["AUTH app secret", "HELLO 3 AUTH app secret"] {
        assert!(node.client().ask(line).text().contains("too many wrong passwords from this address"));
    }
    until("it is counted", || node.stat("client_logins_refused") == 2 && node.stat("client_wrong_passwords") == 3);
}

/// Runs `dynomite admin` with the configuration of a node. Returns what it says.
fn admin(node: &Node, words: &str, variables: &[(&str, &str)]) -> String {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("node.yml");
    fs::write(&path, node.settings.yaml()).expect("written");
    let mut command = Command::new(&node.settings.program);
    command.arg("admin").arg("-c").arg(&path).args(words.split(' ')).envs(variables.iter().copied());
    let output = command.output().expect("it runs");
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr)).trim().to_owned()
}

#[test]
fn changes_need_the_token() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("token");
    fs::write(&path, "hush-hush\n").expect("written");
    let settings = NodeOptions::embedded(Kind::Redis).line(&format!("admin_token_file: {}", path.display()));
    let mut node = Node::start(settings);
    assert!(node.get("/state/standby").contains("changes need the header 'Authorization: Bearer TOKEN'"));
    assert_eq!(node.get("/state/get_state"), "State: NORMAL\n");
    assert_eq!(admin(&node, "state standby", &[]), "state  STANDBY");
    assert_eq!(node.get("/state/get_state"), "State: STANDBY\n");
    assert_eq!(node.stat("admin_denied"), 1);
    // The configuration of another machine does not have it.
    node.settings.lines.pop();
    assert!(admin(&node, "state normal", &[]).contains("changes need"));
    assert_eq!(admin(&node, "state normal", &[("DYNOMITE_ADMIN_TOKEN", "hush-hush")]), "state  NORMAL");
    assert!(!format!("{}{}{}", node.log(), node.get("/info"), node.get("/metrics")).contains("hush-hush"));
}

#[test]
fn operators_show_a_certificate() {
    let directory = tempfile::tempdir().expect("a directory");
    let (authority, path) = (Authority::create(), directory.path().display());
    let issued = authority.issue(&["node.example"]);
    for (name, text) in [("ca", &authority.certificate), ("crt", &issued.certificate), ("key", &issued.key)] {
        fs::write(directory.path().join(name), text).expect("written");
    }
    let files = format!("stats_tls: {{certificate: {path}/crt, key: {path}/key, ca: {path}/ca}}");
    let node = Node::start(NodeOptions::embedded(Kind::Redis).line(&files));
    assert!(node.get("/state/standby").contains("changes need a certificate"));
    assert_eq!(admin(&node, "state standby", &[]), "state  STANDBY");
    assert_eq!(node.get("/state/get_state"), "State: STANDBY\n", "reading needs nothing");
}

#[test]
fn without_a_token_only_the_own_host_and_members_are_operators() {
    let Some(lan) = Lan::new(3) else { return };
    let Some(cluster) = Cluster::start_on(Shape::embedded(1, 2, 1), &lan) else { return };
    let node = &cluster.members[0].node;
    let status = |machine: usize, request: &str| {
        let mut stream = lan.machines()[machine].1.within(|| TcpStream::connect(node.stats_address())).unwrap();
        write!(stream, "{request} HTTP/1.1\r\nHost: stats\r\nConnection: close\r\n\r\n").unwrap();
        read_to_string(stream).unwrap()[9..12].to_owned()
    };
    for (request, of_stranger) in
        [("POST /v1/state?state=normal", "403"), ("GET /v1/slow-log", "401"), ("GET /info", "200")]
    {
        assert_eq!([0, 1, 2].map(|machine| status(machine, request)), ["200", "200", of_stranger], "{request}");
    }
    assert_eq!(status(2, "POST /v1/drain"), "403");
    assert!(node.is_ready());
}

#[test]
fn only_members_connect_as_peers() {
    let node = Node::start(NodeOptions::embedded(Kind::Redis).line("peer_allow: members"));
    let mut stranger = node.connect(node.peer_address());
    assert!(stranger.rest().is_empty(), "it is closed");
    assert_eq!(node.stat("peer_strangers_refused"), 1);
    let Some(cluster) = Cluster::start(Shape::embedded(1, 2, 1).line("peer_allow: members")) else { return };
    cluster.until_connected();
    assert_eq!(cluster.members[0].node.client().ask("SET k v"), Value::ok());
    until("the other rack has it", || cluster.members[1].node.client().ask("GET k") == Value::bulk("v"));
}
