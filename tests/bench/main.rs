//! `cargo xtask bench`: compares this node with the alternatives, in one run, in turns, in front of the same Redis.

mod absence;
mod backup;
mod cluster;
mod distance;
mod encryption;
mod growth;
mod healing;
mod hot_keys;
mod instructions;
mod interval;
mod kernel;
mod load;
mod local;
mod machine;
mod membership;
mod node;
mod outage;
mod places;
mod report;
mod shortcut;
mod suite;
mod tools;
mod turns;

use std::num::NonZeroUsize;
use std::path::PathBuf;

use anyhow::Result;
use clap::Parser;

#[derive(Parser)]
#[command(
    name = "cargo xtask bench",
    about = "Measures this node against the datastore itself, nutcracker and C Dynomite"
)]
pub struct Args {
    /// The load to measure
    #[arg(value_enum, default_value = "node")]
    what: Benchmark,
    /// Path of a C Dynomite to compare with
    #[arg(long, value_name = "PATH")]
    c_dynomite: Option<PathBuf>,
    /// Another proxy to compare with, such as Envoy: a shell command that serves at $LISTEN in front of the Redis at $DATASTORE, both
    /// ADDRESS:PORT. It must end with `exec`
    #[arg(long, value_name = "COMMAND")]
    other: Option<String>,
    /// The daemon to measure; it is built if not given
    #[arg(long, value_name = "PATH")]
    dynomite: Option<PathBuf>,
    /// Only a few short measurements, for a first impression during development
    #[arg(long)]
    quick: bool,
    /// Only measurements whose name contains one of these texts, e.g. `--only "GET 100 B" --only memory`
    #[arg(long)]
    only: Vec<String>,
    /// Only these parts of `cluster`
    #[arg(long, value_enum, value_delimiter = ',')]
    part: Vec<cluster::Part>,
    /// Number of rounds; each one measures every server once
    #[arg(long)]
    rounds: Option<NonZeroUsize>,
    /// While a claim is open, the number of rounds doubles up to this [default: 400, with --quick no more rounds]
    #[arg(long)]
    rounds_max: Option<usize>,
    /// Duration of each measurement, in seconds
    #[arg(long)]
    seconds: Option<f64>,
    /// The number of keys for `backup` [default: 1000000, with --quick 20000]
    #[arg(long)]
    keys: Option<NonZeroUsize>,
    /// An additional line for our node's configuration, e.g. `--conf "workers: 1"`
    #[arg(long)]
    conf: Vec<String>,
    /// Measure only the datastore itself and this node
    #[arg(long)]
    alone: bool,
    /// Also write the report into this file, replacing the section with the same title
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
}

impl Args {
    fn round_limits(&self) -> interval::RoundLimits {
        let (least, most) = if self.quick { (7, 7) } else { (11, 400) };
        interval::RoundLimits { least: self.rounds.map_or(least, usize::from), most: self.rounds_max.unwrap_or(most) }
    }

    fn wants(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|word| name.contains(word))
    }
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Benchmark {
    /// One node without the fast path, in front of one Redis
    Node,
    /// Instructions for each request, counted by callgrind
    Instructions,
    /// Nodes that must ask other nodes: forwarding, and three racks
    Cluster,
    /// The node with and without the fast path in the kernel
    Kernel,
    /// Clients on the node's own kernel, with and without the local route
    Local,
    /// The local route with redis-benchmark and, if it is on PATH, memtier_benchmark
    Tools,
    /// Connections to the datastore with and without the shortcut past TCP
    Shortcut,
    /// Clients and links between nodes with TLS and without
    Tls,
    /// Reads of hot keys with and without the node's memory
    HotKeys,
    /// Memory and time for many clients, nodes and missed writes
    Growth,
    /// A replica that was away for a minute, and the comparison of replicas
    Healing,
    /// The same absence with the log: memory, the time to catch up, and the longest wait
    Absence,
    /// Two datacenters 150 ms apart, with 12 nodes: the rate of replicated writes, and the lag
    Distance,
    /// Import, backup and restore of a cluster of 3 × 2 nodes with TLS: time and peak memory
    Backup,
    /// Gossip among 3, 50 and 500 simulated nodes
    Gossip,
    /// A node that takes the place of another one is filled while clients read and write
    Join,
}

fn main() -> Result<()> {
    let args = Args::parse();
    match args.what {
        Benchmark::Node => node::run(&args),
        Benchmark::Instructions => instructions::run(&args),
        Benchmark::Cluster => cluster::run(&args),
        Benchmark::Kernel => kernel::run(&args),
        Benchmark::Local => local::run(&args),
        Benchmark::Tools => tools::run(&args),
        Benchmark::Shortcut => shortcut::run(&args),
        Benchmark::Tls => encryption::run(&args),
        Benchmark::HotKeys => hot_keys::run(&args),
        Benchmark::Growth => growth::run(&args),
        Benchmark::Healing => healing::run(&args),
        Benchmark::Absence => absence::run(&args),
        Benchmark::Distance => distance::run(&args),
        Benchmark::Backup => backup::run(&args),
        Benchmark::Gossip => membership::gossip(&args),
        Benchmark::Join => membership::join(&args),
    }
}
