//! `cargo xtask test`: runs the tests of the workspace. Every test runs once, and all random tests follow one seed.
//! Without `--all`, the command needs only Rust, a C compiler and git.

mod arm;
mod lists;
pub mod namespace;
mod programs;
mod runner;

use std::num::NonZeroUsize;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use std::{env, fs, thread};

use anyhow::{Context, Result, bail};

use crate::arch::Arch;
use crate::{setup, shell};
use lists::{ExpectedSkips, Schedule};
use programs::Test;
use runner::{Limits, Outcome, Verdict};

#[derive(clap::Args, Default)]
pub struct Args {
    /// Only tests whose names contain one of these texts, long ones included
    filters: Vec<String>,
    /// Only this package
    #[arg(long, short)]
    package: Option<String>,
    /// Only this test program, such as `e2e` or `kernel`
    #[arg(long = "test", value_name = "PROGRAM")]
    programs: Vec<String>,
    /// Only the unit tests of the libraries
    #[arg(long)]
    lib: bool,
    /// Also the long tests of tests/schedule.txt, and install the tools of all tests. That needs Debian and micromamba
    #[arg(long)]
    all: bool,
    /// Build for 64-bit Arm, and run the unit tests and a sample of `e2e` in qemu. Filters choose among all of `e2e`
    #[arg(long, conflicts_with_all = ["all", "programs"])]
    arm: bool,
    /// Install the tools of all tests, and fail if a test is skipped that tests/skips.txt does not list
    #[arg(long)]
    strict: bool,
    /// Give plain replication to the clusters that have the log by default
    #[arg(long)]
    plain: bool,
    /// The most tests that run at once [default: four for each core]
    #[arg(long, short)]
    jobs: Option<NonZeroUsize>,
    /// Do not install anything, and skip the tests whose tools are missing
    #[arg(long)]
    no_setup: bool,
    /// Options of Rust's test harness, after `--`: `--exact`, `--skip TEXT`, `--nocapture`
    #[arg(last = true)]
    rest: Vec<String>,
}

/// The environment variable with the seed of the random tests.
pub const SEED: &str = "DYNOMITE_SEED";

/// The environment variable with the daemon that the tests start, if not the one that is built with them.
pub const BINARY: &str = "DYNOMITE_BINARY";

/// A test that takes longer than this hangs. The slowest one takes a minute.
const TEST_TIME_MAX: Duration = Duration::from_secs(600);

impl Args {
    /// Returns true if only some of the tests are asked for.
    fn is_selective(&self) -> bool {
        let has_words = !(self.filters.is_empty() && self.programs.is_empty() && self.rest.is_empty());
        has_words || self.lib || self.arm || self.package.is_some()
    }

    fn wants(&self, test: &Test, schedule: &Schedule) -> bool {
        if self.arm && self.filters.is_empty() && !arm::is_default(test) {
            return false;
        }
        let program = &test.program;
        let is_named = self.programs.contains(&program.name);
        let is_of_kind = is_named || (self.lib && program.is_library) || (self.programs.is_empty() && !self.lib);
        let is_too_long = schedule.is_long(test) && !(self.all || is_named || !self.filters.is_empty());
        is_of_kind && !is_too_long && self.package.as_ref().is_none_or(|package| *package == program.package)
    }
}

