//! Counts the round trips between hosts for which a request waits, and the bytes that it causes there. The hosts reach each
//! other through relays. A request's round trips are the time that a delay in the relays adds, divided by that delay.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use dynomite_tests::cluster::{self, Shape};
use dynomite_tests::need::target;
use dynomite_tests::{Node, NodeOptions};
use serde_json::json;

use super::quorum::{DC_ONE_READS, FOLLOWER, until_first_leads, with_replicas};
use super::{datastores, init, ours, until_connected};
use crate::load::{Generator, Load, Verb, any_key};
use crate::network::{Network, at_quorum};
use crate::places::{Server, absolute};
use crate::{Args, report};

const ROUND_TRIP: Duration = Duration::from_millis(40);
const TIMED_REQUESTS: usize = 9;
/// The pipelines of all connections while bytes are counted.
const COUNTED_PIPELINES: usize = 1000;

/// The name of a cluster, and its figures for GET and for SET.
type Row = (String, [[f64; 3]; 2]);

pub fn run(args: &Args) -> Result<()> {
    if !args.wants("round trips and bytes") {
        return Ok(());
    }
    let mut rows = vec![of_redis()?];
    if let Some(program) = &args.c_dynomite {
        let of_c = |settings: NodeOptions| settings.of_c(absolute(program));
        rows.extend(of_nodes(&at_quorum(Shape::plain(1, 3, 1)), of_c, &[("C Dynomite", FOLLOWER)])?);
    }
    let at_both = [("the log, at a follower", FOLLOWER), ("the log, at the leader", 0)];
    for (line, asked) in [(None, &at_both[..]), (Some(DC_ONE_READS), &[("the log, `dc_one` reads", FOLLOWER)])] {
        let directory = tempfile::tempdir()?;
        let mut lines = init::options(args, directory.path())?;
        // Gossip would tell the nodes each other's addresses behind the relays.
        lines.retain(|line| !line.starts_with("enable_gossip:"));
        lines.extend(line.map(String::from));
        rows.extend(of_nodes(&Shape { lines, ..Shape::redis(1, 3, 1) }, |settings| ours(args, settings), asked)?);
    }
    let mut table =
        "For one request with a value of 100 bytes, GET first and SET second. The client's own round trip and the \
                     headers of TCP are not counted.\n\n\
                     | cluster | round trips | bytes, 1 connection | bytes, pipelined |\n|---|---|---|---|\n"
            .to_owned();
    for (name, [get, set]) in &rows {
        let cells = [(0, 1), (1, 0), (2, 0)].map(|(at, digits)| format!("{:.digits$}, {:.digits$}", get[at], set[at]));
        table += &format!("| {name} | {} |\n", cells.join(" | "));
    }
    report::write("Three racks, between the hosts", &table, &json!(rows), &target().join("bench"), args.save.as_deref())
}

fn of_redis() -> Result<Row> {
    let network = Arc::new(Network::default());
    let (server, _processes) = with_replicas(|primary| Ok(network.clone().relay_to(primary)?.port(primary.port())))?;
    measure(&server, &network)
}

/// Starts a cluster, and measures it through each of the `asked` nodes.
fn of_nodes(
    shape: &Shape,
    adjust: impl Fn(NodeOptions) -> NodeOptions,
    asked: &[(&'static str, usize)],
) -> Result<Vec<Row>> {
    let (network, places) = (Arc::new(Network::default()), cluster::places(shape));
    let datastores = datastores(places.len()).context("redis-server is needed")?;
    let relays = places.iter().map(|place| network.clone().relay(place)).collect::<Result<Vec<_>>>()?;
    let start = |at: usize| {
        let mut seeds = relays.clone();
        seeds[at] = places[at].clone();
        Node::start_unchecked(adjust(cluster::settings(shape, &places[at], &seeds, Some(&datastores[at]))))
    };
    let nodes: Vec<Node> = (0..places.len()).map(start).collect();
    until_connected(&nodes);
    until_first_leads(&nodes);
    asked
        .iter()
        .map(|(name, at)| measure(&Server::owners(name, vec![(nodes[*at].address(), any_key)]), &network))
        .collect()
}

fn measure(server: &Server, network: &Network) -> Result<Row> {
    Load::new(Verb::Get, 100, 1, 1).fill(server.address)?;
    let figures = |verb| -> Result<[f64; 3]> {
        let (single, pipelined) = (Load::new(verb, 100, 1, 1), Load::new(verb, 100, 50, 16));
        Ok([round_trips(single, server, network)?, bytes(single, server, network)?, bytes(pipelined, server, network)?])
    };
    Ok((server.name.into(), [figures(Verb::Get)?, figures(Verb::Set)?]))
}

fn round_trips(load: Load, server: &Server, network: &Network) -> Result<f64> {
    let mut generator = Generator::connect(load, server)?;
    let mut seconds = |round_trip: Duration| -> Result<f64> {
        network.set_delay(round_trip / 2);
        let times = (0..TIMED_REQUESTS).map(|_| generator.run(Duration::ZERO).map(|done| done.seconds));
        Ok(report::median(times.collect::<Result<_>>()?))
    };
    Ok((seconds(ROUND_TRIP)? - seconds(Duration::ZERO)?).max(0.0) / ROUND_TRIP.as_secs_f64())
}

fn bytes(load: Load, server: &Server, network: &Network) -> Result<f64> {
    let mut generator = Generator::connect(load, server)?;
    // A replica that the reply has not waited for gets its bytes a moment later.
    let passed = || {
        thread::sleep(2 * ROUND_TRIP);
        network.bytes()
    };
    let before = passed();
    let done = generator.run_requests((COUNTED_PIPELINES * load.pipeline) as u64)?;
    Ok((passed() - before) as f64 / done.requests as f64)
}
