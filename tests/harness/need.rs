//! Finds programs that a test needs. A test that cannot run reports this, even if the test runner captures output, and
//! `cargo xtask test` lists it.

use std::env;
use std::fs::OpenOptions;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns the path of the program. `None`: it is missing, and the test was reported as skipped.
#[must_use]
pub fn need(program: &str) -> Option<PathBuf> {
    let found = find(program);
    if found.is_none() {
        skip(&format!("{program} is not on PATH"));
    }
    found
}

/// Reports that the calling test is skipped, with the reason.
pub fn skip(reason: &str) {
    let thread = std::thread::current();
    let line = format!("{}: {reason}\n", thread.name().unwrap_or("?"));
    // Not `eprintln!`: the test runner hides its output for passing tests.
    let _ = std::io::stderr().write_all(format!("SKIPPED {line}").as_bytes());
    if let Some(list) = env::var_os("DYNOMITE_SKIPS") {
        let _ = OpenOptions::new()
            .create(true)
            .append(true)
            .open(list)
            .and_then(|mut file| file.write_all(line.as_bytes()));
    }
}

/// Searches PATH. The launchers of the tools come first, unless PATH gives them another place.
pub fn find(program: &str) -> Option<PathBuf> {
    let path: Vec<PathBuf> = env::split_paths(&env::var_os("PATH").unwrap_or_default()).collect();
    let launchers = Some(tools().join("path")).filter(|launchers| !path.contains(launchers));
    launchers
        .into_iter()
        .chain(path)
        .chain(["/usr/sbin".into()])
        .map(|directory| directory.join(program))
        .find(|file| file.is_file())
}

/// Returns the value of LD_PRELOAD with which a program gets a false clock. `None`: the test was reported as skipped.
pub fn faketime_library() -> Option<String> {
    // An unpacked `faketime` would name the path of an installed library.
    let unpacked = format!("unpacked/faketime/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", env::consts::ARCH);
    let unpacked = tools().join(unpacked);
    if unpacked.is_file() {
        return Some(unpacked.display().to_string());
    }
    let output = Command::new(need("faketime")?).args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"]).output();
    Some(String::from_utf8_lossy(&output.expect("faketime starts").stdout).trim().to_owned())
}

/// Returns the directory in the user's cache that `cargo xtask setup` fills.
pub fn tools() -> PathBuf {
    let absolute = |name: &str| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let cache =
        absolute("XDG_CACHE_HOME").or_else(|| Some(absolute("HOME").filter(|home| home.is_dir())?.join(".cache")));
    cache.map_or_else(target, |cache| cache.join("dynomite")).join("tools")
}

/// Returns cargo's target directory, which contains the test binary.
pub fn target() -> PathBuf {
    let binary = env::current_exe().expect("a test knows its own path");
    let target = binary.ancestors().find(|place| place.join(".rustc_info.json").is_file());
    target.map_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("../target"), Path::to_path_buf)
}
