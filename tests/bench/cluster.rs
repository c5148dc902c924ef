//! `bench cluster`: the cost of replicating and forwarding requests. Compares our nodes with C Dynomite nodes in the
//! same positions, in front of the same datastores.

mod against_c;
mod init;
pub mod quorum;
mod traffic;

use anyhow::{Context as _, Result, bail};
use clap::ValueEnum;
use dynomite_ring::HashKind;
use dynomite_tests::cluster::{self, Shape};
use dynomite_tests::node::serves;
use dynomite_tests::process::Process;
use dynomite_tests::{Client, Datastore, Kind, Node, NodeOptions, until};

use crate::load::{KeyFilter, Load, Verb, any_key};
use crate::local::{LOCAL, show_ways};
use crate::places::{Server, absolute};
use crate::suite::{self, Claims, Task};
use crate::{Args, machine, node};

/// For pipelines that are forwarded, and for a quorum in proportion to `dc_one`.
const CLAIMS: Claims = Claims { server: 1, rate_min: Some(0.6), cpu_max: None };

#[derive(Clone, Copy, ValueEnum)]
pub enum Part {
    /// The cluster that `init` writes, beside its alternatives
    Quorum,
    /// The round trips and the bytes between the hosts of the same clusters
    Traffic,
    /// The same cluster in proportion to C Dynomite, with the targets; it needs --c-dynomite
    AgainstC,
    /// The same while both sync each write before its reply
    Durable,
    Forwarded,
    Clients,
    Racks,
    Log,
    Levels,
    Local,
    Twelve,
}

pub fn run(args: &Args) -> Result<()> {
    machine::raise_open_files()?;
    let parts = if args.part.is_empty() { &[Part::Quorum, Part::Traffic][..] } else { &args.part };
    parts.iter().try_for_each(|part| match part {
        Part::Quorum => quorum::run(args),
        Part::Traffic => traffic::run(args),
        Part::AgainstC => against_c::run(args),
        Part::Durable => against_c::with_syncs(args),
        Part::Forwarded => forwarded(args),
        Part::Clients => cluster_clients(args),
        Part::Racks => replicated(args, "Three racks", &Shape::plain(1, 3, 1)),
        Part::Log => log(args),
        Part::Levels => levels(args),
        Part::Local => local_clients(args),
        Part::Twelve => replicated(args, "Twelve nodes in three racks", &Shape::plain(1, 3, 4)),
    })
}

/// One rack of two nodes. A plain client asks the first one for all keys, and a client of Redis Cluster the owner of each.
fn cluster_clients(args: &Args) -> Result<()> {
    let shape = Shape::plain(1, 1, 2).line("hash: redis_cluster");
    let Some(datastores) = datastores(2) else { bail!("redis-server is needed") };
    let hosts = cluster::places(&shape);
    let settings = |(place, datastore)| cluster::settings(&shape, place, &hosts, Some(datastore));
    let settings = hosts.iter().zip(&datastores).map(settings);
    let nodes: Vec<Node> = settings.map(|settings| Node::start_unchecked(ours(args, settings))).collect();
    until_connected(&nodes);
    let filters: [KeyFilter; 3] = [
        any_key,
        |key| HashKind::RedisCluster.token(key.as_bytes()).0 <= u32::MAX / 2,
        |key| HashKind::RedisCluster.token(key.as_bytes()).0 > u32::MAX / 2,
    ];
    let [first, second] = [0, 1].map(|node: usize| nodes[node].address());
    let processes = nodes.iter().map(Node::process).chain(datastores.iter().map(Datastore::process));
    let processes: Vec<i32> = processes.map(Process::pid).collect();
    let places = [
        Server::owners("plain client", vec![(first, filters[0])]),
        Server::owners("cluster client", vec![(first, filters[1]), (second, filters[2])]),
    ]
    .map(|place| place.with_help_of(processes.clone()));
    let load = |verb, connections, pipeline| Load::new(verb, 100, connections, pipeline);
    load(Verb::Get, 1, 1).fill(first)?;
    let slow = suite::pace(load(Verb::Get, 2, 1), &places[0])?;
    let tasks = vec![
        Task::throughput(load(Verb::Get, 50, 16)),
        Task::throughput(load(Verb::Get, 50, 1)),
        Task::throughput(load(Verb::Set, 50, 1)),
        Task::latency(load(Verb::Get, 2, 1), slow),
    ];
    suite::run(args, "A client of Redis Cluster and a plain one", &places, tasks)
}

