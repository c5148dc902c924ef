//! Builds the test programs and lists their tests.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::rc::Rc;

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::arch::Arch;
use crate::shell;

/// An executable with Rust's test harness.
#[derive(Default)]
pub struct Program {
    /// The name of its cargo target.
    pub name: String,
    pub package: String,
    /// The program holds the unit tests of a library.
    pub is_library: bool,
    arch: Arch,
    path: PathBuf,
    /// The directory of its package, in which cargo would run it.
    directory: PathBuf,
}

pub struct Test {
    pub program: Rc<Program>,
    name: String,
}

impl Test {
    /// Returns the name in reports and lists: `PROGRAM TEST`.
    pub fn id(&self) -> String {
        format!("{} {}", self.program.name, self.name)
    }

    /// Returns the command that runs this test and no other.
    pub fn command(&self) -> Command {
        let mut command = self.program.arch.command(&self.program.path);
        command.args(["--exact", &self.name, "--nocapture"]);
        command.current_dir(&self.program.directory).env("CARGO_MANIFEST_DIR", &self.program.directory);
        command
    }

    #[cfg(test)]
    pub fn named(program: &str, name: &str) -> Test {
        Test { program: Rc::new(Program { name: program.to_owned(), ..Program::default() }), name: name.to_owned() }
    }
}

pub struct Built {
    pub daemon: PathBuf,
    programs: Vec<Rc<Program>>,
}

/// Builds the daemon with the named test programs and those of the libraries, or with all if none is asked for. The
/// whole workspace is always selected, because another selection changes the features of dependencies and compiles them
/// again.
pub fn build(names: &[String], libraries: bool) -> Result<Built> {
    let mut command = shell::dev_cargo();
    command.args(["build", "--workspace", "--bin", "dynomite"]);
    if names.is_empty() || libraries {
        command.arg("--tests");
    }
    command.args(names.iter().flat_map(|name| ["--test", name]));
    let (daemon, programs) = executables(command, Arch::Native)?;
    Ok(Built { daemon: daemon.context("cargo built no daemon")?, programs })
}

/// Builds the daemon and all test programs but these. The selection of packages is that of `build`.
pub fn build_except(names: &[&str]) -> Result<Built> {
    let metadata =
        shell::cargo().args(["metadata", "--no-deps", "--format-version=1"]).stderr(Stdio::inherit()).output()?;
    let metadata: Value = serde_json::from_slice(&metadata.stdout).context("cargo does not list the packages")?;
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let mut command = shell::dev_cargo();
    command.args(["test", "--no-run", "--workspace", "--lib"]);
    for target in list(&metadata["packages"]).iter().flat_map(|package| list(&package["targets"])) {
        if let (Some(kind @ ("bin" | "test")), Some(name)) = (target["kind"][0].as_str(), target["name"].as_str())
            && target["test"] == true
            && !names.contains(&name)
        {
            command.arg(format!("--{kind}={name}"));
        }
    }
    let (daemon, programs) = executables(command, Arch::Native)?;
    Ok(Built { daemon: daemon.context("cargo built no daemon")?, programs })
}

/// Builds the daemon, its unit tests, those of the libraries, and the named test program for an architecture.
pub fn build_for(arch: Arch, name: &str) -> Result<Built> {
    let daemon = crate::build::daemon_for(arch, "dev")?;
    let mut command = shell::dev_cargo();
    command.args(["test", "--no-run", "--workspace", "--lib", "--bin", "dynomite", "--test", name]);
    Ok(Built { daemon, programs: executables(command, arch)?.1 })
}

/// Runs a command of cargo, and returns the daemon and the test programs that it has built.
fn executables(mut command: Command, arch: Arch) -> Result<(Option<PathBuf>, Vec<Rc<Program>>)> {
    arch.select(command.args(["--message-format", "json-render-diagnostics"]));
    let output = command.stderr(Stdio::inherit()).output().context("cannot start cargo")?;
    if !output.status.success() {
        bail!("the tests do not build");
    }
    let (mut daemon, mut programs) = (None, Vec::new());
    for line in String::from_utf8(output.stdout)?.lines() {
        let message: Value = serde_json::from_str(line).context("a message of cargo")?;
        let Some(path) = message["executable"].as_str().map(PathBuf::from) else { continue };
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let name = text(&message["target"]["name"]);
        if message["profile"]["test"] == true {
            let directory = Path::new(&text(&message["manifest_path"])).with_file_name("");
            let package = package_name(&text(&message["package_id"])).to_owned();
            let is_library = message["target"]["kind"][0] == "lib";
            programs.push(Rc::new(Program { name, package, is_library, arch, path, directory }));
        } else if name == "dynomite" {
            daemon = Some(path);
        }
    }
    programs.sort_by(|one, other| one.name.cmp(&other.name));
    Ok((daemon, programs))
}

/// A package id is `URL#NAME@VERSION`, or `URL#VERSION` if the URL ends with the name.
fn package_name(id: &str) -> &str {
    let (url, fragment) = id.rsplit_once('#').unwrap_or((id, ""));
    fragment.split_once('@').map_or_else(|| url.rsplit('/').next().unwrap_or(url), |(name, _)| name)
}

impl Built {
    /// Returns the tests that these arguments of the test harness select.
    pub fn tests(&self, selection: &[String]) -> Result<Vec<Test>> {
        let mut tests = Vec::new();
        for program in &self.programs {
            let mut command = program.arch.command(&program.path);
            let output = command.args(["--list", "--format", "terse"]).args(selection).output()?;
            if !output.status.success() {
                bail!("{} lists no tests: {}", program.name, String::from_utf8_lossy(&output.stderr));
            }
            let list = String::from_utf8(output.stdout)?;
            let names = list.lines().filter_map(|line| line.strip_suffix(": test"));
            tests.extend(names.map(|name| Test { program: program.clone(), name: name.to_owned() }));
        }
        Ok(tests)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_a_package_id_give_the_name() {
        assert_eq!(package_name("path+file:///a/tests#dynomite-tests@0.1.0"), "dynomite-tests");
        assert_eq!(package_name("path+file:///a/xtask#0.1.0"), "xtask");
    }
}
