//! `cargo xtask bench`: compares this node with the alternatives, in one run, in turns, in front of the same Redis.

mod absence;
mod backup;
mod bullmq;
mod cluster;
mod distance;
mod django;
mod encryption;
mod growth;
mod growth_by_key;
mod healing;
mod hot_keys;
mod instructions;
mod interval;
mod kernel;
mod load;
mod local;
mod machine;
mod membership;
mod memcached;
mod network;
mod node;
mod outage;
mod overload;
mod places;
mod proxies;
mod report;
mod suite;
mod tools;
mod turns;

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::Mutex;

use anyhow::{Result, bail, ensure};
use clap::Parser;
use dynomite_base::lock;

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
    #[arg(long, value_name = "PATH", value_parser = program)]
    c_dynomite: Option<PathBuf>,
    /// Another proxy to compare with, such as Envoy: a shell command that serves at $LISTEN in front of the Redis at $DATASTORE, both
    /// ADDRESS:PORT. It must end with `exec`
    #[arg(long, value_name = "COMMAND")]
    other: Option<String>,
    /// The daemon to measure; it is built if not given
    #[arg(long, value_name = "PATH", value_parser = program)]
    dynomite: Option<PathBuf>,
    /// The daemon of an earlier release, which `bullmq` and `cluster` measure instead of plain replication
    #[arg(long, value_name = "PATH", value_parser = program)]
    release: Option<PathBuf>,
    /// Only a few short measurements, for a first impression during development
    #[arg(long)]
    quick: bool,
    /// Only measurements whose name contains one of these texts, e.g. `--only "GET 100 B" --only memory`
    #[arg(long)]
    only: Vec<String>,
    /// These parts of `cluster` [default: quorum,traffic]
    #[arg(long, value_enum, value_delimiter = ',')]
    part: Vec<cluster::Part>,
    /// Number of rounds; each one measures every server once
    #[arg(long)]
    rounds: Option<NonZeroUsize>,
    /// While a claim is open, the number of rounds doubles up to this [default: 400, with --quick no more rounds]
    #[arg(long)]
    rounds_max: Option<NonZeroUsize>,
    /// Duration of each measurement, in seconds
    #[arg(long, value_parser = seconds)]
    seconds: Option<f64>,
    /// The number of keys for `backup` and `rebuild` [default: 1000000, with --quick 20000], or of each side for `absence --cut`
    /// [default: 100000]
    #[arg(long)]
    keys: Option<NonZeroUsize>,
    /// For `overload`: multiply the sizes of the loads by this [default: 1, with --quick 0.1]
    #[arg(long, value_parser = scale)]
    scale: Option<f64>,
    /// For `absence`: cut this part off while clients write on both sides, instead of killing a node
    #[arg(long, value_enum)]
    cut: Option<absence::cut::Cut>,
    /// An additional line for our node's configuration, e.g. `--conf "workers: 1"`
    #[arg(long)]
    conf: Vec<String>,
    /// Measure only the datastore itself and this node
    #[arg(long)]
    alone: bool,
    /// Also write the report into this file, replacing the section with the same title
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// The texts of `only` that have matched a measurement.
    #[arg(skip)]
    matched: Mutex<BTreeSet<String>>,
}

fn seconds(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|seconds| (0.001..=86_400.0).contains(seconds)).ok_or("it must be from 0.001 to 86400")
}

fn scale(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|scale| (0.01..=10.0).contains(scale)).ok_or("it must be from 0.01 to 10")
}

fn program(text: &str) -> Result<PathBuf, &'static str> {
    Some(PathBuf::from(text)).filter(|path| path.is_file()).ok_or("there is no such program")
}

impl Args {
    fn round_limits(&self) -> interval::RoundLimits {
        let (least, most) = if self.quick { (7, 7) } else { (11, 400) };
        interval::RoundLimits {
            least: self.rounds.map_or(least, usize::from),
            most: self.rounds_max.map_or(most, usize::from),
        }
    }

    fn wants(&self, name: &str) -> bool {
        let matching = self.only.iter().filter(|text| name.contains(*text));
        lock(&self.matched).extend(matching.clone().cloned());
        self.only.is_empty() || matching.count() > 0
    }

