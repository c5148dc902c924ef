//! `cargo xtask apps`: runs programs that use real libraries against a Redis and against clusters, and compares.
//!
//! An application checks its own results, and prints them. All of its output must be the same in every layout, so a
//! warning of its library is a difference, too. It gets these environment variables:
//!
//! - `APP_ADDRESSES`: four addresses for its clients, which cover all nodes of the layout.
//! - `APP_DATABASE`: the number of its database.
//!
//! The Sentinel clients of `failover` run afterwards, against a cluster with faults.

mod applications;
mod failover;
mod layout;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Parser;
use dynomite_tests::process::Process;

use applications::{APPLICATIONS, Application};
use failover::COUNTERS;
use layout::{Layout, Servers};

#[derive(Parser)]
#[command(name = "cargo xtask apps", about = "Runs real libraries against a Redis and against clusters, and compares")]
struct Args {
    /// Only applications whose names contain one of these texts
    filters: Vec<String>,
    /// The consistency level of the clusters, except that of the Sentinel clients
    #[arg(long, default_value = "dc_quorum")]
    #[arg(value_parser = ["dc_one", "dc_quorum", "dc_safe_quorum", "dc_each_safe_quorum"])]
    level: String,
    /// Give the nodes no `hash_prefixes`, to see which commands of a library need them
    #[arg(long)]
    no_prefix: bool,
    /// The virtual environment with python/requirements.txt
    #[arg(long, hide = true)]
    python: PathBuf,
    /// The directory with the packages of node/package.json
    #[arg(long, hide = true)]
    node: PathBuf,
    /// The PHP interpreter
    #[arg(long, hide = true)]
    php: PathBuf,
    /// The include path of Predis
    #[arg(long, hide = true)]
    predis: PathBuf,
    /// The directory with the compiled Go programs
    #[arg(long, hide = true)]
    go: PathBuf,
}

/// An application that takes longer than this hangs. Each of its own waits ends after 30 s with a better message.
const RUN_TIME_MAX: Duration = Duration::from_secs(120);

/// The part of a run that must be the same in every layout.
#[derive(Debug, PartialEq)]
struct Outcome {
    output: String,
    /// The databases that have keys afterwards.
    databases: Vec<u8>,
}

