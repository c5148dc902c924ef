//! Runs the real workers and writers of the log with datastores in memory, on virtual time. A seed decides the cluster, the clients and the faults.
//!
//! | module | job |
//! |---|---|
//! | `world`, `network`, `ring`, `worker`, `datastore` | the nodes, their links and their tokens |
//! | `features`, `schedule`, `faults` | what a seed plays; `schedule/fault_model.rs` says what it may lose |
//! | `workload`, `clients` | the requests |
//! | `model`, `losses`, `reports`, `progress`, `verdict` | the right values, and the errors that have a cause |
//! | `memcached`, `cache` | the datastore, the clients and the checks of `--memcached` |
//! | `known` | the faults of the log that seeds are known to show |
//!
//! Each rule in `PLANTED` is left out once, and a seed that passes with the rule must then fail. The rules that it lacks have scripted
//! tests, which leave out a rule by `WITHOUT`.

#[cfg(test)]
mod bandwidth;
mod cache;
#[cfg(test)]
mod checkpoints;
mod clients;
#[cfg(test)]
mod clocks;
#[cfg(test)]
mod conditions;
#[cfg(test)]
mod conflicts;
#[cfg(test)]
mod copies;
mod cost;
#[cfg(test)]
mod datacenters;
mod datastore;
#[cfg(test)]
mod deletions;
#[cfg(test)]
mod derived;
mod digest;
mod disk;
#[cfg(test)]
mod elements;
#[cfg(test)]
mod endings;
#[cfg(test)]
mod extensions;
mod faults;
mod features;
#[cfg(test)]
mod flushed_markers;
#[cfg(test)]
mod hidden_flushes;
#[cfg(test)]
mod histories;
mod host;
#[cfg(test)]
mod incarnations;
mod known;
#[cfg(test)]
mod lacking;
#[cfg(test)]
mod lives;
mod losses;
mod memcached;
mod model;
mod network;
#[cfg(test)]
mod outages;
#[cfg(test)]
mod overflow;
#[cfg(test)]
mod overload;
#[cfg(test)]
mod own_writes;
#[cfg(test)]
mod pace;
#[cfg(test)]
mod planned;
#[cfg(test)]
mod power;
mod progress;
#[cfg(test)]
mod random_lives;
#[cfg(test)]
mod readiness;
#[cfg(test)]
mod reads;
#[cfg(test)]
mod reduced_lives;
#[cfg(test)]
mod regressions;
mod reports;
#[cfg(test)]
mod request_path;
#[cfg(test)]
mod restarts;
mod ring;
#[cfg(test)]
mod saves;
mod scale;
mod schedule;
#[cfg(test)]
mod scripts;
#[cfg(test)]
mod shard_merges;
#[cfg(test)]
mod shards;
#[cfg(test)]
mod shortfalls;
#[cfg(test)]
mod sizes;
#[cfg(test)]
mod sources;
#[cfg(test)]
mod stalls;
#[cfg(test)]
mod storage;
#[cfg(test)]
mod succession;
#[cfg(test)]
mod surroundings;
mod verdict;
#[cfg(test)]
mod versions;
#[cfg(test)]
mod void;
#[cfg(test)]
mod votes;
#[cfg(test)]
mod waiting;
#[cfg(test)]
mod witnesses;
mod worker;
mod workload;
mod world;

use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use clap::Parser;
use dynomite_log::coverage::COVERAGE;
use dynomite_log::rules::{COMPARES_REVIEWS, Rule, WITHOUT};

use faults::Fault::{
    self, Amnesia, Cut, CutDatacenter, DatastoreRollback, Exchange, Isolate, Join, LostConnection, Move, OneWay,
    Reconnect, Skew, Suspend,
};
use features::{Feature, Features};
use known::{KNOWN, Known};
use schedule::{
    FIRST_WITH_CHANGES, Focus, INSIDE_MODEL, STABLE_FAULTS, WIDE, WITH_DATABASES, WITH_MEMCACHED, WITH_SYNCS,
};
use verdict::{Counts, Kind, Verdict};

/// A rule with a part of the message that its absence must cause, the faults that show it soonest, and the seed at
/// which the search begins.
type Planted = (Rule, &'static str, &'static [Fault], u64);

