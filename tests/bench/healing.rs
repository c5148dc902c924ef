//! `bench healing`: a replica is away while clients write, and is back: how long it takes until it is equal, what clients notice, and what hints
//! and the comparison of all keys cost.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use dynomite_base::MissedWrite;
use dynomite_protocol::Protocol;
use dynomite_ring::{PeerId, Token, Topology, topology};
use dynomite_state::{Hints, MissedWrites};
use dynomite_tests::cluster::Shape;
use dynomite_tests::{Node, until};
use serde_json::json;

use crate::outage::{KEYS, Scene, differing, fill};
use crate::{Args, machine, report};

const CHANGED: usize = 1000;
/// Until two datastores are equal.
const PATIENCE: Duration = Duration::from_secs(60);
/// Hints for the measurement of their cost.
const HINTS: usize = 500_000;

pub fn run(args: &Args) -> Result<()> {
    machine::raise_open_files()?;
    let away = Duration::from_secs_f64(args.seconds.unwrap_or(if args.quick { 5.0 } else { 60.0 }));
    let directory = tempfile::tempdir()?;
    let shape = Shape::plain(1, 3, 1).line(&format!("state_directory: {}", directory.path().display()));

    let mut scene = Scene::start(args, &shape)?;
    let mut missed = 0;
    let outage = scene.run(away, PATIENCE, |nodes| missed = pending(&nodes[0]), |nodes| pending(&nodes[0]) == 0)?;
    let Scene { nodes, datastores } = scene;
    let healed_in = Healed { after: outage.caught_up_in, keys: nodes[2].stat("keys_healed") };
    let started = Instant::now();
    until("all replicas are equal", || differing(&datastores[0], &datastores[2]) == 0);
    let equal_in = started.elapsed();

    // The clients have created several times as many keys.
    nodes[0].client().ask("FLUSHALL");
    fill(&nodes[0]);
    until("all replicas have the keys", || {
        datastores.iter().all(|datastore| datastore.client().ask("DBSIZE").integer() == Some(KEYS as i64))
    });
    let mut client = datastores[2].client();
    for key in 0..CHANGED {
        client.ask(&format!("INCR n{}", key * (KEYS / CHANGED)));
    }
    let figures = || (nodes[2].stat("compare_micros"), nodes[2].stat("keys_compared"), nodes[2].stat("compared_at"));
    let (before, started) = (figures(), Instant::now());
    nodes[2].post("/v1/repair");
    // Digests of all keys would keep the datastores from the comparison.
    let changed =
        format!("MGET{}", (0..CHANGED).map(|key| format!(" n{}", key * (KEYS / CHANGED))).collect::<String>());
    while client.ask(&changed).elements().iter().any(|value| value.text() != "0") {
        if started.elapsed() > PATIENCE {
            bail!("{} keys still differ after {PATIENCE:?}", differing(&datastores[0], &datastores[2]));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    let repaired_in = started.elapsed();
    until("all keys are compared", || figures().2 > before.2);
    let (compared_in, now) = (started.elapsed(), figures());
    let (busy, compared) = (now.0 - before.0, now.1 - before.1);

    let (mut table, rows) = (outage.table, outage.rows);
    let copied_per_second = healed_in.keys as f64 / healed_in.after.as_secs_f64();
    let compared_per_second = compared as f64 / compared_in.as_secs_f64();
    let hint_nanos = hint_cost();
    table += &format!(
        "\nAway for {} s: {missed} keys missed, all copied {:.1} s after the start of its node, {copied_per_second:.0} keys a second; equal {:.1} s \
         later. A hint costs the node that keeps it {hint_nanos:.0} ns of a write. Then {CHANGED} of {KEYS} keys were changed behind the node's \
         back: repaired within {:.1} s. {compared_per_second:.0} keys a second were compared, with {:.1} µs of the datastore's time for each.\n",
        away.as_secs(),
        healed_in.after.as_secs_f64(),
        equal_in.as_secs_f64(),
        repaired_in.as_secs_f64(),
        busy as f64 / compared.max(1) as f64,
    );
    let numbers = json!({
        "phases": rows,
        "missed": missed,
        "healed_seconds": healed_in.after.as_secs_f64(),
        "copied_per_second": copied_per_second,
        "equal_seconds": equal_in.as_secs_f64(),
        "hint_nanoseconds": hint_nanos,
        "repaired_seconds": repaired_in.as_secs_f64(),
        "compared_per_second": compared_per_second,
    });
    report::write(
        "A replica that was away",
        &table,
        &numbers,
        &dynomite_tests::need::target().join("bench"),
        args.save.as_deref(),
    )
}

/// How a replica got what it had missed.
struct Healed {
    /// Since the start of its node.
    after: Duration,
    keys: u64,
}

/// Returns the nanoseconds that a missed write takes more than another one.
fn hint_cost() -> f64 {
    let node = |rack: &str| topology::Node {
        name: rack.to_owned(),
        host: rack.to_owned(),
        port: 8101,
        datacenter: "dc".to_owned(),
        rack: rack.to_owned(),
        tokens: vec![Token(1)],
        secured: false,
        clients: None,
    };
    let topology = Topology::build(node("r1"), vec![node("r2")]).expect("a ring");
    let (hints, mut missed) = (Hints::default(), MissedWrites::default());
    let frames: Vec<String> =
        (0..HINTS).map(|key| format!("*3\r\n$3\r\nSET\r\n$10\r\nkey{key:07}\r\n$1\r\n1\r\n")).collect();
    let started = Instant::now();
    for some in frames.chunks(8) {
        some.iter().for_each(|frame| missed.add(PeerId(1), MissedWrite::peer_down, frame.as_bytes(), Protocol::Resp));
        hints.add(missed.take(&topology), 1);
    }
    assert!(hints.unsaved(Duration::ZERO).len() > HINTS);
    started.elapsed().as_nanos() as f64 / HINTS as f64
}

/// How many keys the replicas lack, as far as this node knows.
fn pending(node: &Node) -> u64 {
    let replicas: serde_json::Value = serde_json::from_str(&node.get("/v1/hints")).unwrap_or_default();
    let of = |replica: &serde_json::Value| {
        replica["keys"].as_u64().unwrap_or(0) + u64::from(replica["misses_unknown_keys"] == true)
    };
    replicas["replicas"].as_array().map_or(0, |replicas| replicas.iter().map(of).sum())
}
