//! `cargo xtask upgrade`: builds the last release from the git history, and upgrades clusters from it node by node
//! under a checked load. The scenarios and the options are those of `faults`.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

use anyhow::{Context, Result};

use crate::{faults, shell};

/// The commit of the last release.
const LAST_RELEASE: &str = "4144685a";

pub fn run(mut suite: faults::Args) -> Result<()> {
    if !suite.has_any(&["--previous", "--help", "-h"]) {
        suite.default_to("--previous", || release(LAST_RELEASE))?;
        // A run deletes the files of the last one in its directory, and those of `faults` must stay.
        suite.default_to("--output", || Ok(shell::target().join("faults").join(LAST_RELEASE)))?;
    }
    faults::run(suite)
}

/// Returns the daemon of a commit. A release never changes and takes minutes to build, so all checkouts of a user share it.
fn release(commit: &str) -> Result<PathBuf> {
    let daemon = shell::cache().join("releases").join(format!("{commit}-{}", env::consts::ARCH)).join("dynomite");
    if !daemon.is_file() {
        let source = shell::target().join("releases").join(commit).join("source");
        export(commit, &source)?;
        keep(&build(&source)?, &daemon).with_context(|| format!("cannot write {}", daemon.display()))?;
        fs::remove_dir_all(source)?;
    }
    Ok(daemon)
}

/// Copies a program, also to another file system. No other checkout sees a part of it.
fn keep(built: &Path, kept: &Path) -> io::Result<()> {
    let partial = kept.with_extension(std::process::id().to_string());
    fs::create_dir_all(kept.with_file_name(""))?;
    fs::copy(built, &partial)?;
    fs::rename(partial, kept)
}

fn export(commit: &str, source: &Path) -> Result<()> {
    fs::create_dir_all(source)?;
    let archive = source.join("source.tar");
    shell::run(shell::program("git").args(["archive", commit, "--output"]).arg(&archive)).with_context(|| {
        format!("the history lacks {commit}: run `git fetch --unshallow`, or give its daemon (see --help)")
    })?;
    // With the times of the commit, cargo could take the artifacts of another release for up to date.
    shell::run(shell::program("tar").args(["--extract", "--touch", "--file"]).arg(&archive).current_dir(source))
}

/// Builds the daemon of another source tree with this tree's compiled dependencies, and returns its path.
fn build(source: &Path) -> Result<PathBuf> {
    let mut command = shell::cargo();
    // The same selection as in `build::program`, and so the same features of the dependencies.
    command.args(["build", "--locked", "--workspace", "--bin", "dynomite", "--test", "docs"]).current_dir(source);
    // Intermediate artifacts are shared, and programs are not.
    command.env("CARGO_BUILD_BUILD_DIR", shell::target()).env("CARGO_TARGET_DIR", source.join("target"));
    // The crates of both trees would have the same file names. Another wrapper renames only a workspace's own crates.
    command.env("RUSTC_WORKSPACE_WRAPPER", "env").env("CARGO_INCREMENTAL", "0");
    // A kernel object that was just built belongs to this tree.
    command.env_remove(crate::ebpf::OTHER_OBJECT);
    shell::run(&mut command)?;
    Ok(source.join("target/debug/dynomite"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kept_program_runs_and_leaves_no_other_file() {
        let directory = env::temp_dir().join(format!("dynomite-kept-{}", std::process::id()));
        let kept = directory.join("new/true");
        keep(&shell::find("true").unwrap(), &kept).unwrap();
        assert!(std::process::Command::new(&kept).status().unwrap().success());
        assert_eq!(shell::entries(&directory.join("new")).unwrap(), [kept]);
        fs::remove_dir_all(directory).unwrap();
    }
}
