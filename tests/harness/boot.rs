//! Lets a daemon see another boot of its host. That needs root.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use crate::node::dynomite;

/// Writes a program beside this file, and returns its path. It runs the daemon with the file's content as the boot id.
pub fn daemon_in(boot: &Path) -> PathBuf {
    let (program, daemon) = (boot.with_file_name("dynomite"), dynomite().display().to_string());
    let mount = format!("mount -n --bind {} /proc/sys/kernel/random/boot_id", boot.display());
    let script = format!("#!/bin/sh\nexec unshare -m sh -c '{mount} && exec \"$0\" \"$@\"' {daemon:?} \"$@\"\n");
    fs::write(&program, script).expect("written");
    fs::set_permissions(&program, fs::Permissions::from_mode(0o700)).expect("executable");
    program
}
