//! `cargo xtask bench`: builds the daemon of the packages and the load generator, and runs the measurements.

use anyhow::Result;

use crate::{build, setup, shell};

#[derive(clap::Args)]
#[command(disable_help_flag = true)]
pub struct Args {
    /// See `cargo xtask bench --help`
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    rest: Vec<String>,
}

pub fn run(args: Args) -> Result<()> {
    setup::bring(setup::BENCH)?;
    if args.rest.first().is_some_and(|word| word == "bullmq") {
        setup::bring_clients();
    }
    let daemon = build::daemon("packaged")?;
    let mut command = shell::program(&build::program("dynomite-bench", "bench", "quick")?.to_string_lossy());
    shell::run(command.env("DYNOMITE_BINARY", daemon).args(args.rest))
}
