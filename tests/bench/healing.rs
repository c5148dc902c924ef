//! `bench healing`: a replica is away while clients write, and is back: how long it takes until it is equal, what clients notice, and what hints
//! and the comparison of all keys cost.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use dynomite_base::MissedWrite;
use dynomite_protocol::Protocol;
use dynomite_replication::healing::compare::command;
use dynomite_ring::{PeerId, Token, Topology, topology};
use dynomite_state::{Hints, MissedWrites};
use dynomite_tests::cluster::{self, Shape};
use dynomite_tests::{Client, Datastore, Node, Random, Value, until};
use serde_json::json;

use crate::machine::Cpu;
use crate::places::absolute;
use crate::{Args, machine, node, report};

const KEYS: usize = 100_000;
const CHANGED: usize = 1000;
const WRITERS: usize = 16;
/// Of all clients together.
const WRITES_PER_SECOND: u32 = 20_000;
/// Writes that a client sends at once, so that two processors have time left for the copying.
const PIPELINE: u32 = 8;
const PHASES: [&str; 3] = ["all are there", "one is away", "it gets what it has missed"];
/// The length of the first phase.
const BEFORE: Duration = Duration::from_secs(10);
/// Until two datastores are equal.
const PATIENCE: Duration = Duration::from_secs(60);
/// Hints for the measurement of their cost.
const HINTS: usize = 500_000;

/// Latencies of writes in microseconds, by phase.
type Latencies = [Vec<u32>; PHASES.len()];

