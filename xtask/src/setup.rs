//! `cargo xtask setup`: provides the programs and client libraries that tests need, in the user's cache. That needs no
//! root and starts no service. Other commands call this module before they build.

pub mod clients;
pub mod conda;
pub mod languages;
mod memcached;
pub mod system;
pub mod unpacked;

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use anyhow::{Context, Result};
use nix::fcntl::{Flock, FlockArg};

use crate::shell::{self, quoted, tools};
pub use memcached::newer_memcached;

#[derive(clap::Args)]
pub struct Args {}

pub fn run(_: Args) -> Result<()> {
    for_all_tests()?;
    println!("the tools of the tests are ready in {}", tools().display());
    Ok(())
}

/// Provides the datastores and small programs that the distribution has. The error names all that is missing.
pub fn for_basic_tests() -> Result<()> {
    install_all(&[|| unpacked::provide(unpacked::BASIC), || newer_memcached().map(drop)])
}

/// Provides everything that `cargo xtask test --all` needs. The error names all that is missing.
pub fn for_all_tests() -> Result<()> {
    install_all(&[
        for_basic_tests,
        || unpacked::provide(unpacked::FURTHER),
        conda::newer_datastores,
        clients::for_python,
        clients::for_node,
    ])
}

/// Runs the installers side by side, because they mostly wait for the network.
fn install_all(installers: &[fn() -> Result<()>]) -> Result<()> {
    thread::scope(|scope| {
        let threads: Vec<_> = installers.iter().map(|install| scope.spawn(install)).collect();
        shell::all(threads.into_iter().map(|thread| thread.join().expect("an installer does not panic")))
    })
}

/// Returns the directory `name` among the tools, which `install` fills unless it already has these `versions`.
pub fn install_once(name: &str, versions: &str, install: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
    let place = tools().join(name);
    fill_once(&place, versions, install)?;
    Ok(place)
}

fn fill_once(place: &Path, versions: &str, install: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    let _lock = lock(place)?;
    let marker = place.join("installed");
    if fs::read_to_string(&marker).is_ok_and(|installed| installed == versions) {
        return Ok(());
    }
    // The directory may have other versions, or a part of an interrupted installation.
    if place.exists() {
        fs::remove_dir_all(place)?;
    }
    fs::create_dir(place)?;
    install(place)?;
    Ok(fs::write(marker, versions)?)
}

/// Waits until no other thread or checkout changes `path`.
pub fn lock(path: &Path) -> Result<Flock<File>> {
    let mut name = path.as_os_str().to_owned();
    name.push(".lock");
    let file = fs::create_dir_all(path.with_file_name("")).and_then(|()| File::create(&name));
    let file = file.with_context(|| format!("cannot write {}; XDG_CACHE_HOME names another cache", name.display()))?;
    Ok(Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, error)| error)?)
}

/// Writes a shell script that passes its arguments on to the last command of `body`.
fn write_launcher(path: &Path, body: &str) -> Result<()> {
    let _lock = lock(path.parent().context("a launcher has a directory")?)?;
    // The tests of another checkout may start the script at any time.
    let partial = path.with_extension("partial");
    fs::create_dir_all(path.with_file_name(""))?;
    fs::write(&partial, format!("#!/bin/sh\n{body} \"$@\"\n"))?;
    fs::set_permissions(&partial, fs::Permissions::from_mode(0o755))?;
    Ok(fs::rename(partial, path)?)
}

/// Returns the command that runs a launcher. Executing a new script directly can fail with ETXTBSY while other threads
/// start programs.
fn launch(path: &Path) -> Command {
    let mut command = shell::program("sh");
    command.arg(path);
    command
}

/// Returns the numbers that a command prints in a line such as `memcached 1.6.38`, or none if it fails.
fn version(command: &mut Command) -> Vec<u32> {
    let Some(output) = command.output().ok().filter(|output| output.status.success()) else { return Vec::new() };
    let line = String::from_utf8_lossy(&output.stdout);
    line.split(|letter: char| !letter.is_ascii_digit()).filter_map(|number| number.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    fn scratch(test: &str) -> PathBuf {
        std::env::temp_dir().join(format!("dynomite-{test}-{}", std::process::id()))
    }

    #[test]
    fn a_tool_is_installed_again_only_after_a_failure_or_for_other_versions() {
        let directory = scratch("once");
        let place = directory.join("tool");
        let fill = |versions: &str, file: &str| fill_once(&place, versions, |at| Ok(fs::write(at.join(file), "")?));
        assert!(fill("1", "no/directory").is_err());
        fill("1", "first").unwrap();
        fill("1", "second").unwrap();
        assert!(place.join("first").exists() && !place.join("second").exists());
        fill("2", "third").unwrap();
        assert!(place.join("third").exists() && !place.join("first").exists());
        fs::remove_dir_all(directory).unwrap();
    }

    #[test]
    fn a_launcher_keeps_spaces_and_quotes() {
        let directory = scratch("launcher");
        let launcher = directory.join("path/print");
        write_launcher(&launcher, &format!("exec printf '%s|' {}", quoted(Path::new("it's $a")))).unwrap();
        assert_eq!(launch(&launcher).arg("b c").output().unwrap().stdout, b"it's $a|b c|");
        assert_eq!(version(launch(&launcher).arg("v20.1")), [20, 1]);
        fs::remove_dir_all(directory).unwrap();
    }

    #[test]
    fn every_missing_tool_is_named() {
        let error = shell::all([Err(anyhow!("install a")), Ok(()), Err(anyhow!("install b"))]).unwrap_err();
        assert_eq!(error.to_string(), "install a\ninstall b");
    }
}
