//! `cargo xtask ci`: the checks that a change must pass, and with `--full` those that a release must pass. Continues after
//! a failure, and reports the result and the time of every step.

pub mod steps;

use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::builder::PossibleValuesParser;

use crate::ebpf::{self, Fresh};
use crate::{build, dependencies, shell, sim, test};
use steps::{Action, STEPS, Step, Tier};

#[derive(clap::Args)]
pub struct Args {
    /// Only these steps, of either tier
    #[arg(value_parser = step_names())]
    steps: Vec<String>,
    /// All steps: also older kernels, the chart, packages, applications, new seeds and the release build
    #[arg(long, conflicts_with = "steps")]
    full: bool,
    /// Print the chosen steps with their commands instead of running them
    #[arg(long)]
    list: bool,
}

fn step_names() -> PossibleValuesParser {
    PossibleValuesParser::new(STEPS.iter().map(|step| step.name))
}

impl Args {
    fn wants(&self, step: &Step) -> bool {
        if self.steps.is_empty() {
            self.full || step.tier == Tier::Short
        } else {
            self.steps.iter().any(|name| name == step.name)
        }
    }
}

/// The inputs that all steps of a run share.
#[derive(Clone)]
struct Run {
    xtask: PathBuf,
    seed: u64,
    first_new_seed: u64,
    /// The kernel object that this run has built, if it differs from the stored one.
    kernel_object: Option<PathBuf>,
}

struct Report {
    name: &'static str,
    time: Duration,
    /// A step that passes may add a remark to its verdict.
    result: Result<String>,
}

pub fn run(args: Args) -> Result<()> {
    let steps: Vec<_> = STEPS.iter().filter(|step| args.wants(step)).collect();
    if args.list {
        for step in steps {
            println!("{}\n    {}", step.name, step.action.lines().join("\n    "));
        }
        return Ok(());
    }
    let start = Instant::now();
    let mut run = Run::new()?;
    println!("seed: {}={}", test::SEED, run.seed);
    let (serial, rest) = steps.split_at(steps.iter().take_while(|step| !step.action.is_simulation()).count());
    let mut reports = Vec::new();
    for step in serial {
        let report = run.step(step);
        ensure!(
            step.name != "setup" || report.result.is_ok(),
            "the tools of the tests are missing, so nothing was built"
        );
        reports.push(report);
    }
    if !rest.is_empty() {
        reports.extend(run.beside_simulations(rest));
    }
    conclude(&reports, start.elapsed())
}

impl Run {
    fn new() -> Result<Run> {
        let given = test::given_seed()?;
        Ok(Run {
            xtask: std::env::current_exe().context("a program knows its own path")?,
            seed: given.or_else(seed_of_commit).unwrap_or_else(test::seed_from_clock),
            first_new_seed: first_new_seed(given.unwrap_or_else(test::seed_from_clock)),
            kernel_object: None,
        })
    }

    /// Runs the simulations among the steps in one thread, and the other steps in another.
    fn beside_simulations(&self, steps: &[&Step]) -> Vec<Report> {
        // A build at idle priority would hold cargo's lock against the other steps.
        let mut cargo = build::dev_command(&["simulation", "log-simulation", "faults"]);
        let built = timed("build", || self.execute(&mut cargo).map(|()| String::new()));
        let is_built = built.result.is_ok();
        let run_all = |simulations: bool| -> Vec<Report> {
            let mut run = self.clone();
            steps.iter().filter(|step| step.action.is_simulation() == simulations).map(|step| run.step(step)).collect()
        };
        let mut reports = vec![built];
        thread::scope(|scope| {
            let simulations = scope.spawn(|| if is_built { run_all(true) } else { Vec::new() });
            reports.extend(run_all(false));
            reports.extend(simulations.join().expect("a step does not panic"));
        });
        reports
    }

    fn step(&mut self, step: &Step) -> Report {
        timed(step.name, || self.perform(step.action))
    }

    fn perform(&mut self, action: Action) -> Result<String> {
        match action {
            Action::Xtask(lines) => self.execute_all(lines.iter().map(|line| self.xtask(line)))?,
            Action::Dependencies => return dependencies::check(),
            Action::KernelObject => return self.build_kernel_object(),
            Action::Simulations(lines) => self.execute_all(lines.iter().map(|line| idle_simulation(line)))?,
            Action::NewSeeds(lines) => {
                let first = self.first_new_seed;
                self.execute_all(
                    lines.iter().map(|line| idle_simulation(&format!("{line} --stable-faults --from {first}"))),
                )?;
                return Ok(format!(", from {first}"));
            }
            Action::WithoutFeatures(line) => {
                shell::run(build::demo_command("clippy", &[]).args(["--", "-D", "warnings"]))?;
                self.execute(self.xtask(line).env(test::BINARY, build::demo(&[])?))?;
            }
            Action::WithRelease(line) => self.execute(self.xtask(line).env(test::BINARY, build::daemon("release")?))?,
        }
        Ok(String::new())
    }

