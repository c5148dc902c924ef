//! `bench tools`: the local route with unmodified redis-benchmark and memtier_benchmark as clients. Each turn starts the program,
//! so it includes connecting, and the first requests of each connection, which go over TCP.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use dynomite_tests::Datastore;
use dynomite_tests::need::find;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;

use crate::local::{CLAIMS, CONNECTIONS, HOT_CLAIMS, LOCAL};
use crate::machine::{self, CpuOf, CpuParts};
use crate::places::Server;
use crate::suite::{self, Claims, Task};
use crate::turns::Turn;
use crate::{Args, node};

/// The requests of one turn for each of `CONNECTIONS`.
const REQUESTS: [usize; 4] = [10_000, 40_000, 50_000, 120_000];

#[derive(Clone, Copy)]
pub enum LoadTool {
    RedisBenchmark,
    Memtier,
}

/// The tool reads the key `key<key>`.
#[derive(Clone, Copy)]
pub struct ToolLoad {
    pub connections: usize,
    pub pipeline: usize,
    pub key: usize,
    pub requests: usize,
}

pub fn run(args: &Args) -> Result<()> {
    machine::raise_open_files()?;
    for (title, hot_keys, claims) in
        [("The local route", "off", CLAIMS), ("The local route, one hot key", "auto", HOT_CLAIMS)]
    {
        let datastore = Datastore::redis().context("redis-server is needed")?;
        datastore.client().ask(&format!("SET key1 {}", "x".repeat(100)));
        let settings = node::ours(args, &datastore).line(LOCAL).line(&format!("hot_keys: {{mode: {hot_keys}}}"));
        let node = Server::node("local route", settings).with_help_of(vec![datastore.process().pid()]);
        let places = [Server::direct(&datastore), node];
        for tool in [LoadTool::RedisBenchmark, LoadTool::Memtier] {
            let Some(program) = find(tool.name()) else {
                eprintln!("no {} on PATH: not measured", tool.name());
                continue;
            };
            let task = |(connections, requests)| {
                let program = program.clone();
                let turn = move |place: &Server| {
                    tool.turn(&program, place, ToolLoad { connections, pipeline: 1, key: 1, requests })
                };
                let name = format!("{} -c {connections}, hot_keys {hot_keys}", tool.name());
                args.wants(&name).then(|| Task::External(name, Claims { server: 1, ..claims }, Box::new(turn)))
            };
            let tasks: Vec<Task> = CONNECTIONS.into_iter().zip(REQUESTS).filter_map(task).collect();
            if !tasks.is_empty() {
                suite::run(args, &format!("{title}, GET 100 B by {}", tool.name()), &places, tasks)?;
            }
        }
    }
    Ok(())
}

impl LoadTool {
    pub fn name(self) -> &'static str {
        match self {
            LoadTool::RedisBenchmark => "redis-benchmark",
            LoadTool::Memtier => "memtier_benchmark",
        }
    }

    pub fn turn(self, program: &Path, place: &Server, load: ToolLoad) -> Result<Turn> {
        let ToolLoad { connections, pipeline, key, requests } = load;
        let (host, port) = (place.address.ip(), place.address.port());
        let arguments = match self {
            LoadTool::RedisBenchmark => {
                format!("-h {host} -p {port} -c {connections} -n {requests} -P {pipeline} --csv GET key{key}")
            }
            LoadTool::Memtier => format!(
                "-s {host} -p {port} -t 1 -c {connections} -n {} --ratio 0:1 --key-prefix key --pipeline {pipeline} --key-minimum {key} --key-maximum {key} --hide-histogram",
                requests / connections
            ),
        };
        self.measure(program, &arguments, place, requests).map(|(turn, _)| turn)
    }

    /// Runs the tool with arguments that make it send so many requests. Returns its output, too.
    pub fn measure(self, program: &Path, arguments: &str, place: &Server, requests: usize) -> Result<(Turn, String)> {
        let (of_children, of_servers) = (cpu_of_children()?, CpuOf::now(place));
        let output = Command::new(program).args(arguments.split(' ')).output()?;
        let mut spent = of_servers.since();
        spent.0[CpuParts::CLIENT] += cpu_of_children()? - of_children;
        let text = String::from_utf8([output.stderr, output.stdout].concat())?;
        ensure!(output.status.success() && !text.contains("error response"), "{} fails: {text}", self.name());
        let rate = self.rate(&text).with_context(|| format!("{} reports no rate: {text}", self.name()))?;
        Ok(((rate, spent.per_request(requests as u64)), text))
    }

    fn rate(self, output: &str) -> Option<f64> {
        let number = match self {
            LoadTool::RedisBenchmark => output.lines().last()?.split('"').nth(3)?,
            // Reads the last progress line. The duration behind "Totals" is up to a second too short, even negative, if the
            // connections end in different seconds of the clock: memtier truncates the average of those seconds.
            LoadTool::Memtier => output.rsplit_once(") ops/sec")?.0.rsplit_once("avg:")?.1,
        };
        number.trim().parse().ok()
    }
}

/// Returns the processor time of the child processes that have ended, in seconds.
fn cpu_of_children() -> Result<f64> {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN)?;
    Ok((usage.user_time() + usage.system_time()).num_microseconds() as f64 / 1e6)
}
