//! Installs the programs that tests and benchmarks need.
//! Owns: the list of programs. As root they are installed. Otherwise the command to install them is printed, and the
//! tests that need them are skipped with a message.

mod memcached;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use crate::shell;
pub use memcached::newer_memcached;

/// A program and the package that contains it.
pub struct Need {
    pub program: &'static str,
    pub package: &'static str,
}

pub const fn need(program: &'static str, package: &'static str) -> Need {
    Need { program, package }
}

pub const PIP: Need = need("pip3", "python3-pip");
pub const NPM: Need = need("npm", "npm");

/// Current datastores: their packages at conda-forge, and their versions.
pub const REDIS: (&str, &str) = ("redis-server", "8.8");
const VALKEY: (&str, &str) = ("valkey-server", "9.1");

/// Programs that the tests need.
pub const TESTS: &[Need] = &[
    need("redis-server", "redis-server"),
    need("redis-cli", "redis-tools"),
    need("memcached", "memcached"),
    need("memccapable", "libmemcached-tools"),
    need("python3", "python3"),
    need("ip", "iproute2"),
    need("promtool", "prometheus"),
    need("chromium", "chromium"),
    need("openssl", "openssl"),
    need("curl", "curl"),
    need("faketime", "faketime"),
];

/// Programs that the benchmarks need.
pub const BENCH: &[Need] = &[
    need("redis-server", "redis-server"),
    need("nutcracker", "nutcracker"),
    need("stunnel", "stunnel4"),
    need("valgrind", "valgrind"),
];

/// Programs that the fault suite needs. It uses the library that comes with `faketime`.
pub const FAULTS: &[Need] = &[
    need("redis-server", "redis-server"),
    need("ip", "iproute2"),
    need("unshare", "util-linux"),
    need("mount", "mount"),
    need("bindfs", "bindfs"),
    need("faketime", "faketime"),
];

/// Programs that the applications need.
pub const APPS: &[Need] = &[need("python3", "python3"), PIP, need("node", "nodejs"), NPM];

/// Programs that check packages.
pub const PACKAGES: &[Need] = &[need("lintian", "lintian"), need("redis-server", "redis-server")];

/// Programs that build and run the container image.
pub const IMAGE: &[Need] =
    &[need("mmdebstrap", "mmdebstrap"), need("buildah", "buildah"), need("runc", "runc"), need("ip", "iproute2")];

/// Programs that build and run the daemon for Arm on another processor.
pub const ARM: &[Need] = &[need("aarch64-linux-gnu-gcc", "gcc-aarch64-linux-gnu"), need("qemu-aarch64", "qemu-user")];

/// Installs the packages of missing programs. Returns `Ok(false)` if a program is still missing.
pub fn bring(needs: &[Need]) -> Result<bool> {
    let missing = || needs.iter().filter(|need| shell::find(need.program).is_none()).collect::<Vec<_>>();
    let packages: Vec<_> = missing().iter().map(|need| need.package).collect();
    if packages.is_empty() {
        return Ok(true);
    }
    install(&packages);
    Ok(missing().is_empty())
}

/// Installs packages if allowed, otherwise prints the command. The caller checks whether it helped.
pub fn install(packages: &[&str]) {
    if !nix::unistd::geteuid().is_root() || shell::find("apt-get").is_none() {
        eprintln!("missing: {}. To install everything, run\n\n    sudo apt-get install {0}\n", packages.join(" "));
        return;
    }
    // The package lists may be outdated or missing on a new machine. If this fails and matters, the next command fails
    // too.
    let _ = shell::run(apt().args(["update"]));
    if let Err(error) = shell::run(apt().args(["install", "--yes", "--no-install-recommends"]).args(packages)) {
        eprintln!("{error:#}");
    }
}

fn apt() -> std::process::Command {
    let mut command = shell::program("apt-get");
    // RUNLEVEL prevents the packages from starting their services; the tests start their own.
    command.env("DEBIAN_FRONTEND", "noninteractive").env("RUNLEVEL", "1").args(["-qq", "-o", "Dpkg::Use-Pty=0"]);
    command
}

/// Installs clients in other languages below `target/tools` for the tests. If it fails, only their tests are skipped.
pub fn bring_clients() {
    if let Err(error) = python_client() {
        eprintln!("cannot install redis-py and pymemcache, their tests will be skipped: {error:#}");
    }
    distribution_client();
    if let Err(error) = node_packages() {
        eprintln!("cannot install ioredis and playwright, their tests will be skipped: {error:#}");
    }
}

