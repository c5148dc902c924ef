//! Simulates whole clusters in one thread on virtual time: nodes, datastores, clients and faults, all derived from one
//! seed. `cargo xtask sim` runs any number of seeds and prints those that fail; `--story` prints the events of a failed
//! run.

mod canaries;
mod faults;
mod healer;
mod history;
mod network;
mod node;
mod oracle;
mod planted;
mod seeds;
mod site;
mod store;
mod story;
mod threads;
mod updates;
mod workload;
mod world;
mod writer;

use std::cell::Cell;
use std::process::ExitCode;
use std::sync::Mutex;
use std::time::Instant;

use anyhow::Result;
use clap::Parser;

use world::{Failure, ModeCounts, Options, Scenario, Summary};

#[derive(Parser)]
#[command(name = "cargo xtask sim", about = "Plays simulated clusters, one a seed")]
struct Args {
    /// Number of seeds to run
    #[arg(long, default_value_t = 1000)]
    seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Number of further seeds, which are derived from the commit
    #[arg(long, default_value_t = 0)]
    commit_seeds: u32,
    /// Hash of the commit for --commit-seeds; default: the one that is checked out
    #[arg(long, requires = "commit_seeds")]
    commit: Option<String>,
    /// Skip the seeds whose cluster has more nodes; small clusters take much less time
    #[arg(long, conflicts_with = "canary")]
    nodes_max: Option<usize>,
    /// Let a node join, move or leave in each run
    #[arg(long, conflicts_with_all = ["canary", "nodes_max"])]
    changes: bool,
    /// Let the cluster choose the log, change to it and keep it in each run
    #[arg(long, conflicts_with_all = ["canary", "nodes_max", "changes"])]
    modes: bool,
    /// Leave out each rule for changing the mode in turn, and require that one of the seeds fails
    #[arg(long, requires = "modes", conflicts_with = "commit_seeds")]
    planted: bool,
    /// Print the history of each key that fails a check; with --modes, the orders, faults and modes of the run
    #[arg(long)]
    history: bool,
    /// Print all events of the first run that fails, by running it again
    #[arg(long)]
    story: bool,
    /// Number of threads; default: one for each core
    #[arg(long)]
    threads: Option<usize>,
    /// Play the scenario of a planted bug, to check that the simulation finds the bug
    #[arg(long)]
    canary: Option<canaries::Canary>,
    /// Play that scenario without the bug
    #[arg(long, requires = "canary")]
    without_bug: bool,
}

thread_local! {
    static SEED: Cell<u64> = const { Cell::new(0) };
}

fn main() -> Result<ExitCode> {
    let args = Args::parse();
    let mut ranges = Vec::from_iter(Some(args.from..args.from.saturating_add(args.seeds)));
    if args.commit_seeds > 0 {
        let commit = args.commit.map_or_else(seeds::head, Ok)?;
        let seeds = seeds::of_commit(&commit, args.commit_seeds)?;
        println!("seeds of commit {commit}: cargo xtask sim --from {} --seeds {}", seeds.start, args.commit_seeds);
        ranges.push(seeds);
    }
    std::panic::set_hook(Box::new(|panic| eprintln!("seed {} fails: {panic}", SEED.get())));
    let started = Instant::now();
    let threads = args.threads.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    let options = Options {
        canary: args.canary,
        is_planted: !args.without_bug,
        changes_members: args.changes,
        changes_mode: args.modes,
        ..Options::default()
    };
    if args.planted {
        return planted::run(&ranges[0], options).map(|()| ExitCode::SUCCESS);
    }
    let is_small = |seed: &u64| args.nodes_max.is_none_or(|most| Scenario::of(*seed).nodes.len() <= most);
    let Results { passed, total, failures } = play(ranges.iter().cloned().flatten().filter(is_small), threads, options);
    anyhow::ensure!(passed > 0 || !failures.is_empty(), "no seed was played");
    match total.modes {
        ModeCounts { entered, left, faults, keys_checked, keys_excused } if args.modes => println!(
            "nodes have entered the log {entered} times and given up a provisional one {left} times, with {faults} faults; \
             {keys_checked} keys checked, {keys_excused} of them excused"
        ),
        _ => print!("{}", total.checks),
    }
    println!(
        "seeds {ranges:?}: {passed} passed, {} failed; {} answers, {} errors, {} writes of registers acknowledged, \
         {} reads from memory, {} events, {:.1} s",
        failures.len(),
        total.answers,
        total.errors,
        total.acknowledged,
        total.hot_key_hits,
        total.events,
        started.elapsed().as_secs_f64(),
    );
    for (seed, failure) in failures.iter().filter(|_| args.history) {
        println!("seed {seed}\n{}", failure.story.join("\n"));
    }
    let Some((seed, _)) = failures.first() else { return Ok(ExitCode::SUCCESS) };
    if args.story {
        story::listen();
        let told = world::run(*seed, Options { story: true, ..options }).err();
        told.into_iter().flat_map(|failure| failure.story).for_each(|line| println!("{line}"));
    } else if args.canary.is_none() {
        let kinds = [(args.changes, " --changes"), (args.modes, " --modes")];
        let kind: String = kinds.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).collect();
        println!(
            "to play the first failure again: cargo xtask sim{kind} --from {seed} --seeds 1 --history (or --story)"
        );
    }
    Ok(ExitCode::FAILURE)
}

/// The run stops after this number of failures.
const FAILURES_MAX: usize = 10;