/// One rack of two nodes. The first one is asked for keys of the second.
fn forwarded(args: &Args) -> Result<()> {
    let shape = Shape::plain(1, 1, 2);
    let owned_by_the_second = |key: &str| HashKind::Murmur.token(key.as_bytes()).0 > u32::MAX / 2;
    let Some(datastores) = datastores(2) else { bail!("redis-server is needed") };
    let load =
        |connections, pipeline| Load { keys: owned_by_the_second, ..Load::new(Verb::Get, 100, connections, pipeline) };
    load(1, 1).fill(datastores[1].address())?;
    let mut places = vec![Server::direct(&datastores[1])];
    let mut rest = Vec::new();
    start(args, &shape, &datastores, &mut places, &mut rest);
    let slow = suite::pace(load(1, 1), &places[0])?;
    let mut tasks =
        vec![Task::Throughput(load(50, 16), CLAIMS), Task::throughput(load(50, 1)), Task::latency(load(1, 1), slow)];
    if args.quick {
        tasks.truncate(2);
    }
    suite::run(args, "Forwarded by one node to the datastore of another", &places, tasks)
}

/// Reads of three racks at two levels, and with unix sockets to the same datastores.
fn levels(args: &Args) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let sockets = [0, 1, 2].map(|number| format!("{}/{number}", directory.path().display()));
    let datastores = sockets.iter().map(|socket| Datastore::start_with(Kind::Redis, &["--unixsocket", socket]));
    let Some(datastores) = datastores.collect::<Option<Vec<_>>>() else { bail!("redis-server is needed") };
    let load = |pipeline| Load::new(Verb::Get, 100, 50, pipeline);
    for datastore in &datastores {
        load(1).fill(datastore.address())?;
    }
    let (mut places, mut rest) = (Vec::new(), Vec::new());
    for (name, level, is_unix) in
        [("dc_one", "dc_one", false), ("dc_quorum", "dc_quorum", false), ("dc_quorum, unix sockets", "dc_quorum", true)]
    {
        let shape = Shape::plain(1, 3, 1).line(&format!("read_consistency: {level}"));
        places.push(start_cluster(name, &shape, &datastores, &mut rest, |number, mut settings| {
            if is_unix {
                settings.server = format!("{}:1", sockets[number]);
            }
            ours(args, settings)
        }));
    }
    let tasks = vec![Task::Throughput(load(16), CLAIMS), Task::Throughput(load(1), CLAIMS)];
    suite::run(args, "Three racks, reads at two levels", &places, tasks)
}

/// Three racks at `dc_quorum`, so that every request needs the daemon. The client is on the first node's kernel.
fn local_clients(args: &Args) -> Result<()> {
    let Some(datastores) = datastores(3) else { bail!("redis-server is needed") };
    let load = |verb, connections, pipeline| Load::new(verb, 100, connections, pipeline);
    for datastore in &datastores {
        load(Verb::Get, 1, 1).fill(datastore.address())?;
    }
    let shape = Shape::plain(1, 3, 1).line("read_consistency: dc_quorum").line("write_consistency: dc_quorum");
    let (mut places, mut rest) = (vec![Server::direct(&datastores[0])], Vec::new());
    for (name, is_local) in [("over TCP", false), ("local route", true)] {
        places.push(start_cluster(name, &shape, &datastores, &mut rest, |number, settings| {
            let settings = ours(args, settings);
            if is_local && number == 0 { settings.line(LOCAL) } else { settings }
        }));
    }
    let loads = [load(Verb::Get, 1, 1), load(Verb::Get, 50, 1), load(Verb::Set, 50, 1), load(Verb::Get, 50, 16)];
    suite::run(args, "Three racks, dc_quorum, a local client", &places, loads.map(Task::throughput).into())?;
    show_ways(&places[2]);
    Ok(())
}

/// Three racks with plain replication and with the log. Each cluster has its own datastores, and files.
fn log(args: &Args) -> Result<()> {
    for level in ["dc_one", "dc_quorum"] {
        let (mut places, mut rest, mut kept) = (Vec::new(), Vec::new(), Vec::new());
        for replication in ["plain", "log"] {
            let (datastores, directory) = (datastores(3).context("redis-server is needed")?, tempfile::tempdir()?);
            let lines = [
                format!("replication: {replication}"),
                format!("state_directory: {}", directory.path().display()),
                format!("read_consistency: {level}"),
                format!("write_consistency: {level}"),
            ];
            let shape = Shape { lines: lines.into(), ..Shape::redis(1, 3, 1) };
            places.push(start_cluster(replication, &shape, &datastores, &mut rest, |_, settings| ours(args, settings)));
            Load::new(Verb::Get, 100, 1, 1).fill(places[places.len() - 1].address)?;
            kept.push((datastores, directory));
        }
        let load = |verb, pipeline| Load::new(verb, 100, 50, pipeline);
        let claims = suite::Claims { server: 1, rate_min: None, cpu_max: Some(1.15) };
        let others = [load(Verb::Set, 1), load(Verb::Get, 16)].map(Task::throughput);
        let tasks = [Task::Throughput(load(Verb::Set, 16), claims)].into_iter().chain(others).collect();
        suite::run(args, &format!("The log in three racks, {level}"), &places, tasks)?;
    }
    Ok(())
}