    fn unmatched(&self) -> Option<&String> {
        self.only.iter().find(|text| !lock(&self.matched).contains(*text))
    }
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Benchmark {
    /// One node without the fast path, in front of one Redis
    Node,
    /// One node with 1, 2 and 4 workers and the alternatives, with redis-benchmark as the client
    Proxies,
    /// Counts for each request: instructions, wake-ups, system calls, packets, copies and datastore commands
    Instructions,
    /// Three racks with the log, beside their alternatives; --part has other clusters
    Cluster,
    /// More load than three racks can take, beside a lone Redis: errors, good replies and memory
    Overload,
    /// Three racks of memcached with the log and with plain replication; memtier_benchmark must be on PATH
    Memcached,
    /// The jobs of BullMQ in three racks, with the log and without it
    Bullmq,
    /// The node with and without the fast path in the kernel
    Kernel,
    /// Django's cache in three racks with and without the fast path: the kernel's share, and the latency
    Django,
    /// Clients on the node's own kernel, with and without the local route
    Local,
    /// The local route with redis-benchmark and, if it is on PATH, memtier_benchmark
    Tools,
    /// Clients and links between nodes with TLS and without
    Tls,
    /// Reads of hot keys with and without the node's memory
    HotKeys,
    /// Memory and time for many clients, nodes and missed writes
    Growth,
    /// Every write command on a key of 1 000 and of 100 000 elements: bytes and CPU time, beside a lone Redis
    GrowthByKey,
    /// A replica that was away for a minute, and the comparison of replicas
    Healing,
    /// The same absence with the log: memory, the time to catch up, and the longest wait
    Absence,
    /// A datastore restarts empty, and gets its keys from its own datacenter or across 60 ms
    Rebuild,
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
    ensure!(args.part.is_empty() || matches!(args.what, Benchmark::Cluster), "only `cluster` takes --part");
    ensure!(args.cut.is_none() || matches!(args.what, Benchmark::Absence), "only `absence` takes --cut");
    ensure!(args.scale.is_none() || matches!(args.what, Benchmark::Overload), "only `overload` takes --scale");
    let takes_keys = args.cut.is_some() || matches!(args.what, Benchmark::Backup | Benchmark::Rebuild);
    ensure!(args.keys.is_none() || takes_keys, "only `backup`, `rebuild` and `absence --cut` take --keys");
    let takes_release = matches!(args.what, Benchmark::Bullmq | Benchmark::Cluster);
    ensure!(args.release.is_none() || takes_release, "only `bullmq` and `cluster` take --release");
    if let Some(daemon) = &args.dynomite {
        dynomite_tests::node::use_daemon(std::path::absolute(daemon)?);
    }
    match args.what {
        Benchmark::Node => node::run(&args),
        Benchmark::Proxies => proxies::run(&args),
        Benchmark::Instructions => instructions::run(&args),
        Benchmark::Cluster => cluster::run(&args),
        Benchmark::Overload => overload::run(&args),
        Benchmark::Memcached => memcached::run(&args),
        Benchmark::Bullmq => bullmq::run(&args),
        Benchmark::Kernel => kernel::run(&args),
        Benchmark::Django => django::run(&args),
        Benchmark::Local => local::run(&args),
        Benchmark::Tools => tools::run(&args),
        Benchmark::Tls => encryption::run(&args),
        Benchmark::HotKeys => hot_keys::run(&args),
        Benchmark::Growth => growth::run(&args),
        Benchmark::GrowthByKey => growth_by_key::run(&args),
        Benchmark::Rebuild => absence::rebuild::run(&args),
        Benchmark::Healing => healing::run(&args),
        Benchmark::Absence => absence::run(&args),
        Benchmark::Distance => distance::run(&args),
        Benchmark::Backup => backup::run(&args),
        Benchmark::Gossip => membership::gossip(&args),
        Benchmark::Join => membership::join(&args),
    }?;
    args.unmatched().map_or(Ok(()), |text| bail!("no measurement has {text:?} in its name"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_arguments_and_filters_without_a_match_are_noticed() {
        for bad in ["--seconds=0", "--seconds=-1", "--seconds=nan", "--rounds-max=0", "--dynomite=/no/such"] {
            assert!(Args::try_parse_from(["bench", bad]).is_err(), "{bad}");
        }
        let args = Args::parse_from(["bench", "--only=GET", "--only=typo", "--seconds=0.5"]);
        assert!(args.wants("GET 100 B") && !args.wants("SET 100 B"));
        assert_eq!(args.unmatched().map(String::as_str), Some("typo"));
    }
}
