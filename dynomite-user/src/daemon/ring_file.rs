//! Saves the ring of a cluster with one rack. The keys are where that ring has them, so after a start it counts more than the configuration.
//! Owns: the file. Its first line is `# <dyn_listen> <role> <tokens>` of this node; the other members follow as in `dyn_seed_file`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use dynomite_common::token::Token;

use super::healing::file::{state_path, state_path_of};
use super::members;
use crate::cluster::advertise;
use crate::cluster::seeds::list;
use crate::config::Config;
use crate::config::value::tokens_of;
use crate::ring::Topology;
use crate::ring::topology::Node;

const PREFIX: &str = "ring";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RingRole {
    Member,
    /// The other members may switch to another ring before this node learns of it.
    InTransfer,
    Left,
}

impl RingRole {
    fn name(self) -> &'static str {
        match self {
            RingRole::Member => "member",
            RingRole::InTransfer => "transfer",
            RingRole::Left => "left",
        }
    }
}

pub struct SavedRing {
    pub role: RingRole,
    pub tokens: Vec<Token>,
    pub peers: Vec<Node>,
}

/// `None`: there is no valid file of this node.
pub fn load(config: &Config) -> Option<SavedRing> {
    let text = fs::read_to_string(state_path(config, PREFIX)?).ok()?;
    let (role, tokens) = text.lines().next()?.strip_prefix(&format!("# {} ", config.dyn_listen))?.split_once(' ')?;
    Some(SavedRing {
        role: [RingRole::Member, RingRole::InTransfer, RingRole::Left]
            .into_iter()
            .find(|known| known.name() == role)?,
        tokens: tokens_of(tokens).ok()?,
        peers: list::parse(text.as_bytes()).ok()?.seeds.iter().map(|seed| members::node(config, seed)).collect(),
    })
}

/// `role`: `None` if the keys have replicas. The file is deleted then.
pub fn save(config: &Config, topology: &Topology, role: Option<RingRole>) {
    // A file is named after a token. The next start may have the old one or the new one.
    let paths = [state_path(config, PREFIX), state_path_of(config, PREFIX, &topology.own().tokens)];
    for path in paths.into_iter().flatten().collect::<BTreeSet<_>>() {
        let Some(role) = role else {
            let _ = fs::remove_file(path);
            continue;
        };
        let mut text = format!("# {} {} {}\n", config.dyn_listen, role.name(), advertise::tokens(topology.own()));
        text.extend(topology.nodes().skip(1).map(|(_, node)| advertise::entry(&node.host, node.port, node) + "\n"));
        if let Err(error) = replace(&path, &text) {
            // An old ring is worse than none.
            let _ = fs::remove_file(&path);
            tracing::warn!("the ring is not saved in {}: {error}", path.display());
        }
    }
}

/// Replaces a file, so that it is complete also after a power failure.
pub fn replace(path: &Path, text: &str) -> io::Result<()> {
    let mut new = path.as_os_str().to_owned();
    new.push(".new");
    let mut file = File::create(&new)?;
    file.write_all(text.as_bytes())?;
    file.sync_data()?;
    fs::rename(&new, path)
}
