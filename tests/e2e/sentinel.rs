//! Clients that speak the discovery protocol of Redis Sentinel find another node when theirs is killed or drained.

mod libraries;
pub mod port;

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use dynomite_tests::until::until_above;
use dynomite_tests::{Client, Cluster, Shape, Value, until};
use nix::sys::signal::Signal;

use crate::clients::{node_command, python};

fn start() -> Option<Cluster> {
    let lines = ["read_consistency: dc_quorum", "write_consistency: dc_quorum", "drain_seconds: 60"];
    Cluster::start(lines.iter().fold(Shape::log(1, 3, 1), |shape, line| shape.line(line))).inspect(|cluster| {
        cluster.until_led();
        cluster.until_connected();
    })
}

fn address_in(fields: &Value) -> String {
    format!("{}:{}", fields.at("ip").unwrap().text(), fields.at("port").unwrap().text())
}

fn master(client: &mut Client) -> String {
    let address = client.ask("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
    address.elements().iter().map(Value::text).collect::<Vec<_>>().join(":")
}

#[test]
fn a_node_names_itself_until_it_is_drained() {
    let Some(mut cluster) = start() else { return };
    let addresses: Vec<String> = cluster.members.iter().map(|member| member.node.address().to_string()).collect();
    check_discovery(&cluster);

    let (mut listener, mut application) = (cluster.client(0), cluster.client(0));
    listener.ask("SUBSCRIBE +switch-master");
    application.ask("PSUBSCRIBE *");
    cluster.members[0].node.process().signal(Signal::SIGTERM);
    let (event, next) = (listener.reply(), master(&mut cluster.client(0)));
    assert!(addresses[1..].contains(&next), "{next}");
    assert_eq!(event.elements()[2].text(), format!("mymaster {} {next}", addresses[0]).replace(':', " "));
    assert_eq!(application.ask("PING").elements()[0].text(), "pong");

    let at = addresses.iter().position(|address| *address == next).unwrap();
    cluster.members[at].node.kill();
    until("the last node is named", || master(&mut cluster.client(0)) == addresses[3 - at]);
}

#[test]
fn a_listener_of_a_node_that_is_not_ready_hears_of_its_stop() {
    let Some(cluster) = start() else { return };
    let node = &cluster.members[0].node;
    let is_ready = || node.http("GET", "/readyz", "").0 == 200;
    for other in &cluster.members[1..] {
        other.node.process().pause();
    }
    until("the node has no majority", || !is_ready());
    let mut listener = node.client();
    assert!(!listener.ask("SUBSCRIBE +switch-master").is_error());
    for other in &cluster.members[1..] {
        other.node.process().resume();
    }
    until("the node is ready", is_ready);
    cluster.until_connected();
    node.process().signal(Signal::SIGTERM);
    assert!(listener.reply().elements()[2].text().starts_with("mymaster "));
}

pub fn check_discovery(cluster: &Cluster) {
    let addresses: Vec<String> = cluster.members.iter().map(|member| member.node.address().to_string()).collect();
    for version in [2, 3] {
        let mut client = cluster.client(0);
        client.ask(&format!("HELLO {version}"));
        assert_eq!(master(&mut client), addresses[0]);
        let masters = client.ask("SENTINEL MASTERS");
        assert_eq!(masters.elements(), [client.ask("SENTINEL MASTER mymaster")]);
        let fields =
            ["name", "flags", "num-other-sentinels"].map(|name| masters.elements()[0].at(name).unwrap().text());
        assert_eq!(fields, ["mymaster", "master", &(addresses.len() - 1).to_string()]);
        for word in ["REPLICAS", "SLAVES", "SENTINELS"] {
            let mut others: Vec<_> =
                client.ask(&format!("SENTINEL {word} mymaster")).elements().iter().map(address_in).collect();
            others.sort_by_key(|other| addresses.iter().position(|address| address == other));
            assert_eq!(others, addresses[1..]);
            assert_eq!(client.ask(&format!("SENTINEL {word} other")).text(), "ERR No such master with that name");
        }
        assert_eq!(client.ask("SENTINEL GET-MASTER-ADDR-BY-NAME other"), Value::Null);
        assert_eq!(client.ask("ROLE").elements()[0].text(), "master");
    }
}

/// The script increments `n` until `stop` exists. It prints a line when it has begun, and the number of its errors at its end.
fn survives(command: impl Fn() -> Option<Command>, script: &str) {
    for is_killed in [true, false] {
        let (Some(mut command), Some(mut cluster)) = (command(), start()) else { return };
        command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/clients").join(script));
        command.args(cluster.members.iter().map(|member| member.node.address().to_string()));
        let mut child = command.stdout(Stdio::piped()).spawn().expect("the interpreter starts");
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert_eq!(lines.next().as_deref(), Some("begun"), "{script}");
        let writes = |cluster: &Cluster, at: usize| cluster.members[at].node.stat("client_write_requests");
        until_above("the application writes", 100, || (0..3).map(|at| writes(&cluster, at)).sum());
        let used = (0..3).max_by_key(|at| writes(&cluster, *at)).unwrap();
        match is_killed {
            true => cluster.members[used].node.kill(),
            false => cluster.members[used].node.process().signal(Signal::SIGTERM),
        }
        // A client that does not listen for events stays until the drained node closes its connection.
        if !is_killed && script.starts_with("redis_py") {
            until("the node drains", || !cluster.members[used].node.get("/readyz").starts_with("OK"));
            cluster.members[used].node.process().signal(Signal::SIGTERM);
        }
        let others = [(used + 1) % 3, (used + 2) % 3];
        until_above("it writes at another node", 100, || others.map(|at| writes(&cluster, at)).iter().sum());
        let mut client = cluster.client(others[0]);
        assert_eq!(client.ask("SET stop 1"), Value::ok());
        let last = lines.last().unwrap_or_default();
        assert!(child.wait().unwrap().success(), "{script}: {last}");
        let [done, errors] = [0, 1].map(|at| last.split(' ').nth(at).unwrap().parse::<u64>().unwrap());
        let count: u64 = client.ask("GET n").text().parse().unwrap();
        println!("{script}, killed: {is_killed}: {done} increments, {errors} errors, the counter is {count}");
        // The request that was in progress may have failed, or may have been sent twice.
        assert!(errors <= 1 && (done..=done + 1).contains(&count), "{script}: {last}, {count}");
    }
}

#[test]
fn redis_py_survives_its_node() {
    survives(|| python("redis"), "redis_py_sentinel.py");
}

#[test]
fn ioredis_survives_its_node() {
    survives(|| node_command("ioredis"), "ioredis_sentinel.js");
}

#[test]
fn node_redis_survives_its_node() {
    survives(|| node_command("redis"), "node_redis_sentinel.js");
}
