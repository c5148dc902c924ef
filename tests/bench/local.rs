//! `bench local`: clients on the node's own kernel, with and without the local route.

use anyhow::{Context as _, Result};
use dynomite_tests::Datastore;

use crate::load::{Load, Verb};
use crate::places::Server;
use crate::suite::{self, Claims, Task};
use crate::{Args, hot_keys, machine, node};

pub const LOCAL: &str = "kernel: {mode: required, local_clients: ignore_fionread}";
pub const CONNECTIONS: [usize; 4] = [1, 8, 50, 200];
pub const CLAIMS: Claims = Claims { server: 2, rate_min: Some(1.2), cpu_max: Some(0.8) };
pub const HOT_CLAIMS: Claims = Claims { server: 2, rate_min: None, cpu_max: Some(0.4) };

pub fn run(args: &Args) -> Result<()> {
    machine::raise_open_files()?;
    let gets = CONNECTIONS.map(|connections| Load::new(Verb::Get, 100, connections, 1));
    let others = [
        Load::new(Verb::Set, 100, 50, 1),
        Load::new(Verb::Get, 16 << 10, 50, 1),
        Load::new(Verb::Get, 100, 1, 16),
        Load::new(Verb::Get, 100, 8, 16),
        Load::new(Verb::Get, 100, 50, 16),
        Load::new(Verb::Get, 16 << 10, 50, 16),
        Load::new(Verb::Set, 16 << 10, 50, 1),
    ];
    let claimed = gets.map(|load| Task::Throughput(load, CLAIMS));
    compare(args, "The local route", "off", claimed.into_iter().chain(others.map(Task::throughput)).collect())?;
    let hot = |(load, claims)| Task::Throughput(Load { keys: hot_keys::one_key, ..load }, claims);
    let deep = (Load::new(Verb::Get, 100, 50, 16), Claims { server: 2, rate_min: Some(1.5), cpu_max: None });
    let loads = gets.map(|load| (load, HOT_CLAIMS)).into_iter().chain([deep]);
    compare(args, "The local route, one hot key", "auto", loads.map(hot).collect())
}

fn compare(args: &Args, title: &str, hot_keys: &str, tasks: Vec<Task>) -> Result<()> {
    let datastore = Datastore::redis().context("redis-server is needed")?;
    let node = |name, kernel| {
        let settings = node::ours(args, &datastore).line(kernel).line(&format!("hot_keys: {{mode: {hot_keys}}}"));
        Server::node(name, settings).with_help_of(vec![datastore.process().pid()])
    };
    let places = [Server::direct(&datastore), node("over TCP", "kernel: {mode: off}"), node("local route", LOCAL)];
    for value_bytes in [100, 16 << 10] {
        Load::new(Verb::Get, value_bytes, 1, 1).fill(datastore.address())?;
    }
    suite::run(args, title, &places, tasks)?;
    show_ways(&places[2]);
    Ok(())
}

/// Prints which ways the writes of clients have taken.
pub fn show_ways(server: &Server) {
    let Some(node) = server.as_node() else { return };
    let [routed, hot, to_daemon, passed] =
        ["routed", "hot", "to_daemon", "passed"].map(|way| node.stat(&format!("verdicts_local_{way}")));
    eprintln!("writes: {routed} to the datastore, {hot} for hot keys, {to_daemon} to the daemon, {passed} over TCP");
}
