//! Clients that speak the discovery protocol of Redis Sentinel find another node when theirs is killed or drained.

mod libraries;
pub mod port;

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use dynomite_tests::until::until_above;
use dynomite_tests::{Client, Cluster, Value, until};
use nix::sys::signal::Signal;

use crate::clients::{node_command, python};

fn address_in(fields: &Value) -> String {
    format!("{}:{}", fields.at("ip").unwrap().text(), fields.at("port").unwrap().text())
}

fn master(client: &mut Client) -> String {
    let address = client.ask("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
    address.elements().iter().map(Value::text).collect::<Vec<_>>().join(":")
}

/// Only `sentinel_listen` answers Sentinel's commands.
pub fn check_port_for_clients(cluster: &Cluster) {
    let mut client = cluster.client(0);
    let reply = client.ask("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster").text();
    assert!(reply.starts_with("ERR unknown command 'sentinel'") && reply.contains("sentinel_listen"), "{reply}");
    assert_eq!(client.ask("ROLE").elements()[0].text(), "master");
}

/// The script increments `n` until `stop` exists. It prints a line when it has begun, and the number of its errors at its end.
fn survives(command: impl Fn() -> Option<Command>, script: &str) {
    for is_killed in [true, false] {
        let (Some(mut command), Some(mut cluster)) = (command(), Cluster::start(port::shape())) else { return };
        port::until_agreed(&cluster);
        command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/clients").join(script));
        command.args(cluster.members.iter().map(|member| port::address(&member.node).to_string()));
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
