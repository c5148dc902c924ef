//! `cargo xtask dist`: everything that is handed to users, in target/dist: a Debian package with its debug symbols, a
//! tarball, a list of components (SBOM), and checksums.
//! Owns: what is in the tarball. The package's content is listed in dynomite-user/Cargo.toml.

mod components;

use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context, Result, bail};

use crate::setup::{self, tools};
use crate::{build, shell};

#[derive(clap::Args)]
pub struct Args {
    /// A profile of Cargo.toml. Only `release` is for users
    #[arg(long, default_value = "release")]
    profile: String,
    /// Check the package with lintian, install, start, upgrade and purge it in a copy of this system, and install the tarball there
    #[arg(long)]
    check: bool,
    /// Fail if this machine cannot make one of the checks
    #[arg(long, requires = "check")]
    strict: bool,
}

/// Newer versions may need a newer compiler.
const CARGO_DEB: &str = "3.8.0";

pub fn run(args: Args) -> Result<()> {
    let place = shell::target().join("dist");
    let _ = fs::remove_dir_all(&place);
    fs::create_dir_all(&place)?;
    let daemon = build::daemon(&args.profile)?;
    // Beside the daemon, because cargo-deb finds no other place in a target directory that was moved.
    let generated = daemon.with_file_name("generated");
    generate(&daemon, &generated)?;
    components::write(&generated)?;
    fs::copy(generated.join("sbom.cdx.json"), place.join("sbom.cdx.json"))?;
    let version = version()?;
    let mut made = packages(&args.profile, &place)?;
    made.push(tarball(&daemon, &generated, &place, &version)?);
    made.push(place.join("sbom.cdx.json"));
    checksums(&place, &made)?;
    if args.check {
        let made = |kind: &str| made.iter().find(|file| file.extension().is_some_and(|other| other == kind));
        let (package, tarball) = (made("deb").context("a package")?, made("gz").context("a tarball")?);
        let (is_linted, is_installed) = (lint(package)?, install(package, tarball, &place.join("system"))?);
        if args.strict && !(is_linted && is_installed) {
            bail!("a check of the package was skipped");
        }
    }
    made.iter().for_each(|file| println!("{}", file.display()));
    Ok(())
}

/// Manual pages and completions: the program prints its own.
fn generate(daemon: &Path, place: &Path) -> Result<()> {
    fs::create_dir_all(place)?;
    for (words, name) in [
        (["manual", "dynomite.1"], "dynomite.1"),
        (["manual", "dynomite.yml.5"], "dynomite.yml.5"),
        (["completions", "bash"], "dynomite.bash"),
        (["completions", "zsh"], "_dynomite"),
        (["completions", "fish"], "dynomite.fish"),
    ] {
        let output = shell::program(&daemon.to_string_lossy()).args(words).output()?;
        if !output.status.success() {
            bail!("dynomite {}: {}", words.join(" "), String::from_utf8_lossy(&output.stderr));
        }
        fs::write(place.join(name), output.stdout)?;
    }
    // Debian wants these compressed, and cargo-deb compresses nothing in the target directory.
    fs::copy(shell::root().join("CHANGELOG.md"), place.join("changelog"))?;
    shell::run(shell::program("gzip").current_dir(place).args(["-9nkf", "changelog", "dynomite.1", "dynomite.yml.5"]))
}

fn version() -> Result<String> {
    let manifest = fs::read_to_string(shell::root().join("Cargo.toml"))?;
    let version = manifest.lines().find_map(|line| line.strip_prefix("version = \"")?.strip_suffix('"'));
    Ok(version.context("Cargo.toml has no version")?.to_owned())
}

/// Makes the package and the one with debug symbols.
fn packages(profile: &str, place: &Path) -> Result<Vec<PathBuf>> {
    let program = cargo_deb()?;
    let mut command = shell::program(&program.to_string_lossy());
    command.args([
        "deb",
        "--quiet",
        "--package",
        "dynomite-user",
        "--no-build",
        "--dbgsym",
        "--profile",
        profile,
        "--output",
    ]);
    command.arg(place);
    // Only users mind the size.
    if profile != "release" {
        command.arg("--fast");
    }
    shell::run(&mut command)?;
    let files = fs::read_dir(place)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    let is_package = |file: &PathBuf| file.extension().is_some_and(|kind| kind == "deb" || kind == "ddeb");
    let made: Vec<PathBuf> = files.into_iter().filter(is_package).collect();
    match made.len() {
        2 => Ok(made),
        count => bail!("cargo-deb made {count} packages, not two"),
    }
}

fn cargo_deb() -> Result<PathBuf> {
    let own = tools().join("bin/cargo-deb");
    let installed = || [shell::find("cargo-deb"), own.is_file().then(|| own.clone())].into_iter().flatten().next();
    if let Some(program) = installed() {
        return Ok(program);
    }
    // It has little to do, and is built in half a minute without optimization.
    let mut command = shell::cargo_install("cargo-deb", CARGO_DEB, &tools());
    shell::run(command.args(["--no-default-features", "--features", "debug-id"]))?;
    installed().context("cargo-deb is not there")
}

