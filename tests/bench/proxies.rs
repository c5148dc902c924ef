//! `bench proxies`: this node and the alternatives with redis-benchmark as the client, and the CPU time that each costs Redis.

use anyhow::{Context as _, Result};
use dynomite_tests::Datastore;
use dynomite_tests::need::find;

use crate::places::Server;
use crate::suite::{self, Claims, Task};
use crate::tools::{LoadTool, ToolLoad};
use crate::{Args, machine, node};

/// The connections, the pipeline depth, the size of the value, and the requests of one turn.
const LOADS: [(usize, usize, usize, usize); 6] = [
    (1, 1, 100, 10_000),
    (4, 1, 100, 30_000),
    (16, 1, 100, 40_000),
    (50, 1, 100, 60_000),
    (50, 16, 100, 400_000),
    (50, 1, 16 << 10, 30_000),
];

const NODES: [(&str, [&str; 2]); 4] = [
    ("default", ["workers: 0", "kernel: {mode: auto}"]),
    ("off, 1 worker", ["workers: 1", "kernel: {mode: off}"]),
    ("off, 2 workers", ["workers: 2", "kernel: {mode: off}"]),
    ("off, 4 workers", ["workers: 4", "kernel: {mode: off}"]),
];

pub fn run(args: &Args) -> Result<()> {
    machine::raise_open_files()?;
    let program = find("redis-benchmark").context("redis-benchmark is needed")?;
    let datastore = Datastore::redis().context("redis-server is needed")?;
    let mut places = vec![Server::direct(&datastore)];
    for (name, lines) in NODES {
        let mut settings = node::ours(args, &datastore);
        settings.lines.retain(|line| !line.starts_with("workers:") && !line.starts_with("kernel:"));
        settings.lines.extend(lines.map(String::from));
        places.push(Server::node(name, settings));
    }
    if !args.alone {
        node::others(args, &datastore, &mut places)?;
    }
    let places: Vec<_> = places.into_iter().map(|place| place.with_help_of(vec![datastore.process().pid()])).collect();
    let task = |(connections, pipeline, bytes, requests)| {
        datastore.client().ask(&format!("SET key{bytes} {}", "x".repeat(bytes)));
        let (program, load) = (program.clone(), ToolLoad { connections, pipeline, key: bytes, requests });
        let turn = move |place: &Server| LoadTool::RedisBenchmark.turn(&program, place, load);
        Task::External(format!("GET {bytes} B, -c {connections} -P {pipeline}"), Claims::default(), Box::new(turn))
    };
    suite::run(args, "Proxies under redis-benchmark", &places, LOADS.map(task).into())
}
