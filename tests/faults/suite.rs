//! Chooses scenarios, runs several at a time in sandboxes, checks their histories, and prints the verdicts.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::{self, Path, PathBuf};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::check::{Anomaly, check};
use crate::history::History;
use crate::host::Programs;
use crate::known::{self, Verdict};
use crate::random::Kind;
use crate::scenario::{Scenario, Store};
use crate::scenarios::{self, SAMPLE, memcached};
use crate::{random, record, sandbox, table};

const PLAIN: &str = "replication=plain";
const HISTORY_FILE: &str = "history.jsonl";
/// Replicas that differ get this time for a change. It is longer than every retry interval of a node.
const QUIET_TIME: Duration = Duration::from_secs(45);
/// The same with the log, and where differing replicas are a known failure, so that waiting longer cannot prevent a false alarm.
const QUIET_TIME_IF_KNOWN: Duration = Duration::from_secs(10);

#[derive(clap::Args)]
pub struct Args {
    /// The scenarios to run, or `random` or `memcached-random` for that of the seed [default: all; with --previous, all upgrades]
    names: Vec<String>,
    /// Run the scenarios for CI
    #[arg(long, conflicts_with_all = ["names", "random"])]
    sample: bool,
    /// Start random scenarios for this many seconds, with consecutive seeds
    #[arg(long, value_name = "SECONDS", conflicts_with = "names")]
    random: Option<u64>,
    /// Use only the seeds of one kind of random scenario [default: both; with plain replication, fixed]
    #[arg(long, requires = "random")]
    kind: Option<Kind>,
    /// Only the scenarios of this datastore [default: both; with --random, redis]
    #[arg(long, conflicts_with = "names")]
    store: Option<Store>,
    /// Print the chosen scenarios instead of running them
    #[arg(long, conflicts_with = "random")]
    list: bool,
    /// Fail on every anomaly, also on a known one
    #[arg(long)]
    strict: bool,
    /// The seed of requests and random schedules [default: DYNOMITE_SEED, or a new one]
    #[arg(long)]
    seed: Option<u64>,
    /// The number of scenarios that run at the same time
    #[arg(long, default_value = "2")]
    jobs: std::num::NonZeroUsize,
    /// The directory for the histories and logs of runs with anomalies [default: target/faults]
    #[arg(long)]
    output: PathBuf,
    #[command(flatten)]
    programs: Programs,
}

pub fn run(args: Args) -> Result<()> {
    let seed = match (args.seed, std::env::var("DYNOMITE_SEED")) {
        (Some(seed), _) => seed,
        (None, Ok(text)) => text.parse().context("DYNOMITE_SEED is not a number")?,
        (None, Err(_)) => fastrand::u64(..1_000_000_000),
    };
    let chosen = choose(&args, seed)?;
    if args.list {
        chosen.iter().for_each(|scenario| println!("{scenario:?}"));
        return Ok(());
    }
    ensure!(nix::unistd::geteuid().is_root(), "namespaces and mounts need root");
    for (_, program) in args.programs.daemons() {
        ensure!(program.is_file(), "{} is not a file", program.display());
    }
    let start = Instant::now();
    let runs: Mutex<Box<dyn Iterator<Item = (Scenario, u64)> + Send>> = Mutex::new(match args.random {
        Some(seconds) => {
            let kind = args.kind.or(is_plain(&args).then_some(Kind::Fixed));
            let seeds = (0..).map(move |offset| seed.wrapping_add(offset));
            let rounds = seeds.filter(move |seed| kind.is_none_or(|kind| kind == Kind::of(*seed))).enumerate();
            let rounds = rounds.take_while(move |(round, _)| *round == 0 || start.elapsed().as_secs() < seconds);
            let adapt = if args.store == Some(Store::Memcached) { memcached::adapted } else { std::convert::identity };
            Box::new(rounds.map(move |(_, seed)| (adapt(random::scenario(seed)), seed)))
        }
        None => Box::new(chosen.into_iter().map(move |scenario| (scenario, seed))),
    });
    println!("seed {seed}\n{}", table::header());
    let next = || runs.lock().expect("no thread has panicked").next();
    let job = || std::iter::from_fn(next).map(|(scenario, seed)| run_one(&args, &scenario, seed)).collect::<Vec<_>>();
    let results: Vec<Option<Verdict>> = thread::scope(|scope| {
        let jobs: Vec<_> = (0..args.jobs.get()).map(|_| scope.spawn(job)).collect();
        jobs.into_iter().flat_map(|job| job.join().expect("no thread has panicked")).collect()
    });
    let count = |verdict: Verdict| results.iter().flatten().filter(|result| **result == verdict).count();
    let (passed, known) = (count(Verdict::Passed), count(Verdict::FailedAsKnown));
    let failed = results.len() - passed - known;
    println!("faults: {passed} passed, {known} failed as known, {failed} failed");
    ensure!(failed == 0, "{failed} of {} scenarios failed", results.len());
    Ok(())
}

fn is_plain(args: &Args) -> bool {
    args.programs.options.iter().any(|option| option == PLAIN)
}

fn choose(args: &Args, seed: u64) -> Result<Vec<Scenario>> {
    let applies = |scenario: &Scenario| {
        (!scenario.needs_log || !is_plain(args)) && args.store.is_none_or(|store| store == scenario.store)
    };
    if args.sample && !args.programs.has_earlier_release() {
        SAMPLE.iter().map(|name| find(name, seed)).filter(|found| found.as_ref().map_or(true, applies)).collect()
    } else if args.names.is_empty() {
        let is_chosen = |scenario: &Scenario| scenario.is_upgrade == args.programs.has_earlier_release();
        Ok(scenarios::all().filter(is_chosen).filter(applies).collect())
    } else {
        // A scenario has one directory, so it runs once however often it is named.
        BTreeSet::from_iter(&args.names).into_iter().map(|name| find(name, seed)).collect()
    }
}

