//! `cargo xtask build`: builds the daemon in release mode.

use std::path::PathBuf;

use anyhow::Result;

use crate::shell;

#[derive(clap::Args)]
pub struct Args {
    /// A profile of Cargo.toml: `dev`, `quick`, `release`
    #[arg(long, default_value = "release")]
    profile: String,
}

pub fn run(args: Args) -> Result<()> {
    println!("{}", daemon(&args.profile)?.display());
    Ok(())
}

/// Builds the daemon and returns its path.
pub fn daemon(profile: &str) -> Result<PathBuf> {
    program("dynomite-user", "dynomite", profile)
}

/// Builds a program of a package and returns its path.
pub fn program(package: &str, name: &str, profile: &str) -> Result<PathBuf> {
    let mut command = shell::cargo();
    command.args(["build", "--bin", name, "--profile", profile]);
    match profile {
        // Tests use these profiles, too. With one test selected, cargo chooses the same features of dependencies as for all tests, and
        // nothing is compiled twice.
        "dev" => command.args(["--workspace", "--test", "docs"]),
        "sim" => command.args(["--workspace", "--test", "kernel"]),
        _ => command.args(["--package", package]),
    };
    shell::run(&mut command)?;
    Ok(shell::target().join(if profile == "dev" { "debug" } else { profile }).join(name))
}