pub fn run(args: Args) -> Result<()> {
    let seed = given_seed()?.unwrap_or_else(seed_from_clock);
    println!("seed: {SEED}={seed}");
    let (schedule, expected) = (Schedule::read()?, ExpectedSkips::read()?);
    let arch = if args.arm { Arch::Arm64.resolved() } else { Arch::Native };
    let start = Instant::now();
    if !args.no_setup {
        arch.bring()?;
        provide_tools(args.all || args.strict)?;
    }
    let build_start = Instant::now();
    let is_short = !args.is_selective() && !args.all;
    let built = match () {
        () if args.arm => programs::build_for(arch, arm::E2E),
        () if is_short => programs::build_except(&schedule.long_programs()),
        () => programs::build(&args.programs, args.lib),
    }?;
    let tests_start = Instant::now();
    let all = built.tests(&[&args.filters[..], &args.rest[..]].concat())?;
    let is_whole = !args.is_selective() && args.all;
    if is_whole {
        schedule.check(&all)?;
        expected.check(&all)?;
    }
    if is_whole || (args.arm && args.filters.is_empty() && args.rest.is_empty()) {
        arm::check(&all, args.arm)?;
    }
    let (tests, others): (Vec<_>, Vec<_>) = all.into_iter().partition(|test| args.wants(test, &schedule));
    let daemon = if arch == Arch::Native { built.daemon } else { arm::emulated(&built.daemon)? };
    let daemon = env::var_os(BINARY).map_or(Ok(daemon), std::path::absolute).context(BINARY)?;
    let with_environment = |mut command: Command| {
        command.env(BINARY, &daemon).envs(args.plain.then_some(("DYNOMITE_REPLICATION", "plain")));
        command.env(SEED, seed.to_string()).env("PROPTEST_RNG_SEED", seed.to_string());
        command
    };

    let cores = thread::available_parallelism().map_or(1, NonZeroUsize::get);
    let most = args.jobs.map_or(4 * cores, NonZeroUsize::get);
    let limits = Limits { least: cores.min(most), most, time: TEST_TIME_MAX };
    let job = |test: &Test, is_alone: bool, command: Command| runner::Job {
        name: test.id(),
        command: with_environment(command),
        // One emulated cluster needs all cores of a small machine.
        is_alone: is_alone || (arch != Arch::Native && test.program.name == arm::E2E),
    };
    let shows_output = args.rest.iter().any(|word| ["--nocapture", "--no-capture", "--show-output"].contains(&&**word));
    let logs = shell::target().join(format!("tmp/tests-{}", std::process::id()));
    let run_all = |jobs| runner::run(jobs, &limits, &logs, |outcome| print(outcome, shows_output));
    let order = schedule.order(&tests);
    let mut outcomes = run_all(order.iter().map(|&(test, is_alone)| job(test, is_alone, test.command())).collect())?;
    if outcomes.iter().any(namespace::is_needed) && namespace::is_available() {
        println!("The tests that lacked the right to make a namespace now run in a user namespace.");
        let names: Vec<_> = outcomes.extract_if(.., |it| namespace::is_needed(it)).map(|it| it.name).collect();
        let skipped = order.iter().filter(|(test, _)| names.contains(&test.id()));
        let jobs = skipped.map(|&(test, is_alone)| job(test, is_alone, namespace::around(&test.command())));
        outcomes.extend(run_all(jobs.collect())?);
    }
    write_times(&outcomes)?;

    let examples = match args.is_selective() {
        true => Ok(()),
        false => shell::run(with_environment(shell::dev_cargo()).args(["test", "--quiet", "--workspace", "--doc"])),
    };
    if is_short {
        print_omitted(&schedule, &others, &outcomes);
    }
    println!(
        "time: {} s for the set-up, {} s for the build, {} s for the tests",
        build_start.duration_since(start).as_secs(),
        tests_start.duration_since(build_start).as_secs(),
        tests_start.elapsed().as_secs()
    );
    conclude(&outcomes, others.len(), args.strict.then_some(&expected), seed).and(examples)
}

/// Without `all`, a missing tool is no error: the tests that need it are skipped, and the summary names them.
fn provide_tools(all: bool) -> Result<()> {
    shell::find("cc").context("install a C compiler: there is no cc on PATH")?;
    if all {
        let hint = "tools of the tests are missing; with --no-setup, the tests that need them are skipped";
        return setup::for_all_tests().context(hint);
    }
    if let Err(error) = setup::for_basic_tests() {
        println!("The tests that need these tools are skipped:\n{error:#}");
    }
    Ok(())
}

/// Says what only `--all` runs.
fn print_omitted(schedule: &Schedule, long: &[Test], outcomes: &[Outcome]) {
    println!("`cargo xtask test --all` adds:");
    println!("  the test programs {}", schedule.long_programs().join(", "));
    for (prefix, count) in schedule.long_groups(long) {
        println!("  {count:>3} × {prefix}");
    }
    if outcomes.iter().any(|outcome| matches!(outcome.verdict, Verdict::Skipped(_))) {
        println!("  the tools of the tests that are listed as skipped below; some of them also need root");
    }
}

/// Returns the seed that the environment gives.
pub fn given_seed() -> Result<Option<u64>> {
    let Some(text) = env::var_os(SEED) else { return Ok(None) };
    let seed = text.to_str().and_then(|text| text.parse().ok());
    seed.map(Some).with_context(|| format!("{SEED} must be a whole number from 0 to {}", u64::MAX))
}

pub fn seed_from_clock() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(1, |time| time.as_micros() as u64)
}

