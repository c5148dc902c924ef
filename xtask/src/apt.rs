//! Unpacks Debian's packages without installing them, also those of another release.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

use anyhow::{Context, Result, bail, ensure};
use nix::fcntl::Flock;

use crate::setup;
use crate::shell::{self, entries};

/// The releases whose package lists this process has updated.
static UPDATED: Mutex<BTreeSet<Option<&str>>> = Mutex::new(BTreeSet::new());

/// apt with the mirrors of this machine and package lists of its own, so that it needs no root.
pub struct Apt {
    options: Vec<String>,
    _lock: Flock<File>,
}

impl Apt {
    /// `None` is the release of this machine.
    pub fn new(release: Option<&'static str>) -> Result<Apt> {
        ensure!(shell::find("apt-get").is_some(), "this machine has no apt-get");
        let place = shell::tools().join("apt").join(release.unwrap_or("own"));
        let lock = setup::lock(&place)?;
        fs::create_dir_all(place.join("lists/partial"))?;
        fs::create_dir_all(place.join("archives/partial"))?;
        let path = |name: &str, path: &Path| format!("{name}={}", path.display());
        let mut options = vec![
            path("Dir::State::lists", &place.join("lists")),
            path("Dir::Cache", &place),
            // Container images turn this cache off, and every call would then parse the lists.
            "Dir::Cache::pkgcache=pkgcache.bin".into(),
            "Acquire::Languages=none".into(),
        ];
        if let Some(release) = release {
            let list = place.join("sources.list");
            let mirror = mirror().context("no mirror of this machine's own release is configured")?;
            let keys = "/usr/share/keyrings/debian-archive-keyring.gpg";
            fs::write(&list, format!("deb [signed-by={keys}] {mirror} {release} main\n"))?;
            options.extend([path("Dir::Etc::sourcelist", &list), "Dir::Etc::sourceparts=-".into()]);
        }
        let apt = Apt { options, _lock: lock };
        let is_first_use = UPDATED.lock().expect("no holder panics").insert(release);
        // An unrelated source may be unreachable. If a needed one is, apt finds no package afterwards.
        if is_first_use && let Err(error) = apt.output("apt-get", &["-qq", "update"], &place) {
            eprintln!("{error:#}");
        }
        Ok(apt)
    }

    fn output(&self, program: &str, arguments: &[&str], directory: &Path) -> Result<String> {
        let mut command = shell::program(program);
        for option in &self.options {
            command.args(["-o", option]);
        }
        let output = command.args(arguments).current_dir(directory).output()?;
        if !output.status.success() {
            bail!("{program}: {}", String::from_utf8_lossy(&output.stderr).trim());
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Returns the packages, and those of their dependencies that are not installed.
    pub fn with_missing_dependencies(&self, packages: &[&str]) -> Result<Vec<String>> {
        let options = ["install", "--simulate", "--reinstall", "--no-install-recommends"];
        let plan = self.output("apt-get", &[&options, packages].concat(), shell::root())?;
        Ok(plan.lines().filter_map(|line| line.strip_prefix("Inst ")?.split(' ').next()).map(str::to_owned).collect())
    }

    /// Downloads packages without their dependencies, and unpacks them in `place`. None of their scripts runs.
    pub fn unpack(&self, packages: &[impl AsRef<str>], place: &Path) -> Result<()> {
        eprintln!("unpacking {}", place.display());
        let arguments: Vec<_> = ["download"].into_iter().chain(packages.iter().map(AsRef::as_ref)).collect();
        self.output("apt-get", &arguments, place)?;
        for deb in entries(place)?.into_iter().filter(|file| file.extension() == Some(OsStr::new("deb"))) {
            let status = Command::new("dpkg-deb").arg("--extract").arg(&deb).arg(place).status()?;
            ensure!(status.success(), "cannot unpack {}", deb.display());
            fs::remove_file(deb)?;
        }
        Ok(())
    }

    pub fn names(&self, prefix: &str) -> Result<Vec<String>> {
        Ok(self.output("apt-cache", &["pkgnames", prefix], shell::root())?.lines().map(str::to_owned).collect())
    }
}

/// Returns the mirror from which this machine gets its own release.
fn mirror() -> Option<String> {
    let release = fs::read_to_string("/etc/os-release").ok()?;
    let codename =
        release.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME="))?.trim_matches('"').to_owned();
    let mut files = vec![PathBuf::from("/etc/apt/sources.list")];
    files.extend(entries(Path::new("/etc/apt/sources.list.d")).unwrap_or_default());
    files.sort();
    files.iter().filter_map(|file| fs::read_to_string(file).ok()).find_map(|text| mirror_in(&text, &codename))
}

/// The same for a single sources file, in either format.
fn mirror_in(text: &str, codename: &str) -> Option<String> {
    for line in text.lines() {
        let words: Vec<_> =
            line.split_whitespace().filter(|word| !word.starts_with('[') && !word.ends_with(']')).collect();
        if let ["deb", mirror, suite, ..] = words[..]
            && suite == codename
        {
            return Some(mirror.to_owned());
        }
    }
    for part in text.split("\n\n") {
        let field = |name: &str| {
            part.lines()
                .find_map(|line| line.strip_prefix(name))
                .map(|value| value.split_whitespace().collect::<Vec<_>>())
        };
        if let (Some(mirrors), Some(suites)) = (field("URIs:"), field("Suites:"))
            && suites.contains(&codename)
        {
            return mirrors.first().map(|&mirror| mirror.to_owned());
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirrors_are_found_in_both_styles() {
        let old = "# comment\ndeb-src proto://a/debian sid main\ndeb [signed-by=/k.gpg] proto://a/debian sid main\n";
        assert_eq!(mirror_in(old, "sid").as_deref(), Some("proto://a/debian"));
        let new = "Types: deb\nURIs: proto://s/security\nSuites: sid-security\n\nTypes: deb\nURIs: proto://b/debian\nSuites: sid sid-updates\n";
        assert_eq!(mirror_in(new, "sid").as_deref(), Some("proto://b/debian"));
        assert_eq!(mirror_in(new, "woody"), None);
    }
}
