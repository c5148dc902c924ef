//! `bench gossip`: rounds, bytes and memory of gossip. `bench join`: how fast a replacing node is filled, and what clients notice.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use dynomite_cluster::Announcement;
use dynomite_ring::NodeState;
use dynomite_tests::cluster::{self, Placement, Shape};
use dynomite_tests::gossip::{self, Seen, Simulation};
use dynomite_tests::need::target;
use dynomite_tests::until::holds_within;
use dynomite_tests::{Client, Datastore, Host, Node, SetOnDrop, Value, until};
use serde_json::json;

use crate::growth::own_memory;
use crate::places::absolute;
use crate::{Args, machine, node, report};

const LOSS_PERCENT: usize = 10;
const TABLE_MEMBERS: usize = 1000;
const CLIENTS: usize = 8;
/// Between two requests of a client.
const PAUSE: Duration = Duration::from_millis(2);
const PATIENCE: Duration = Duration::from_secs(120);

pub fn gossip(args: &Args) -> Result<()> {
    let kilobytes = table_memory()?;
    let mut text = format!(
        "Simulated; {LOSS_PERCENT} % of the exchanges are lost. Only regular rounds count: a real node also tells all others of a new state at once.\n\n\
         | nodes | rounds until all know all | until all know a new state | until all agree after a partition | KB a second and node, in and out, at `gos_interval: 1000` |\n\
         |---|---|---|---|---|\n"
    );
    let mut rows = Vec::new();
    for nodes in [3, 50, 500].into_iter().take(if args.quick { 2 } else { 3 }) {
        let mut cluster = Simulation::start(nodes, LOSS_PERCENT, 1);
        let start = cluster.settle();
        cluster.members[1].state = NodeState::Standby;
        let state = cluster.settle();
        cluster.sides[..nodes / 3].fill(Some(1));
        (cluster.members[0].state, cluster.members[nodes - 1].state) = (NodeState::WritesOnly, NodeState::Standby);
        (0..3).for_each(|_| cluster.round());
        cluster.sides.fill(Some(0));
        let partition = cluster.settle();
        (cluster.bytes, cluster.loss_percent) = (0, 0);
        cluster.round();
        let bytes = 2 * cluster.bytes / nodes;
        text += &format!("| {nodes} | {start} | {state} | {partition} | {:.1} |\n", bytes as f64 / 1e3);
        rows.push(json!({ "nodes": nodes, "start": start, "state": state, "partition": partition, "bytes": bytes }));
    }
    text += &format!("\nA table of {TABLE_MEMBERS} members takes {kilobytes:.0} KB, with its ring.\n");
    let numbers = json!({ "rows": rows, "table_kilobytes": kilobytes });
    report::write("Gossip", &text, &numbers, &target().join("bench"), args.save.as_deref())
}

/// In kilobytes. Several tables are built, because one is small.
fn table_memory() -> Result<f64> {
    let (mut cluster, sides, before) = (Simulation::start(50, 0, 1), vec![None; TABLE_MEMBERS], own_memory()?);
    for member in &mut cluster.members {
        let announce = |number| Announcement {
            node: gossip::node(number, number),
            is_complete: true,
            state: NodeState::Normal,
            stamp: 1,
            is_own: false,
            release: None,
        };
        for witness in [0, 1].map(|number| gossip::node(number, number)) {
            member.membership.on_table(&witness, (0..TABLE_MEMBERS).map(announce).collect(), 1, &Seen(&sides, 0));
        }
        ensure!(member.membership.topology().nodes().count() == TABLE_MEMBERS, "members are missing");
    }
    Ok((own_memory()? - before) * 1e3 / cluster.members.len() as f64)
}

