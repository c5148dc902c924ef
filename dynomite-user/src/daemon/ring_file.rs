//! Saves the ring of a cluster with one rack. The keys are where that ring has them, so after a start it counts more than the configuration.
//! Owns: the file. After a line with the CRC-32 of the rest comes `# <port> <role> <tokens>` of this node; the other members follow as in `dyn_seed_file`.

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

/// `None`: this node has no file. The error says that it cannot be read or is damaged.
pub fn load(config: &Config) -> Result<Option<SavedRing>, String> {
    let Some(path) = state_path(config, PREFIX).filter(|path| path.exists()) else { return Ok(None) };
    let all = fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;
    let checked = all.split_once('\n').filter(|(first, text)| *first == checksum(text));
    checked.map(|(_, text)| parse(config, text)).ok_or_else(|| format!("{} is damaged", path.display()))
}

fn checksum(text: &str) -> String {
    format!("# {:08x}", crc32fast::hash(text.as_bytes()))
}

/// `None`: it is the file of another node on this host, which had the same token.
fn parse(config: &Config, text: &str) -> Option<SavedRing> {
    let (role, tokens) =
        text.lines().next()?.strip_prefix(&format!("# {} ", config.dyn_listen.port))?.split_once(' ')?;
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
        let mut text = format!("# {} {} {}\n", config.dyn_listen.port, role.name(), advertise::tokens(topology.own()));
        text.extend(topology.nodes().skip(1).map(|(_, node)| advertise::entry(&node.host, node.port, node) + "\n"));
        if let Err(error) = replace(&path, &format!("{}\n{text}", checksum(&text))) {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::membership::Membership;
    use crate::cluster::transfer::fingerprint;
    use crate::ring::topology::sketch;

    #[test]
    fn the_saved_ring_replaces_that_of_the_configuration_unless_it_is_damaged() {
        let directory = tempfile::tempdir().unwrap();
        let text =
            "p:\n  listen: 127.0.0.1:8102\n  dyn_listen: 127.0.0.1:8101\n  tokens: 1\n  servers: 127.0.0.1:22122:1\n";
        let config =
            Config { hints_directory: Some(directory.path().into()), ..crate::config::check(text).unwrap().config };
        assert!(matches!(load(&config), Ok(None)));
        let ring = sketch("a/r:5 a/r:7 a/r:9");
        save(&config, &ring, Some(RingRole::Member));
        let saved = load(&config).unwrap().unwrap();
        for configured in ["a/r:1", "a/r:1 a/r:2", "a/r:5 a/r:7 a/r:3 a/r:4"] {
            let mut membership = Membership::new(sketch(configured).into(), Default::default());
            assert!(membership.restore(&saved.tokens, &saved.peers), "{configured}");
            assert_eq!(fingerprint(membership.topology(), true), fingerprint(&ring, true), "{configured}");
        }
        let path = state_path(&config, PREFIX).unwrap();
        let whole = fs::read(&path).unwrap();
        for length in 0..whole.len() {
            fs::write(&path, &whole[..length]).unwrap();
            assert!(load(&config).is_err(), "{length}");
        }
    }
}
