//! Remembers that this node has stopped because another one has its rack and token. A service manager starts it again, and without
//! a reachable member the node would serve old values from its saved ring, and acknowledge writes that never reach the cluster.
//! Owns: the file. Only its existence counts, and its text is for people.

use dynomite_cluster::{ClaimRefusal, MemberList};

use super::state_file;
use crate::config::Config;

const PREFIX: &str = "duplicate";

pub fn save(config: &Config, refusal: &ClaimRefusal) {
    let Some(path) = state_file::path(config, PREFIX) else { return };
    if let Err(error) = state_file::save(&path, &format!("{refusal}\n")) {
        tracing::warn!("this node cannot note in {} that it is a duplicate: {error}", path.display());
    }
}

/// Returns how far a starting node may trust its list of members.
pub fn limit_trust(config: &Config, list: MemberList) -> MemberList {
    if !state_file::path(config, PREFIX).is_some_and(|path| path.exists()) {
        return list;
    }
    tracing::warn!("another node has taken this node's rack and token, so this node waits until a member replies");
    MemberList::InDoubt
}

pub fn remove(config: &Config) {
    let Some(path) = state_file::path(config, PREFIX) else { return };
    if let Err(error) = state_file::remove(&path) {
        tracing::warn!("this node cannot delete {}: {error}", path.display());
    }
}
