//! `bench growth-by-key`: every write command on a small and on a large key. Two clients send it at the same time to a lone Redis,
//! to three racks, and to two datacenters. A command whose cost grows faster than in Redis is a fault.

mod cases;

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use dynomite_tests::cluster::Shape;
use dynomite_tests::resp::request;
use dynomite_tests::{Client, Datastore, Value};
use serde_json::json;

use crate::network::{Sides, at_quorum};
use crate::{Args, machine, report};
use cases::{CLEAN_UP, Case, GROUPS, KEYS};

const SIZES: [usize; 2] = [1000, 100_000];
/// The requests of each client. All cases together leave most elements of the small keys.
const ROUNDS: usize = 16;
/// The requests of both datacenters are concurrent for so long.
const ONE_WAY: Duration = Duration::from_millis(5);
const SETTLING_MAX: Duration = Duration::from_secs(30);
/// A cost grows if its ratio to that of Redis rises by this factor, and the difference exceeds the noise of one measurement.
const FACTOR: f64 = 3.0;
const NOISE_BYTES: f64 = 20_000.0;
const NOISE_MICROS: f64 = 5000.0;

/// The totals of one measurement.
#[derive(Clone, Copy, Default)]
struct Cost {
    requests: f64,
    /// Between the nodes, or between a lone Redis and its clients.
    bytes: f64,
    /// The mean CPU time of the datastores.
    micros: f64,
    images: u64,
}

/// A lone Redis or a cluster.
struct Target {
    clients: [Client; 2],
    servers: Servers,
    /// The bytes a second between idle nodes.
    idle_rate: f64,
    filled: BTreeSet<(&'static str, usize)>,
    /// The number of removed elements of each key.
    removed: BTreeMap<String, usize>,
    requests: usize,
    probes: u64,
}

enum Servers {
    Lone(Datastore),
    Cluster(Sides, Vec<Client>),
}

/// Returns the CPU time of a datastore's main thread. `/proc/PID/stat` counts only hundredths of a second.
fn micros_of(datastore: &Datastore) -> Result<f64> {
    let text = std::fs::read_to_string(format!("/proc/{}/schedstat", datastore.process().pid()))?;
    Ok(text.split(' ').next().context("no CPU time")?.parse::<f64>()? / 1e3)
}

fn checked(reply: Value, line: &str) -> Result<Value> {
    ensure!(!reply.is_error(), "{line}: {}", reply.text());
    Ok(reply)
}

impl Target {
    fn new(clients: [Client; 2], servers: Servers, idle_rate: f64) -> Target {
        let (filled, removed, requests, probes) = Default::default();
        Target { clients, servers, idle_rate, filled, removed, requests, probes }
    }

    fn lone() -> Result<Target> {
        let datastore = Datastore::redis().context("redis-server is needed")?;
        Ok(Target::new([datastore.client(), datastore.client()], Servers::Lone(datastore), 0.0))
    }

    fn cluster(args: &Args, shape: Shape, one_way: Duration) -> Result<Target> {
        let shape = at_quorum(shape).line("timeout: 20000");
        let sides = Sides::start(args, shape, one_way, |place| place.datacenter + place.rack)?;
        let (started, before) = (Instant::now(), sides.network.bytes());
        thread::sleep(Duration::from_secs(1));
        let idle_rate = (sides.network.bytes() - before) as f64 / started.elapsed().as_secs_f64();
        let (clients, datastores) = ([0, 1].map(|at| sides.cluster.client(at)), sides.cluster.datastores());
        Ok(Target::new(clients, Servers::Cluster(sides, datastores), idle_rate))
    }

    fn ask(&mut self, line: &str, size: usize) -> Result<Value> {
        checked(self.clients[0].ask(&line.replace('@', &format!("{size}:"))), line)
    }

    /// Creates the keys that a case needs.
    fn fill(&mut self, case: &Case, size: usize) -> Result<()> {
        let text = format!("{} {}", case.prepare.unwrap_or_default(), case.line.replace("$dump", "@hash"));
        for (name, command, element) in KEYS {
            if !text.split(' ').any(|word| word.strip_prefix('@') == Some(name)) || !self.filled.insert((name, size)) {
                continue;
            }
            let elements: Vec<String> = (0..size).map(|at| element.replace('$', &at.to_string())).collect();
            let (each, joint) = match command {
                "XADD" => (1, ""),
                "APPEND" => (1000, ""),
                _ => (1000, " "),
            };
            for pipeline in elements.chunks(5000) {
                let line =
                    |some: &[String]| request(format!("{command} {size}:{name} {}", some.join(joint)).split(' '));
                self.clients[0].send(&pipeline.chunks(each).flat_map(line).collect::<Vec<u8>>());
                pipeline.chunks(each).try_for_each(|_| checked(self.clients[0].reply(), command).map(drop))?;
            }
            GROUPS.iter().filter(|_| name == "stream").try_for_each(|line| self.ask(line, size).map(drop))?;
        }
        Ok(())
    }

