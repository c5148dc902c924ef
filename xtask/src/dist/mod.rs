//! `cargo xtask dist`: everything that is handed to users, in target/dist: for each architecture a Debian package with
//! its debug symbols and a tarball, and a container image, the Helm chart, a list of components (SBOM), and checksums.
//! Owns: what is in the tarball. The package's content is listed in dynomite-user/Cargo.toml.

mod components;
mod image;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, thread};

use anyhow::{Context, Result, bail};

use crate::arch::Arch;
use crate::setup::{self, system, unpacked};
use crate::{build, shell};

#[derive(clap::Args)]
pub struct Args {
    /// A profile of Cargo.toml. Only `packaged` and `release` are for users
    #[arg(long, default_value = "packaged")]
    profile: String,
    /// Only for these architectures [default: all, but only the native one with the profile `dev`]
    #[arg(long, value_delimiter = ',')]
    arch: Vec<Arch>,
    /// Check the packages with lintian. Install, start, upgrade and purge the native one in a copy of this system, install
    /// the tarball there, and run the image
    #[arg(long)]
    check: bool,
    /// Fail if this machine cannot make one of the files or one of the checks
    #[arg(long, requires = "check")]
    strict: bool,
}

/// Newer versions may need a newer compiler.
const CARGO_DEB: &str = "3.8.0";

impl Args {
    fn architectures(&self) -> BTreeSet<Arch> {
        let wanted = match (&self.arch[..], &*self.profile) {
            ([], "dev") => &[Arch::Native],
            ([], _) => &[Arch::Native, Arch::Arm64][..],
            (given, _) => given,
        };
        wanted.iter().map(|arch| arch.resolved()).collect()
    }
}

/// The files that were written, and a line for each file or check that this machine cannot make.
#[derive(Default)]
struct Outcome {
    made: Vec<PathBuf>,
    gaps: Vec<String>,
}

pub fn run(args: Args) -> Result<()> {
    let place = shell::target().join("dist");
    let _ = fs::remove_dir_all(&place);
    fs::create_dir_all(&place)?;
    let mut outcome = Outcome::default();
    let checks = args.check && system::bring(system::PACKAGES);
    if checks {
        unpacked::provide(&[unpacked::REDIS])?;
    }
    if args.check && !checks {
        outcome.gaps.push("NOT CHECKED: any file (apt-get install lintian iproute2)".to_owned());
    }
    for arch in args.architectures() {
        match arch.bring() {
            Ok(()) => make(arch, &args.profile, checks, &place, &mut outcome)?,
            Err(why) if args.arch.contains(&arch) => return Err(why),
            Err(why) => outcome.gaps.push(format!("LEFT OUT: the files for {} ({why:#})", arch.machine())),
        }
    }
    let Outcome { mut made, gaps } = outcome;
    made.extend([chart(&place)?, place.join("sbom.cdx.json")]);
    checksums(&place, &made)?;
    made.iter().for_each(|file| println!("{}", file.display()));
    gaps.iter().for_each(|gap| println!("{gap}"));
    if args.strict && !gaps.is_empty() {
        bail!("a file or a check was left out");
    }
    Ok(())
}

/// Makes the files of one architecture, and checks them if `checks` is set.
fn make(arch: Arch, profile: &str, checks: bool, place: &Path, Outcome { made, gaps }: &mut Outcome) -> Result<()> {
    let (daemon, version) = (&build::daemon_for(arch, profile)?, &version()?);
    // Beside the daemon, because cargo-deb finds no other place in a target directory that was moved.
    let generated = daemon.with_file_name("generated");
    generate(arch, daemon, &generated)?;
    components::write(&generated)?;
    fs::copy(generated.join("sbom.cdx.json"), place.join("sbom.cdx.json"))?;
    let builder = (arch == Arch::Native).then(image::Builder::bring).transpose().unwrap_or_else(|why| {
        gaps.push(format!("LEFT OUT: the container image ({why:#})"));
        None
    });
    thread::scope(|scope| {
        // The image and the packages each keep only one core busy.
        let archive = builder.map(|builder| scope.spawn(move || builder.write(daemon, place, version)));
        let [package, symbols] = packages(arch, profile, place, made)?;
        let tarball = tarball(arch, daemon, &generated, place, version)?;
        if checks {
            lint(&package)?;
            if arch == Arch::Native && !install(&package, &tarball, &place.join("system"))? {
                gaps.push("NOT CHECKED: how the package installs (only root can try, on Debian)".to_owned());
            }
        }
        made.extend([package, symbols, tarball]);
        if let Some(archive) = archive {
            let archive = archive.join().expect("the builder does not panic")?;
            if checks {
                image::check(&archive)?;
            }
            made.push(archive);
        }
        Ok(())
    })
}

