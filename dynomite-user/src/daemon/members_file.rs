//! Saves the members that a node knows from gossip. If its seeds are down at its next start, it would otherwise have to wait for them.
//! Owns: the file. It has the format of `dyn_seed_file`, and counts like the first list of a seed provider: members correct it.
//! Its comments name the former members.

use std::path::PathBuf;

use dynomite_cluster::Seed;
use dynomite_cluster::seeds::list;
use dynomite_ring::Topology;

use super::former_members::FormerMembers;
use super::{members, state_file};
use crate::config::Config;

pub const PREFIX: &str = "members";

pub struct MembersFile {
    path: PathBuf,
    /// This node and `dyn_seeds`. They are not saved, and win over what is.
    configured: Topology,
}

/// Returns the other members that the node of this configuration has saved. The node itself reports a damaged file.
#[cfg(feature = "tools")]
pub fn saved(mut config: Config) -> Vec<Seed> {
    super::moves::Moves::restore(&mut config);
    let saved = MembersFile::of(&config).and_then(|file| file.load().ok()?);
    saved.map_or_default(|(members, _)| members)
}

impl MembersFile {
    /// `None`: there is no gossip.
    pub fn of(config: &Config) -> Option<MembersFile> {
        let path = config.enable_gossip.then(|| state_file::path(config, PREFIX))?;
        Some(MembersFile { path, configured: members::topology(config).ok()? })
    }

    /// `None`: there is no file. The error says why it cannot be used.
    pub fn load(&self) -> Result<Option<(Vec<Seed>, FormerMembers)>, String> {
        let parse = |text: String| match list::parse(text.as_bytes()) {
            Ok(list) if list.refused.is_empty() => Ok((list.seeds, FormerMembers::parse(&text))),
            Ok(list) => {
                Err(format!("{} has entries that cannot be read: {}", self.path.display(), list.refused.join("; ")))
            }
            Err(why) => Err(format!("{} is damaged: {why}", self.path.display())),
        };
        let saved = state_file::load(&self.path).and_then(|text| text.map(parse).transpose())?;
        // A member that had the address of this node is learned again, with its new one.
        let is_free = |seed: &Seed| {
            self.configured.find(&seed.host, seed.port).is_none()
                && seed
                    .tokens
                    .iter()
                    .all(|token| self.configured.holder(&seed.datacenter, &seed.rack, *token).is_none())
        };
        Ok(saved.map(|(saved, former)| (saved.into_iter().filter(is_free).collect(), former)))
    }

    pub fn save(&self, topology: &Topology, former: &FormerMembers) {
        let learned = topology.nodes().filter(|(_, node)| self.configured.find(&node.host, node.port).is_none());
        let text: String = learned.map(|(_, node)| list::entry(&node.host, node.port, node) + "\n").collect();
        if let Err(error) = state_file::save(&self.path, &(text + &former.text())) {
            tracing::warn!("the members are not saved in {}: {error}", self.path.display());
        }
    }
}
