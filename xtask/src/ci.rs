//! `cargo xtask ci`: every check that a change must pass, cheapest first. Continues after a failure and reports all of
//! them.

use std::ffi::OsString;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use crate::ebpf::{self, Fresh};
use crate::{build, dependencies, lint, shell, test};

#[derive(clap::Args)]
pub struct Args {}

/// All kernel tests would take half an hour on each kernel in emulation. So every kernel runs those that load the
/// programs, and a few of the others in turn. The limits are for one test and for all tests on one kernel: beyond them
/// something hangs.
pub const KERNELS: &[&str] = &[
    "kernels",
    "--seconds=240",
    "--all-seconds=900",
    "--filter=client_shortcut::a_client_changes",
    "--filter=guard::packets",
    "--filter=local::only_nonblocking",
    "--filter=proof::the_self_test_holds_on",
    "--rotate=6",
];

/// A sample of the applications. It leaves out RQ, which takes long, and the variants of Celery and Django.
const APPS: &[&str] = &["apps", "bullmq", "celery-db1", "django-redis", "semaphore", "socket.io", "cache"];

/// The daemon that was just tested, as a package.
const PACKAGES: &[&str] = &["dist", "--profile=dev", "--check", "--strict"];

/// The commands that follow the tests and leave the processors idle for much of their time.
const WAITING: &[&[&str]] = &[
    APPS,
    &["fuzz", "--quick"],
    &["faults", "--sample"],
    &["faults", "--option", "replication=plain", "racing-writes", "no-fault"],
    &["upgrade"],
    &["chart", "values", "short"],
    PACKAGES,
    KERNELS,
];

/// These commands run on virtual time, so they can use the CPU time that `WAITING` leaves.
const SIMULATIONS: &[&[&str]] = &[
    &["sim", "--seeds", "15", "--commit-seeds", "15"],
    &["sim", "--changes", "--seeds", "40", "--commit-seeds", "10"],
    &["sim", "--modes", "--seeds", "30"],
    &["sim", "--modes", "--planted", "--seeds", "200"],
    &["sim", "log", "--narrow", "--seeds", "300"],
    &["sim", "log", "--narrow", "--changes", "--seeds", "100"],
    &["sim", "log", "--narrow", "--databases", "--changes", "--seeds", "40"],
    &["sim", "log", "--seeds", "300"],
    &["sim", "log", "--databases", "--changes", "--seeds", "30"],
    &["sim", "log", "--planted", "--seeds", "2000"],
    &["sim", "log", "--memcached", "--seeds", "40"],
    &["sim", "log", "--memcached", "--changes", "--seeds", "5"],
    &["sim", "log", "--memcached", "--planted", "--seeds", "200"],
];

/// The tests that the daemon of `cargo xtask run` passes, too: it serves, has the fast path, and checks passwords.
const DEMO_TESTS: &[&str] = &[
    "test",
    "--strict",
    "--no-setup",
    "--test=e2e",
    "--test=kernel",
    "installed::",
    "access::users_",
    "access::changes_",
];

/// Environment variables for the commands.
type Variables = Vec<(&'static str, OsString)>;

pub fn run(_: Args) -> Result<()> {
    let mut done = Vec::new();
    let seed = test::given_seed()?.or_else(seed_of_commit).unwrap_or_else(test::seed_from_clock);
    println!("seed: {}={seed}", test::SEED);
    let mut variables = vec![(test::SEED, seed.to_string().into())];
    step(&mut done, "lint", || lint::run(lint::Args::default()).map(|()| String::new()));
    step(&mut done, "dependencies", dependencies::check);
    step(&mut done, "ebpf", || fresh_object(&mut variables));
    step(&mut done, "test", || execute(&mut xtask(&["test", "--all", "--strict"], &variables)?));
    thread::scope(|scope| {
        let beside = scope.spawn(|| run_while_idle(&variables));
        WAITING.iter().for_each(|words| step(&mut done, words[0], || execute(&mut xtask(words, &variables)?)));
        done.extend(beside.join().expect("a step does not panic"));
    });
    step(&mut done, "no features", || execute(xtask(DEMO_TESTS, &variables)?.env(test::BINARY, build::demo(&[])?)));
    println!("\n== all");
    for (name, time, result) in &done {
        let verdict = result.as_ref().map_or_else(|error| format!("FAILED: {error:#}"), |words| format!("ok{words}"));
        println!("{name:>12} {:>6.1} s  {verdict}", time.as_secs_f64());
    }
    match done.iter().filter(|(_, _, result)| result.is_err()).count() {
        0 => Ok(()),
        failed => bail!("{failed} of {} steps failed", done.len()),
    }
}

/// Name of a step, its duration, and its result: a remark, or an error.
type Done<'a> = (&'a str, Duration, Result<String>);

fn step<'a>(done: &mut Vec<Done<'a>>, name: &'a str, run: impl FnOnce() -> Result<String>) {
    println!("== {name}");
    let start = Instant::now();
    let result = run();
    if let Err(error) = &result {
        println!("== {name} failed: {error:#}");
    }
    done.push((name, start.elapsed(), result));
}

/// Builds the kernel object from source. If it differs from the one in the repository, the following steps use the new
/// one.
fn fresh_object(variables: &mut Variables) -> Result<String> {
    let fresh = ebpf::fresh()?;
    let words = format!(", {fresh}");
    match fresh {
        Fresh::Same => {}
        Fresh::Other(place) => variables.push((ebpf::OTHER_OBJECT, place.into())),
        Fresh::NoCompiler(why) => bail!("the kernel object was not built: {why}"),
    }
    Ok(words)
}

/// Lints and builds the daemon without its default features, as `cargo xtask run` builds it, and runs the simulations.
fn run_while_idle(variables: &Variables) -> Vec<Done<'static>> {
    let mut done = Vec::new();
    step(&mut done, "demo lint", || {
        execute_while_idle(build::demo_command("clippy", &[]).args(["--", "-D", "warnings"]))
    });
    step(&mut done, "demo build", || execute_while_idle(&build::demo_command("build", &[])));
    SIMULATIONS.iter().for_each(|words| step(&mut done, words[0], || execute_while_idle(&xtask(words, variables)?)));
    done
}

fn execute(command: &mut Command) -> Result<String> {
    shell::run(command).map(|()| String::new())
}

/// Runs a command with the CPU time that nothing else wants.
fn execute_while_idle(command: &Command) -> Result<String> {
    let mut idle = shell::program("chrt");
    idle.args(["--idle", "0"]).arg(command.get_program()).args(command.get_args());
    execute(idle.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?)))))
}

/// A second run on the same commit must not be a second try with other random input.
fn seed_of_commit() -> Option<u64> {
    let output = shell::program("git").args(["rev-parse", "HEAD"]).output().ok()?;
    u64::from_str_radix(String::from_utf8(output.stdout).ok()?.get(..12)?, 16).ok()
}

/// A command gets a process of its own, because it must be built with the kernel object that was just built.
fn xtask(words: &[&str], variables: &Variables) -> Result<Command> {
    let mut command = Command::new(std::env::current_exe().context("a program knows its own path")?);
    command.args(words).envs(variables.iter().cloned());
    Ok(command)
}