    /// Waits until all datastores have every write, and no key waits for a copy.
    fn settle(&mut self) -> Result<()> {
        let Servers::Cluster(sides, datastores) = &mut self.servers else { return Ok(()) };
        let (started, mut copies) = (Instant::now(), sides.sums(["images"])[0]);
        while started.elapsed() < SETTLING_MAX {
            self.probes += 1;
            let probe = Value::bulk(self.probes.to_string());
            for (at, client) in self.clients.iter_mut().enumerate() {
                checked(client.ask(&format!("SET probe{at} {}", self.probes)), "SET")?;
            }
            for datastore in datastores.iter_mut() {
                while datastore.ask("MGET probe0 probe1").elements().iter().any(|value| *value != probe) {
                    ensure!(started.elapsed() < SETTLING_MAX, "a datastore lacks writes");
                    thread::sleep(ONE_WAY);
                }
            }
            // A node renews its figures every 25 ms.
            let [_, images] = loop {
                thread::sleep(Duration::from_millis(30));
                let figures = sides.sums(["keys_in_doubt", "images"]);
                if figures[0] == 0 || started.elapsed() >= SETTLING_MAX {
                    break figures;
                }
            };
            if std::mem::replace(&mut copies, images) == images && started.elapsed() < SETTLING_MAX {
                return Ok(());
            }
        }
        bail!("the replicas still copy keys after {SETTLING_MAX:?}")
    }

    /// Returns the totals since the start.
    fn totals(&self) -> Result<Cost> {
        Ok(match &self.servers {
            Servers::Lone(datastore) => Cost { micros: micros_of(datastore)?, ..Cost::default() },
            Servers::Cluster(sides, datastores) => Cost {
                requests: 0.0,
                bytes: sides.network.bytes() as f64,
                micros: sides.datastores().map(micros_of).sum::<Result<f64>>()? / datastores.len() as f64,
                images: sides.sums(["images"])[0],
            },
        })
    }

    /// Returns the requests of a case, in turns of the two clients, each with the one that prepares it.
    fn requests(&mut self, case: &Case, size: usize) -> Result<Vec<(Option<String>, Vec<u8>)>> {
        let dump = match case.line.contains("$dump").then(|| self.ask("DUMP @hash", size)).transpose()? {
            Some(Value::Bulk(dump)) => dump,
            _ => Vec::new(),
        };
        let key = case.line.split(' ').find(|word| word.starts_with('@')).unwrap_or_default();
        let removed = self.removed.entry(format!("{size}{key}")).or_default();
        let of_turn = |turn: usize| {
            (self.requests, *removed) = (self.requests + 1, *removed + usize::from(case.line.contains("$r")));
            let numbers = [
                ("$n", 1000 + self.requests),
                ("$c", turn % 2),
                ("$i", 500 + turn),
                ("$s", 600 + turn / 2),
                ("$r", 200 + *removed),
            ];
            let replace = |line: &str| {
                let line = line.replace('@', &format!("{size}:"));
                numbers.iter().fold(line, |line, (name, number)| line.replace(name, &number.to_string()))
            };
            let line = replace(case.line);
            let words = line.split(' ').map(|word| if word == "$dump" { &dump[..] } else { word.as_bytes() });
            (case.prepare.map(replace), request(words))
        };
        Ok((0..if case.is_linear { 2 } else { 2 * ROUNDS }).map(of_turn).collect())
    }

