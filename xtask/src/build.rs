//! `cargo xtask build`: builds the daemon in release mode.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::arch::Arch;
use crate::shell;

#[derive(clap::Args)]
pub struct Args {
    /// A profile of Cargo.toml: `dev`, `release`, `packaged`
    #[arg(long, default_value = "release")]
    profile: String,
}

pub fn run(args: Args) -> Result<()> {
    println!("{}", daemon(&args.profile)?.display());
    Ok(())
}

/// Builds the daemon and returns its path.
pub fn daemon(profile: &str) -> Result<PathBuf> {
    daemon_for(Arch::Native, profile)
}

/// Builds the daemon for an architecture and returns its path.
pub fn daemon_for(arch: Arch, profile: &str) -> Result<PathBuf> {
    program_for(arch, "dynomite-user", "dynomite", profile)
}

/// The profile of `run` and `cluster`, and of xtask itself (.cargo/config.toml).
pub const DEMO: &str = "demo";

/// Builds the daemon in the shortest time, with only these of its cargo features, and returns its path.
pub fn demo(features: &[&str]) -> Result<PathBuf> {
    shell::run(&mut demo_command("build", features))?;
    Ok(shell::target().join(DEMO).join("dynomite"))
}

/// Returns the daemon that was built last, in any profile of `run`.
pub fn newest_daemon() -> Option<PathBuf> {
    let daemons = [DEMO, "debug", "release"].map(|directory| shell::target().join(directory).join("dynomite"));
    let built = daemons.into_iter().filter_map(|daemon| Some((daemon.metadata().ok()?.modified().ok()?, daemon)));
    built.max().map(|(_, daemon)| daemon)
}

/// Returns the cargo command that applies `verb` to the daemon of `demo`.
pub fn demo_command(verb: &str, features: &[&str]) -> Command {
    let mut command = shell::cargo();
    command.args([verb, "--profile", DEMO, "--package", "dynomite-user", "--bin", "dynomite", "--no-default-features"]);
    // With xtask selected, the common dependencies keep the features with which they have just been compiled.
    command.args(["--package", "xtask"]);
    command.args(features.iter().map(|feature| format!("--features=dynomite-user/{feature}")));
    command
}

/// Builds a program of a package and returns its path.
pub fn program(package: &str, name: &str, profile: &str) -> Result<PathBuf> {
    program_for(Arch::Native, package, name, profile)
}

/// Returns the cargo command that builds programs in the profile of the tests.
pub fn dev_command(names: &[&str]) -> Command {
    let mut command = shell::dev_cargo();
    // `--examples` makes cargo choose the same features of dependencies as for tests, so nothing is compiled twice.
    command.args(["build", "--workspace", "--examples"]).args(names.iter().flat_map(|name| ["--bin", name]));
    command
}

fn program_for(arch: Arch, package: &str, name: &str, profile: &str) -> Result<PathBuf> {
    let mut command = if profile == "dev" {
        dev_command(&[name])
    } else {
        let mut command = shell::cargo();
        command.args(["build", "--package", package, "--bin", name, "--profile", profile]);
        command
    };
    arch.select(&mut command);
    shell::run(&mut command)?;
    Ok(arch.directory().join(if profile == "dev" { "debug" } else { profile }).join(name))
}
