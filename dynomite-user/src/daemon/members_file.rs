//! Saves the members that a node knows from gossip. If its seeds are down at its next start, it would otherwise have to wait for them.
//! Owns: the file. It has the format of `dyn_seed_file`, and counts like the first list of a seed provider: members correct it.

use std::path::PathBuf;
use std::{fs, io};

use super::healing::file::state_path;
use super::members;
use crate::cluster::advertise;
use crate::cluster::seeds::list;
use crate::config::{Config, Seed};
use crate::ring::Topology;

pub struct MembersFile {
    path: PathBuf,
    /// This node and `dyn_seeds`. They are not saved, and win over what is.
    configured: Topology,
}

impl MembersFile {
    /// `None`: there is no gossip, or no directory.
    pub fn of(config: &Config) -> Option<MembersFile> {
        let path = state_path(config, "members").filter(|_| config.enable_gossip)?;
        Some(MembersFile { path, configured: members::topology(config).ok()? })
    }

    pub fn exists(&self) -> bool {
        self.path.exists()
    }

    pub fn load(&self) -> Vec<Seed> {
        let saved = match fs::read(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Vec::new(),
            read => read.map_err(|error| error.to_string()).and_then(|bytes| list::parse(&bytes)),
        };
        let saved =
            saved.inspect_err(|why| tracing::warn!("the members in {} are not used: {why}", self.path.display()));
        let is_free = |seed: &Seed| {
            seed.tokens.iter().all(|token| self.configured.holder(&seed.datacenter, &seed.rack, *token).is_none())
        };
        saved.unwrap_or_default().seeds.into_iter().filter(is_free).collect()
    }

    pub fn save(&self, topology: &Topology) {
        let learned = topology.nodes().filter(|(_, node)| self.configured.find(&node.host, node.port).is_none());
        let text: String = learned.map(|(_, node)| advertise::entry(&node.host, node.port, node) + "\n").collect();
        if let Err(error) = super::ring_file::replace(&self.path, &text) {
            tracing::warn!("the members are not saved in {}: {error}", self.path.display());
        }
    }
}
