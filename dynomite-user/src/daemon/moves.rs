//! Remembers the tokens that members have got by `move` or `replace`, so that no configuration and no seed list must be edited.
//! Owns: the file. A line has a member's address, or `-` for this node, then its tokens, then each list that it had before.
//!
//! The node replaces former tokens wherever its configuration or a seed list has them, and believes all other tokens.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dynomite_cluster::Seed;
use dynomite_cluster::seeds::{environment, list};
use dynomite_ring::{PeerId, Token, Topology, tokens_of};

use super::arrival::KnownPlace;
use super::{ring_file, state_directory, state_file};
use crate::config::{Config, advertise};

const OWN: &str = "-";

/// The lists of tokens that each member has had, the present one first.
type Histories = BTreeMap<String, Vec<Vec<Token>>>;

pub struct Moves {
    path: PathBuf,
    own_address: String,
    histories: Histories,
}

fn is_same(one: &[Token], other: &[Token]) -> bool {
    one.len() == other.len() && one.iter().all(|token| other.contains(token))
}

fn load(path: &Path) -> Result<Histories, String> {
    let parse = |line: &str| {
        let (address, lists) = line.split_once(' ')?;
        Some((address.to_owned(), lists.split(' ').map(|list| tokens_of(list).ok()).collect::<Option<_>>()?))
    };
    let text = state_file::load(path)?.unwrap_or_default();
    text.lines().map(parse).collect::<Option<_>>().ok_or_else(|| format!("{} is damaged", path.display()))
}

/// Returns the token in the names of this node's files, if an operator has written the tokens of a move into its configuration.
fn former_file_token(config: &Config) -> Option<Token> {
    let has_file = |prefix| state_file::path(config, prefix).exists();
    let start = format!("{}-", state_file::path_of_rack(config, "moves").file_name()?.to_str()?);
    let token_of = |entry: std::fs::DirEntry| {
        let token = entry.file_name().to_str()?.strip_prefix(&start)?.parse().ok()?;
        is_same(load(&entry.path()).ok()?.get(OWN)?.first()?, &config.tokens).then_some(Token(token))
    };
    let entries = std::fs::read_dir(state_directory::of(config)).ok()?;
    entries.flatten().find_map(token_of).filter(|_| !has_file("hints") && !has_file(ring_file::PREFIX))
}

impl Moves {
    /// Reads the file, and gives the nodes of the configuration their present tokens.
    pub fn restore(config: &mut Config) -> Moves {
        config.file_token = config.file_token.or_else(|| former_file_token(config));
        let path = state_file::path(config, "moves");
        let loaded = load(&path)
            .inspect_err(|why| tracing::warn!("{why}: this node starts with the tokens of its configuration"));
        // With one rack the saved ring has the tokens, and also says whether a move was finished.
        let has_saved_ring = state_file::path(config, ring_file::PREFIX).exists();
        let histories = loaded.unwrap_or_default();
        let moves = Moves { path, own_address: advertise::address(config, &environment).to_string(), histories };
        if !has_saved_ring {
            moves.correct(config);
        }
        moves
    }

    fn correct(&self, config: &mut Config) {
        if let Some(tokens) = self.present(OWN, &config.tokens) {
            tracing::info!("this node has moved, and keeps the tokens {}", list::text(tokens));
            config.file_token = config.file_token.or(config.tokens.first().copied());
            config.tokens = tokens.to_vec();
        }
        config.seeds = self.corrected(config.seeds.clone(), config);
    }

    /// Takes the moves that the cluster has made since this node's files were written. `listed`: the seeds in those files.
    pub fn adopt(&mut self, place: &KnownPlace, listed: &[Seed], config: &mut Config) {
        let of_seed = |seed: &Seed| {
            let is_same_member = |one: &&Seed| {
                (one.address(), &one.datacenter, &one.rack) == (seed.address(), &seed.datacenter, &seed.rack)
            };
            Some((
                seed.address().to_string(),
                vec![place.others.iter().find(is_same_member)?.tokens.clone(), seed.tokens.clone()],
            ))
        };
        let own = (OWN.to_owned(), vec![place.tokens.clone(), config.tokens.clone()]);
        let moved = listed.iter().filter_map(of_seed).chain([own]).filter(|(_, lists)| !is_same(&lists[0], &lists[1]));
        self.histories.extend(moved);
        if !self.histories.is_empty() {
            self.save();
        }
        self.correct(config);
    }

    /// `None`: these tokens are not outdated.
    fn present(&self, address: &str, tokens: &[Token]) -> Option<&[Token]> {
        let (present, former) = self.histories.get(address)?.split_first()?;
        former.iter().any(|former| is_same(former, tokens)).then_some(present)
    }

