//! Provides programs from conda-forge: those that Debian lacks, has only in old versions, or cannot run when unpacked.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use super::{install_once, lock, quoted, version, write_launcher};
use crate::shell;

/// Installs packages such as `etcd=3.4` in the directory `name` among the tools, and returns that directory.
pub fn install(name: &str, packages: &[&str]) -> Result<PathBuf> {
    let versions = packages.join(" ");
    install_once(name, &versions, |prefix| {
        ensure!(shell::find("micromamba").is_some(), "install micromamba, a single file that needs no root, on PATH");
        let downloads = shell::tools().join("micromamba");
        let _lock = lock(&downloads)?;
        // micromamba refuses a directory that exists.
        fs::remove_dir(prefix)?;
        let mut command = shell::program("micromamba");
        command.args(["create", "--quiet", "--yes", "--override-channels", "--channel=conda-forge"]);
        shell::run(command.arg("--root-prefix").arg(downloads).arg("--prefix").arg(prefix).args(packages))
    })
    .with_context(|| format!("cannot get {versions} from conda-forge"))
}

pub fn newer_redis() -> Result<PathBuf> {
    install("redis-server", &["redis-server=8.8"])
}

pub fn newer_datastores() -> Result<()> {
    shell::all([newer_redis().map(drop), install("valkey-server", &["valkey-server=9.1"]).map(drop)])
}

/// Provides Python 3.11 or later with pip, unless the machine has them.
pub fn python() -> Result<()> {
    if has_version("python3", &[], &[3, 11]) && has_version("python3", &["-m", "pip"], &[23]) {
        return Ok(());
    }
    put_on_path("python3", &["python=3.11", "pip"], &["python3"])
}

/// Provides Node.js 26 or later with npm, unless the machine has them.
pub fn node() -> Result<()> {
    if has_version("node", &[], &[26]) && has_version("npm", &[], &[11]) {
        return Ok(());
    }
    put_on_path("nodejs", &["nodejs=26"], &["node", "npm"])
}

fn has_version(program: &str, arguments: &[&str], least: &[u32]) -> bool {
    version(shell::program(program).args(arguments).arg("--version")).as_slice() >= least
}

fn put_on_path(name: &str, packages: &[&str], programs: &[&str]) -> Result<()> {
    let directory = install(name, packages)?.join("bin");
    for program in programs {
        write_launcher(&shell::launchers().join(program), &format!("exec {}", quoted(directory.join(program))))?;
    }
    Ok(())
}
