//! Three racks with the options of `init`, beside a Redis with two replicas, C Dynomite and an earlier release. Each node has one
//! worker, and the client asks a follower.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context as _, Result};
use dynomite_tests::cluster::Shape;
use dynomite_tests::{Datastore, Kind, Node, NodeOptions, until};

use super::{datastores, init, ours, server_at, start_nodes};
use crate::load::{Generator, Load, Verb};
use crate::network::at_quorum;
use crate::places::{Server, absolute};
use crate::report::Unit;
use crate::suite::{self, Task};
use crate::{Args, machine};

pub const LOG: &str = "the log";
pub const FOLLOWER: usize = 2;
pub const DC_ONE_READS: &str = "read_consistency_by_prefix: ['key:=dc_one']";
pub const LARGE_BYTES: usize = 100_000;

/// Starts a Redis with two replicas. `route` returns the address at which they reach it.
pub fn with_replicas(route: impl FnOnce(SocketAddr) -> Result<SocketAddr>) -> Result<(Server, Vec<Datastore>)> {
    let primary = Datastore::redis().context("redis-server is needed")?;
    let address = route(primary.address())?;
    let (host, port) = (address.ip().to_string(), address.port().to_string());
    let replicas = (0..2).map(|_| Datastore::start_with(Kind::Redis, &["--replicaof", &host, &port]));
    let mut all: Vec<Datastore> = replicas.collect::<Option<_>>().context("redis-server is needed")?;
    primary.client().ask("CONFIG SET repl-diskless-sync-delay 0");
    until("the replicas follow", || {
        primary.client().ask("INFO replication").text().matches("state=online").count() == 2
    });
    // A replica is online up to a second before it gets its first write.
    let mut client = primary.client();
    client.ask("SET warm up");
    until("the replicas get writes", || client.ask("WAIT 2 100").integer() == Some(2));
    let mut server = Server::direct(&primary);
    all.push(primary);
    server.name = "Redis with two replicas";
    Ok((server.with_help_of(all.iter().map(|one| one.process().pid()).collect()), all))
}

pub fn run(args: &Args) -> Result<()> {
    let directories = [tempfile::tempdir()?, tempfile::tempdir()?];
    let (direct, (replicated, _processes)) =
        (Datastore::redis().context("redis-server is needed")?, with_replicas(Ok)?);
    let (mut places, mut rest, mut kept) = (vec![Server::direct(&direct), replicated], Vec::new(), Vec::new());
    let plain = at_quorum(Shape::plain(1, 3, 1));
    let mut start = |name, shape: Shape, adjust: &dyn Fn(NodeOptions) -> NodeOptions| -> Result<[i32; 2]> {
        let datastores = datastores(3).context("redis-server is needed")?;
        let nodes = start_nodes(&shape, &datastores, |_, settings| adjust(settings));
        until_first_leads(&nodes);
        let first = [nodes[0].process().pid(), datastores[0].process().pid()];
        places.push(server_at(name, (nodes, FOLLOWER), &datastores, &mut rest));
        kept.push(datastores);
        Ok(first)
    };
    if let Some(program) = &args.c_dynomite {
        start("C Dynomite", plain.clone(), &|settings| settings.of_c(absolute(program)))?;
    }
    match &args.release {
        Some(program) => start("the release", plain.line("workers: 1"), &|settings| NodeOptions {
            program: absolute(program),

            ..settings
        })?,
        None => start("plain replication", plain.line("workers: 1").line("replication: plain"), &|settings| {
            with_one_worker(args, settings)
        })?,
    };
    let of_init = |at: usize| -> Result<Shape> {
        Ok(Shape { lines: init::options(args, directories[at].path())?, ..Shape::redis(1, 3, 1) }.line("workers: 1"))
    };
    let leader = start(LOG, of_init(0)?, &|settings| with_one_worker(args, settings))?;
    start("the log, `dc_one` reads", of_init(1)?.line(DC_ONE_READS), &|settings| with_one_worker(args, settings))?;

    let load = |verb, connections, pipeline| Load::new(verb, 100, connections, pipeline);
    places.iter().try_for_each(|place| load(Verb::Get, 1, 1).fill(place.address))?;
    let shapes = [(1, 1), (50, 1), (50, 16)].into_iter();
    let loads =
        shapes.flat_map(|(connections, depth)| [Verb::Get, Verb::Set].map(|verb| load(verb, connections, depth)));
    let mut tasks: Vec<Task> = loads.chain([Load::new(Verb::Set, LARGE_BYTES, 4, 1)]).map(Task::throughput).collect();
    let rate = suite::pace(load(Verb::Get, 4, 1), &places[0])? / 2.0;
    tasks.extend([Verb::Get, Verb::Set].map(|verb| Task::percentiles(load(verb, 4, 1), rate)));
    tasks.extend([0, 1].map(|at| thread_time(load(Verb::Set, 50, 1), leader[at], at == 0)));
    tasks.extend([disk_bytes(load(Verb::Set, 50, 1)), memory("nodes", false), memory("datastores", true)]);
    suite::run(args, "Three racks, dc_quorum, a client at a follower", &places, tasks)
}

