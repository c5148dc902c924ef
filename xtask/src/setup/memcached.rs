//! Provides a memcached that is new enough for the replication log, as `target/tools/bin/memcached`.

use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context, Result, ensure};

use super::{install_once, need, tools};
use crate::apt::Apt;
use crate::shell;

/// The first version in which a client can choose an item's cas token.
const VERSION_MIN: [u32; 3] = [1, 6, 27];
/// Debian 13, which has 1.6.38.
const RELEASE: &str = "trixie";
/// The program and all libraries that it loads.
const PACKAGES: &[&str] =
    &["memcached", "libc6", "libgcc-s1", "libevent-2.1-7t64", "libsasl2-2", "libssl3t64", "libzstd1", "zlib1g"];

/// Returns a script that becomes the system's memcached if that is new enough, and otherwise that of `RELEASE`.
pub fn newer_memcached() -> Result<PathBuf> {
    let script = tools().join("bin/memcached");
    if is_new_enough(&script) {
        return Ok(script);
    }
    let command = match shell::find("memcached").filter(|program| is_new_enough(program)) {
        Some(program) => quoted(&program),
        None => {
            let versions = format!("{RELEASE} {}", PACKAGES.join(" "));
            let place = install_once("memcached", &versions, need("apt-get", "apt"), unpack)?;
            let [loader, libraries, program] =
                ["memcached", &libraries(), "usr/bin/memcached"].map(|path| quoted(&place.join(path)));
            format!("{loader} --library-path {libraries} {program}")
        }
    };
    fs::create_dir_all(tools().join("bin"))?;
    fs::write(&script, format!("#!/bin/sh\nexec {command} \"$@\"\n"))?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
    ensure!(is_new_enough(&script), "{} does not start, or is too old", script.display());
    Ok(script)
}

fn unpack(place: &Path) -> Result<()> {
    Apt::new(Some(RELEASE), place)?.unpack(PACKAGES, place)?;
    let is_loader = |file: &PathBuf| file.file_name().is_some_and(|name| name.to_string_lossy().starts_with("ld-"));
    let loader =
        shell::entries(&place.join(libraries()))?.into_iter().find(is_loader).context("libc6 has no loader")?;
    // A C library works only with its own loader. The link gives the process its usual name.
    Ok(symlink(loader.strip_prefix(place)?, place.join("memcached"))?)
}

fn libraries() -> String {
    format!("usr/lib/{}-linux-gnu", env::consts::ARCH)
}

fn quoted(path: &Path) -> String {
    format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"))
}

fn is_new_enough(program: &Path) -> bool {
    let output = shell::program(&program.to_string_lossy()).arg("-V").output();
    output.is_ok_and(|output| version(&String::from_utf8_lossy(&output.stdout))[..] >= VERSION_MIN[..])
}

/// Returns the numbers in a line such as `memcached 1.6.38`.
fn version(line: &str) -> Vec<u32> {
    line.split(|letter: char| !letter.is_ascii_digit()).filter_map(|number| number.parse().ok()).collect()
}
