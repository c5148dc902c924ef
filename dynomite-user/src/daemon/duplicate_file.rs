//! Keeps a node with a log from starting again after it has found another node at its place. A service manager would start it
//! until no member answers, and it would then serve its old keys. An operator who deletes the file lets the node take the place back.
//! Owns: the file. Only its existence counts, and its text is for people.

use anyhow::ensure;

use super::{holders_file, state_file};
use crate::config::Config;

const PREFIX: &str = "duplicate";

pub fn save(config: &Config, reason: &str) {
    let path = state_file::path(config, PREFIX);
    match state_file::save(&path, &format!("{reason}\n")) {
        Ok(()) => holders_file::remove(config),
        Err(error) => tracing::warn!("this node cannot note in {} that it is a duplicate: {error}", path.display()),
    }
}

/// Fails if the node must not start.
pub fn check(config: &Config) -> anyhow::Result<()> {
    let path = state_file::path(config, PREFIX);
    ensure!(
        !path.exists(),
        "another node has replaced this one, so its keys and its log are outdated; disable its service, or empty its \
         state_directory and its datastore to use it as a new node; if the other node is outdated, or has this one's token by \
         mistake, stop that and delete {}",
        path.display()
    );
    Ok(())
}