const PLANTED: &[Planted] = &[
    (Rule::Marker, "differs", &[DatastoreRollback], 7),
    (Rule::Causal, "exists twice", &[OneWay, Cut], 245),
    (Rule::Clock, "differs", &[Skew], 109),
    (Rule::Skip, "differs", &[CutDatacenter], 64),
    (Rule::Redo, "differs", &[CutDatacenter], 141),
    (Rule::Doubt, "differs", &[CutDatacenter], 13),
    (Rule::Probe, "differs", &[CutDatacenter], 239),
    (Rule::ImageReplay, "is lost", &[CutDatacenter], 22),
    (Rule::ImageOrder, "differs", &[Isolate], 22),
    (Rule::LostReply, "the sum of Count", &[LostConnection], 96),
    (Rule::Stability, "has diverged", &[Isolate], WIDE + 22),
    (Rule::Majority, "the sum of Count", &[Isolate], 92),
    (Rule::ReadRound, "an old value", &[Suspend], 779),
    (Rule::Void, "the sum of Count", &[Isolate], 109),
    (Rule::Admission, "the sum of Count", &[Isolate, Amnesia], 175),
    (Rule::Watch, "both committed", &[Reconnect], 1),
    (Rule::Inherited, "does not own", &[Join, Move], FIRST_WITH_CHANGES),
];

/// The same for memcached. `cache/cases.rs` leaves out further rules.
const PLANTED_IN_CACHE: &[Planted] = &[
    (Rule::LostReply, "the racks differ", &[Fault::Kill], WITH_MEMCACHED + 12),
    (Rule::Skip, "an old value", &[CutDatacenter], WITH_MEMCACHED + 2),
    (Rule::Majority, "every order", &[Isolate], WITH_MEMCACHED + 10),
];

/// The same for wide seeds without any feature, in which the model must reject a final value by itself.
const PLANTED_VALUES: &[(Rule, &[Fault], u64)] = &[
    (Rule::Marker, &[DatastoreRollback], 0),
    (Rule::Clock, &[Skew], 51),
    (Rule::Skip, &[CutDatacenter], 1),
    (Rule::Redo, &[CutDatacenter], 2),
    (Rule::Causal, &[OneWay, Cut], 208),
    (Rule::ImageReplay, &[CutDatacenter], 25),
    (Rule::Majority, &[Isolate], 0),
    (Rule::Void, &[Isolate], 123),
    (Rule::Fence, &[Suspend], 69),
    (Rule::Position, &[Exchange; 12], 263),
];

/// A run of so many seeds also makes sure that the known faults which it has not seen still exist.
const SEEDS_FOR_KNOWN: u64 = 200;
/// The search for the example of a known fault ends after so many seeds.
const EXAMPLE_SEEDS: u64 = 400;

#[derive(Parser)]
struct Args {
    /// The first seed
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// The number of seeds
    #[arg(long, default_value_t = 200)]
    seeds: u64,
    /// Play the seeds with racks of unequal nodes, in which nodes join, move and leave
    #[arg(long)]
    changes: bool,
    /// Play the seeds in which clients use several databases, and flush some of them
    #[arg(long)]
    databases: bool,
    /// Play the seeds in which the datastore is memcached
    #[arg(long, conflicts_with_all = ["databases", "narrow", "known"])]
    memcached: bool,
    /// Play the seeds that have only fixed keys, and in which one host at a time loses state
    #[arg(long)]
    narrow: bool,
    /// Play the seeds that leave the fault model, or have other settings than a store's defaults
    #[arg(long)]
    outside: bool,
    /// Play the seeds whose faults have their own generator, and so stay the same when the log sends other messages
    #[arg(long)]
    stable_faults: bool,
    /// Play the seeds in which no replica syncs, because the log keeps its oldest version
    #[arg(long)]
    without_syncs: bool,
    /// Give each seed exactly these features
    #[arg(long, value_delimiter = ',', num_args = 0..)]
    features: Option<Vec<Feature>>,
    /// Inject only these faults
    #[arg(long, value_delimiter = ',')]
    faults: Vec<Fault>,
    /// Print the findings that are known faults, too
    #[arg(long)]
    show_known: bool,
    /// Print the rare branches that each seed reaches
    #[arg(long)]
    show_branches: bool,
    /// Print a hash of the messages, records and datastore commands of each seed
    #[arg(long)]
    hashes: bool,
    /// Play only the examples of the known faults
    #[arg(long)]
    known: bool,
    /// Print the cost of idle clusters of several sizes for each node
    #[arg(long)]
    scale: bool,
    /// Leave out each rule in turn, and look among the seeds for one that fails
    #[arg(long)]
    planted: bool,
    /// With --planted, play the seeds without this one rule, and print every failure
    #[arg(long)]
    rule: Option<String>,
    /// Print the faults, and the log lines of the writers
    #[arg(long)]
    verbose: bool,
    /// With --verbose, also print each change of a role, a phase and a repair
    #[arg(long)]
    trace: bool,
    /// With --verbose, also print the commands on this key that datastores execute
    #[arg(long)]
    key: Option<String>,
}

