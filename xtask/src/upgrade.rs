//! `cargo xtask upgrade`: builds earlier releases from the git history, and upgrades clusters from them node by node
//! under a checked load. The scenarios and the options are those of `faults`.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

use anyhow::{Context, Result};

use crate::{faults, shell};

/// The commits of the releases, newest first, each with the option of the fault suite that takes its daemon.
const RELEASES: &[(&str, &str)] = &[
    ("4144685a", "--previous"),
    ("e0eb0cac", "--previous"),
    ("e4cfc3c5", "--previous"),
    ("fac568f", "--previous-plain"),
];

#[derive(clap::Args)]
#[command(disable_help_flag = true)]
#[group(skip)]
pub struct Args {
    /// The commit of a release, `previous` for the newest one, `older` for the others, or `all`
    #[arg(long, default_value = "previous")]
    from: String,
    #[command(flatten)]
    suite: faults::Args,
}

pub fn run(args: Args) -> Result<()> {
    if args.suite.has_any(&["--previous", "--previous-plain", "--help", "-h"]) {
        return faults::run(args.suite);
    }
    shell::all(chosen(&args.from)?.iter().map(|(commit, option)| {
        println!("upgrades from {commit}");
        let mut suite = args.suite.clone();
        suite.default_to(option, || release(commit))?;
        // Several releases have the same scenarios, and a run deletes the files of the last one.
        suite.default_to("--output", || Ok(shell::target().join("faults").join(commit)))?;
        faults::run(suite)
    }))
}

fn chosen(from: &str) -> Result<&'static [(&'static str, &'static str)]> {
    match from {
        "all" => Ok(RELEASES),
        "previous" => Ok(&RELEASES[..1]),
        "older" => Ok(&RELEASES[1..]),
        _ => RELEASES.iter().find(|(commit, _)| *commit == from).map(std::slice::from_ref).with_context(|| {
            let commits: Vec<_> = RELEASES.iter().map(|(commit, _)| *commit).collect();
            format!("--from takes all, previous, older, {}", commits.join(", "))
        }),
    }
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
    fn the_two_tiers_cover_every_release() {
        assert_eq!([chosen("previous").unwrap(), chosen("older").unwrap()].concat(), chosen("all").unwrap());
        assert_eq!(chosen("fac568f").unwrap(), [("fac568f", "--previous-plain")]);
        assert!(chosen("main").is_err());
    }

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
