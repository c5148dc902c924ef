//! `cargo xtask sim`: runs simulated clusters on virtual time, for a given number of seeds.

use std::process::Command;

use anyhow::Result;

use crate::{build, shell};

#[derive(clap::Args)]
#[command(disable_help_flag = true)]
pub struct Args {
    /// See `cargo xtask sim --help`
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    rest: Vec<String>,
}

pub fn run(args: Args) -> Result<()> {
    let simulation = build::program("dynomite-tests", "simulation", "sim")?;
    shell::run(Command::new(simulation).args(args.rest))
}
