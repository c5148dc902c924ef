//! Saves the ring of a cluster with one rack. The keys are where that ring has them, so after a start it counts more than the configuration.
//! Owns: the file. Its text is `# <port> <role> <tokens>` of this node, then the others as in `dyn_seed_file`.

use std::collections::BTreeSet;

use dynomite_cluster::seeds::list;
use dynomite_ring::{Node, Token, Topology, tokens_of};

use super::{members, state_file};
use crate::config::Config;

pub const PREFIX: &str = "ring";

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

/// `None`: this node has no file. The error says that it cannot be read, is damaged or has a newer version.
pub fn load(config: &Config) -> Result<Option<SavedRing>, String> {
    Ok(state_file::load(&state_file::path(config, PREFIX))?.and_then(|text| parse(config, &text)))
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
    let paths = [state_file::path(config, PREFIX), state_file::path_of(config, PREFIX, &topology.own().tokens)];
    for path in BTreeSet::from(paths) {
        let Some(role) = role else {
            let _ = state_file::remove(&path);
            continue;
        };
        let mut text = format!("# {} {} {}\n", config.dyn_listen.port, role.name(), list::tokens(topology.own()));
        text.extend(topology.nodes().skip(1).map(|(_, node)| list::entry(&node.host, node.port, node) + "\n"));
        if let Err(error) = state_file::save(&path, &text) {
            // An old ring is worse than none.
            let _ = state_file::remove(&path);
            tracing::warn!("the ring is not saved in {}: {error}", path.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use dynomite_cluster::Membership;
    use dynomite_ring::fingerprint;
    use dynomite_ring::topology::sketch;

    use super::*;

    #[test]
    fn the_saved_ring_replaces_that_of_the_configuration_unless_it_is_damaged() {
        let directory = tempfile::tempdir().unwrap();
        let text =
            "p:\n  listen: 127.0.0.1:8102\n  dyn_listen: 127.0.0.1:8101\n  tokens: 1\n  servers: 127.0.0.1:22122:1\n";
        let config =
            Config { state_directory: Some(directory.path().into()), ..crate::config::check(text).unwrap().config };
        assert!(matches!(load(&config), Ok(None)));
        let ring = sketch("a/r:5 a/r:7 a/r:9");
        save(&config, &ring, Some(RingRole::Member));
        let saved = load(&config).unwrap().unwrap();
        for configured in ["a/r:1", "a/r:1 a/r:2", "a/r:5 a/r:7 a/r:3 a/r:4"] {
            let mut membership = Membership::new(sketch(configured).into(), Default::default());
            assert!(membership.restore(&saved.tokens, &saved.peers), "{configured}");
            assert_eq!(fingerprint(membership.topology(), true), fingerprint(&ring, true), "{configured}");
        }
        let path = state_file::path(&config, PREFIX);
        let whole = fs::read(&path).unwrap();
        for length in 0..whole.len() {
            fs::write(&path, &whole[..length]).unwrap();
            assert!(load(&config).is_err(), "{length}");
        }
    }
}
