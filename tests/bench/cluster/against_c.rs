//! Three racks with the options of `init` in proportion to C Dynomite, at `dc_quorum` and with a client at a follower.

use std::time::Duration;

use anyhow::{Context as _, Result};
use dynomite_tests::address::CLIENT_PORT;
use dynomite_tests::cluster::Shape;
use dynomite_tests::site::{self, Site};
use dynomite_tests::{Datastore, Kind, Node, until};

use super::quorum::{FOLLOWER, LARGE_BYTES, LOG, start_from_init, thread_time};
use super::{server_at, start_nodes};
use crate::load::{Load, Verb};
use crate::network::at_quorum;
use crate::places::{Server, absolute};
use crate::report::Unit;
use crate::suite::{self, Claims, Task};
use crate::{Args, machine};

const IDLE: Duration = Duration::from_secs(10);
const RELAXED: &str = "durability: relaxed";

fn start_c(
    args: &Args,
    name: &'static str,
    options: &[&str],
    rest: &mut Vec<Node>,
) -> Result<(Server, Vec<Datastore>)> {
    let program = absolute(args.c_dynomite.as_deref().context("this part needs --c-dynomite")?);
    let datastores: Option<Vec<_>> = (0..3).map(|_| Datastore::start_with(Kind::Redis, options)).collect();
    let datastores = datastores.context("redis-server is needed")?;
    let nodes =
        start_nodes(&at_quorum(Shape::plain(1, 3, 1)), &datastores, |_, settings| settings.of_c(program.clone()));
    Ok((server_at(name, (nodes, FOLLOWER), &datastores, rest), datastores))
}

/// Starts the cluster of `init`, and returns a follower.
fn start_secure(site: &mut Site, durability: &str) -> Result<Server> {
    let hosts = site.init(1);
    site.init_with(&format!("--set durability={durability}"), 0);
    site.start_healthy(&hosts).context("redis-server is needed")?;
    let leader = format!("; leader {}:", hosts[0].0);
    until("the first node leads", || site::run(&site.file(hosts[0]), "admin status", 0).matches(&leader).count() == 3);
    let processes = site.running.iter().flat_map(|(node, datastore)| [node.pid(), datastore.process().pid()]);
    let follower = hosts[FOLLOWER].port(CLIENT_PORT);
    Ok(Server::with_password("with TLS and a password", follower, site.read("password"))
        .with_help_of(processes.collect()))
}

fn with_target(load: Load, ratio: f64) -> Task {
    Task::Throughput(load, Claims { server: 1, rate_min: Some(ratio), cpu_max: None })
}

fn memory_after(idle: Duration) -> Task {
    let measure = move |place: &Server, _| {
        if place.name == LOG {
            std::thread::sleep(idle);
        }
        let nodes = place.processes().into_iter().filter(|pid| !machine::is_datastore(*pid));
        Ok(Some(nodes.map(machine::resident_bytes).sum::<Result<u64>>()? as f64))
    };
    Task::new(format!("memory of all nodes {} s after the loads", idle.as_secs()), Unit::Bytes, measure).once()
}

/// Both sides sync each write before its reply.
pub fn with_syncs(args: &Args) -> Result<()> {
    let (directory, mut rest) = (tempfile::tempdir()?, Vec::new());
    let always = ["--appendonly", "yes", "--appendfsync", "always"];
    let (of_c, _datastores_of_c) = start_c(args, "C Dynomite", &always, &mut rest)?;
    let (nodes, datastores) = start_from_init(args, directory.path(), &["workers: 1"])?;
    let mut site = Site::new(directory.path().join("secure"));
    let places = [of_c, server_at(LOG, (nodes, FOLLOWER), &datastores, &mut rest), start_secure(&mut site, "sync")?];
    let targets = [(100, 1, 1, 1.5), (100, 50, 1, 1.7), (100, 50, 16, 5.0), (LARGE_BYTES, 4, 1, 1.0)];
    let task = |(bytes, connections, depth, ratio)| with_target(Load::new(Verb::Set, bytes, connections, depth), ratio);
    suite::run(args, "The log against C Dynomite over Redis with appendfsync always", &places, targets.map(task).into())
}

/// No reply waits for a disk on either side.
pub fn run(args: &Args) -> Result<()> {
    let (directory, mut rest) = (tempfile::tempdir()?, Vec::new());
    let (of_c, _datastores_of_c) = start_c(args, "C Dynomite", &[], &mut rest)?;
    let (nodes, datastores) = start_from_init(args, directory.path(), &["workers: 1", RELAXED])?;
    let (writer, redis) = (nodes[0].process().pid(), datastores[0].process().pid());
    let mut site = Site::new(directory.path().join("secure"));
    let places = [of_c, server_at(LOG, (nodes, FOLLOWER), &datastores, &mut rest), start_secure(&mut site, "relaxed")?];
    let load = |verb, connections| Load::new(verb, 100, connections, 1);
    for place in &places {
        load(Verb::Get, 1).fill_server(place)?;
    }
    let targets = [(Verb::Get, 1, 1.3), (Verb::Set, 1, 1.15), (Verb::Get, 50, 1.7), (Verb::Set, 50, 1.3)];
    let mut tasks = Vec::from(targets.map(|(verb, connections, ratio)| with_target(load(verb, connections), ratio)));
    for verb in [Verb::Get, Verb::Set] {
        tasks.extend([thread_time(load(verb, 50), writer, true), thread_time(load(verb, 50), redis, false)]);
    }
    suite::run(args, "The log against C Dynomite", &places, tasks)?;

    // The log writes each value to a file in each rack, and so does an AOF.
    let (with_aof, _datastores_with_aof) = start_c(args, "C Dynomite with AOF", &["--appendonly", "yes"], &mut rest)?;
    let [_, ours, secure] = places;
    let tasks = vec![
        with_target(Load::new(Verb::Set, LARGE_BYTES, 4, 1), 0.9),
        memory_after(Duration::ZERO),
        memory_after(IDLE),
    ];
    suite::run(args, "The log against C Dynomite over Redis with AOF", &[with_aof, ours, secure], tasks)
}
