//! `bench kernel`: compares the node with and without the fast path, for few and for many clients. `forced`: the kernel
//! answers however many clients there are. `auto` is to be as fast as the better of the two, whatever the load.
//!
//! Connections stay open, servers take turns with a fixed number of requests each, and turns go on until the claim about
//! `auto` is decided or there were `--rounds-max` rounds: on a shared machine, no single measurement means anything.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use dynomite_tests::need::target;
use dynomite_tests::{Datastore, until};
use serde_json::{Value, json};

use crate::interval::{Claim, Sample, Verdict};
use crate::load::{Load, Verb};
use crate::places::Server;
use crate::turns::{self, Quantity, TURN, Turn, Turns, cpu, cpu_parts, rate, ratio};
use crate::{Args, machine, node, report};

/// Value sizes, and connections with the depth of their pipelines.
const SIZES: [(usize, &str); 2] = [(100, "100 bytes"), (16 << 10, "16 KB")];
const CONNECTIONS: [(usize, usize); 8] = [(1, 1), (2, 1), (4, 1), (6, 1), (8, 1), (16, 1), (50, 1), (50, 16)];

/// `auto` is claimed to have at least this share of the throughput of the better of `off` and `forced`.
const CLAIMED: f64 = 0.97;
/// A node needs so long to adopt or release its clients.
const SETTLE: Duration = Duration::from_secs(2);

const DIRECT: usize = 0;
const OFF: usize = 1;
const AUTO: usize = 2;
const FORCED: usize = 3;

pub fn run(args: &Args) -> Result<()> {
    machine::raise_open_files()?;
    // Each has a Redis of its own. The scheduler places a process by its recent load, and at one connection that changes the
    // latency by a factor of two.
    let datastores: Option<Vec<Datastore>> = (DIRECT..=FORCED + 1).map(|_| Datastore::redis()).collect();
    let Some(datastores) = datastores else { bail!("redis-server is needed") };
    let with = |place: usize, kernel: &str| node::ours(args, &datastores[place]).line(&format!("kernel: {{{kernel}}}"));
    let mut places = vec![
        Server::direct(&datastores[DIRECT]),
        Server::node("off", with(OFF, "mode: off")),
        Server::node("auto", with(AUTO, "mode: auto")),
        Server::node("forced", with(FORCED, "mode: auto, busy_clients_max: 1000000")),
    ];
    if !args.alone {
        node::others(args, &datastores[FORCED + 1], &mut places)?;
    }
    let pids: Vec<i32> = datastores.iter().map(|datastore| datastore.process().pid()).collect();
    let places: Vec<Server> = places.into_iter().map(|place| place.with_help_of(pids.clone())).collect();
    for place in &places[AUTO..=FORCED] {
        until("the fast path is on", || {
            place.as_node().is_some_and(|node| node.get("/v1/kernel").contains("\"on\": true"))
        });
    }
    for (value_bytes, size) in SIZES {
        let loads = CONNECTIONS.map(|(connections, pipeline)| Load::new(Verb::Get, value_bytes, connections, pipeline));
        let loads: Vec<Load> = loads.into_iter().filter(|load| args.wants(&load.name())).collect();
        if loads.is_empty() {
            continue;
        }
        datastores.iter().try_for_each(|datastore| loads[0].fill(datastore.address()))?;
        let before = machine::load_average();
        let rows = loads.into_iter().map(|load| Row::measure(args, load, &places));
        let rows = rows.collect::<Result<Vec<Row>>>()?;
        let title = format!("The fast path in the kernel, values of {size}");
        let names: Vec<&str> = places.iter().map(|place| place.name).collect();
        let table = table(&names, &rows, &before);
        let numbers = json!({ "places": names, "loads": rows.iter().map(Row::numbers).collect::<Vec<_>>() });
        report::write(&title, &table, &numbers, &target().join("bench"), args.save.as_deref().map(Path::new))?;
    }
    Ok(())
}

/// One load, measured on all servers.
struct Row {
    name: String,
    /// The number of requests of one turn.
    requests: u64,
    /// For each round and server.
    rounds: Vec<Vec<Turn>>,
}

