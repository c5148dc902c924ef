//! Three racks at `dc_quorum` with the log, beside a Redis with two replicas, C Dynomite and an earlier release. Each node has one
//! worker, and the client asks a follower.

use anyhow::{Context as _, Result};
use dynomite_tests::cluster::Shape;
use dynomite_tests::{Datastore, Kind, Node, NodeOptions, until};

use super::{datastores, ours, server_at, start_nodes};
use crate::load::{Generator, Load, Verb};
use crate::places::{Server, absolute};
use crate::report::Unit;
use crate::suite::{self, Task};
use crate::{Args, machine};

const LOG: &str = "the log";
const FOLLOWER: usize = 2;
const LARGE_BYTES: usize = 100_000;

fn with_replicas() -> Result<(Server, Vec<Datastore>)> {
    let primary = Datastore::redis().context("redis-server is needed")?;
    let (host, port) = (primary.address().ip().to_string(), primary.address().port().to_string());
    let replicas = (0..2).map(|_| Datastore::start_with(Kind::Redis, &["--replicaof", &host, &port]));
    let mut all: Vec<Datastore> = replicas.collect::<Option<_>>().context("redis-server is needed")?;
    primary.client().ask("CONFIG SET repl-diskless-sync-delay 0");
    until("the replicas follow", || {
        primary.client().ask("INFO replication").text().matches("state=online").count() == 2
    });
    let mut server = Server::direct(&primary);
    all.push(primary);
    server.name = "Redis with two replicas";
    Ok((server.with_help_of(all.iter().map(|one| one.process().pid()).collect()), all))
}

pub fn run(args: &Args) -> Result<()> {
    let (direct, (replicated, _processes)) = (Datastore::redis().context("redis-server is needed")?, with_replicas()?);
    let (mut places, mut rest, mut kept) = (vec![Server::direct(&direct), replicated], Vec::new(), Vec::new());
    let shape = Shape::redis(1, 3, 1).line("read_consistency: dc_quorum").line("write_consistency: dc_quorum");
    let mut start = |name, lines: &[&str], adjust: &dyn Fn(NodeOptions) -> NodeOptions| -> Result<[i32; 2]> {
        let datastores = datastores(3).context("redis-server is needed")?;
        let shape = lines.iter().fold(shape.clone(), |shape, line| shape.line(line));
        let nodes = start_nodes(&shape, &datastores, |_, settings| adjust(settings));
        if lines.contains(&"replication: log") {
            let leads = |node: &Node| node.get("/v1/leadership").contains("\"shards_led\":1");
            until("the first node leads", || leads(&nodes[0]));
        }
        let first = [nodes[0].process().pid(), datastores[0].process().pid()];
        places.push(server_at(name, (nodes, FOLLOWER), &datastores, &mut rest));
        kept.push(datastores);
        Ok(first)
    };
    if let Some(program) = &args.c_dynomite {
        start("C Dynomite", &[], &|settings| settings.of_c(absolute(program)))?;
    }
    match &args.release {
        Some(program) => start("the release", &["workers: 1"], &|settings| NodeOptions {
            program: absolute(program),
            has_default_replication: true,
            ..settings
        })?,
        None => start("plain replication", &["workers: 1", "replication: plain"], &|settings| {
            with_one_worker(args, settings)
        })?,
    };
    let directories = [tempfile::tempdir()?, tempfile::tempdir()?];
    let [of_log, of_cache] = [0, 1].map(|at| format!("hints_directory: {}", directories[at].path().display()));
    let lines = ["workers: 1", "replication: log"];
    let leader = start(LOG, &[&lines[..], &[&of_log]].concat(), &|settings| with_one_worker(args, settings))?;
    let cache = [&of_cache[..], "read_consistency_by_prefix: ['key:=dc_one']", "kernel: {mode: auto}"];
    start("the log, `dc_one` reads", &[&lines[..], &cache].concat(), &|settings| with_one_worker(args, settings))?;

    let load = |verb, connections, pipeline| Load::new(verb, 100, connections, pipeline);
    places.iter().try_for_each(|place| load(Verb::Get, 1, 1).fill(place.address))?;
    let shapes = [(1, 1), (50, 1), (50, 16)].into_iter();
    let loads =
        shapes.flat_map(|(connections, depth)| [Verb::Get, Verb::Set].map(|verb| load(verb, connections, depth)));
    let mut tasks: Vec<Task> = loads.chain([Load::new(Verb::Set, LARGE_BYTES, 4, 1)]).map(Task::throughput).collect();
    let rate = suite::pace(load(Verb::Get, 4, 1), &places[0])? / 2.0;
    tasks.extend([Verb::Get, Verb::Set].map(|verb| Task::percentiles(load(verb, 4, 1), rate)));
    tasks.extend([0, 1].map(|at| thread_time(load(Verb::Set, 50, 1), leader[at], at == 0)));
    suite::run(args, "Three racks, dc_quorum, a client at a follower", &places, tasks)
}

fn with_one_worker(args: &Args, settings: NodeOptions) -> NodeOptions {
    let mut settings = ours(args, settings);
    settings.lines.retain(|line| line != "workers: 0");
    settings
}

/// Measures the processor time of the leader's writer, or of its Redis.
fn thread_time(load: Load, process: i32, is_writer: bool) -> Task {
    let (part, thread) = if is_writer { ("writer", "log") } else { ("Redis", "redis-server") };
    Task::new(
        format!("{}, CPU of the leader's {part} per request", load.name()),
        Unit::Microseconds,
        move |place, time| {
            if place.name != LOG {
                return Ok(None);
            }
            let mut generator = Generator::connect(load, place)?;
            generator.run(time / 5)?;
            let before = machine::time_of_threads(process, thread);
            let done = generator.run(time)?;
            let spent = machine::time_of_threads(process, thread).saturating_sub(before);
            Ok(Some(spent.as_secs_f64() * 1e6 / done.requests as f64))
        },
    )
}