/// Installs current datastores below `target/tools`. If that fails, only their tests are skipped.
pub fn bring_newer_datastores() {
    for (package, version) in [VALKEY, REDIS] {
        if let Err(error) = newer_datastore((package, version)) {
            eprintln!("cannot install {package} {version}, its tests will be skipped: {error:#}");
        }
    }
    if let Err(error) = newer_memcached() {
        eprintln!("cannot install memcached 1.6.27 or later, its tests will be skipped: {error:#}");
    }
}

/// Installs a datastore from conda-forge if it is missing, and returns its directory.
pub fn newer_datastore((package, version): (&str, &str)) -> Result<PathBuf> {
    let prefix = tools().join(package);
    if !prefix.join("bin").join(package).exists() {
        from_conda_forge(&[(package, version)], &prefix)?;
    }
    Ok(prefix)
}

pub fn from_conda_forge(packages: &[(&str, &str)], prefix: &Path) -> Result<()> {
    if shell::find("micromamba").is_none() {
        anyhow::bail!("no micromamba on PATH");
    }
    let mut command = shell::program("micromamba");
    command.args(["create", "--quiet", "--yes", "--override-channels", "--channel=conda-forge", "--prefix"]);
    shell::run(command.arg(prefix).args(packages.iter().map(|(package, version)| format!("{package}={version}"))))
}

pub fn tools() -> PathBuf {
    shell::target().join("tools")
}

/// Returns the directory `name` below `target/tools`, which `install` fills unless it already has these `versions`.
pub fn install_once(
    name: &str,
    versions: &str,
    installer: Need,
    install: impl FnOnce(&Path) -> Result<()>,
) -> Result<PathBuf> {
    let place = tools().join(name);
    let marker = place.join("installed");
    if !fs::read_to_string(&marker).is_ok_and(|installed| installed == versions) {
        let program = installer.program;
        ensure!(bring(&[installer])?, "cannot install {name}: {program} is missing");
        // The directory may have other versions, or a part of an interrupted installation.
        if place.exists() {
            fs::remove_dir_all(&place)?;
        }
        fs::create_dir_all(&place)?;
        install(&place)?;
        fs::write(marker, versions)?;
    }
    Ok(place)
}

/// Two clients, and what runs the tests that come with pymemcache.
const PYTHON_PACKAGES: &[(&str, &str)] =
    &[("redis", "redis>=6"), ("pymemcache", "pymemcache>=4"), ("pytest", "pytest>=8")];

fn python_client() -> Result<()> {
    let place = tools().join("python");
    if PYTHON_PACKAGES.iter().all(|(name, _)| place.join(name).is_dir()) {
        return Ok(());
    }
    if !shell::program("python3").args(["-m", "pip", "--version"]).output().is_ok_and(|output| output.status.success())
    {
        bring(&[PIP])?;
    }
    fs::create_dir_all(&place)?;
    let mut command = shell::program("python3");
    command.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--root-user-action=ignore"]);
    shell::run(command.arg("--target").arg(&place).args(PYTHON_PACKAGES.iter().map(|(_, package)| package)))
}

/// One test uses the distribution's older redis-py.
fn distribution_client() {
    let probe = shell::program("/usr/bin/python3").args(["-c", "import redis"]).output();
    if !probe.is_ok_and(|output| output.status.success()) {
        install(&["python3-redis"]);
    }
}

/// Three clients, and what opens the page at /ui in a browser and checks it.
const NODE_PACKAGES: &[(&str, &str)] = &[
    ("bullmq", "bullmq@>=5"),
    ("ioredis", "ioredis@>=5"),
    ("redis", "redis@>=5"),
    ("playwright-core", "playwright-core@1"),
    ("axe-core", "axe-core@4"),
];

fn node_packages() -> Result<()> {
    let place = tools().join("node");
    if NODE_PACKAGES.iter().all(|(name, _)| place.join("node_modules").join(name).is_dir()) {
        return Ok(());
    }
    if shell::find("npm").is_none() {
        anyhow::bail!("no npm on PATH");
    }
    fs::create_dir_all(&place)?;
    fs::write(place.join("package.json"), "{ \"private\": true }\n")?;
    let mut command = shell::program("npm");
    command.arg("--prefix").arg(&place).args(["install", "--silent", "--no-audit", "--no-fund"]);
    shell::run(command.args(NODE_PACKAGES.iter().map(|(_, package)| package)))
}
