//! Provides libraries of Python and JavaScript, in the versions that the repository's lock files name.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::{conda, install_once};
use crate::shell;

/// The directory with the lock files of the end-to-end tests.
const LOCK_FILES: &str = "tests/e2e/clients";

pub fn for_python() -> Result<()> {
    conda::python()?;
    for (name, file) in [("python", "requirements.txt"), ("python-old", "requirements-old.txt")] {
        let requirements = shell::root().join(LOCK_FILES).join(file);
        install_once(name, &fs::read_to_string(&requirements)?, |place| {
            shell::run(pip_install(place).args(["--no-deps", "--requirement"]).arg(&requirements))
        })?;
    }
    Ok(())
}

pub fn for_node() -> Result<()> {
    node_packages("node", &shell::root().join(LOCK_FILES)).map(drop)
}

/// Returns the command that installs the packages among its further arguments in `place`.
pub fn pip_install(place: &Path) -> Command {
    let mut command = shell::program("python3");
    command.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--root-user-action=ignore"]);
    command.arg("--target").arg(place);
    command
}

/// Installs the packages of the lock file in `source` as the tool `name`, and returns its directory.
pub fn node_packages(name: &str, source: &Path) -> Result<PathBuf> {
    conda::node()?;
    let files = ["package.json", "package-lock.json"];
    let versions = files.iter().map(|file| fs::read_to_string(source.join(file))).collect::<Result<String, _>>()?;
    install_once(name, &versions, |place| {
        for file in files {
            fs::copy(source.join(file), place.join(file))?;
        }
        shell::run(shell::program("npm").current_dir(place).args(["ci", "--no-audit", "--no-fund", "--ignore-scripts"]))
    })
    .with_context(|| format!("cannot install the packages of {}", source.display()))
}
