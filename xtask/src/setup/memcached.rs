//! Provides a memcached that is new enough for the replication log, as `bin/memcached` among the tools.

use std::env;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::{install_once, launch, quoted, version, write_launcher};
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
    let script = shell::tools().join("bin/memcached");
    if is_new_enough(launch(&script)) {
        return Ok(script);
    }
    let command = match shell::find("memcached").filter(|program| is_new_enough(Command::new(program))) {
        Some(program) => quoted(&program),
        None => {
            let versions = format!("{RELEASE} {}", PACKAGES.join(" "));
            let place = install_once("memcached", &versions, unpack)
                .context("install memcached 1.6.27 or later, which cannot be unpacked")?;
            let [loader, libraries, program] =
                ["memcached", &libraries(), "usr/bin/memcached"].map(|path| quoted(place.join(path)));
            format!("{loader} --library-path {libraries} {program}")
        }
    };
    write_launcher(&script, &format!("exec {command}"))?;
    ensure!(is_new_enough(launch(&script)), "{} does not start, or is too old", script.display());
    Ok(script)
}

fn unpack(place: &Path) -> Result<()> {
    Apt::new(Some(RELEASE))?.unpack(PACKAGES, place)?;
    let is_loader = |file: &PathBuf| file.file_name().is_some_and(|name| name.to_string_lossy().starts_with("ld-"));
    let loader =
        shell::entries(&place.join(libraries()))?.into_iter().find(is_loader).context("libc6 has no loader")?;
    // A C library works only with its own loader. The link gives the process its usual name.
    Ok(symlink(loader.strip_prefix(place)?, place.join("memcached"))?)
}

fn libraries() -> String {
    format!("usr/lib/{}-linux-gnu", env::consts::ARCH)
}

fn is_new_enough(mut memcached: Command) -> bool {
    version(memcached.arg("-V"))[..] >= VERSION_MIN[..]
}
