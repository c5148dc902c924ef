//! Unpacks Debian's packages without installing them, also those of another release.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::shell::{self, entries};

/// apt with the mirrors of this machine. For another release it has its own package lists.
pub struct Apt {
    options: Vec<String>,
}

impl Apt {
    pub fn new(release: Option<&str>, place: &Path) -> Result<Apt> {
        let Some(release) = release else {
            return Ok(Apt { options: Vec::new() });
        };
        let place = fs::canonicalize(place)?.join("apt");
        fs::create_dir_all(place.join("lists/partial"))?;
        fs::create_dir_all(place.join("cache/archives/partial"))?;
        let list = place.join("sources.list");
        let mirror = mirror().context("no mirror of this machine's own release is configured")?;
        let keys = "/usr/share/keyrings/debian-archive-keyring.gpg";
        fs::write(&list, format!("deb [signed-by={keys}] {mirror} {release} main\n"))?;
        let path = |name: &str, path: &Path| format!("{name}={}", path.display());
        let apt = Apt {
            options: vec![
                path("Dir::Etc::sourcelist", &list),
                "Dir::Etc::sourceparts=-".into(),
                path("Dir::State::lists", &place.join("lists")),
                path("Dir::Cache", &place.join("cache")),
            ],
        };
        shell::run(apt.command("apt-get").args(["-qq", "update"]))?;
        Ok(apt)
    }

    fn command(&self, program: &str) -> Command {
        let mut command = shell::program(program);
        for option in &self.options {
            command.args(["-o", option]);
        }
        command
    }

    /// Downloads packages without their dependencies, and unpacks them in `place`.
    pub fn unpack(&self, packages: &[&str], place: &Path) -> Result<()> {
        shell::run(self.command("apt-get").arg("download").args(packages).current_dir(place))?;
        for deb in entries(place)?.into_iter().filter(|file| file.extension() == Some(OsStr::new("deb"))) {
            shell::run(Command::new("dpkg").arg("-x").arg(&deb).arg(place))?;
            fs::remove_file(deb)?;
        }
        Ok(())
    }

    pub fn names(&self, prefix: &str) -> Result<Vec<String>> {
        let output = self.command("apt-cache").args(["pkgnames", prefix]).output()?;
        if !output.status.success() {
            bail!("apt-cache: {}", String::from_utf8_lossy(&output.stderr));
        }
        Ok(String::from_utf8(output.stdout)?.lines().map(str::to_owned).collect())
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