pub fn join(args: &Args) -> Result<()> {
    let keys = if args.quick { 100_000 } else { 1_000_000 };
    let shape = Shape::plain(1, 3, 1).line("enable_gossip: true").line("gos_interval: 1000");
    let shape = shape.line("read_consistency: dc_safe_quorum").line("write_consistency: dc_safe_quorum");
    let datastores: Vec<Datastore> =
        (0..4).map(|_| Datastore::redis()).collect::<Option<_>>().context("redis-server is needed")?;
    for mut client in datastores[..3].iter().map(Datastore::client) {
        let script = "for n = ARGV[1], ARGV[1] + 9999 do redis.call('SET', 'key:' .. n, string.rep(redis.sha1hex(n), 3):sub(1, 100)) end";
        (0..keys).step_by(10_000).for_each(|first| _ = client.call(["EVAL", script, "0", &first.to_string()]));
    }
    let start = |shape: &Shape, place: &Placement, known: &[Placement], datastore| {
        let mut settings = cluster::settings(shape, place, known, Some(datastore));
        if let Some(program) = &args.dynomite {
            settings.program = absolute(program);
        }
        Node::start_unchecked(node::configured(args, settings))
    };
    let places = cluster::places(&shape);
    let mut nodes: Vec<Node> =
        places.iter().zip(&datastores).map(|(place, datastore)| start(&shape, place, &places, datastore)).collect();
    crate::cluster::until_connected(&nodes);
    until("all nodes are read", || nodes[0].get("/cluster_describe").matches("\"UP\"").count() == 2);

    let before = under_load(&nodes[0], keys, || std::thread::sleep(Duration::from_secs(3)))?;
    nodes[2].kill();
    let (place, started) = (Placement { host: Host::fresh(), ..places[2].clone() }, Instant::now());
    let new = start(&shape.line("fill_empty_datastore: true"), &place, &places[..2], &datastores[3]);
    let during = under_load(&nodes[0], keys, || {
        _ = holds_within(PATIENCE, || {
            std::thread::sleep(Duration::from_millis(50));
            new.try_stat("fills") == Some(1)
        });
    })?;
    let seconds = started.elapsed().as_secs_f64();
    ensure!(new.stat("fills") == 1, "the node was not filled: {}", new.log());
    let after = under_load(&nodes[0], keys, || std::thread::sleep(Duration::from_secs(3)))?;
    let counted = Value::Integer((before.len() + during.len() + after.len()) as i64 / 2).text();
    until("the new datastore has each INCR once", || datastores[3].client().ask("GET counter").text() == counted);
    ensure!(datastores[3].client().ask("DBSIZE") == datastores[0].client().ask("DBSIZE"), "keys are missing");

    let mut text = format!(
        "{}.\n\n| GET and INCR of {CLIENTS} clients at `dc_safe_quorum`, three racks | p50 | p99 | longest |\n|---|---|---|---|\n",
        machine::describe()
    );
    let mut rows = Vec::new();
    for (name, micros) in [("before", before), ("while a replacing node is filled", during), ("afterwards", after)] {
        let [p50, p99, max] = [50, 99, 100].map(|percent| micros[(micros.len() - 1) * percent / 100]);
        text += &format!("| {name} | {p50} µs | {p99} µs | {max} µs |\n");
        rows.push(json!({ "phase": name, "p50": p50, "p99": p99, "max": max }));
    }
    let rate = keys as f64 / seconds;
    text += &format!(
        "\n{keys} keys of 100 bytes in {seconds:.1} s from the start of the node: {rate:.0} keys a second. \
         No request failed, and each of {counted} INCRs counts once.\n"
    );
    let numbers = json!({ "phases": rows, "keys_per_second": rate });
    report::write("A node that replaces another one", &text, &numbers, &target().join("bench"), args.save.as_deref())
}

/// Returns the sorted latencies of requests while `act` runs, in microseconds. Every second one is an INCR.
fn under_load(node: &Node, keys: usize, act: impl FnOnce()) -> Result<Vec<u64>> {
    let (is_over, address) = (AtomicBool::new(false), node.address());
    let ask = || -> Result<Vec<u64>> {
        let (mut client, mut micros) = (Client::connect(address), Vec::new());
        while !is_over.load(Ordering::Relaxed) {
            for line in [&format!("GET key:{}", micros.len() * 7919 % keys), "INCR counter"] {
                let (started, reply) = (Instant::now(), client.ask(line));
                micros.push(started.elapsed().as_micros() as u64);
                ensure!(!reply.is_error() && reply != Value::Null, "{line}: {reply:?}");
                std::thread::sleep(PAUSE);
            }
        }
        Ok(micros)
    };
    std::thread::scope(|scope| {
        let (end, clients) = (SetOnDrop(&is_over), [(); CLIENTS].map(|()| scope.spawn(ask)));
        act();
        drop(end);
        let mut all = Vec::new();
        for client in clients {
            all.extend(client.join().map_err(|_| anyhow!("a client has failed"))??);
        }
        all.sort_unstable();
        Ok(all)
    })
}