#[derive(Default)]
struct Results {
    /// The number of seeds that have passed, and the sum of their counters.
    passed: u64,
    total: Summary,
    failures: Vec<(u64, Failure)>,
}

/// Runs seeds on several threads.
fn play(seeds: impl Iterator<Item = u64> + Send, threads: usize, options: Options) -> Results {
    let (seeds, results) = (Mutex::new(seeds), Mutex::<Results>::default());
    let next = || seeds.lock().unwrap().next().filter(|_| results.lock().unwrap().failures.len() < FAILURES_MAX);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while let Some(seed) = next() {
                    let result = guarded(seed, options);
                    let mut results = results.lock().unwrap();
                    match result {
                        Ok(run) => {
                            results.passed += 1;
                            results.total.add(&run);
                        }
                        Err(failure) => {
                            eprintln!("seed {seed} fails at {:.6} s: {}", failure.at.0 as f64 / 1e9, failure.what);
                            results.failures.push((seed, failure));
                        }
                    }
                }
            });
        }
    });
    let mut results = results.into_inner().unwrap();
    results.failures.sort_by_key(|(seed, _)| *seed);
    results
}

/// Converts a panic to a failure. (The panic hook prints the seed, in case the panic ends the process.)
fn guarded(seed: u64, options: Options) -> Result<Summary, Failure> {
    SEED.set(seed);
    std::panic::catch_unwind(|| world::run(seed, options)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| text.to_string()));
        Err(Failure { what: format!("panic: {}", text.unwrap_or_default()), at: Default::default(), story: Vec::new() })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracle::Check;

    #[track_caller]
    fn assert_pass(seeds: &[u64], options: Options) {
        let Results { passed, failures, .. } = play(seeds.iter().copied(), seeds.len(), options);
        assert!(failures.is_empty(), "{failures:?}");
        assert_eq!(passed as usize, seeds.len());
    }

    fn with_mode_changes() -> Options {
        Options { changes_mode: true, ..Options::default() }
    }

    /// Runs a few seeds; `cargo xtask sim` runs any number.
    #[test]
    fn clusters_keep_their_promises() {
        let Results { total, failures, .. } = play(33..40, 2, Options::default());
        let failures: Vec<_> =
            failures.iter().map(|(seed, failure)| format!("seed {seed}: {}", failure.what)).collect();
        assert!(failures.is_empty(), "{}", failures.join("\n"));
        for check in [Check::FreshRead, Check::IncrementsKept, Check::PushKept, Check::PoppedOnce, Check::OneHolder] {
            assert!(total.checks.get(check, None).made > 0, "no strict {check:?}:\n{}", total.checks);
        }
        assert!(total.acknowledged > 0 && total.errors > 0, "the runs try nothing: {total:?}");
    }

    /// Seed 1 lets a node leave one of three racks while it has clients.
    #[test]
    fn members_change_without_a_loss() {
        let Results { total, failures, .. } = play(0..6, 2, Options { changes_members: true, ..Options::default() });
        assert!(failures.is_empty(), "{failures:?}");
        assert!(total.acknowledged > 0 && total.errors > 0, "the runs try nothing: {total:?}");
    }

    /// In both seeds a node is compared because another one has lost its hints, and it alone has a write.
    #[test]
    fn a_suspicion_undoes_no_write_that_all_other_replicas_lack() {
        assert_pass(&[3116033000007, 147118376000014], Options::default());
    }

    /// A comparison runs after a partition, before the two other replicas have copied the writes of the isolated one.
    #[test]
    fn a_comparison_undoes_no_write_for_which_the_majority_has_hints() {
        assert_pass(&[900000025], Options::default());
    }

    /// A member stops while a node copies a key through the log, so that node keeps a hint for itself.
    #[test]
    fn a_node_with_the_log_copies_the_keys_of_its_own_hints() {
        assert_pass(&[910001002], with_mode_changes());
    }

    /// The log ends while one replica lacks a write, the leader has an open decision, and the third one is cut off.
    #[test]
    fn the_end_of_the_log_prefers_no_replica_that_lacks_a_write() {
        assert_pass(&[910000172], with_mode_changes());
    }

    /// A replica is rebuilt because its hints were dropped. The source lacks a write whose coordinator has crashed.
    #[test]
    fn a_rebuild_after_dropped_hints_keeps_the_keys_that_were_not_missed() {
        assert_pass(&[910000717], Options::default());
    }

    /// A forwarder is paused. Its sender resets the link, and another replica copies the keys of the unread writes.
    #[test]
    fn a_paused_node_executes_nothing_from_a_link_that_was_reset() {
        assert_pass(&[910001161], with_mode_changes());
    }

    /// A node crashes just after the change to the log. Its rebuild asks a replica that lacks a key, which a third one has.
    #[test]
    fn a_rebuild_after_the_change_to_the_log_deletes_no_key_elsewhere() {
        assert_pass(&[910001250], with_mode_changes());
    }

    #[test]
    fn reads_from_memory_are_checked() {
        let is_suited =
            |scenario: Scenario| scenario.levels.hot_keys && scenario.nodes.len() == 2 && scenario.clients.len() == 1;
        let seed = (0..100_000).find(|seed| is_suited(Scenario::of(*seed))).unwrap();
        let run = world::run(seed, Options::default()).unwrap();
        assert!(run.hot_key_hits > 0 && run.checks.get(Check::ReadOfReplica, None).made > 0, "seed {seed}: {run:?}");
    }

    #[test]
    fn a_seed_always_gives_the_same_run() {
        let run = || world::run(23, Options::default()).unwrap();
        assert_eq!(run(), run());
    }
}
