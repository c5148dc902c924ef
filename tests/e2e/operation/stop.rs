//! A node that is asked to stop: other nodes get the clients first, and nothing that was answered is lost.

use std::process::Command;
use std::time::Duration;

use dynomite_tests::resp::words;
use dynomite_tests::{Answer, Datastore, Fake, Kind, Node, NodeOptions, Value, until};
use nix::sys::signal::Signal;

use super::load::{Load, Seen};

#[test]
fn clients_see_the_end_of_their_connections_and_no_reset() {
    let Some(datastore) = Datastore::redis() else { return };
    for round in 0..3 {
        let mut node = Node::before(&datastore);
        let loads = [("steady", 4, 1), ("pipelines", 4, 50)]
            .map(|(key, clients, pipeline)| (format!("{key}{round}"), clients, pipeline))
            .map(|(key, clients, pipeline)| {
                (key.clone(), clients, Load::start(node.address(), &key, clients, pipeline, false))
            });
        loads.iter().for_each(|(_, _, load)| until("clients are served", || load.answered() > 100));
        assert_eq!(node.stop(), Some(0));
        for (key, clients, load) in loads {
            let Seen { answered, ended, faults } = load.stop();
            assert!(faults.is_empty() && ended == clients as u64, "{key}: {ended} {faults:?}");
            let executed = datastore.client().ask(&format!("GET {key}"));
            assert_eq!(executed, Value::bulk(answered.to_string()), "{key}: acknowledged is executed");
        }
    }
}

#[test]
fn idle_clients_do_not_wait_for_slow_requests() {
    let fake = Fake::start(|_| Answer::After(Duration::from_secs(2), b"$-1\r\n".to_vec()));
    let mut node =
        Node::start(NodeOptions { server: fake.server(), embedded: false, ..NodeOptions::embedded(Kind::Redis) });
    let (mut idle, mut busy) = (node.client(), node.client());
    assert_eq!(idle.ask("PING").text(), "PONG");
    busy.send(&words("GET k"));
    until("it is asked", || node.stat("client_read_requests") == 1);
    node.process().signal(Signal::SIGTERM);
    assert!(idle.is_closed() && busy.is_silent(Duration::from_millis(10)));
    assert_eq!(busy.reply(), Value::Null);
    assert_eq!(node.ended(), Some(0));
}

#[test]
fn readiness_turns_before_sockets_close() {
    let Some(datastore) = Datastore::redis() else { return };
    let mut node = Node::start(NodeOptions::before(&datastore).line("drain_seconds: 1"));
    assert_eq!(node.http("GET", "/readyz", "").0, 200);
    assert!(node.post("/v1/drain").contains("\"draining\":true"));
    until("it is not ready", || node.http("GET", "/readyz", "").0 == 503);
    assert_eq!(node.client().ask("PING").text(), "PONG", "clients are served on");
    assert_eq!(node.ended(), Some(0));
    let mut node = Node::start(NodeOptions::before(&datastore).line("drain_seconds: 1"));
    let address = node.stats_address();
    let (host, port) = (address.ip().to_string(), address.port().to_string());
    let words = ["admin", "-a", &host, "-s", &port, "drain", "--wait"];
    let output = Command::new(&node.settings.program).args(words).output().expect("it runs");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "draining  yes\n");
    assert!(!node.serves(), "the command returns when the node has ended");
    assert_eq!(node.ended(), Some(0));
    // A service manager that has drained the node sends SIGTERM, too: clients keep their time.
    let mut node = Node::start(NodeOptions::before(&datastore).line("drain_seconds: 600"));
    (0..2).for_each(|_| assert!(node.post("/v1/drain").contains("\"draining\":true")));
    node.process().signal(Signal::SIGTERM);
    until("it is noticed", || node.log().matches("(SIGTERM) received").count() == 1);
    assert!(node.post("/v1/drain").contains("\"draining\":true"));
    assert_eq!(node.client().ask("PING").text(), "PONG", "clients are served on");
    node.process().signal(Signal::SIGTERM);
    assert_eq!(node.ended(), Some(0));
    // The second request takes effect at once.
    let mut node = Node::start(NodeOptions::before(&datastore).line("drain_seconds: 600"));
    node.process().signal(Signal::SIGTERM);
    until("it is not ready", || node.http("GET", "/readyz", "").0 == 503);
    node.process().signal(Signal::SIGTERM);
    let started = std::time::Instant::now();
    assert_eq!(node.ended(), Some(0));
    assert!(started.elapsed() < Duration::from_secs(30));
}
