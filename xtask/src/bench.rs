//! `cargo xtask bench`: builds the daemon of the packages and the load generator, and runs the measurements.
//! `DYNOMITE_BINARY` names a daemon that is already built.

use anyhow::Result;

use crate::setup::{clients, system, unpacked};
use crate::{apps, build, setup, shell, test};

#[derive(clap::Args)]
#[command(disable_help_flag = true)]
pub struct Args {
    /// See `cargo xtask bench --help`
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    rest: Vec<String>,
}

pub fn run(args: Args) -> Result<()> {
    // The help needs no tools and no optimized build.
    if args.rest.iter().any(|word| word == "--help" || word == "-h") {
        let bench = build::program("dynomite-bench", "bench", "dev")?;
        return shell::run(shell::program(&bench.to_string_lossy()).args(args.rest));
    }
    unpacked::provide(&[unpacked::REDIS, unpacked::MEMCACHED])?;
    // Most benchmarks work without these programs.
    system::bring(system::BENCH);
    if let Err(error) = unpacked::provide(unpacked::BASELINES) {
        eprintln!("{error:#}");
    }
    match args.rest.first().map(String::as_str) {
        Some("bullmq") => clients::for_node()?,
        Some("django") => _ = apps::python_packages()?,
        Some("memcached") => _ = setup::newer_memcached()?,
        _ => {}
    }
    let daemon = match std::env::var_os(test::BINARY) {
        Some(given) => std::path::absolute(given)?,
        None => build::daemon("packaged")?,
    };
    let mut command = shell::program(&build::program("dynomite-bench", "bench", "release")?.to_string_lossy());
    shell::run(command.env(test::BINARY, daemon).args(args.rest))
}