/// For every other Linux: unpack it anywhere.
fn tarball(daemon: &Path, generated: &Path, place: &Path, version: &str) -> Result<PathBuf> {
    let name = format!("dynomite-{version}-{}-linux", env::consts::ARCH);
    let tree = place.join(&name);
    let root = shell::root();
    let copy = |from: &Path, to: &str| -> Result<()> {
        let to = tree.join(to);
        fs::create_dir_all(to.parent().context("a directory")?)?;
        fs::copy(from, &to).with_context(|| from.display().to_string())?;
        Ok(())
    };
    copy(daemon, "bin/dynomite")?;
    shell::run(shell::program("strip").arg(tree.join("bin/dynomite")))?;
    for (from, to) in [
        ("README.md", "README.md"),
        ("CHANGELOG.md", "CHANGELOG.md"),
        ("SECURITY.md", "SECURITY.md"),
        ("LICENSE", "LICENSE"),
        ("packaging/debian/dynomite.yml", "etc/dynomite/dynomite.yml"),
        ("packaging/debian/dynomite.service", "lib/systemd/system/dynomite.service"),
    ] {
        copy(&root.join(from), to)?;
    }
    for (from, to) in [
        ("third-party.txt", "third-party.txt"),
        ("sbom.cdx.json", "sbom.cdx.json"),
        ("dynomite.1", "share/man/man1/dynomite.1"),
        ("dynomite.yml.5", "share/man/man5/dynomite.yml.5"),
        ("dynomite.bash", "share/bash-completion/completions/dynomite"),
        ("_dynomite", "share/zsh/site-functions/_dynomite"),
        ("dynomite.fish", "share/fish/vendor_completions.d/dynomite.fish"),
    ] {
        copy(&generated.join(from), to)?;
    }
    for directory in ["docs", "docs/reference", "conf", "conf/monitoring"] {
        for entry in fs::read_dir(root.join(directory))? {
            let path = entry?.path();
            if path.is_file() {
                copy(&path, &format!("{directory}/{}", path.file_name().context("a name")?.to_string_lossy()))?;
            }
        }
    }
    let file = place.join(format!("{name}.tar.gz"));
    // The same input gives the same tarball.
    let mut command = shell::program("tar");
    command.args(["--sort=name", "--mtime=@0", "--owner=0", "--group=0", "--numeric-owner", "--use-compress-program"]);
    shell::run(command.arg("gzip -9n").arg("-cf").arg(&file).arg("-C").arg(place).arg(&name))?;
    fs::remove_dir_all(&tree)?;
    Ok(file)
}

fn checksums(place: &Path, made: &[PathBuf]) -> Result<()> {
    let names = made.iter().filter_map(|file| file.file_name());
    let output = shell::program("sha256sum").current_dir(place).args(names).output().context("sha256sum")?;
    if !output.status.success() {
        bail!("sha256sum: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(fs::write(place.join("SHA256SUMS"), output.stdout)?)
}

/// Returns false if the check was skipped.
fn lint(package: &Path) -> Result<bool> {
    if !setup::bring(setup::PACKAGES)? {
        println!("NOT CHECKED: the package (apt-get install lintian)");
        return Ok(false);
    }
    // It warns against running as root, for a reason that does not matter for a package that was just built.
    shell::run(shell::program("lintian").args(["--allow-root", "--fail-on", "error,warning"]).arg(package))?;
    Ok(true)
}

/// See install.sh. Returns false if the check was skipped.
fn install(package: &Path, tarball: &Path, place: &Path) -> Result<bool> {
    if !nix::unistd::geteuid().is_root() || shell::find("dpkg").is_none() {
        println!("NOT CHECKED: how the package installs (only root can try, on Debian)");
        return Ok(false);
    }
    fs::create_dir_all(place)?;
    let own = ["--mount", "--net", "--pid", "--fork", "--kill-child", "sh", "xtask/src/dist/install.sh"];
    shell::run(shell::program("unshare").args(own).args([package, tarball, place]))?;
    fs::remove_dir(place)?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_package_takes_no_file_from_a_fixed_target_directory() {
        let manifest = fs::read_to_string(shell::root().join("dynomite-user/Cargo.toml")).unwrap();
        let sources = manifest.lines().filter_map(|line| line.trim().strip_prefix("[\"")?.split('"').next());
        let built: Vec<_> = sources.filter(|source| source.contains("target/")).collect();
        assert!(!built.is_empty() && built.iter().all(|source| source.starts_with("target/release/")), "{built:?}");
    }

    /// `cargo install --git URL dynomite-user` builds the programs of that package with its default features.
    /// tests/kernel/installed.rs checks that the daemon then needs no checkout.
    #[test]
    fn cargo_install_finds_the_whole_daemon() {
        let output = shell::cargo().args(["metadata", "--format-version=1", "--no-deps"]).output().unwrap();
        let metadata: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        let packages = metadata["packages"].as_array().unwrap();
        let package = packages.iter().find(|package| package["name"] == "dynomite-user").expect("the package");
        let programs = package["targets"].as_array().unwrap().iter().filter(|target| target["kind"][0] == "bin");
        let programs: Vec<_> = programs.map(|it| (it["name"].as_str(), it["required-features"].is_null())).collect();
        assert_eq!(programs, [(Some("dynomite"), true)]);
        let defaults = package["features"]["default"].as_array().unwrap();
        for feature in ["c-encryption", "otlp", "tls", "top"] {
            assert!(defaults.contains(&feature.into()), "{feature}");
        }
    }
}
