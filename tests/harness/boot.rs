//! Lets a daemon see another boot of its host, or a small disk. That needs root.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use crate::node::dynomite;

/// Writes a program beside this file, and returns its path. It runs the daemon with the file's content as the boot id.
pub fn daemon_in(boot: &Path) -> PathBuf {
    with_mounts(boot, &format!("mount -n --bind {} /proc/sys/kernel/random/boot_id", boot.display()))
}

/// Writes a program beside this directory, and returns its path. Its daemon finds the directory's files on a disk of 8 MB.
pub fn daemon_on_small_disk(directory: &Path) -> PathBuf {
    let path = directory.display();
    with_mounts(directory, &format!("cd {path} && mount -n -t tmpfs -o size=8m small {path} && cp -a . {path}"))
}

fn with_mounts(beside: &Path, mount: &str) -> PathBuf {
    let (program, daemon) = (beside.with_file_name("dynomite"), dynomite().display().to_string());
    let script = format!("#!/bin/sh\nexec unshare -m sh -c '{mount} && exec \"$0\" \"$@\"' {daemon:?} \"$@\"\n");
    fs::write(&program, script).expect("written");
    fs::set_permissions(&program, fs::Permissions::from_mode(0o700)).expect("executable");
    program
}
