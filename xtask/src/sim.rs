//! `cargo xtask sim`: runs simulated clusters on virtual time, for a given number of seeds.

use std::process::Command;

use anyhow::Result;

use crate::{build, shell};

#[derive(clap::Args)]
#[command(disable_help_flag = true)]
pub struct Args {
    /// See `cargo xtask sim --help`, and `cargo xtask sim log --help` for the replication log
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    rest: Vec<String>,
}

pub fn run(args: Args) -> Result<()> {
    let (program, rest) = split(&args.rest);
    shell::run(Command::new(build::program(&format!("dynomite-{program}"), program, "dev")?).args(rest))
}

/// Returns the program that a command line asks for, and its arguments.
pub fn split(words: &[String]) -> (&'static str, &[String]) {
    match words.split_first() {
        Some((first, rest)) if first == "log" => ("log-simulation", rest),
        _ => ("simulation", words),
    }
}