/// Several racks. The first node is asked for all keys.
fn replicated(args: &Args, title: &str, shape: &Shape) -> Result<()> {
    for level in ["dc_one", "dc_quorum"] {
        let Some(datastores) = datastores(shape.racks * shape.nodes) else { bail!("redis-server is needed") };
        for datastore in &datastores {
            Load::new(Verb::Get, 100, 1, 1).fill(datastore.address())?;
        }
        let mut places = vec![Server::direct(&datastores[0])];
        let mut rest = Vec::new();
        let shape =
            shape.clone().line(&format!("read_consistency: {level}")).line(&format!("write_consistency: {level}"));
        start(args, &shape, &datastores, &mut places, &mut rest);
        let load = |verb, pipeline| Load::new(verb, 100, 50, pipeline);
        let tasks = vec![
            Task::throughput(load(Verb::Set, 16)),
            Task::throughput(load(Verb::Get, 16)),
            Task::throughput(load(Verb::Set, 1)),
            Task::throughput(load(Verb::Get, 1)),
        ];
        suite::run(args, &format!("{title}, {level}"), &places, tasks)?;
    }
    Ok(())
}

pub fn datastores(count: usize) -> Option<Vec<Datastore>> {
    (0..count).map(|_| Datastore::redis()).collect()
}

/// Starts a cluster of our nodes and one of C nodes, in front of the same datastores. The first node of each is
/// measured; `rest` keeps the others running.
fn start(args: &Args, shape: &Shape, datastores: &[Datastore], places: &mut Vec<Server>, rest: &mut Vec<Node>) {
    places.push(start_cluster("this node", shape, datastores, rest, |_, settings| ours(args, settings)));
    if let Some(program) = &args.c_dynomite {
        places
            .push(start_cluster("C Dynomite", shape, datastores, rest, |_, settings| settings.of_c(absolute(program))));
    }
}

/// Returns the settings of one of our nodes, with the program and the lines that the command line names.
pub fn ours(args: &Args, mut settings: NodeOptions) -> NodeOptions {
    if let Some(program) = &args.dynomite {
        settings.program = absolute(program);
    }
    node::configured(args, settings)
}

/// Starts one cluster and returns its first node. `adjust` gets the number and the settings of each node.
pub fn start_cluster(
    name: &'static str,
    shape: &Shape,
    datastores: &[Datastore],
    rest: &mut Vec<Node>,
    adjust: impl Fn(usize, NodeOptions) -> NodeOptions,
) -> Server {
    let nodes = start_nodes(shape, datastores, adjust);
    server_at(name, (nodes, 0), datastores, rest)
}

fn start_nodes(
    shape: &Shape,
    datastores: &[Datastore],
    adjust: impl Fn(usize, NodeOptions) -> NodeOptions,
) -> Vec<Node> {
    let hosts = cluster::places(shape);
    let settings = |number: usize| cluster::settings(shape, &hosts[number], &hosts, Some(&datastores[number]));
    let nodes: Vec<Node> =
        (0..hosts.len()).map(|number| Node::start_unchecked(adjust(number, settings(number)))).collect();
    until_connected(&nodes);
    nodes
}

/// Returns one node of a cluster as the server, and moves the others to `rest`.
pub fn server_at(
    name: &'static str,
    (mut nodes, at): (Vec<Node>, usize),
    datastores: &[Datastore],
    rest: &mut Vec<Node>,
) -> Server {
    let asked = nodes.remove(at);
    let pids = datastores.iter().map(|datastore| datastore.process().pid());
    let pids = pids.chain(nodes.iter().map(|node| node.process().pid())).collect();
    rest.extend(nodes);
    Server::of(name, asked).with_help_of(pids)
}

/// Waits until the nodes of a cluster have found each other.
pub fn until_connected(nodes: &[Node]) {
    for node in nodes {
        until("a node serves", || serves(node.address(), Kind::Redis));
        until("a node is read", || !node.get("/state/get_state").contains("RESUMING"));
    }
    // The nodes are connected when writes to every owner succeed at any level.
    until("the nodes have found each other", || {
        nodes.iter().flat_map(|node| (0..20).map(move |number| (node, number))).all(|(node, number)| {
            let asked = Client::try_connect(node.address()).and_then(|mut client| {
                client.try_send(&dynomite_tests::resp::words(&format!("SET warm:{number} up")))?;
                client.try_reply()
            });
            asked.is_ok_and(|reply| !reply.is_error())
        })
    });
}
