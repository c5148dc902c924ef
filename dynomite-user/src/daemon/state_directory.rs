//! Finds the directory in which the node keeps its state.
//! Owns: the default, and the file by which a node in the default directory notices an edit of its ring.
//!
//! The default is named after `dyn_listen`, so the nodes of different clusters on one host share no file.

use std::ffi::OsString;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use dynomite_cluster::seeds::list;
use nix::unistd::{AccessFlags, access, geteuid};

use super::{members_file, ring_file, state_file};
use crate::config::Config;

const OF_SYSTEM: &str = "/var/lib/dynomite";

fn variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).filter(|path: &OsString| !path.is_empty()).map(PathBuf::from)
}

/// systemd sets the variable for a service with `StateDirectory=`.
fn chosen(config: &Config) -> Option<PathBuf> {
    config.state_directory.clone().or_else(|| variable("STATE_DIRECTORY"))
}

pub fn is_default(config: &Config) -> bool {
    chosen(config).is_none()
}

pub fn of(config: &Config) -> PathBuf {
    chosen(config).unwrap_or_else(|| {
        let name = config.dyn_listen.to_string();
        match variable("XDG_STATE_HOME") {
            Some(home) => home.join("dynomite").join(name),
            None => first_usable(&parents(), &name),
        }
    })
}

fn parents() -> Vec<PathBuf> {
    let of_user = variable("HOME").map(|home| home.join(".local/state/dynomite"));
    // For a user without a home. Any other user could have made this directory.
    let last = PathBuf::from(format!("/var/tmp/dynomite-{}", geteuid()));
    let is_own = last.symlink_metadata().map_or(true, |found| found.uid() == geteuid().as_raw());
    [Some(OF_SYSTEM.into()), of_user, is_own.then_some(last)].into_iter().flatten().collect()
}

/// A directory that exists comes first, so that a node keeps its state when an earlier parent becomes usable.
fn first_usable(parents: &[PathBuf], name: &str) -> PathBuf {
    let is_writable = |path: &Path| access(path, AccessFlags::W_OK | AccessFlags::X_OK).is_ok();
    let can_be_made = |path: &PathBuf| path.ancestors().find(|one| one.exists()).is_some_and(is_writable);
    let mut all = parents.iter().map(|parent| parent.join(name));
    let found = all.clone().find(|path| is_writable(path)).or_else(|| all.find(can_be_made));
    found.unwrap_or_else(|| Path::new(OF_SYSTEM).join(name))
}

/// Creates the directory. In the default one, the saved ring and members count only until an operator edits `tokens`
/// or `dyn_seeds`, which is how the ring of C Dynomite is changed. Call it before anything adds to those options.
pub fn prepare(config: &Config) {
    let directory = of(config);
    // Each file reports its own errors.
    let _ = crate::private_files::create_directory(&directory);
    if !is_default(config) {
        return;
    }
    tracing::info!("state_directory is not set, so the node keeps its state in {}", directory.display());
    let seeds = config.seeds.iter().map(|seed| format!("{} {}\n", seed.address(), list::text(&seed.tokens)));
    let text: String = [list::text(&config.tokens) + "\n"].into_iter().chain(seeds).collect();
    let path = state_file::path_of_rack(config, "configured");
    if state_file::load(&path).is_ok_and(|saved| saved.as_ref() == Some(&text)) {
        return;
    }
    let mut outdated = [ring_file::PREFIX, members_file::PREFIX].iter().map(|prefix| state_file::path(config, prefix));
    if let Err(error) =
        outdated.try_for_each(|one| state_file::remove(&one)).and_then(|()| state_file::save(&path, &text))
    {
        tracing::warn!(
            "{} is not saved: {error}; set state_directory to a directory that this user may write",
            path.display()
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_stays_with_its_directory_and_otherwise_takes_the_first_that_can_be_made() {
        let root = tempfile::tempdir().unwrap();
        std::fs::write(root.path().join("file"), "").unwrap();
        let parents = ["file/below", "a/b", "c"].map(|name| root.path().join(name));
        assert_eq!(first_usable(&parents, "n"), parents[1].join("n"));
        std::fs::create_dir_all(parents[2].join("n")).unwrap();
        assert_eq!(first_usable(&parents, "n"), parents[2].join("n"));
    }
}
