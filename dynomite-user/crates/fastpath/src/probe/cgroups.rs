//! Finds the cgroup of this process.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns the cgroup of this process if it is `top` or below it. `/proc/self/cgroup` cannot tell this: in a container
/// its path is relative to another root than the mounted hierarchy of the host.
pub(crate) fn own_cgroup_below(top: &Path) -> Option<PathBuf> {
    let own = std::process::id().to_string();
    let mut pending = vec![top.to_owned()];
    while let Some(cgroup) = pending.pop() {
        if fs::read_to_string(cgroup.join("cgroup.procs")).is_ok_and(|pids| pids.lines().any(|pid| pid == own)) {
            return Some(cgroup);
        }
        let entries = fs::read_dir(&cgroup).into_iter().flatten().flatten();
        let children = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        pending.extend(children.map(|entry| entry.path()));
    }
    None
}
