//! Three racks under a steady load of writes, of which one is down for a while. `bench healing` and `bench absence` use them.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use dynomite_replication::healing::compare::command;
use dynomite_tests::cluster::{self, Shape};
use dynomite_tests::until::holds_within;
use dynomite_tests::{Client, Datastore, Node, Random, SetOnDrop, Value};
use serde_json::json;

use crate::machine::Cpu;
use crate::places::absolute;
use crate::{Args, node};

pub const KEYS: usize = 100_000;
const WRITERS: usize = 16;
/// Of all clients together.
const WRITES_PER_SECOND: u32 = 20_000;
/// Writes that a client sends at once, so that two processors have time left for the copying.
const PIPELINE: u32 = 8;
const PHASES: [&str; 3] = ["all are there", "one is away", "it gets what it has missed"];
/// The length of the first phase.
const BEFORE: Duration = Duration::from_secs(10);

/// Latencies of writes in microseconds, by phase.
type Latencies = [Vec<u32>; PHASES.len()];

pub struct Scene {
    pub nodes: Vec<Node>,
    pub datastores: Vec<Datastore>,
}

/// The latencies of the first node's clients in each phase.
pub struct Outage {
    /// Since the start of the node that was down.
    pub caught_up_in: Duration,
    pub table: String,
    pub rows: Vec<serde_json::Value>,
}

impl Scene {
    pub fn start(args: &Args, shape: &Shape) -> Result<Scene> {
        let datastores: Option<Vec<Datastore>> = (0..3).map(|_| Datastore::redis()).collect();
        let datastores = datastores.context("redis-server is needed")?;
        let hosts = cluster::places(shape);
        let mut nodes: Vec<Node> = Vec::new();
        for (place, datastore) in hosts.iter().zip(&datastores) {
            let mut settings = cluster::settings(shape, place, &hosts, Some(datastore));
            if let Some(program) = &args.dynomite {
                settings.program = absolute(program);
            }
            nodes.push(Node::start_unchecked(node::configured(args, settings)));
        }
        crate::cluster::until_connected(&nodes);
        fill(&nodes[0]);
        Ok(Scene { nodes, datastores })
    }

    /// Kills the last node for the time `away`, calls `before_return`, starts the node, and waits for `has_caught_up`.
    pub fn run(
        &mut self,
        away: Duration,
        patience: Duration,
        before_return: impl FnOnce(&[Node]),
        has_caught_up: impl Fn(&[Node]) -> bool,
    ) -> Result<Outage> {
        let (phase, is_over, nodes) = (&AtomicU8::new(0), &AtomicBool::new(false), &mut self.nodes);
        // At the beginning and the end of each phase.
        let mut readings = vec![Cpu::now()?];
        let (latencies, caught_up_in) = std::thread::scope(|scope| -> Result<_> {
            let (address, end) = (nodes[0].address(), SetOnDrop(is_over));
            let start = |seed| scope.spawn(move || write(Client::connect(address), seed, phase, is_over));
            let writers: Vec<_> = (0..WRITERS as u64).map(start).collect();
            std::thread::sleep(away.min(BEFORE));
            phase.store(1, Ordering::Relaxed);
            nodes[2].kill();
            readings.extend(Cpu::now());
            std::thread::sleep(away);
            before_return(nodes);
            phase.store(2, Ordering::Relaxed);
            readings.extend(Cpu::now());
            let started = Instant::now();
            nodes[2].launch();
            let is_done = || {
                std::thread::sleep(Duration::from_millis(50));
                nodes[2].serves() && has_caught_up(nodes)
            };
            holds_within(patience, is_done).then_some(()).with_context(|| format!("not caught up in {patience:?}"))?;
            let caught_up_in = started.elapsed();
            readings.extend(Cpu::now());
            drop(end);
            let mut latencies = Latencies::default();
            for writer in writers {
                let of_writer = writer.join().map_err(|_| anyhow!("a writer has failed"))?;
                latencies.iter_mut().zip(of_writer).for_each(|(all, some)| all.extend(some));
            }
            Ok((latencies, caught_up_in))
        })?;
        let mut table =
            "| SET, INCR, LPUSH, HSET and EXPIRE of 16 clients × 8 deep, while | per second | p50 | p99 | p99.9 | \
                         longest | steal time |\n|---|---|---|---|---|---|---|\n"
                .to_owned();
        let seconds = [away.min(BEFORE), away, caught_up_in].map(|time| time.as_secs_f64());
        let mut rows = Vec::new();
        let stolen = readings.windows(2).map(|pair| 100.0 * pair[0].stolen_until(&pair[1]));
        for (((name, mut micros), seconds), stolen) in PHASES.iter().zip(latencies).zip(seconds).zip(stolen) {
            micros.sort_unstable();
            let at = |part: f64| micros.get((micros.len() as f64 * part) as usize).copied().unwrap_or(0);
            let (rate, p50, p99, p999) = (micros.len() as f64 / seconds, at(0.5), at(0.99), at(0.999));
            let max = micros.last().copied().unwrap_or(0);
            table += &format!("| {name} | {rate:.0} | {p50} µs | {p99} µs | {p999} µs | {max} µs | {stolen:.0} % |\n");
            rows.push(json!({ "phase": name, "per_second": rate, "p50": p50, "p99": p99, "p999": p999, "max": max }));
        }
        Ok(Outage { caught_up_in, table, rows })
    }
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

/// How many keys differ between two datastores.
pub fn differing(one: &Datastore, other: &Datastore) -> usize {
    let (mut one, mut other) = (one.client(), other.client());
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
        let reply = datastore.call(command(rest, &rest.len().to_string(), false));
        assert!(!reply.elements().is_empty(), "{reply:?}");
        all.extend(reply.elements().iter().map(Value::text));
    }
    all
}

/// Creates `KEYS` counters.
pub fn fill(node: &Node) {
    for keys in (0..KEYS).collect::<Vec<_>>().chunks(1000) {
        let words: Vec<String> = keys.iter().flat_map(|key| [format!("n{key}"), "0".to_owned()]).collect();
        let mut client = node.client();
        client.call([vec!["MSET".to_owned()], words].concat());
    }
}