/// Starts three racks with the options of `init` and these further lines. The first node leads.
pub fn start_from_init(args: &Args, directory: &Path, lines: &[&str]) -> Result<(Vec<Node>, Vec<Datastore>)> {
    let mut shape = Shape { lines: init::options(args, directory)?, ..Shape::redis(1, 3, 1) };
    for line in lines {
        let option = line.split(':').next().unwrap_or_default();
        if !args.conf.iter().any(|given| given.starts_with(option)) {
            shape.lines.retain(|given| given.split(':').next() != Some(option));
            shape = shape.line(line);
        }
    }
    let datastores = datastores(3).context("redis-server is needed")?;
    let nodes = start_nodes(&shape, &datastores, |_, settings| with_one_worker(args, settings));
    until_first_leads(&nodes);
    Ok((nodes, datastores))
}

/// Waits for the leader, if the nodes have the log. The daemon of the last release also has to reach its newest version.
pub fn until_first_leads(nodes: &[Node]) {
    if nodes[0].settings.lines.iter().any(|line| line == "replication: log") {
        until("the first node leads", || nodes[0].get("/v1/leadership").contains("\"shards_led\":1"));
        let is_ready = |log: serde_json::Value| log["ready"] == 1 && log["version"] == log["version_max"];
        until("each log is ready", || nodes.iter().map(Node::log_figures).all(is_ready));
    }
}

fn memory(name: &str, of_datastores: bool) -> Task {
    let measure = move |place: &Server, _| {
        let processes = place.processes().into_iter().filter(|pid| machine::is_datastore(*pid) == of_datastores);
        let bytes = processes.map(machine::resident_bytes).sum::<Result<u64>>()?;
        Ok((bytes > 0).then_some(bytes as f64))
    };
    Task::new(format!("memory of all {name} after the loads"), Unit::Bytes, measure).once()
}

fn disk_bytes(load: Load) -> Task {
    let measure = move |place: &Server, time| {
        let written = || place.processes().into_iter().map(machine::disk_bytes).sum::<Result<u64>>();
        let before = written()?;
        let done = Generator::connect(load, place)?.run(4 * time)?;
        Ok(Some((written()? - before) as f64 / done.requests as f64).filter(|bytes| *bytes > 0.0))
    };
    Task::new(format!("{}, bytes to all disks per request", load.name()), Unit::Bytes, measure).once()
}

fn with_one_worker(args: &Args, settings: NodeOptions) -> NodeOptions {
    let mut settings = ours(args, settings);
    settings.lines.retain(|line| line != "workers: 0");
    settings
}

/// Measures the processor time of the leader's writer, or of its Redis.
pub fn thread_time(load: Load, process: i32, is_writer: bool) -> Task {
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