    fn measure(&mut self, case: &Case, size: usize) -> Result<Cost> {
        let filled = self.filled.len();
        self.fill(case, size)?;
        let requests = self.requests(case, size)?;
        for line in requests.iter().filter_map(|(prepare, _)| prepare.as_ref()) {
            self.ask(line, size)?;
        }
        if case.prepare.is_some() || case.is_linear || self.filled.len() > filled {
            self.settle()?;
        }
        let (started, before, mut replied) = (Instant::now(), self.totals()?, 0);
        for round in requests.chunks(2) {
            self.clients.iter_mut().zip(round).for_each(|(client, (_, request))| client.send(request));
            for reply in self.clients.iter_mut().map(Client::frame) {
                ensure!(!reply.starts_with(b"-"), "{}", reply.escape_ascii());
                replied += reply.len();
            }
        }
        self.settle()?;
        let after = self.totals()?;
        let bytes = match self.servers {
            Servers::Lone(_) => {
                requests.iter().map(|(_, request)| request.len()).sum::<usize>().saturating_add(replied) as f64
            }
            Servers::Cluster(..) => after.bytes - before.bytes - self.idle_rate * started.elapsed().as_secs_f64(),
        };
        if case.is_linear {
            self.ask(CLEAN_UP, size)?;
        }
        let (micros, images) = (after.micros - before.micros, after.images - before.images);
        Ok(Cost { requests: requests.len() as f64, bytes: bytes.max(0.0), micros, images })
    }
}

/// Returns true if the ratio of a cost to that of Redis grows from the small key to the large one.
fn grows([small, large]: [f64; 2], [lone_small, lone_large]: [f64; 2], noise: f64) -> bool {
    let expected = small * (lone_large / lone_small).max(1.0);
    large > FACTOR * expected && large - expected > noise
}

fn verdict(costs: [Cost; 2], lone: [Cost; 2]) -> String {
    let growing = [
        ("bytes", grows(costs.map(|cost| cost.bytes), lone.map(|cost| cost.bytes), NOISE_BYTES)),
        ("CPU", grows(costs.map(|cost| cost.micros), lone.map(|cost| cost.micros), NOISE_MICROS)),
    ];
    let growing: Vec<&str> = growing.into_iter().filter_map(|(name, grows)| grows.then_some(name)).collect();
    match (growing.join(", "), costs[1].images) {
        (what, _) if what.is_empty() => "ok".to_owned(),
        (what, 0) => format!("GROWS: {what}"),
        (what, images) => format!("GROWS: {what}, by {images} images"),
    }
}

fn for_each_request(costs: [Cost; 2], of: fn(&Cost) -> f64) -> [u64; 2] {
    costs.map(|cost| (of(&cost) / cost.requests).round() as u64)
}

pub fn run(args: &Args) -> Result<()> {
    let sizes = if args.quick { [SIZES[0], SIZES[1] / 10] } else { SIZES };
    let mut lone = Target::lone()?;
    let mut clusters = [
        ("three racks", Target::cluster(args, Shape::log(1, 3, 1), Duration::ZERO)?),
        ("two datacenters", Target::cluster(args, Shape::log(2, 1, 1), ONE_WAY)?),
    ];
    let mut text = format!(
        "{}.\nEach cell has the cost of one request at {} and at {} elements: the CPU time of a datastore, or the bytes between \
         the nodes.\n\n| command | lone Redis, µs | three racks, µs | bytes | verdict | two datacenters, µs | bytes | verdict |\n\
         |---|---|---|---|---|---|---|---|\n",
        machine::describe(),
        sizes[0],
        sizes[1]
    );
    let (mut rows, mut growing) = (Vec::new(), [0, 0]);
    for case in cases::all().filter(|case| args.wants(case.line)) {
        let both = |target: &mut Target| -> Result<_> {
            Ok([target.measure(&case, sizes[0])?, target.measure(&case, sizes[1])?])
        };
        // The targets mostly wait for their replicas, so they are measured at the same time.
        let alone = both(&mut lone)?;
        let costs = thread::scope(|scope| {
            let threads = clusters.each_mut().map(|(name, target)| scope.spawn(|| both(target).context(*name)));
            threads.map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        });
        let [small, large] = for_each_request(alone, |cost| cost.micros);
        let mut line = format!("| `{}` | {small} → {large} |", case.line);
        let mut row = json!({ "command": case.line, "lone_micros": [small, large] });
        for ((costs, (name, _)), growing) in costs.into_iter().zip(&clusters).zip(&mut growing) {
            let costs = costs.context(case.line)?;
            let [micros, bytes] =
                [for_each_request(costs, |cost| cost.micros), for_each_request(costs, |cost| cost.bytes)];
            let verdict = verdict(costs, alone);
            *growing += usize::from(verdict != "ok");
            line += &format!(" {} → {} | {} → {} | {verdict} |", micros[0], micros[1], bytes[0], bytes[1]);
            row[*name] = json!({ "micros": micros, "bytes": bytes, "images": costs[1].images, "verdict": verdict });
        }
        eprintln!("{line}");
        text += &(line + "\n");
        rows.push(row);
    }
    text += &format!(
        "\nOf {} commands, {} grow in three racks, and {} in two datacenters.\n",
        rows.len(),
        growing[0],
        growing[1]
    );
    report::write(
        "Growth by key",
        &text,
        &rows.into(),
        &dynomite_tests::need::target().join("bench"),
        args.save.as_deref(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_write_command_of_redis_with_a_key_has_a_case() {
        use dynomite_protocol::{Keys, Kind, Routing};
        let has_case = |name: &str| {
            let words = |case: &Case| case.line.to_lowercase().split(' ').map(str::to_owned).collect::<Vec<_>>();
            cases::all().any(|case| name.split(' ').all(|word| words(&case).iter().any(|one| one == word)))
        };
        let writes = dynomite_protocol::resp::commands::COMMANDS
            .iter()
            .filter(|command| !command.is_transaction())
            .filter(|command| {
                command.kind == Kind::Write
                    && command.keys != Keys::None
                    && !matches!(command.routing, Routing::Refused(_))
            });
        let missing = writes.map(|command| command.name).filter(|name| !name.starts_with("json.") && !has_case(name));
        // EVAL stands for the first two.
        assert_eq!(missing.collect::<Vec<_>>(), ["evalsha", "fcall"]);
    }

    #[test]
    fn a_cost_grows_only_beyond_that_of_redis_and_beyond_the_noise() {
        assert!(grows([100.0, 9000.0], [10.0, 10.0], 1000.0));
        assert!(!grows([100.0, 9000.0], [10.0, 1000.0], 1000.0));
        assert!(!grows([100.0, 900.0], [10.0, 10.0], 1000.0));
        assert!(!grows([9000.0, 20_000.0], [10.0, 1.0], 1000.0));
    }
}
