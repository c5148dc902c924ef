//! `bench hot-keys`: what it gains to answer hot keys from memory, and what that costs where no key is hot.
//!
//! Connections stay open, and servers take turns with a fixed number of requests each.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use dynomite_tests::need::target;
use dynomite_tests::{Client, Datastore};
use serde_json::json;

use crate::interval::{Claim, Verdict};
use crate::load::{Generator, KEYS, Load, Verb};
use crate::places::Server;
use crate::turns::{self, Quantity, TURN, Turn, Turns, cpu, cpu_parts, rate, ratio};
use crate::{Args, machine, node, report};

const DIRECT: usize = 0;
const OFF: usize = 1;
const AUTO: usize = 2;
/// The two lines of a load: the end of the name, and the value.
const RATE: (&str, Quantity) = ("", rate);
const CPU: (&str, Quantity) = (", CPU per request", cpu);
/// Requests a second while the datastore runs scripts.
const PACE: f64 = 2000.0;
const SCRIPT: &str = "local t = redis.call('time') local e = t[1] * 1000000 + t[2] + 30000 repeat t = redis.call('time') until t[1] * 1000000 + t[2] >= e";

/// A claim about `AUTO` in proportion to another server.
#[derive(Clone, Copy)]
struct HotKeyTarget {
    line: (&'static str, Quantity),
    other: usize,
    claim: Claim,
}

pub fn one_key(key: &str) -> bool {
    key.ends_with(":000007")
}

pub fn run(args: &Args) -> Result<()> {
    machine::raise_open_files()?;
    let Some(datastore) = Datastore::redis() else { bail!("redis-server is needed") };
    let with = |mode: &str| {
        node::ours(args, &datastore).line("kernel: {mode: off}").line(&format!("hot_keys: {{mode: {mode}}}"))
    };
    let places = [
        Server::direct(&datastore),
        Server::node("hot_keys off", with("off")).with_help_of(vec![datastore.process().pid()]),
        Server::node("hot_keys auto", with("auto")).with_help_of(vec![datastore.process().pid()]),
    ];
    Load::new(Verb::Get, 100, 1, 1).fill(datastore.address())?;
    let hot = |connections, pipeline| Load { keys: one_key, ..Load::new(Verb::Get, 100, connections, pipeline) };
    let mut loads: Vec<(&str, Load)> = [(1, 1), (8, 1), (50, 1), (50, 16)]
        .map(|(connections, pipeline)| ("one key", hot(connections, pipeline)))
        .into();
    // Each of these is read some hundred times a second, which is just hot.
    loads.push(("1 000 keys", Load::new(Verb::Get, 100, 50, 16)));
    let cold = |verb, pipeline| Load { batches: 10 * KEYS / pipeline, ..Load::new(verb, 100, 50, pipeline) };
    loads.splice(..0, [cold(Verb::Set, 16), cold(Verb::Get, 16), cold(Verb::Get, 1)].map(|load| ("10 000 keys", load)));
    let before = machine::load_average();
    let (mut table, mut numbers) = (String::new(), Vec::new());
    for (keys, load) in loads {
        let name = format!("{keys}: {}", load.name());
        if !args.wants(&name) {
            continue;
        }
        let target = match (keys, load.connections, load.pipeline) {
            ("one key", 50, 16) => Some(HotKeyTarget { line: RATE, other: DIRECT, claim: Claim::AtLeast(1.5) }),
            ("one key", 50, 1) => Some(HotKeyTarget { line: CPU, other: DIRECT, claim: Claim::AtMost(1.0) }),
            ("10 000 keys", ..) => Some(HotKeyTarget { line: CPU, other: OFF, claim: Claim::AtMost(1.01) }),
            _ => None,
        };
        let rounds = measure(args, load, &places, target)?;
        for (what, value) in [RATE, CPU] {
            let cells = [(OFF, DIRECT), (AUTO, DIRECT), (AUTO, OFF)].map(|(one, other)| {
                let target = target.filter(|target| (target.line.0, AUTO, target.other) == (what, one, other));
                ratio(&rounds, one, other, value).against(target.map(|target| target.claim))
            });
            let line = format!("| {name}{what} | {} |\n", cells.join(" | "));
            eprint!("{line}");
            table += &line;
        }
        let [direct, off, auto] = [DIRECT, OFF, AUTO].map(|place| cpu_parts(&rounds, place));
        table += &format!("| {name}, µs per request: direct {direct} | {off} | {auto} | – |\n");
        numbers.push(json!({ "load": name, "rounds": turns::numbers(&rounds) }));
    }
    let name = "one key: GET 100 B, 50 connections, CPU of Redis per request";
    if args.wants(name) {
        let [direct, off, on] = places.each_ref().map(|place| datastore_cpu(hot(50, 1), place, &datastore));
        table += &format!("| {name}: direct {:.1} µs | {:.1} µs | {:.1} µs | – |\n", direct?, off?, on?);
    }
    let name = "one key: GET 100 B, 50 connections at 2k/s, p99 latency while Redis runs scripts of 30 ms";
    if args.wants(name) {
        let [direct, off, on] = [0, 1, 2].map(|place| with_scripts(hot(50, 1), &places[place], &datastore));
        table += &format!("| {name}: direct {:.1} ms | {:.1} ms | {:.1} ms | – |\n", direct?, off?, on?);
    }
    let text = format!(
        "{}; load average {before} before, {} after. In proportion to Redis itself in the same round, the last column to the node without: the median with \
         its middle half.{}\n\n| load | hot_keys off | hot_keys auto | auto : off |\n|---|---|---|---|\n{table}",
        machine::describe(),
        machine::load_average(),
        machine::CpuParts::LEGEND,
    );
    report::write("Hot keys", &text, &json!(numbers), &target().join("bench"), args.save.as_deref().map(Path::new))
}

fn measure(args: &Args, load: Load, places: &[Server], target: Option<HotKeyTarget>) -> Result<Vec<Vec<Turn>>> {
    let mut turns = Turns::begin(load, places, args.seconds.map_or(TURN, Duration::from_secs_f64))?;
    // Keys become hot within this time.
    turns.generator(AUTO)?.run(Duration::from_millis(300))?;
    let is_open = |rounds: &[Vec<Turn>]| {
        target.is_some_and(|target| {
            ratio(rounds, AUTO, target.other, target.line.1).verdict(target.claim) == Verdict::Open
        })
    };
    let mut rounds = Vec::new();
    while args.round_limits().needs_more(rounds.len(), || is_open(&rounds)) {
        rounds.push(turns.round(load).into_iter().collect::<Option<Vec<Turn>>>().context("a server fails")?);
    }
    Ok(rounds)
}

/// Returns the processor time of Redis for one request, in microseconds.
fn datastore_cpu(load: Load, place: &Server, datastore: &Datastore) -> Result<f64> {
    let mut generator = Generator::connect(load, place)?;
    generator.run(Duration::from_millis(200))?;
    let before = datastore.process().cpu();
    let done = generator.run(Duration::from_secs(1))?;
    Ok(datastore.process().cpu().saturating_sub(before).as_secs_f64() * 1e6 / done.requests as f64)
}

/// Returns the latency in milliseconds that 99 of 100 requests keep, while another client lets Redis run scripts.
fn with_scripts(load: Load, place: &Server, datastore: &Datastore) -> Result<f64> {
    let mut generator = Generator::connect(load, place)?;
    generator.paced(PACE, Duration::from_millis(500))?;
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut client: Client = datastore.client();
            while !is_over.load(Ordering::Relaxed) {
                client.call(["EVAL", SCRIPT, "0"]);
                std::thread::sleep(Duration::from_millis(100));
            }
        });
        let latencies = generator.paced(PACE, Duration::from_secs(2));
        is_over.store(true, Ordering::Relaxed);
        Ok(latencies?.1.percentile(0.99).as_secs_f64() * 1e3)
    })
}