impl Row {
    fn measure(args: &Args, load: Load, places: &[Server]) -> Result<Row> {
        let mut turns = Turns::begin(load, places, TURN)?;
        turns.generator(AUTO)?.run(SETTLE)?;
        let mut row = Row { name: load.name(), requests: turns.requests, rounds: Vec::new() };
        while args.round_limits().needs_more(row.rounds.len(), || row.is_open()) {
            let round: Option<Vec<Turn>> = turns.round(load).into_iter().collect();
            row.rounds.push(round.context("a server fails")?);
        }
        eprintln!("{}", row.line(&places.iter().map(|place| place.name).collect::<Vec<_>>()));
        Ok(row)
    }

    fn median(&self, place: usize, value: Quantity) -> f64 {
        Sample::new(self.rounds.iter().map(|round| value(&round[place])).collect()).expect("there are rounds").median()
    }

    fn is_open(&self) -> bool {
        [rate, per_cpu].into_iter().any(|value: Quantity| self.verdict(value) == Verdict::Open)
    }

    /// Returns the share of `auto` in the better one of `off` and `forced`. More of `value` is better.
    fn share(&self, value: Quantity) -> (usize, Sample) {
        let better = if ratio(&self.rounds, FORCED, OFF, value).median() > 1.0 { FORCED } else { OFF };
        (better, ratio(&self.rounds, AUTO, better, value))
    }

    fn verdict(&self, value: Quantity) -> Verdict {
        self.share(value).1.verdict(Claim::AtLeast(CLAIMED))
    }

    /// The claim, with the ratio only if that decides it.
    fn claim(&self, names: &[&str], value: Quantity) -> String {
        let (better, share) = self.share(value);
        format!("of {}: {}", names[better], share.against(Some(Claim::AtLeast(CLAIMED))))
    }

    fn line(&self, names: &[&str]) -> String {
        let rates =
            names.iter().enumerate().map(|(place, name)| format!("{name} {:.1}k/s", self.median(place, rate) / 1e3));
        let claims = [rate, per_cpu].map(|value: Quantity| self.claim(names, value));
        format!("{}: {}; auto {}", self.name, rates.collect::<Vec<_>>().join(", "), claims.join(", CPU "))
    }

    fn numbers(&self) -> Value {
        json!({ "load": self.name, "requests": self.requests, "rounds": turns::numbers(&self.rounds) })
    }
}

/// Requests for the same processor time. On a machine that does other things, too, this varies less than the rate.
fn per_cpu(value: &Turn) -> f64 {
    1.0 / cpu(value)
}

fn table(names: &[&str], rows: &[Row], load_before: &str) -> String {
    let mut text = format!(
        "{}; load average {load_before} before, {} after. Servers take turns with a fixed number of requests over open connections. Each cell: the median, \
         and in proportion to the first server in the same round the median with its middle half. The last column: `auto` in proportion to the better of `off` and \
         `forced`, in throughput and in requests for the same processor time, claimed to be at least {CLAIMED}; only the 95 % interval of the median is given where it contains that.{}\n\n",
        machine::describe(),
        machine::load_average(),
        machine::CpuParts::LEGEND,
    );
    text += &format!("| load | {} | auto : better |\n|---|{}\n", names.join(" | "), "---|".repeat(names.len() + 1));
    for row in rows {
        let lines: [(&str, Quantity, Quantity, f64, &str); 2] =
            [("", rate, rate, 1e3, "k/s"), (", CPU of all processes per request", cpu, per_cpu, 1.0, " µs")];
        for (what, value, claimed, scale, unit) in lines {
            let cell = |place| {
                let parts = if what.is_empty() { String::new() } else { format!(" {}", cpu_parts(&row.rounds, place)) };
                let shown = format!("{:.1}{unit}{parts}", row.median(place, value) / scale);
                if place == DIRECT { shown } else { format!("{shown}; {}", ratio(&row.rounds, place, DIRECT, value)) }
            };
            let cells: Vec<String> = (0..names.len()).map(cell).collect();
            text += &format!("| {}{what} | {} | {} |\n", row.name, cells.join(" | "), row.claim(names, claimed));
        }
    }
    text
}