    /// Returns the seeds with their present tokens, and without those whose place a moved member has taken.
    pub fn corrected(&self, mut seeds: Vec<Seed>, config: &Config) -> Vec<Seed> {
        let place = |seed: &Seed, token: &Token| (seed.datacenter.clone(), seed.rack.clone(), *token);
        let mut holders = BTreeMap::new();
        for token in config.tokens.iter().filter(|_| config.file_token.is_some()) {
            holders.insert((config.datacenter.clone(), config.rack.clone(), *token), self.own_address.clone());
        }
        for seed in &mut seeds {
            let address = seed.address().to_string();
            if let Some(tokens) = self.present(if address == self.own_address { OWN } else { &address }, &seed.tokens) {
                seed.tokens = tokens.to_vec();
                holders.extend(tokens.iter().map(|token| (place(seed, token), address.clone())));
            }
        }
        let is_free = |seed: &Seed, token: &Token| {
            holders.get(&place(seed, token)).is_none_or(|holder| *holder == seed.address().to_string())
        };
        seeds.into_iter().filter(|seed| seed.tokens.iter().all(|token| is_free(seed, token))).collect()
    }

    /// Notes the members that have other tokens in the next topology, and saves them.
    pub fn note(&mut self, before: &Topology, after: &Topology) {
        let mut has_news = false;
        for (id, node) in after.nodes() {
            let Some(old) = before.node(id).filter(|old| (&old.host, old.port) == (&node.host, node.port)) else {
                continue;
            };
            if is_same(&old.tokens, &node.tokens) {
                continue;
            }
            let address = dynomite_base::HostPort { host: node.host.clone(), port: node.port }.to_string();
            let history = self.histories.entry(if id == PeerId::SELF { OWN.to_owned() } else { address }).or_default();
            history.retain(|tokens| !is_same(tokens, &old.tokens) && !is_same(tokens, &node.tokens));
            history.splice(..0, [node.tokens.clone(), old.tokens.clone()]);
            has_news = true;
        }
        if has_news {
            self.save();
        }
    }

    fn save(&self) {
        let line = |(address, history): (&String, &Vec<Vec<Token>>)| {
            history.iter().fold(address.clone(), |line, tokens| line + " " + &list::text(tokens)) + "\n"
        };
        if let Err(error) = state_file::save(&self.path, &self.histories.iter().map(line).collect::<String>()) {
            tracing::warn!("the new tokens are not saved in {}: {error}", self.path.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::members;

    /// Returns the tokens of this node and of its seeds after a start, and the name of its hints file.
    fn started(config: &Config) -> (Moves, Topology, String) {
        let mut config = config.clone();
        let moves = Moves::restore(&mut config);
        let topology = members::topology(&config).unwrap();
        let tokens: Vec<String> = topology.nodes().map(|(_, node)| list::tokens(node)).collect();
        let hints = state_file::path(&config, "hints");
        (moves, topology, format!("{} {}", tokens.join(" "), hints.file_name().unwrap().display()))
    }

    fn config(directory: &Path, own: u32, seeds: [u32; 2]) -> Config {
        let text = format!(
            "p:\n  listen: 127.0.0.1:8102\n  dyn_listen: 127.0.0.1:8101\n  servers: 127.0.0.1:6379:1\n  datacenter: d\n  rack: r\n  \
             tokens: {own}\n  dyn_seeds: [127.0.0.2:8101:r:d:{}, 127.0.0.3:8101:s:d:{}]\n",
            seeds[0], seeds[1]
        );
        Config { state_directory: Some(directory.into()), ..crate::config::check(&text).unwrap().config }
    }

    #[test]
    fn former_tokens_are_corrected_and_edited_ones_count() {
        let directory = tempfile::tempdir().unwrap();
        let first = config(directory.path(), 1, [2, 1]);
        let (mut moves, mut topology, _) = started(&first);
        for (node, tokens) in [(1, "5"), (0, "2,3"), (1, "1")] {
            let next = topology.with_tokens(PeerId(node), tokens_of(tokens).unwrap()).unwrap();
            moves.note(&std::mem::replace(&mut topology, next), &topology);
        }
        assert_eq!(started(&first).2, "2,3 1 1 hints-d-r-1");
        assert_eq!(started(&config(directory.path(), 1, [5, 1])).2, "2,3 1 1 hints-d-r-1");
        assert_eq!(started(&config(directory.path(), 1, [8, 9])).2, "2,3 8 9 hints-d-r-1");
        assert_eq!(started(&config(directory.path(), 7, [2, 1])).2, "7 2 1 hints-d-r-7");
        std::fs::write(directory.path().join("moves-d-r-1"), "- 2").unwrap();
        assert_eq!(started(&first).2, "1 2 1 hints-d-r-1");
    }

    /// A release must read what earlier ones have stored.
    #[test]
    fn a_file_of_version_2_drops_the_seed_that_this_node_has_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let text = "- 2 1\n127.0.0.3:8101 4,6 1\n# version 2\n";
        std::fs::write(
            directory.path().join("moves-d-r-1"),
            format!("# {:08x}\n{text}", crc32fast::hash(text.as_bytes())),
        )
        .unwrap();
        assert_eq!(started(&config(directory.path(), 1, [2, 1])).2, "2 4,6 hints-d-r-1");
    }
}
