//! `cargo xtask dependencies`: are all dependencies used, and may each of them be one? `deny.toml` has the rules.
//! The two programs that check this are installed in the user's cache if they are missing.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anyhow::{Context, Result, bail};

use crate::{setup, shell};

#[derive(clap::Args)]
pub struct Args {}

/// Both workspaces of the repository.
const MANIFESTS: &[&str] = &["Cargo.toml", "dynomite-ebpf/Cargo.toml"];

pub fn run(_: Args) -> Result<()> {
    let unchecked = check()?;
    println!("dependencies: checked{unchecked}");
    Ok(())
}

/// Fails for a dependency that is unused or not allowed. Returns what was not checked, to be put behind a verdict.
pub fn check() -> Result<String> {
    let mut unchecked = Vec::new();
    shell::run(Command::new(tool("cargo-machete", "0.10.1")?).current_dir(shell::root()).env_remove("CARGO").arg("."))?;
    let program = tool("cargo-deny", "0.22.3")?;
    for manifest in MANIFESTS {
        let deny = |checks: &[&str]| {
            let mut command = Command::new(&program);
            command
                .current_dir(shell::root())
                .args(["--manifest-path", manifest, "check", "--hide-inclusion-graph"])
                .args(checks);
            command
        };
        shell::run(&mut deny(&["bans", "licenses", "sources"]))?;
        unchecked.extend(advisories(&deny(&["advisories"]).output()?, manifest)?);
    }
    for what in &unchecked {
        println!("NOT CHECKED: {what}");
    }
    Ok(if unchecked.is_empty() { String::new() } else { format!(", but not {}", unchecked.join(", nor ")) })
}

/// Finds a program, or compiles it once.
fn tool(name: &str, version: &str) -> Result<PathBuf> {
    if let Some(program) = shell::find(name) {
        return Ok(program);
    }
    let install = |prefix: &Path| shell::run(&mut shell::cargo_install(name, version, prefix));
    Ok(setup::install_once(name, version, install)?.join("bin").join(name))
}

/// The list of advisories is fetched each time. A machine that cannot reach it checks everything else.
fn advisories(output: &Output, manifest: &str) -> Result<Option<String>> {
    let words = String::from_utf8(output.stderr.clone()).context("the output of cargo-deny is not UTF-8")?;
    if output.status.success() {
        return Ok(None);
    }
    if words.contains("failed to fetch advisory database") {
        return Ok(Some(format!("advisories of {manifest} (their list cannot be fetched)")));
    }
    eprintln!("{words}");
    bail!("{manifest} has dependencies with advisories")
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::ExitStatus;

    use super::*;

    #[test]
    fn a_list_that_cannot_be_fetched_is_no_advisory() {
        let of = |code: i32, words: &str| {
            let output = Output { status: ExitStatus::from_raw(code << 8), stdout: Vec::new(), stderr: words.into() };
            advisories(&output, "Cargo.toml")
        };
        assert_eq!(of(0, "advisories ok").expect("fine"), None);
        assert!(of(1, "[ERROR] failed to fetch advisory database x").expect("fine").is_some());
        assert!(of(1, "error[vulnerability]: y").is_err());
    }
}