fn play(seed: u64, focus: Focus<'_>, without: Option<Rule>) -> Verdict {
    WITHOUT.set(without);
    // The copy of a shard for each event makes a run much slower.
    COMPARES_REVIEWS.set(without.is_none() && seed.is_multiple_of(8));
    COVERAGE.take();
    std::panic::catch_unwind(|| schedule::play(seed, focus)).unwrap_or_else(|_| Verdict::of_panic())
}

/// Returns the findings that are no known faults as the error.
fn run(seed: u64, faults: &[Fault], without: Option<Rule>) -> Result<(), String> {
    let features = (!faults.is_empty()).then(Features::default);
    play(seed, Focus { faults, features }, without).result()
}

/// Calls `act` with each number on all cores. Returns how often it returned false.
fn count_failures(numbers: std::ops::Range<u64>, act: impl Fn(u64) -> bool + Sync) -> u64 {
    let (next, failures) = (AtomicU64::new(numbers.start), AtomicU64::new(0));
    let work = || {
        let own =
            std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed)).take_while(|number| *number < numbers.end);
        own.for_each(|number| _ = failures.fetch_add((!act(number)).into(), Ordering::Relaxed));
    };
    std::thread::scope(|scope| {
        (0..std::thread::available_parallelism().map_or(1, usize::from)).for_each(|_| _ = scope.spawn(work));
    });
    failures.into_inner()
}

fn print_scale() -> ExitCode {
    println!("| nodes in 3 × 3 racks | messages/s | bytes/s | CPU time/s |\n|---|---|---|---|");
    for nodes in [1, 5, 20] {
        match scale::idle_cost(nodes) {
            Ok(scale::Cost(messages, bytes, time)) => println!("| {} | {messages} | {bytes} | {time:.1?} |", 9 * nodes),
            Err(why) => {
                println!("{why}");
                return ExitCode::FAILURE;
            }
        }
    }
    ExitCode::SUCCESS
}