fn print(outcome: &Outcome, shows_output: bool) {
    let word = match outcome.verdict {
        Verdict::Passed => "ok",
        Verdict::Skipped(_) => "skipped",
        Verdict::Failed(_) => "FAILED",
    };
    println!("{word:>7} {:>5.1} s  {}", outcome.time.as_secs_f64(), outcome.name);
    if shows_output || matches!(outcome.verdict, Verdict::Failed(_)) {
        println!("{}", outcome.output);
    }
}

/// Writes the elapsed time and the processor time of every test, slowest first, to target/test-times.txt.
fn write_times(outcomes: &[Outcome]) -> Result<()> {
    let mut sorted: Vec<_> = outcomes.iter().collect();
    sorted.sort_by_key(|outcome| std::cmp::Reverse(outcome.time));
    let line = |it: &Outcome| format!("{:7.2} {:7.2}  {}\n", it.time.as_secs_f64(), it.cpu.as_secs_f64(), it.name);
    let lines: String = sorted.into_iter().map(line).collect();
    Ok(fs::write(shell::target().join("test-times.txt"), format!("elapsed     CPU  test\n{lines}"))?)
}

/// Prints the summary. With `expected`, every other skip counts as a failure.
fn conclude(outcomes: &[Outcome], filtered: usize, expected: Option<&ExpectedSkips>, seed: u64) -> Result<()> {
    let (mut passed, mut failed, mut skipped) = (0, 0, 0);
    for Outcome { name, verdict, .. } in outcomes {
        match verdict {
            Verdict::Passed => passed += 1,
            Verdict::Failed(why) => {
                failed += 1;
                println!("FAILED: {name}: {why}");
            }
            Verdict::Skipped(reasons) => {
                match reasons.iter().find(|reason| expected.is_some_and(|list| !list.allows(name, reason))) {
                    Some(reason) => {
                        failed += 1;
                        println!("FAILED: {name}: skipped, and tests/skips.txt does not list it: {reason}");
                    }
                    None => {
                        skipped += 1;
                        println!("skipped: {name}: {}", reasons.join("; "));
                    }
                }
            }
        }
    }
    // The summary has the form of Rust's test harness, which CI systems and editors read.
    let result = if failed == 0 { "ok" } else { "FAILED" };
    println!(
        "test result: {result}. {passed} passed; {failed} failed; {skipped} ignored; 0 measured; {filtered} filtered out"
    );
    if failed > 0 {
        bail!("tests failed; {SEED}={seed} repeats their random choices");
    }
    if outcomes.is_empty() {
        bail!("no test ran");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_or_an_unexpected_skip_fails_the_run() {
        let expected = ExpectedSkips::parse("e2e large | LARGE is not set").unwrap();
        let passes = |name: &str, verdict, is_strict: bool| {
            let (time, cpu) = (Duration::ZERO, Duration::ZERO);
            let outcome = Outcome { name: name.to_owned(), verdict, time, cpu, output: String::new() };
            conclude(&[outcome], 0, is_strict.then_some(&expected), 1).is_ok()
        };
        let skipped = |reasons: &[&str]| Verdict::Skipped(reasons.iter().map(ToString::to_string).collect());
        assert!(passes("e2e small", Verdict::Passed, true));
        assert!(!passes("e2e small", Verdict::Failed("exit status: 101".into()), false));
        assert!(passes("e2e large", skipped(&["LARGE is not set"]), true));
        assert!(passes("e2e small", skipped(&["no redis-server"]), false));
        assert!(!passes("e2e small", skipped(&["LARGE is not set"]), true));
        assert!(!passes("e2e large", skipped(&["LARGE is not set", "no redis-server"]), true));
        assert!(conclude(&[], 0, None, 1).is_err());
    }

    #[test]
    fn long_tests_run_on_request() {
        let schedule = Schedule::parse("alone kernel\nlong kernel").unwrap();
        let wanted =
            |args: Args| ["e2e", "kernel"].map(|program| args.wants(&Test::named(program, "order::random"), &schedule));
        assert_eq!(wanted(Args::default()), [true, false]);
        assert_eq!(wanted(Args { all: true, ..Args::default() }), [true, true]);
        assert_eq!(wanted(Args { programs: vec!["kernel".into()], ..Args::default() }), [false, true]);
        assert_eq!(wanted(Args { filters: vec!["order".into()], ..Args::default() }), [true, true]);
        assert_eq!(wanted(Args { lib: true, ..Args::default() }), [false, false]);
    }
}
