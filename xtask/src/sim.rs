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
    let (package, program, rest) = match args.rest.split_first() {
        Some((first, rest)) if first == "log" => ("dynomite-log-simulation", "log-simulation", rest),
        _ => ("dynomite-tests", "simulation", &args.rest[..]),
    };
    shell::run(Command::new(build::program(package, program, "sim")?).args(rest))
}