fn main() -> ExitCode {
    let args = Args::parse();
    if args.verbose {
        let level = if args.trace { tracing::Level::TRACE } else { tracing::Level::INFO };
        tracing_subscriber::fmt().with_max_level(level).without_time().with_target(false).with_level(false).init();
    }
    args.key.iter().for_each(|key| _ = datastore::TRACED.set(key.clone()));
    if args.scale {
        return print_scale();
    }
    let (count, failures) = match &args.rule {
        Some(rule) if args.planted => (args.seeds, play_without(rule, &args)),
        None if args.planted => {
            let rows = args.planted_rules();
            (rows.len() as u64, count_failures(0..rows.len() as u64, |row| is_noticed(rows[row as usize], &args)))
        }
        _ if args.known => {
            (KNOWN.len() as u64, count_failures(0..KNOWN.len() as u64, |row| still_fails(&KNOWN[row as usize])))
        }
        _ => play_seeds(&args),
    };
    println!("log simulation: {} passed, {failures} failed", count - failures);
    if failures == 0 && count > 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

impl Args {
    fn planted_rules(&self) -> Vec<Planted> {
        let values =
            PLANTED_VALUES.iter().map(|&(rule, faults, first)| (rule, Kind::Value.text(), faults, WIDE | first));
        if self.memcached { PLANTED_IN_CACHE.into() } else { PLANTED.iter().copied().chain(values).collect() }
    }

    fn seeds(&self, is_wide: bool) -> std::ops::Range<u64> {
        let has_syncs = !self.without_syncs && !self.planted && !self.memcached;
        let bits = [
            (self.changes, FIRST_WITH_CHANGES),
            (self.databases, WITH_DATABASES),
            (is_wide && !self.memcached && self.from & WITH_MEMCACHED == 0, WIDE),
            (self.memcached, WITH_MEMCACHED),
            (self.stable_faults, STABLE_FAULTS),
            (has_syncs, WITH_SYNCS),
            (has_syncs && is_wide && !self.outside && self.from < WIDE, INSIDE_MODEL),
        ];
        // `--from` also takes the whole number that a failure has printed.
        let first = bits.into_iter().filter(|(is_set, _)| *is_set).fold(self.from, |seed, (_, bit)| seed | bit);
        first..first + self.seeds
    }
}

/// Returns the number of checks, and of those that have failed.
fn play_seeds(args: &Args) -> (u64, u64) {
    let focus = Focus { faults: &args.faults, features: args.features.as_deref().map(Features::of) };
    let totals = Mutex::new((Counts::default(), vec![0_u64; KNOWN.len()]));
    let passes = |seed| {
        if args.hashes {
            digest::begin();
        }
        let verdict = play(seed, focus, None);
        if let Some(hash) = digest::finish() {
            println!("seed {seed} has the hash {hash:016x}");
        }
        if args.show_branches {
            println!("seed {seed} reaches {:?}", COVERAGE.take().branches);
        }
        let (counts, known) = &mut *totals.lock().expect("no holder panics");
        counts.add(&verdict.counts);
        KNOWN.iter().zip(known).for_each(|(row, seeds)| *seeds += u64::from(verdict.shows(row)));
        verdict.known().filter(|_| args.show_known).for_each(|text| println!("seed {seed}: {text}"));
        verdict.result().inspect_err(|why| println!("seed {seed}: {why}")).is_ok()
    };
    let failures = count_failures(args.seeds(!args.narrow), passes);
    let (counts, known) = totals.into_inner().expect("no holder panics");
    println!("{counts}");
    if args.memcached {
        return (args.seeds, failures);
    }
    KNOWN.iter().zip(&known).for_each(|(row, seeds)| println!("known fault in {seeds} seeds: {}", row.name));
    let is_thorough = args.seeds >= SEEDS_FOR_KNOWN
        && args.outside
        && !args.narrow
        && args.features.is_none()
        && args.faults.is_empty();
    let unseen: Vec<&Known> =
        KNOWN.iter().zip(known).filter(|(_, seeds)| is_thorough && *seeds == 0).map(|(row, _)| row).collect();
    let gone = count_failures(0..unseen.len() as u64, |row| still_fails(unseen[row as usize]));
    (args.seeds + gone, failures + gone)
}

fn still_fails(row: &Known) -> bool {
    let (features, faults, first) = row.example;
    let focus = Focus { faults, features: Some(Features::of(features)) };
    let found = (first..first + EXAMPLE_SEEDS).find(|seed| play(WIDE | WITH_SYNCS | seed, focus, None).shows(row));
    match found {
        Some(seed) => println!("known fault in its example {seed}: {}. {}", row.name, row.description),
        None => println!("KNOWN FAULT IS GONE, so delete its row: {}", row.name),
    }
    found.is_some()
}

/// Looks for a seed that fails only without the rule.
fn is_noticed((rule, message, faults, first): Planted, args: &Args) -> bool {
    let fails = |seed: u64| Some((seed, run(seed, faults, Some(rule)).err().filter(|why| why.contains(message))?));
    let mut failures = (args.from + first..).take(args.seeds as usize).filter_map(fails);
    let found = failures.find(|(seed, _)| run(*seed, faults, None).is_ok());
    match &found {
        Some((seed, why)) => {
            let line = why.lines().find(|line| line.contains(message)).unwrap_or_default();
            println!("without {rule:?}: seed {seed}: {line}");
        }
        None => println!("without {rule:?}: NOT NOTICED"),
    }
    found.is_some()
}

/// Returns the number of seeds that fail without a rule.
fn play_without(name: &str, args: &Args) -> u64 {
    let Some((rule, _, faults, _)) = args.planted_rules().into_iter().find(|(rule, ..)| format!("{rule:?}") == name)
    else {
        println!("no planted rule has the name {name}");
        return args.seeds;
    };
    count_failures(args.seeds(!args.narrow), |seed| {
        let result = run(seed, faults, Some(rule));
        result.inspect_err(|why| println!("seed {seed}: {}", why.lines().next().unwrap_or_default())).is_ok()
    })
}

#[cfg(test)]
mod tests {
    use dynomite_log::message::Envelope;
    use dynomite_log::record::Recovered;

    /// A release must read what earlier ones have stored and sent.
    #[test]
    fn files_of_version_2_and_messages_of_version_5_are_read() {
        let mut recovered = Recovered::default();
        let logged = recovered.read(include_bytes!("../fuzz/seeds/log/file-2")).unwrap();
        assert!(!recovered.is_damaged() && logged != dynomite_log::Vector::default());
        let (mut rest, mut again) = (&include_bytes!("../fuzz/seeds/log/messages-5")[..], Vec::new());
        while let Some((envelope, len)) = Envelope::decode(rest).unwrap() {
            envelope.encode(&mut again);
            rest = &rest[len..];
        }
        assert_eq!(again, include_bytes!("../fuzz/seeds/log/messages-5"));
    }

    #[test]
    fn the_first_seeds_pass() {
        let seeds = (0..3).chain([super::FIRST_WITH_CHANGES, super::WITH_DATABASES, super::WIDE]);
        for seed in seeds.flat_map(|seed| [seed, seed | super::WITH_SYNCS]) {
            assert_eq!(super::run(seed, &[], None), Ok(()), "seed {seed}");
        }
    }
}
