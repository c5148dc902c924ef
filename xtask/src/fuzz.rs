//! `cargo xtask fuzz`: runs libFuzzer on the targets in tests/fuzz, with the stable compiler. LLVM's own
//! instrumentation needs no unstable flag. The address sanitizer would, and it finds little in safe Rust.
//! `--quick` runs the same targets with tests/fuzz/check.rs instead.

use std::fs;

use anyhow::{Context, Result, bail};

use crate::shell;

#[derive(clap::Args)]
pub struct Args {
    /// Targets to run; all of them by default
    targets: Vec<String>,
    /// Seconds for each target [default: 60, or 3 with --quick]
    #[arg(long)]
    seconds: Option<u64>,
    /// Run the seeds and random mutations of them without libFuzzer, with the dependencies that the tests have built
    #[arg(long)]
    quick: bool,
}

const FLAGS: &[&str] = &[
    "--cfg fuzzing",
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=4",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
    "-Cdebug-assertions",
];

pub fn run(args: Args) -> Result<()> {
    let place = shell::root().join("tests/fuzz");
    let mut targets = args.targets;
    if targets.is_empty() {
        targets = fs::read_dir(place.join("seeds"))?
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
            .collect::<Result<_>>()?;
        targets.sort_unstable();
    }
    if args.quick {
        // With `--workspace`, cargo chooses the same features of dependencies as for the tests.
        let mut command = shell::dev_cargo();
        command.args(["test", "--quiet", "--workspace", "--bench", "fuzz_check", "--"]);
        return shell::run(command.arg(format!("--seconds={}", args.seconds.unwrap_or(3))).args(targets));
    }
    let seconds = args.seconds.unwrap_or(60);
    // A separate target directory: the instrumentation flags must not apply to build scripts and macros.
    let host = host()?;
    let mut build = shell::cargo();
    build.args(["build", "--release", "--target", &host, "--manifest-path", "tests/fuzz/Cargo.toml", "--target-dir"]);
    build.arg(shell::target().join("fuzz")).env("RUSTFLAGS", FLAGS.join(" "));
    targets.iter().for_each(|target| _ = build.args(["--bin", target]));
    shell::run(&mut build)?;

    for target in &targets {
        let (corpus, seeds) = (place.join("corpus").join(target), place.join("seeds").join(target));
        let artifacts = place.join("artifacts").join(target);
        fs::create_dir_all(&corpus)?;
        fs::create_dir_all(&artifacts)?;
        let program = shell::target().join("fuzz").join(&host).join("release").join(target);
        let mut command = shell::program(&program.to_string_lossy());
        command.arg(format!("-max_total_time={seconds}")).args(["-timeout=10", "-print_final_stats=1", "-verbosity=0"]);
        command.arg(format!("-artifact_prefix={}/", artifacts.display())).arg(corpus).arg(seeds);
        // The output is only shown when something was found.
        let output = command.output().with_context(|| format!("cannot start {target}"))?;
        let said = String::from_utf8_lossy(&output.stderr);
        if !output.status.success() {
            bail!("{target} failed; the input is in {}:\n{said}", artifacts.display());
        }
        let units = said.lines().find_map(|line| line.strip_prefix("stat::number_of_executed_units:")).unwrap_or("?");
        println!("{target}: {} inputs in {seconds} s, nothing found", units.trim());
    }
    Ok(())
}

fn host() -> Result<String> {
    let output = shell::program("rustc").arg("-vV").output()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    match text.lines().find_map(|line| line.strip_prefix("host: ")) {
        Some(host) => Ok(host.to_string()),
        None => bail!("rustc does not say its host"),
    }
}
