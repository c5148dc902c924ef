//! `cargo xtask apps`: installs the libraries of tests/apps, and runs its applications against a Redis and clusters.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, thread};

use anyhow::{Context, Result};

use crate::setup::{clients, conda, languages};
use crate::test::namespace;
use crate::{build, children, setup, shell, test};

#[derive(clap::Args)]
#[command(disable_help_flag = true)]
pub struct Args {
    /// See `cargo xtask apps --help`
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    rest: Vec<String>,
}

pub fn run(args: Args) -> Result<()> {
    let mut suite = Command::new(build::program("dynomite-apps", "apps", "dev")?);
    if !args.rest.iter().any(|word| ["--help", "-h"].contains(&word.as_str())) {
        // The installers mostly wait for the network.
        let [python, node, redis, php, predis, go] = thread::scope(|scope| {
            let installers = [python_packages, node_packages, redis, languages::php, languages::predis, go_programs];
            let installers = installers.map(|install| scope.spawn(install));
            installers.map(|installer| installer.join().expect("an installer does not panic"))
        });
        suite.arg("--python").arg(python?).arg("--node").arg(node?);
        suite.arg("--php").arg(php?).arg("--predis").arg(predis?).arg("--go").arg(go?);
        let path = shell::search_path();
        suite.env("PATH", env::join_paths([redis?].into_iter().chain(env::split_paths(&path)))?);
        let daemon = env::var_os(test::BINARY).map(|given| std::path::absolute(given).context(test::BINARY));
        suite.env(test::BINARY, daemon.unwrap_or_else(|| build::daemon("dev"))?);
    }
    // The Sentinel clients run in network namespaces.
    if !nix::unistd::geteuid().is_root() && namespace::is_available() {
        suite = namespace::around(&suite);
    }
    shell::run(&mut children::tied(suite.args(args.rest)))
}

/// Returns the directory of a current redis-server. redis-py caches only with Redis 7.4 or later.
fn redis() -> Result<PathBuf> {
    Ok(conda::newer_redis()?.join("bin"))
}

pub fn python_packages() -> Result<PathBuf> {
    conda::python()?;
    let requirements = source("python/requirements.txt");
    setup::install_once("apps-python", &fs::read_to_string(&requirements)?, |place| {
        // Debian's Python needs a further package to put pip into the environment, so the system's pip installs.
        shell::run(shell::program("python3").args(["-m", "venv", "--without-pip"]).arg(place))?;
        let mut command = shell::program("python3");
        command.args(["-m", "pip", "--python"]).arg(place.join("bin/python"));
        command.args(["install", "--quiet", "--disable-pip-version-check", "--no-compile", "--no-deps"]);
        shell::run(command.arg("--requirement").arg(&requirements))
    })
}

fn node_packages() -> Result<PathBuf> {
    clients::node_packages("apps-node", &source("node"))
}

fn go_programs() -> Result<PathBuf> {
    let directory = shell::target().join("apps-go");
    fs::create_dir_all(&directory)?;
    for file in shell::entries(&source("go"))? {
        shell::run(languages::go("go")?.args(["build", "-o"]).arg(&directory).arg(file))?;
    }
    Ok(directory)
}

fn source(path: impl AsRef<Path>) -> PathBuf {
    shell::root().join("tests/apps").join(path)
}
