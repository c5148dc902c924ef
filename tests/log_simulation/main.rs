//! Runs the real workers and writers of the log with datastores in memory, on virtual time. A seed decides the cluster, the clients and the faults.
//!
//! `world` has the nodes, `network` their links, `ring` their tokens, `faults` the schedule, and `clients` the requests with their checks. Each rule in `PLANTED`
//! is left out once, and a seed that passes with the rule must then fail.
//!
//! The rules that `PLANTED` lacks have scripted tests in `shards`, `void` and `witnesses`. The clients use no scripts or streams.

mod clients;
#[cfg(test)]
mod conditions;
#[cfg(test)]
mod copies;
mod cost;
mod datastore;
mod disk;
#[cfg(test)]
mod extensions;
mod faults;
#[cfg(test)]
mod histories;
mod host;
#[cfg(test)]
mod lives;
mod network;
#[cfg(test)]
mod overflow;
#[cfg(test)]
mod pace;
#[cfg(test)]
mod planned;
mod ring;
mod scale;
#[cfg(test)]
mod shards;
#[cfg(test)]
mod surroundings;
#[cfg(test)]
mod versions;
#[cfg(test)]
mod void;
#[cfg(test)]
mod votes;
#[cfg(test)]
mod witnesses;
mod worker;
mod world;

use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};

use clap::Parser;
use dynomite_log::rules::{Rule, WITHOUT};

use faults::Fault::{
    self, Amnesia, Cut, CutDatacenter, DatastoreRollback, Exchange, Isolate, Join, LostConnection, Move, OneWay,
    PowerFailure, Reconnect, Skew, Suspend,
};
use faults::{FIRST_WITH_CHANGES, WITH_DATABASES};

/// Each rule with a part of the message that its absence must cause, the faults that show it soonest, and the seed at
/// which the search begins.
const PLANTED: &[(Rule, &str, &[Fault], u64)] = &[
    (Rule::Marker, "differs", &[DatastoreRollback], 3),
    (Rule::Causal, "exists twice", &[OneWay, Cut], 245),
    (Rule::Clock, "differs", &[Skew], 81),
    (Rule::Skip, "differs", &[CutDatacenter], 55),
    (Rule::Redo, "differs", &[CutDatacenter], 49),
    (Rule::Doubt, "differs", &[CutDatacenter], 11),
    (Rule::Probe, "differs", &[CutDatacenter], 150),
    (Rule::ImageReplay, "is lost", &[CutDatacenter], 22),
    (Rule::ImageOrder, "differs", &[Isolate], 22),
    (Rule::LostReply, "the sum of Count", &[LostConnection], 85),
    (Rule::Stability, "is lost", &[Isolate], 5),
    (Rule::Incarnation, "is lost", &[PowerFailure], 35),
    (Rule::Majority, "the sum of Count", &[Isolate], 60),
    (Rule::ReadRound, "an old value", &[Suspend], 586),
    (Rule::Fence, "the sum of Count", &[Suspend], 209),
    (Rule::Position, "given twice", &[Exchange; 12], 2476),
    (Rule::Void, "the sum of Count", &[Isolate], 75),
    (Rule::Admission, "the sum of Count", &[Isolate, Amnesia], 65),
    (Rule::Watch, "both committed", &[Reconnect], 1),
    (Rule::Inherited, "does not own", &[Join, Move], FIRST_WITH_CHANGES),
];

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
    /// With --verbose, also print the commands on this key that datastores execute
    #[arg(long)]
    key: Option<String>,
}

fn run(seed: u64, focus: &[Fault], without: Option<Rule>) -> Result<(), String> {
    WITHOUT.set(without);
    let result = std::panic::catch_unwind(|| faults::play(seed, focus));
    result.unwrap_or_else(|_| Err("a writer has panicked".to_owned()))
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
        tracing_subscriber::fmt().without_time().with_target(false).with_level(false).init();
    }
    args.key.iter().for_each(|key| _ = datastore::TRACED.set(key.clone()));
    if args.scale {
        return print_scale();
    }
    let first =
        args.from + if args.changes { FIRST_WITH_CHANGES } else { 0 } + if args.databases { WITH_DATABASES } else { 0 };
    let seeds = first..first + args.seeds;
    let passes = |seed| run(seed, &[], None).inspect_err(|why| println!("seed {seed}: {why}")).is_ok();
    let is_noticed = |at: u64| {
        let (rule, message, focus, first) = PLANTED[at as usize];
        let fails = |seed: u64| Some((seed, run(seed, focus, Some(rule)).err().filter(|why| why.contains(message))?));
        let found = (args.from + first..)
            .take(args.seeds as usize)
            .filter_map(fails)
            .find(|(seed, _)| run(*seed, focus, None).is_ok());
        match &found {
            Some((seed, why)) => println!("without {rule:?}: seed {seed}: {}", why.lines().next().unwrap_or_default()),
            None => println!("without {rule:?}: NOT NOTICED"),
        }
        found.is_some()
    };
    let row = PLANTED.iter().find(|(rule, ..)| args.rule.as_ref() == Some(&format!("{rule:?}")));
    let passes_without = |seed| {
        let failure = row.and_then(|(rule, _, focus, _)| run(seed, focus, Some(*rule)).err());
        failure.inspect(|why| println!("seed {seed}: {}", why.lines().next().unwrap_or_default())).is_none()
    };
    let (count, failures) = match args.planted {
        true if row.is_some() => (args.seeds, count_failures(seeds.clone(), passes_without)),
        true => (PLANTED.len() as u64, count_failures(0..PLANTED.len() as u64, is_noticed)),
        false => (args.seeds, count_failures(seeds.clone(), passes)),
    };
    println!("log simulation: {} passed, {failures} failed", count - failures);
    if failures == 0 && count > 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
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

    /// An image that made no command, a gap behind a replica that was ready, a void write without another copy, the
    /// goodbye of a killed leader's successor, a follower's commit that its full disk has not taken, and a blocking command on a
    /// dead link beside which a relay works. Then a deadline that ends with the last element at only one replica, a repeated
    /// write whose void attempt stays, a goodbye that overtakes an answer, and a silent source beside one that has got the key.
    #[test]
    fn the_seeds_of_rare_schedules_pass() {
        for seed in [3957, 4683, 4615, 700_744, 2546, 8418, 885, 4929, 8609, 9044] {
            assert_eq!(super::run(seed, &[], None), Ok(()), "seed {seed}");
        }
    }

    /// Only one of two new owners has heard the previous owner of its rack, because the other one's has lost its disk.
    #[test]
    fn new_owners_elect_no_leader_without_a_holder_that_one_of_them_knows() {
        assert_eq!(super::run(super::FIRST_WITH_CHANGES + 5_200_078, &[], None), Ok(()));
    }

    #[test]
    fn the_first_seeds_pass() {
        for seed in (0..3).chain([super::FIRST_WITH_CHANGES, super::WITH_DATABASES]) {
            assert_eq!(super::run(seed, &[], None), Ok(()), "seed {seed}");
        }
    }
}
