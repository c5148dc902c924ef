//! Finds, downloads and unpacks the package of a kernel. The result is kept among the tools.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::{DEFECTIVE, Kernel};
use crate::apt::Apt;
use crate::shell::entries;

/// The unpacked contents of a package.
pub struct Files {
    pub vmlinuz: PathBuf,
    /// `lib/modules/<release>`.
    pub modules: PathBuf,
}

pub fn unpack(kernel: &Kernel, place: &Path) -> Result<Files> {
    let _lock = crate::setup::lock(place)?;
    if let Ok(files) = files(place) {
        let release = files.modules.file_name().unwrap_or_default().display();
        if is_defective(kernel.package) || !is_defective(&format!("linux-image-{release}")) {
            return Ok(files);
        }
        fs::remove_dir_all(place)?;
    }
    fs::create_dir_all(place)?;
    let apt = Apt::new(kernel.release)?;
    let package = match is_defective(kernel.package) {
        true => kernel.package.to_owned(),
        false => newest(&apt.names(kernel.package)?, kernel.package).context("no such package at the mirrors")?,
    };
    apt.unpack(&[&package], place)?;
    files(place)
}

fn files(place: &Path) -> Result<Files> {
    let first = |place: &Path, prefix: &str| {
        let files = entries(place)?;
        let is_so = |file: &PathBuf| file.file_name().is_some_and(|name| name.to_string_lossy().starts_with(prefix));
        files.into_iter().find(is_so).with_context(|| format!("no {prefix}… in {}", place.display()))
    };
    Ok(Files { vmlinuz: first(&place.join("boot"), "vmlinuz-")?, modules: first(&place.join("lib/modules"), "")? })
}

fn is_defective(package: &str) -> bool {
    DEFECTIVE.iter().any(|kernel| kernel.package == package)
}

/// Returns the highest version among package names with this prefix, without the defective ones.
fn newest(names: &[String], prefix: &str) -> Option<String> {
    let version = |name: &str| -> Option<u32> {
        let rest = name.strip_prefix(prefix)?.strip_suffix("-cloud-amd64")?;
        rest.split(|letter: char| !letter.is_ascii_digit()).next()?.parse().ok()
    };
    names.iter().filter(|name| version(name).is_some() && !is_defective(name)).max_by_key(|name| version(name)).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_is_taken_by_number() {
        let names = |list: &[&str]| list.iter().map(|name| name.to_string()).collect::<Vec<_>>();
        let list = names(&[
            "linux-image-6.1.0-9-cloud-amd64",
            "linux-image-6.1.0-10-cloud-amd64",
            "linux-image-6.1.0-11-amd64",
            DEFECTIVE[0].package,
        ]);
        assert_eq!(newest(&list, "linux-image-6.1.0-").as_deref(), Some("linux-image-6.1.0-10-cloud-amd64"));
        let list = names(&[
            "linux-image-6.12.9+deb12-cloud-amd64",
            "linux-image-6.12.38+deb12-cloud-amd64",
            "linux-image-6.12-cloud-amd64",
        ]);
        assert_eq!(newest(&list, "linux-image-6.12.").as_deref(), Some("linux-image-6.12.38+deb12-cloud-amd64"));
        assert_eq!(newest(&[], "linux-image-6.12."), None);
    }
}