/// Manual pages and completions: the program prints its own.
fn generate(arch: Arch, daemon: &Path, place: &Path) -> Result<()> {
    fs::create_dir_all(place)?;
    for (words, name) in [
        (["manual", "dynomite.1"], "dynomite.1"),
        (["manual", "dynomite.yml.5"], "dynomite.yml.5"),
        (["completions", "bash"], "dynomite.bash"),
        (["completions", "zsh"], "_dynomite"),
        (["completions", "fish"], "dynomite.fish"),
    ] {
        let output = arch.command(daemon).args(words).output()?;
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

/// Makes the package and the one with debug symbols. `others` are the files of other architectures in `place`.
fn packages(arch: Arch, profile: &str, place: &Path, others: &[PathBuf]) -> Result<[PathBuf; 2]> {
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
    arch.select(command.arg(place));
    // Only users mind the size.
    if !matches!(profile, "packaged" | "release") {
        command.arg("--fast");
    }
    shell::run(&mut command)?;
    let files = fs::read_dir(place)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    let find = |kind: &str| {
        let is_new = |file: &&PathBuf| file.extension().is_some_and(|other| other == kind) && !others.contains(file);
        match files.iter().filter(is_new).collect::<Vec<_>>()[..] {
            [file] => Ok(file.clone()),
            ref new => bail!("cargo-deb made {} .{kind} files, not one", new.len()),
        }
    };
    Ok([find("deb")?, find("ddeb")?])
}

fn cargo_deb() -> Result<PathBuf> {
    if let Some(program) = shell::find("cargo-deb") {
        return Ok(program);
    }
    // It has little to do, and is built in half a minute without optimization.
    let prefix = setup::install_once("cargo-deb", CARGO_DEB, |prefix| {
        let mut command = shell::cargo_install("cargo-deb", CARGO_DEB, prefix);
        shell::run(command.args(["--no-default-features", "--features", "debug-id"]))
    })?;
    Ok(prefix.join("bin/cargo-deb"))
}

/// For every other Linux: unpack it anywhere.
fn tarball(arch: Arch, daemon: &Path, generated: &Path, place: &Path, version: &str) -> Result<PathBuf> {
    let name = format!("dynomite-{version}-{}-linux", arch.machine());
    let tree = place.join(&name);
    let root = shell::root();
    let copy = |from: &Path, to: &str| -> Result<()> {
        let to = tree.join(to);
        fs::create_dir_all(to.parent().context("a directory")?)?;
        fs::copy(from, &to).with_context(|| from.display().to_string())?;
        Ok(())
    };
    copy(daemon, "bin/dynomite")?;
    shell::run(arch.strip().arg(tree.join("bin/dynomite")))?;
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
    for directory in ["docs", "docs/internals", "docs/reference", "conf", "conf/monitoring"] {
        for entry in fs::read_dir(root.join(directory))? {
            let path = entry?.path();
            if path.is_file() {
                copy(&path, &format!("{directory}/{}", path.file_name().context("a name")?.to_string_lossy()))?;
            }
        }
    }
    let file = place.join(format!("{name}.tar.gz"));
    archive(&tree, &file)?;
    fs::remove_dir_all(&tree)?;
    Ok(file)
}

/// Packages the Helm chart, in the format and under the name that `helm package` uses.
fn chart(place: &Path) -> Result<PathBuf> {
    let file = place.join(format!("dynomite-{}.tgz", version()?));
    archive(&shell::root().join(crate::chart::DIRECTORY), &file)?;
    Ok(file)
}

/// Compresses a directory into `file`, with the targets of symbolic links. The same input gives the same archive.
fn archive(directory: &Path, file: &Path) -> Result<()> {
    let (parent, name) = directory.parent().zip(directory.file_name()).context("a directory with a name")?;
    let mut command = shell::program("tar");
    command.args(["--sort=name", "--mtime=@0", "--owner=0", "--group=0", "--numeric-owner", "--dereference"]);
    shell::run(command.args(["--use-compress-program", "gzip -9n", "-cf"]).arg(file).arg("-C").arg(parent).arg(name))
}

fn checksums(place: &Path, made: &[PathBuf]) -> Result<()> {
    let names = made.iter().filter_map(|file| file.file_name());
    let output = shell::program("sha256sum").current_dir(place).args(names).output().context("sha256sum")?;
    if !output.status.success() {
        bail!("sha256sum: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(fs::write(place.join("SHA256SUMS"), output.stdout)?)
}

fn lint(package: &Path) -> Result<()> {
    // It warns against running as root, for a reason that does not matter for a package that was just built.
    shell::run(shell::program("lintian").args(["--allow-root", "--fail-on", "error,warning"]).arg(package))
}

/// See install.sh. Returns false if the check was skipped.
fn install(package: &Path, tarball: &Path, place: &Path) -> Result<bool> {
    if !nix::unistd::geteuid().is_root() || shell::find("dpkg").is_none() {
        return Ok(false);
    }
    fs::create_dir_all(place)?;
    let own = ["--mount", "--net", "--pid", "--fork", "--kill-child", "sh", "xtask/src/dist/install.sh"];
    shell::run(shell::program("unshare").args(own).args([package, tarball, place]).arg(shell::tools()))?;
    fs::remove_dir(place)?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_dev_profile_builds_for_arm_only_on_request() {
        let check = |profile: &str, given: &[Arch], expected: &[Arch]| {
            let args = Args { profile: profile.to_owned(), arch: given.to_vec(), check: false, strict: false };
            assert_eq!(args.architectures(), expected.iter().map(|arch| arch.resolved()).collect());
        };
        check("release", &[], &[Arch::Native, Arch::Arm64]);
        check("release", &[Arch::Native], &[Arch::Native]);
        check("dev", &[], &[Arch::Native]);
        check("dev", &[Arch::Arm64], &[Arch::Arm64]);
    }

    #[test]
    fn the_packaged_chart_has_the_version_of_the_program_and_the_alerts() {
        let place = std::env::temp_dir().join(format!("dynomite-chart-{}", std::process::id()));
        fs::create_dir_all(&place).unwrap();
        let file = chart(&place).unwrap();
        let read = |name: &str| {
            String::from_utf8(shell::program("tar").arg("-xOf").arg(&file).arg(name).output().unwrap().stdout).unwrap()
        };
        let (manifest, alerts) = (read("dynomite/Chart.yaml"), read("dynomite/files/rules.yml"));
        fs::remove_dir_all(&place).unwrap();
        assert!(manifest.contains(&format!("\nversion: {}\n", version().unwrap())), "{manifest}");
        assert!(alerts.contains("DynomiteReplicaBehind"), "{alerts}");
    }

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
