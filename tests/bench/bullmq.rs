//! `bench bullmq`: the jobs that BullMQ completes in a second in three racks, with the log and without it. A producer, two
//! workers and a reader of events rotate among the nodes.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use dynomite_tests::cluster::Shape;
use dynomite_tests::need::{target, tools};
use dynomite_tests::{Datastore, Node, NodeOptions};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cluster::{datastores, ours, start_cluster};
use crate::machine::{CpuOf, CpuParts};
use crate::places::{Server, absolute};
use crate::turns::{self, Turn};
use crate::{Args, report};

const JOBS: u64 = 2000;

struct Racks {
    first: Server,
    others: Vec<Node>,
    _kept: (Vec<Datastore>, TempDir),
}

impl Racks {
    fn start(name: &'static str, level: &str, adjust: impl Fn(NodeOptions) -> NodeOptions) -> Result<Racks> {
        let (datastores, directory) = (datastores(3).context("redis-server is needed")?, tempfile::tempdir()?);
        let shape = Shape::plain(1, 3, 1)
            .line(&format!("state_directory: {}", directory.path().display()))
            .line(&format!("read_consistency: {level}"))
            .line(&format!("write_consistency: {level}"));
        let mut others = Vec::new();
        let first = start_cluster(name, &shape, &datastores, &mut others, |_, settings| adjust(settings));
        Ok(Racks { first, others, _kept: (datastores, directory) })
    }

    /// Returns the rate and the CPU time of the jobs, and the number of events that the reader has got.
    fn run_jobs(&self, round: usize) -> Result<(Turn, u64)> {
        let nodes: Vec<SocketAddr> = self.others.iter().map(Node::address).chain([self.first.address]).collect();
        let mut command = Command::new("node");
        command.env("NODE_PATH", tools().join("node/node_modules")).env("EVENTS_MS", "200");
        command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("../e2e/clients/bullmq.js")).arg(JOBS.to_string());
        command.args([0, 1, 2, 1].map(|step| nodes[(round + step) % 3].to_string()));
        let cpu = CpuOf::now(&self.first);
        let output = command.output().context("node is needed")?;
        let seen: Value = serde_json::from_slice(&output.stdout)
            .with_context(|| String::from_utf8_lossy(&output.stderr).into_owned())?;
        let number = |name: &str| seen[name].as_u64().unwrap_or(0);
        ensure!(number("run") == JOBS, "{}: not all jobs have run: {seen}", self.first.name);
        Ok(((number("perSecond") as f64, cpu.since().per_request(JOBS)), number("events")))
    }
}

pub fn run(args: &Args) -> Result<()> {
    let mut table = "| level | replication | jobs/s | relative | events | µs of CPU time for a job |\n".to_owned();
    table += "|---|---|---|---|---|---|\n";
    let mut numbers = json!({});
    for level in ["dc_one", "dc_quorum"].into_iter().filter(|level| args.wants(level)) {
        let without_log = |settings: NodeOptions| match &args.release {
            Some(path) => NodeOptions { program: absolute(path), ..ours(args, settings) },
            None => ours(args, settings).line("replication: plain"),
        };
        let clusters = [
            Racks::start(if args.release.is_some() { "the release" } else { "plain" }, level, without_log)?,
            Racks::start("log", level, |settings| ours(args, settings).line("replication: log"))?,
        ];
        let (mut rounds, mut events) = (Vec::new(), [0, 0]);
        for round in 0..args.rounds.map_or(if args.quick { 3 } else { 12 }, usize::from) {
            let mut turns = vec![(0.0, CpuParts::default()); 2];
            for at in [round % 2, 1 - round % 2] {
                let (turn, seen) = clusters[at].run_jobs(round)?;
                (turns[at], events[at]) = (turn, events[at] + seen);
            }
            rounds.push(turns);
        }
        for (at, racks) in clusters.iter().enumerate() {
            let rate = report::median(rounds.iter().map(|round| round[at].0).collect());
            let (ratio, cpu) = (turns::ratio(&rounds, at, 0, turns::rate), turns::cpu_parts(&rounds, at));
            let percent = 100 * events[at] / (JOBS * rounds.len() as u64);
            table += &format!("| {level} | {} | {rate:.0} | {ratio} | {percent} % | {cpu} |\n", racks.first.name);
        }
        numbers[level] = turns::numbers(&rounds);
    }
    table += &format!("{} The CPU time leaves out Node.js.\n", CpuParts::LEGEND);
    report::write("BullMQ in three racks", &table, &numbers, &target().join("bench"), args.save.as_deref())
}
