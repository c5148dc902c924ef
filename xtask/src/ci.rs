//! `cargo xtask ci`: every check that a change must pass, cheapest first. Continues after a failure and reports all of
//! them.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use crate::ebpf::{self, Fresh};
use crate::{dependencies, lint, shell};

#[derive(clap::Args)]
pub struct Args {}

/// The tests that depend most on the kernel; all of them would take half an hour in emulation. The limits are for one
/// test and for all tests on one kernel: beyond them something hangs.
const KERNELS: &[&str] = &[
    "kernels",
    "--seconds=240",
    "--all-seconds=900",
    "--filter=client_shortcut::a_client_changes",
    "--filter=client_shortcut::requests_for",
    "--filter=guard::packets",
    "--filter=guard::strangers_cannot",
    "--filter=request_patterns::kernel_replies",
    "--filter=local::only_nonblocking",
    "--filter=losses::a_killed",
    "--filter=order::",
    "--filter=overlap::an_overlap_in",
    "--filter=overlap::an_overlap_of",
    "--filter=overlap::an_overlap_when",
    "--filter=overlap::an_overlap_while_the_daemon",
    "--filter=overlap::forged",
    "--filter=owners::",
    "--filter=proof::",
    "--filter=shortcut_replies",
    "--filter=shortcut_switched",
    "--filter=uploads::",
];

/// The daemon that was just tested, as a package.
const PACKAGES: &[&str] = &["dist", "--profile=dev", "--check"];

pub fn run(_: Args) -> Result<()> {
    let mut done = Vec::new();
    let mut object = None;
    step(&mut done, "lint", || lint::run(lint::Args::default()).map(|()| String::new()));
    step(&mut done, "dependencies", dependencies::check);
    step(&mut done, "ebpf", || fresh_object(&mut object));
    // Separate commands, because they must be built with the kernel object that was just built.
    for command in [&["test"][..], PACKAGES, &["sim", "--seeds", "45"], KERNELS] {
        step(&mut done, command[0], || xtask(command, object.as_ref()).map(|()| String::new()));
    }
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
fn fresh_object(object: &mut Option<PathBuf>) -> Result<String> {
    let fresh = ebpf::fresh()?;
    let words = format!(", {fresh}");
    if let Fresh::Other(place) = fresh {
        *object = Some(place);
    }
    Ok(words)
}

fn xtask(words: &[&str], object: Option<&PathBuf>) -> Result<()> {
    let mut command = Command::new(std::env::current_exe().context("a program knows its own path")?);
    command.args(words);
    if let Some(object) = object {
        command.env(ebpf::OTHER_OBJECT, object);
    }
    shell::run(&mut command)
}