pub fn run(args: &Args) -> Result<()> {
    machine::raise_open_files()?;
    let away = Duration::from_secs_f64(args.seconds.unwrap_or(if args.quick { 5.0 } else { 60.0 }));
    let directory = tempfile::tempdir()?;
    let shape = Shape::redis(1, 3, 1).line(&format!("hints_directory: {}", directory.path().display()));
    let datastores: Option<Vec<Datastore>> = (0..3).map(|_| Datastore::redis()).collect();
    let datastores = datastores.context("redis-server is needed")?;
    let hosts = cluster::places(&shape);
    let mut nodes: Vec<Node> = Vec::new();
    for (place, datastore) in hosts.iter().zip(&datastores) {
        let mut settings = cluster::settings(&shape, place, &hosts, Some(datastore));
        if let Some(program) = &args.dynomite {
            (settings.program, settings.has_default_replication) = (absolute(program), true);
        }
        nodes.push(Node::start_unchecked(node::configured(args, settings)));
    }
    crate::cluster::until_connected(&nodes);
    fill(&nodes[0]);

    let (phase, is_over) = (AtomicU8::new(0), AtomicBool::new(false));
    let address = nodes[0].address();
    // At the beginning and the end of each phase.
    let mut readings = vec![Cpu::now()?];
    let (latencies, missed, healed_in) = std::thread::scope(|scope| -> Result<_> {
        let writers: Vec<_> = (0..WRITERS as u64)
            .map(|seed| {
                let (phase, is_over) = (&phase, &is_over);
                scope.spawn(move || write(Client::connect(address), seed, phase, is_over))
            })
            .collect();
        std::thread::sleep(away.min(BEFORE));
        nodes[2].kill();
        phase.store(1, Ordering::Relaxed);
        readings.extend(Cpu::now());
        std::thread::sleep(away);
        let missed = pending(&nodes[0]);
        phase.store(2, Ordering::Relaxed);
        readings.extend(Cpu::now());
        let started = Instant::now();
        nodes[2].restart();
        while pending(&nodes[0]) > 0 {
            if started.elapsed() > PATIENCE {
                is_over.store(true, Ordering::Relaxed);
                bail!("{} keys are still missing after {PATIENCE:?}", pending(&nodes[0]));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        let healed_in = Healed { after: started.elapsed(), keys: nodes[2].stat("keys_healed") };
        readings.extend(Cpu::now());
        is_over.store(true, Ordering::Relaxed);
        let mut latencies = Latencies::default();
        for writer in writers {
            let of_writer = writer.join().map_err(|_| anyhow::anyhow!("a writer has failed"))?;
            latencies.iter_mut().zip(of_writer).for_each(|(all, some)| all.extend(some));
        }
        Ok((latencies, missed, healed_in))
    })?;
    let started = Instant::now();
    until("all replicas are equal", || differing(&datastores) == 0);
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
            bail!("{} keys still differ after {PATIENCE:?}", differing(&datastores));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    let repaired_in = started.elapsed();
    until("all keys are compared", || figures().2 > before.2);
    let (compared_in, now) = (started.elapsed(), figures());
    let (busy, compared) = (now.0 - before.0, now.1 - before.1);

    let mut table =
        "| SET, INCR, LPUSH, HSET and EXPIRE of 16 clients × 8 deep, while | per second | p50 | p99 | p99.9 | steal time |\n|---|---|---|---|---|---|\n".to_owned();
    let seconds = [away.min(BEFORE), away, healed_in.after].map(|time| time.as_secs_f64());
    let mut rows = Vec::new();
    let stolen = readings.windows(2).map(|pair| 100.0 * pair[0].stolen_until(&pair[1]));
    for (((name, mut micros), seconds), stolen) in PHASES.iter().zip(latencies).zip(seconds).zip(stolen) {
        micros.sort_unstable();
        let at = |part: f64| micros.get((micros.len() as f64 * part) as usize).copied().unwrap_or(0);
        let (rate, p50, p99, p999) = (micros.len() as f64 / seconds, at(0.5), at(0.99), at(0.999));
        table += &format!("| {name} | {rate:.0} | {p50} µs | {p99} µs | {p999} µs | {stolen:.0} % |\n");
        rows.push(json!({ "phase": name, "per_second": rate, "p50": p50, "p99": p99, "p999": p999 }));
    }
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

/// Each writer has its own keys, except for counters: two writes at the same time may arrive in different orders at the replicas.
fn write(mut client: Client, seed: u64, phase: &AtomicU8, is_over: &AtomicBool) -> Latencies {
    let (mut random, mut latencies) = (Random::from_seed(seed), Latencies::default());
    let interval = Duration::from_secs(1) * WRITERS as u32 * PIPELINE / WRITES_PER_SECOND;
    let mut next = Instant::now();
    while !is_over.load(Ordering::Relaxed) {
        std::thread::sleep(next.saturating_duration_since(Instant::now()));
        // With equal intervals, one stall would let all clients send at the same moments from then on.
        next += interval.mul_f64(0.5 + random.below(1000) as f64 / 1000.0);
        let at = usize::from(phase.load(Ordering::Relaxed));
        let mut bytes = Vec::new();
        for _ in 0..PIPELINE {
            let (shared, own) = (random.below(KEYS), random.below(KEYS / WRITERS));
            let line = match random.below(5) {
                0 => format!("SET s{seed}:{own} {shared}"),
                1 => format!("INCR n{shared}"),
                2 => format!("LPUSH l{seed}:{} {shared}", own % 100),
                3 => format!("HSET h{seed}:{} f{} {shared}", own % 1000, own % 10),
                _ => format!("EXPIRE n{shared} 100000"),
            };
            bytes.extend(dynomite_tests::resp::words(&line));
        }
        let started = Instant::now();
        client.send(&bytes);
        for _ in 0..PIPELINE {
            let reply = client.reply();
            assert!(!reply.is_error(), "{reply:?}");
            latencies[at].push(started.elapsed().as_micros() as u32);
        }
    }
    latencies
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

/// How many keys differ between the first datastore and the last one.
fn differing(datastores: &[Datastore]) -> usize {
    let (mut one, mut other) = (datastores[0].client(), datastores[2].client());
    let keys = |client: &mut Client| client.ask("KEYS *").elements().iter().map(Value::text).collect::<Vec<String>>();
    let keys: BTreeSet<String> = keys(&mut one).into_iter().chain(keys(&mut other)).collect();
    let keys: Vec<&[u8]> = keys.iter().map(String::as_bytes).collect();
    let differs = |keys: &[&[u8]]| {
        digests(&mut one, keys).into_iter().zip(digests(&mut other, keys)).filter(|(one, other)| one != other).count()
    };
    keys.chunks(1000).map(differs).sum()
}

fn digests(datastore: &mut Client, keys: &[&[u8]]) -> Vec<String> {
    let mut all = Vec::new();
    while let rest @ [_, ..] = &keys[all.len()..] {
        let reply = datastore.call(command(rest, &rest.len().to_string(), false, false));
        assert!(!reply.elements().is_empty(), "{reply:?}");
        all.extend(reply.elements().iter().map(Value::text));
    }
    all
}

/// Creates `KEYS` counters.
fn fill(node: &Node) {
    for keys in (0..KEYS).collect::<Vec<_>>().chunks(1000) {
        let words: Vec<String> = keys.iter().flat_map(|key| [format!("n{key}"), "0".to_owned()]).collect();
        let mut client = node.client();
        client.call([vec!["MSET".to_owned()], words].concat());
    }
}
