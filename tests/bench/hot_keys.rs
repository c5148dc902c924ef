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

use crate::interval::{Claim, Sample};
use crate::load::{Generator, KEYS, Load, Verb};
use crate::places::Server;
use crate::turns::{TURN, Turn, Turns};
use crate::{Args, machine, node, report};

const ROUNDS: usize = 21;
/// Requests a second while the datastore runs scripts.
const PACE: f64 = 2000.0;
const SCRIPT: &str = "local t = redis.call('time') local e = t[1] * 1000000 + t[2] + 30000 repeat t = redis.call('time') until t[1] * 1000000 + t[2] >= e";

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
        if !args.only.is_empty() && !args.only.iter().any(|word| name.contains(word.as_str())) {
            continue;
        }
        let rounds = measure(args, load, &places)?;
        for (what, value) in [("", (|turn: &Turn| turn.0) as fn(&Turn) -> f64), (", CPU per request", |turn| turn.1)] {
            let (to_direct, to_off) = match (keys, load.connections, load.pipeline, what.is_empty()) {
                ("one key", 50, 16, true) => (Some(Claim::AtLeast(1.5)), None),
                ("one key", 50, 1, false) => (Some(Claim::AtMost(1.0)), None),
                ("10 000 keys", _, _, false) => (None, Some(Claim::AtMost(1.01))),
                _ => (None, None),
            };
            let ratio = |one: usize, other: usize, claim| {
                let ratios = rounds.iter().map(|round| value(&round[one]) / value(&round[other])).collect();
                Sample::new(ratios).expect("there are rounds").against(claim)
            };
            let line = format!(
                "| {name}{what} | {} | {} | {} |\n",
                ratio(1, 0, None),
                ratio(2, 0, to_direct),
                ratio(2, 1, to_off)
            );
            eprint!("{line}");
            table += &line;
        }
        numbers.push(json!({ "load": name, "rounds": rounds }));
    }
    let name = "one key: GET 100 B, 50 connections at 2k/s, p99 latency while Redis runs scripts of 30 ms";
    if args.only.is_empty() || args.only.iter().any(|word| name.contains(word.as_str())) {
        let [direct, off, on] = [0, 1, 2].map(|place| with_scripts(hot(50, 1), &places[place], &datastore));
        table += &format!("| {name}: direct {:.1} ms | {:.1} ms | {:.1} ms | – |\n", direct?, off?, on?);
    }
    let text = format!(
        "{}; load average {before} before, {} after. In proportion to Redis itself in the same round, the last column to the node without: the median with \
         its middle half.\n\n| load | hot_keys off | hot_keys auto | auto : off |\n|---|---|---|---|\n{table}",
        machine::describe(),
        machine::load_average(),
    );
    report::write("Hot keys", &text, &json!(numbers), &target().join("bench"), args.save.as_deref().map(Path::new))
}

fn measure(args: &Args, load: Load, places: &[Server]) -> Result<Vec<Vec<Turn>>> {
    let mut turns = Turns::begin(load, places, TURN)?;
    let rounds = args.rounds.unwrap_or(if args.quick { 7 } else { ROUNDS });
    let rounds = (0..rounds).map(|_| turns.round(load).into_iter().collect::<Option<Vec<Turn>>>());
    rounds.collect::<Option<_>>().context("a server fails")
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
