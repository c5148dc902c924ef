//! `bench memcached`: three racks of memcached with plain replication and with the log on disk. The client is
//! memtier_benchmark, and with the log it asks a follower.

use std::cell::Cell;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use dynomite_tests::cluster::{self, Member, Placement};
use dynomite_tests::need::find;
use dynomite_tests::{Cluster, Datastore, Node, Shape};

use crate::cluster::{ours, server_at};
use crate::load::{KEYS, Load, Verb};
use crate::places::Server;
use crate::suite::{self, Claims, Task};
use crate::tools::LoadTool;
use crate::turns::Turn;
use crate::{Args, machine};

const VALUE_BYTES: usize = 100;
const CONNECTIONS: usize = 50;
/// The time of a turn with plain replication. memtier_benchmark ends only at a whole second after its start.
const TURN_SECONDS: f64 = 0.5;
/// The pipelines of each connection in the run that finds the length of a turn.
const TRIAL_PIPELINES: usize = 150;

pub fn run(args: &Args) -> Result<()> {
    machine::raise_open_files()?;
    let program = find(LoadTool::Memtier.name())
        .context("memtier_benchmark is not on PATH: see https://github.com/RedisLabs/memtier_benchmark")?;
    for level in ["dc_one", "dc_quorum"] {
        let loads =
            [1, 16].map(|depth| [Verb::Get, Verb::Set].map(|verb| Load::new(verb, VALUE_BYTES, CONNECTIONS, depth)));
        let named = loads.into_iter().flatten().map(|load| (format!("{level}, {}", load.name()), load));
        let wanted = named.filter(|(name, _)| args.wants(name));
        let tasks: Vec<Task> = wanted.map(|(name, load)| task(args, name, load, program.clone())).collect();
        if tasks.is_empty() {
            continue;
        }
        let directory = tempfile::tempdir()?;
        let (mut places, mut rest, mut kept) = (Vec::new(), Vec::new(), Vec::new());
        for (name, replication) in [("plain replication", "plain"), ("the log", "log")] {
            let lines = [
                format!("replication: {replication}"),
                format!("state_directory: {}", directory.path().display()),
                format!("read_consistency: {level}"),
                format!("write_consistency: {level}"),
            ];
            let cluster = start(args, Shape { lines: lines.into(), ..Shape::memcached_log(1, 3, 1) })?;
            let asked = if replication == "log" { (cluster.until_led() + 2) % 3 } else { 2 };
            fill(&cluster.members[asked].node)?;
            let parts = cluster.members.into_iter().filter_map(|member| Some((member.node, member.datastore?)));
            let (nodes, datastores): (Vec<Node>, Vec<Datastore>) = parts.unzip();
            places.push(server_at(name, (nodes, asked), &datastores, &mut rest));
            kept.push(datastores);
        }
        suite::run(args, &format!("Three racks of memcached, {level}"), &places, tasks)?;
    }
    Ok(())
}

fn start(args: &Args, shape: Shape) -> Result<Cluster> {
    let places = cluster::places(&shape);
    let member = |place: &Placement| {
        let datastore = shape.start_datastore().context("memcached 1.6.27 or later is needed")?;
        let node = Node::start_unchecked(ours(args, cluster::settings(&shape, place, &places, Some(&datastore))));
        Ok(Member { place: place.clone(), node, datastore: Some(datastore) })
    };
    let cluster = Cluster { members: places.iter().map(member).collect::<Result<_>>()?, shape };
    cluster.until_connected();
    Ok(cluster)
}

fn fill(node: &Node) -> Result<()> {
    let (mut client, value) = (node.client(), "x".repeat(VALUE_BYTES));
    let requests: Vec<String> =
        (1..=KEYS).map(|key| format!("set key{key} 0 0 {VALUE_BYTES}\r\n{value}\r\n")).collect();
    for pipeline in requests.chunks(100) {
        client.send(pipeline.concat().as_bytes());
        let error = pipeline.iter().map(|_| client.line()).find(|reply| reply != "STORED");
        ensure!(error.is_none(), "cannot fill: {error:?}");
    }
    Ok(())
}

/// All turns of a task have as many requests as the first server answers in the time of a turn.
fn task(args: &Args, name: String, load: Load, program: PathBuf) -> Task {
    let (seconds, each) = (args.seconds.unwrap_or(TURN_SECONDS), Cell::new(0));
    let measure = move |place: &Server| {
        if each.get() == 0 {
            let (rate, _) = turn(&program, place, load, TRIAL_PIPELINES * load.pipeline)?;
            each.set((rate * seconds) as usize / CONNECTIONS + load.pipeline);
        }
        turn(&program, place, load, each.get())
    };
    Task::External(name, Claims::default(), Box::new(measure))
}

/// Sends so many requests on each connection. An error or a miss would be faster than a real reply, and fails the run.
fn turn(program: &Path, place: &Server, load: Load, each: usize) -> Result<Turn> {
    let (host, port, depth) = (place.address.ip(), place.address.port(), load.pipeline);
    let ratio = if load.verb == Verb::Set { "1:0" } else { "0:1" };
    let arguments = format!(
        "-P memcache_text -s {host} -p {port} -t 1 -c {CONNECTIONS} -n {each} --pipeline {depth} --ratio {ratio} \
         -d {VALUE_BYTES} --key-prefix key --key-minimum 1 --key-maximum {KEYS} --distinct-client-seed --hide-histogram"
    );
    let (turn, output) = LoadTool::Memtier.measure(program, &arguments, place, each * CONNECTIONS)?;
    let misses = output.lines().find_map(|line| line.strip_prefix("Gets")?.split_whitespace().nth(2)?.parse().ok());
    ensure!(misses == Some(0.0) && !output.contains("error:"), "{} has errors or misses: {output}", place.name);
    Ok(turn)
}
