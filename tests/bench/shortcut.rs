//! `bench shortcut`: compares datastore connections with and without the shortcut past TCP. The fast path is off.

use anyhow::{Result, bail};
use dynomite_tests::Datastore;

use crate::load::{Load, Verb};
use crate::places::Server;
use crate::suite::{self, Task};
use crate::{Args, machine, node};

pub fn run(args: &Args) -> Result<()> {
    machine::raise_open_files()?;
    let Some(datastore) = Datastore::redis() else { bail!("redis-server is needed") };
    // Only one node of a machine can use the kernel for a datastore.
    let with = |kernel: &str| node::ours(args, &datastore).line(&format!("kernel: {{{kernel}}}"));
    let datastore_pid = vec![datastore.process().pid()];
    let places = [
        Server::direct(&datastore),
        Server::node("over TCP", with("mode: off")).with_help_of(datastore_pid.clone()),
        Server::node("over TCP, again", with("mode: off")).with_help_of(datastore_pid.clone()),
        Server::node("shortcut", with("mode: required, flows_max: 0, shortcut: true"))
            .with_help_of(datastore_pid.clone()),
    ];
    for value_bytes in [100, 16 << 10] {
        Load::new(Verb::Get, value_bytes, 1, 1).fill(datastore.address())?;
    }
    suite::run(args, "The shortcut between daemon and datastore", &places, tasks())
}

fn tasks() -> Vec<Task> {
    let mut tasks = Vec::new();
    for verb in [Verb::Get, Verb::Set] {
        let load = |value_bytes, connections, pipeline| Load::new(verb, value_bytes, connections, pipeline);
        tasks.push(Task::throughput(load(100, 1, 1)));
        tasks.push(Task::throughput(load(100, 50, 1)));
        tasks.push(Task::throughput(load(100, 50, 16)));
        tasks.push(Task::throughput(load(16 << 10, 1, 1)));
        tasks.push(Task::throughput(load(16 << 10, 50, 1)));
        tasks.push(Task::throughput(load(16 << 10, 50, 16)));
    }
    tasks
}