fn main() -> ExitCode {
    let result = run_selected(&Args::parse());
    result.inspect_err(|error| eprintln!("error: {error:#}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn run_selected(args: &Args) -> Result<()> {
    let names = select(&args.filters)?;
    let applications: Vec<_> = APPLICATIONS.iter().filter(|application| names.contains(&application.name)).collect();
    if !applications.is_empty() {
        run_applications(&applications, args)?;
    }
    let counters = COUNTERS.iter().filter(|(name, _)| names.contains(name));
    let counters: Vec<_> = counters.map(|(name, script)| (*name, command(script, args))).collect();
    if !counters.is_empty() {
        failover::run(&counters)?;
    }
    Ok(())
}

fn run_applications(selected: &[&Application], args: &Args) -> Result<()> {
    let start = Instant::now();
    let mut failures = Vec::new();
    print_row("application", Layout::ALL.map(Layout::name), "");
    for application in selected {
        let start = Instant::now();
        let verdicts = compare(run_in_all_layouts(application, args));
        let cells = verdicts.each_ref().map(|verdict| if verdict.is_ok() { "ok" } else { "FAILED" });
        print_row(application.name, cells, &format!("{:5.1} s", start.elapsed().as_secs_f64()));
        for (layout, verdict) in Layout::ALL.into_iter().zip(verdicts) {
            failures.extend(verdict.err().map(|error| format!("{}, {}: {error:#}", application.name, layout.name())));
        }
    }
    failures.iter().for_each(|failure| println!("\nFAILED: {failure}"));
    ensure!(failures.is_empty(), "{} of the runs failed", failures.len());
    println!("All results and replicas are equal ({:.0} s).", start.elapsed().as_secs_f64());
    Ok(())
}

/// Returns the applications and counters that the filters name, or all without a filter. Each filter must match.
fn select(filters: &[String]) -> Result<Vec<&'static str>> {
    let mut names: Vec<_> = APPLICATIONS.iter().map(|application| application.name).collect();
    names.extend(COUNTERS.iter().map(|(name, _)| *name));
    if let Some(filter) = filters.iter().find(|filter| !names.iter().any(|name| name.contains(*filter))) {
        bail!("no application has \"{filter}\" in its name; the names are {}", names.join(", "));
    }
    names.retain(|name| filters.is_empty() || filters.iter().any(|filter| name.contains(filter)));
    Ok(names)
}

/// Runs the layouts at the same time, because an application mostly waits.
fn run_in_all_layouts(application: &Application, args: &Args) -> [Result<Outcome>; 3] {
    thread::scope(|scope| {
        let threads = Layout::ALL.map(|layout| scope.spawn(move || run(application, layout, args)));
        // The harness reports with a panic, which has printed its message.
        threads.map(|thread| thread.join().unwrap_or_else(|_| Err(anyhow!("a check of the servers failed: see above"))))
    })
}

fn run(application: &Application, layout: Layout, args: &Args) -> Result<Outcome> {
    let servers = Servers::start(layout, &args.level, if args.no_prefix { "" } else { application.hash_prefixes })?;
    let directory = tempfile::tempdir()?;
    let mut command = command(application.script, args);
    command.args(application.arguments);
    command.current_dir(directory.path()).env("APP_ADDRESSES", servers.addresses().join(" "));
    command.env("APP_DATABASE", application.database.to_string());
    let mut process = Process::start(&command, &directory.path().join("output"))?;
    let (status, output) = (process.wait(RUN_TIME_MAX), process.log());
    let status = status.with_context(|| format!("the application has not ended within {RUN_TIME_MAX:?}:\n{output}"))?;
    ensure!(status.success(), "the application failed ({status}):\n{output}");
    Ok(Outcome { output, databases: servers.compare_replicas() })
}

fn command(script: &str, args: &Args) -> Command {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(script);
    let mut command;
    match script.split_once('/') {
        Some(("go", file)) => return Command::new(args.go.join(file).with_extension("")),
        Some(("python", _)) => {
            command = Command::new(args.python.join("bin/python"));
            // Without the cache of compiled modules, each Python process takes seconds to start.
            command.env("PYTHONPYCACHEPREFIX", args.python.join("cache")).env_remove("PYTHONDONTWRITEBYTECODE");
        }
        Some(("php", _)) => {
            command = Command::new(&args.php);
            command.arg("-d").arg(format!("include_path=\"{}\"", args.predis.display()));
        }
        _ => {
            command = Command::new("node");
            command.env("NODE_PATH", args.node.join("node_modules"));
        }
    }
    command.arg(path);
    command
}

/// Returns a verdict for each layout. The first outcome is that of the direct Redis.
fn compare([direct, racks, sharded]: [Result<Outcome>; 3]) -> [Result<()>; 3] {
    let [racks, sharded] = [racks, sharded].map(|outcome| {
        let outcome = outcome?;
        let Ok(expected) = &direct else { bail!("the direct Redis gave no result to compare with") };
        let Outcome { output, databases } = expected;
        ensure!(outcome.output == *output, "the output is\n{}\nand with Redis it is\n{output}", outcome.output);
        ensure!(outcome == *expected, "databases {:?} have keys, and with Redis {databases:?}", outcome.databases);
        Ok(())
    });
    [direct.map(drop), racks, sharded]
}

fn print_row(name: &str, cells: [&str; 3], time: &str) {
    println!("{}", format!("{name:<18}{}{time}", cells.map(|cell| format!("{cell:<8}")).concat()).trim_end());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_filter_must_match() {
        let names = |filters: &[&str]| select(&filters.iter().map(ToString::to_string).collect::<Vec<_>>()).ok();
        assert_eq!(names(&[]).map(|names| names.len()), Some(APPLICATIONS.len() + COUNTERS.len()));
        assert_eq!(names(&["celery", "bull"]), Some(vec!["bullmq", "celery", "celery-db1"]));
        assert_eq!(names(&["celery", "sidekiq"]), None);
    }

    #[test]
    fn any_difference_from_redis_fails() {
        let outcome = |output: &str, database| Ok(Outcome { output: output.to_owned(), databases: vec![database] });
        let check = |outcomes, expected| assert_eq!(compare(outcomes).map(|verdict| verdict.is_ok()), expected);
        check([outcome("a", 1), outcome("a", 1), outcome("a", 1)], [true, true, true]);
        check([outcome("a", 1), outcome("b", 1), outcome("a", 0)], [true, false, false]);
        check([outcome("a", 1), outcome("a", 1), Err(anyhow!("failed"))], [true, true, false]);
        check([Err(anyhow!("failed")), outcome("a", 1), outcome("a", 1)], [false, false, false]);
    }
}
