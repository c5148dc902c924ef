//! `bench growth`: how memory and time grow with the number of idle clients, of nodes in the ring, and of keys whose writes a replica
//! has missed. Each row is measured at several sizes; the last column is the difference between the last two, for one more.

use std::hint::black_box;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, Result, bail};
use dynomite_ring::{self as ring, HashKind, Place, Token, Topology, snitch};
use dynomite_state::{HintLimits, Hints, Missed};
use dynomite_tests::need::target;
use dynomite_tests::resp::words;
use dynomite_tests::{Client, Datastore, Node};
use serde_json::json;

use crate::{Args, machine, node, report};

/// As many as this, or as a process may have open files.
const CLIENTS_MAX: usize = 100_000;
/// Open files for everything else.
const FILES_RESERVED: usize = 2_000;
const NODES: [usize; 3] = [10, 100, 1_000];
const KEYS: [usize; 3] = [10_000, 100_000, 1_000_000];
/// The search for a free port becomes slow when half of the ports of an address are taken.
const CLIENTS_PER_ADDRESS: usize = 10_000;
const SEARCHES: u32 = 5_000_000;

/// Values for sizes in ascending order.
struct Row {
    name: &'static str,
    unit: &'static str,
    sizes: [usize; 3],
    values: [f64; 3],
}

impl Row {
    fn line(&self) -> String {
        let values =
            self.sizes.iter().zip(self.values).map(|(size, value)| format!("{size}: {value:.1} {}", self.unit));
        let slope = (self.values[2] - self.values[1]) / (self.sizes[2] - self.sizes[1]) as f64;
        let slope = match self.unit {
            "MB" => format!("{:.0} B", slope * 1e6),
            unit => format!("{slope:.4} {unit}"),
        };
        format!("| {} | {} | {slope} |\n", self.name, values.collect::<Vec<_>>().join(" | "))
    }
}

pub fn run(args: &Args) -> Result<()> {
    // The smallest first: memory that was freed before would be used again and not be counted.
    let ((search, topology), hints, (counts, memory)) = (owners()?, hints()?, clients(args)?);
    let rows = [
        Row { name: "idle clients: memory of the node", unit: "MB", sizes: counts, values: memory },
        Row { name: "nodes in a rack: search for the owner of a key", unit: "ns", sizes: NODES, values: search },
        Row { name: "nodes in a rack: memory of the ring", unit: "MB", sizes: NODES, values: topology },
        Row { name: "keys of 20 bytes that a replica has missed: memory", unit: "MB", sizes: KEYS, values: hints },
    ];
    let lines: String = rows.iter().map(Row::line).collect();
    let text = format!("{}.\n\n| what | | | | for one more |\n|---|---|---|---|---|\n{lines}", machine::describe());
    let numbers = rows.iter().map(|row| json!({ "name": row.name, "sizes": row.sizes, "values": row.values }));
    report::write("Growth", &text, &numbers.collect(), &target().join("bench"), args.save.as_deref())
}

/// Returns how many there were, and the memory of the node. Each client has sent one request.
fn clients(args: &Args) -> Result<([usize; 3], [f64; 3])> {
    let most = CLIENTS_MAX.min((machine::raise_open_files()? as usize).saturating_sub(FILES_RESERVED));
    let counts = [most / 100, most / 10, most];
    let Some(datastore) = Datastore::redis() else { bail!("redis-server is needed") };
    let node = Node::start(node::ours(args, &datastore).line("kernel: {mode: off}"));
    let mut clients = Vec::with_capacity(most);
    let before = node.process().rss();
    let mut values = [0.0; 3];
    for (value, count) in values.iter_mut().zip(counts) {
        while clients.len() < count {
            let from = Ipv4Addr::new(127, 200, 0, 1 + (clients.len() / CLIENTS_PER_ADDRESS) as u8);
            let mut client = Client::connect_from(from, node.address());
            client.try_send(&words("GET nothing"))?;
            client.try_reply()?;
            // Without its buffer, which would take gigabytes for all.
            clients.push(client.stream().try_clone()?);
        }
        *value = node.process().rss().saturating_sub(before) as f64 / 1e6;
    }
    Ok((counts, values))
}

/// Returns the time of a search, and the memory of a ring, for each number of nodes.
fn owners() -> Result<([f64; 3], [f64; 3])> {
    let (mut times, mut sizes) = ([0.0; 3], [0.0; 3]);
    for (place, count) in NODES.into_iter().enumerate() {
        let before = own_memory()?;
        let rings: Vec<Topology> = (0..RINGS).map(|_| ring(count as u32)).collect::<Result<_>>()?;
        sizes[place] = (own_memory()? - before) / RINGS as f64;
        let (started, mut token) = (Instant::now(), 1_u32);
        for _ in 0..SEARCHES {
            token = token.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            black_box(snitch::near(&rings[0], Token(token)).count());
        }
        times[place] = started.elapsed().as_secs_f64() * 1e9 / f64::from(SEARCHES);
        std::mem::forget(rings);
    }
    Ok((times, sizes))
}

/// So many are built, because one is small.
const RINGS: usize = 50;

fn ring(nodes: u32) -> Result<Topology> {
    let node = |number: u32| ring::Node {
        name: format!("node-{number}"),
        host: format!("10.0.{}.{}", number >> 8, number & 255),
        port: 8101,
        datacenter: "dc1".to_owned(),
        rack: "rack1".to_owned(),
        tokens: vec![HashKind::Murmur3.token(&number.to_be_bytes())],
        secured: false,
        clients: None,
    };
    Topology::build(node(0), (1..nodes).map(node).collect()).map_err(|problem| anyhow::anyhow!("{problem:?}"))
}

fn hints() -> Result<[f64; 3]> {
    // They stay, so that none gets the memory of the one before.
    let (mut values, mut all) = ([0.0; 3], Vec::new());
    for (value, count) in values.iter_mut().zip(KEYS) {
        let before = own_memory()?;
        let hints = Hints::new(HintLimits { bytes_max: usize::MAX, ..HintLimits::default() });
        let place = Arc::new(Place::default());
        for key in 0..count {
            let key = format!("key:{key:016}").into_bytes().into();
            hints.add([(place.clone(), Missed::Key { key, is_certain: true })], 1);
        }
        // They are written to a file.
        drop(hints.unsaved(std::time::Duration::ZERO));
        *value = own_memory()? - before;
        all.push(hints);
    }
    Ok(values)
}

/// Resident memory of this process, in megabytes.
pub fn own_memory() -> Result<f64> {
    let text = std::fs::read_to_string("/proc/self/statm")?;
    let pages: f64 = text.split(' ').nth(1).context("no resident memory")?.parse()?;
    Ok(pages * 4096.0 / 1e6)
}
