//! `cargo xtask faults`: runs real clusters under faults, and checks what their clients saw. See tests/faults.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::setup::{system, unpacked};
use crate::{build, children, setup, shell};

#[derive(clap::Args)]
#[command(disable_help_flag = true)]
pub struct Args {
    /// See `cargo xtask faults --help`; or `check FILE`, to check a saved history again
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub rest: Vec<String>,
}

impl Args {
    /// Returns true if the command line has one of these options.
    pub fn has_any(&self, options: &[&str]) -> bool {
        self.rest.iter().filter_map(|word| word.split('=').next()).any(|name| options.contains(&name))
    }

    /// Adds an option with a path, unless the command line has that option or only asks for help.
    pub fn default_to(&mut self, option: &str, path: impl FnOnce() -> Result<PathBuf>) -> Result<()> {
        if !self.has_any(&[option, "--help", "-h"]) {
            self.rest.push(format!("{option}={}", path()?.display()));
        }
        Ok(())
    }
}

pub fn run(mut args: Args) -> Result<()> {
    if args.rest.first().is_none_or(|word| word != "check") {
        ensure!(system::bring(system::FAULTS), "programs that the fault suite needs are missing");
        unpacked::provide(&[unpacked::REDIS])?;
        args.default_to("--daemon", || build::daemon("dev"))?;
        if let Err(error) = args.default_to("--memcached", setup::newer_memcached) {
            eprintln!("cannot install memcached 1.6.27 or later, its scenarios will fail: {error:#}");
        }
        args.default_to("--output", || Ok(shell::target().join("faults")))?;
        args.rest.insert(0, "run".into());
    }
    let mut suite = Command::new(build::program("dynomite-faults", "faults", "dev")?);
    suite.args(args.rest).current_dir(std::env::current_dir()?);
    shell::run(&mut children::tied(&suite))
}