    fn build_kernel_object(&mut self) -> Result<String> {
        let fresh = ebpf::fresh()?;
        let remark = format!(", {fresh}");
        match fresh {
            Fresh::Same => {}
            Fresh::Other(path) => self.kernel_object = Some(path),
            Fresh::NoCompiler(why) => bail!("the kernel object was not built: {why}"),
        }
        Ok(remark)
    }

    /// A command gets a process of its own, so that its builds inherit the run's environment.
    fn xtask(&self, line: &str) -> Command {
        let mut command = Command::new(&self.xtask);
        command.args(line.split(' '));
        command
    }

    fn execute(&self, command: &mut Command) -> Result<()> {
        if let Some(path) = &self.kernel_object {
            command.env(ebpf::OTHER_OBJECT, path);
        }
        shell::run(command.env(test::SEED, self.seed.to_string()))
    }

    /// Runs every command, also after a failure.
    fn execute_all(&self, commands: impl Iterator<Item = Command>) -> Result<()> {
        shell::all(commands.map(|mut command| self.execute(&mut command)))
    }
}

/// Returns the command that runs a line `sim …`, whose program is built, with the CPU time that nothing else wants.
fn idle_simulation(line: &str) -> Command {
    let words: Vec<_> = line.split(' ').skip(1).map(str::to_owned).collect();
    let (program, arguments) = sim::split(&words);
    let mut command = shell::program("chrt");
    command.args(["--idle", "0"]).arg(shell::target().join("debug").join(program)).args(arguments);
    command
}

fn timed(name: &'static str, act: impl FnOnce() -> Result<String>) -> Report {
    println!("== {name}");
    let start = Instant::now();
    let result = act();
    let report = Report { name, time: start.elapsed(), result };
    println!("== {}", report.line().trim_start());
    report
}

impl Report {
    fn line(&self) -> String {
        let verdict = match &self.result {
            Ok(remark) => format!("ok{remark}"),
            Err(error) => format!("FAILED: {error:#}"),
        };
        format!("{:>14} {:>6.1} s  {verdict}", self.name, self.time.as_secs_f64())
    }
}

fn conclude(reports: &[Report], time: Duration) -> Result<()> {
    println!("\n== all, in {:.1} minutes", time.as_secs_f64() / 60.0);
    for report in reports {
        println!("{}", report.line());
    }
    let failed = reports.iter().filter(|report| report.result.is_err()).count();
    ensure!(failed == 0, "{failed} of {} steps failed", reports.len());
    Ok(())
}

/// A second run on the same commit must not be a second try with other random input.
fn seed_of_commit() -> Option<u64> {
    let output = shell::program("git").args(["rev-parse", "HEAD"]).output().ok()?;
    u64::from_str_radix(String::from_utf8(output.stdout).ok()?.get(..12)?, 16).ok()
}

/// Chooses a block of 1000 seeds above the fixed ones. It lies below 2³², because higher bits select the kind of a seed.
fn first_new_seed(random: u64) -> u64 {
    (1 + random % 4_000_000) * 1000
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::Task;

    fn parse(line: &str) -> Option<Task> {
        Task::try_parse_from(["xtask"].into_iter().chain(line.split(' '))).ok()
    }

    #[test]
    fn steps_are_chosen_by_tier_or_by_name() {
        let chosen = |line: &str| -> Vec<&str> {
            let Some(Task::Ci(args)) = parse(line) else { panic!("{line}") };
            STEPS.iter().filter(|step| args.wants(step)).map(|step| step.name).collect()
        };
        assert_eq!(chosen("ci").join(" "), "setup lint dependencies ebpf test sim sim-log faults upgrade");
        assert_eq!(chosen("ci --full").len(), STEPS.len());
        assert_eq!(chosen("ci chart lint"), ["lint", "chart"]);
        assert!(parse("ci lnit").is_none());
    }

    #[test]
    fn every_step_has_valid_commands() {
        for line in STEPS.iter().flat_map(|step| step.action.lines()) {
            assert!(parse(line).is_some() && !line.contains("  "), "{line}");
        }
    }

    #[test]
    fn new_seeds_are_no_fixed_ones_and_keep_their_kind() {
        for random in [0, 3_999_999, u64::MAX] {
            assert!((1000..(1 << 32) - 1000).contains(&first_new_seed(random)));
        }
    }
}