fn find(name: &str, seed: u64) -> Result<Scenario> {
    match scenarios::all().find(|scenario| scenario.name == name) {
        Some(scenario) => Ok(scenario),
        None if name == random::NAME => Ok(random::scenario(seed)),
        None if name.strip_prefix(memcached::PREFIX) == Some(random::NAME) => {
            Ok(memcached::adapted(random::scenario(seed)))
        }
        None => bail!("there is no scenario {name}; --list prints them"),
    }
}

/// Returns the options that a repetition of a run needs.
fn repeated_options(args: &Args, store: Store) -> String {
    let paths = args.programs.daemons().chain([args.programs.datastore_for(store)]);
    let paths = paths.map(|(name, path)| format!("--{name} {}", path.display()));
    let options = args.programs.options.iter().map(|option| format!("--option '{option}'"));
    paths.chain(options).chain(args.strict.then(|| "--strict".into())).collect::<Vec<_>>().join(" ")
}

/// Runs a scenario and prints its row. `None`: the run did not take place.
fn run_one(args: &Args, scenario: &Scenario, seed: u64) -> Option<Verdict> {
    let start = Instant::now();
    let name =
        if scenario.name.ends_with(random::NAME) { format!("{}-{seed}", scenario.name) } else { scenario.name.into() };
    let directory = args.output.join(&name);
    let has_log = !scenario.begins_plain() && !is_plain(args);
    let known = known::find(scenario.name, has_log).filter(|_| !args.strict);
    // A write counts as lost only when the last replica has given it up, so a known loss needs the whole wait.
    let may_differ = known.is_some_and(|it| it.lists(Anomaly::Differing) && !it.always.contains(&Anomaly::Lost));
    let quiet_time = if may_differ || has_log { QUIET_TIME_IF_KNOWN } else { QUIET_TIME };
    let recorded = record_in_sandbox(&args.programs, scenario, seed, quiet_time, &directory);
    // The programs are large, and of no use in finding a cause.
    for host in 0..scenario.datacenters().len() {
        let _ = fs::remove_file(directory.join(format!("host{host}/dynomite")));
    }
    let again = format!("{} --seed {seed} {}", scenario.name, repeated_options(args, scenario.store));
    let files = format!("\n    files: {}\n    again with: {again}", directory.display());
    let report = match recorded {
        Ok(history) => check(&history),
        Err(error) => {
            println!("{name}: FAILED to run: {error:#}{files}");
            return None;
        }
    };
    let verdict = known::verdict(known, &report.anomalies(), report.lost_percent());
    let text = match &verdict {
        Verdict::Passed => {
            let _ = fs::remove_dir_all(&directory);
            "ok".into()
        }
        Verdict::FailedAsKnown => format!("known: {:?}", Vec::from_iter(report.anomalies())),
        Verdict::Unexpected(anomalies) => format!("FAILED{}{files}", table::examples(&report, anomalies.clone())),
        Verdict::LostMore(limit) => format!("FAILED: known.rs allows a loss of {limit} % of the writes{files}"),
        Verdict::Gone(anomalies) => format!("FAILED: known.rs lists {anomalies:?}, which did not occur{files}"),
    };
    println!("{}", table::row(&name, &report, Some(start.elapsed()), &text));
    Some(verdict)
}

/// The arguments of the process in the sandbox.
#[derive(clap::Args)]
pub struct RecordArgs {
    name: String,
    seed: u64,
    quiet_seconds: u64,
    directory: PathBuf,
    #[command(flatten)]
    programs: Programs,
}

fn record_in_sandbox(
    programs: &Programs,
    scenario: &Scenario,
    seed: u64,
    quiet_time: Duration,
    directory: &Path,
) -> Result<History> {
    if let Some(step) = scenario.void_step() {
        bail!("the cluster has no host or link for {step:?}");
    }
    if directory.exists() {
        fs::remove_dir_all(directory)?;
    }
    fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))?;
    let words = ["record", scenario.name, &seed.to_string(), &quiet_time.as_secs().to_string()].map(OsString::from);
    let mut arguments = words.to_vec();
    arguments.push(directory.canonicalize()?.into());
    for (name, daemon) in programs.daemons() {
        arguments.extend([format!("--{name}").into(), daemon.canonicalize()?.into()]);
    }
    let (option, datastore) = programs.datastore_for(scenario.store);
    // A name without a directory is searched in PATH.
    let datastore = if datastore.iter().count() == 1 { datastore.into() } else { path::absolute(datastore)? };
    arguments.extend([format!("--{option}").into(), datastore.into()]);
    arguments.extend(programs.options.iter().map(|option| format!("--option={option}").into()));
    sandbox::run(&arguments)?;
    History::load(&directory.join(HISTORY_FILE))
}

pub fn record(args: RecordArgs) -> Result<()> {
    sandbox::initialize()?;
    let (scenario, quiet_time) = (find(&args.name, args.seed)?, Duration::from_secs(args.quiet_seconds));
    let history = record::record(&scenario, &args.programs, args.seed, quiet_time, &args.directory)?;
    history.save(&args.directory.join(HISTORY_FILE))
}
