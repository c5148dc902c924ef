//! Makes the items from plain replication equal after a change to the log. Each node lists its own keys, and settles those that
//! no earlier replica has. The log makes every change, so a client's write is never undone.
//!
//! The most common value wins, and a missing item counts as a value. A replica that lacks most items has been restarted or
//! added, so its missing items do not count, and it gets them. If most replicas lack them, however, the others may have missed their
//! deletion, so all replicas vote.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::time::Duration;

use dynomite_base::Stat;
use dynomite_log::memcached::{KeyLists, LIST_KEYS, is_text_key, micros_of_token, write_meta};
use dynomite_protocol::memcache::Words;
use dynomite_protocol::memcache::line::unsigned;
use dynomite_protocol::memcache::reply::is_error;
use dynomite_protocol::{Expect, Key};
use dynomite_replication::{Conversation, Environment};
use dynomite_ring::{PeerId, Topology};
use dynomite_state::Phase;
use sha2::{Digest as _, Sha256};

use crate::environment::ModeEnvironment;

/// The keys of one step, and the values of one question. Each value may have a megabyte.
const STEP_KEYS: usize = 256;
const VALUES_MAX: usize = 32;
const LIST_PAUSE: Duration = Duration::from_millis(20);

/// A digest of an item's flags and data. `None`: the item is missing.
type Digest = Option<[u8; 32]>;

/// A comparison goes on behind its last step after a failure.
#[derive(Default)]
pub struct Comparison {
    lists: KeyLists,
    cursor: String,
    /// How many of this node's items each replica has had, minus those that it has lacked.
    balances: BTreeMap<PeerId, i64>,
    /// The items that this node has settled, and whose values have differed.
    divergent: u64,
}

struct Replicas<'a> {
    cluster: &'a dyn ModeEnvironment,
    topology: &'a Topology,
    open: BTreeMap<PeerId, Conversation>,
}

impl Replicas<'_> {
    fn ask(&mut self, peer: PeerId, requests: &[Vec<u8>], expect: Expect) -> io::Result<Vec<Vec<u8>>> {
        let environment: &dyn Environment = self.cluster;
        let replica = match self.open.entry(peer) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(vacant) if peer == PeerId::SELF => vacant.insert(environment.datastore()?),
            Entry::Vacant(vacant) => {
                vacant.insert(environment.node(peer, self.topology.node(peer).ok_or(io::ErrorKind::NotFound)?)?)
            }
        };
        let replies = replica.ask_memcached(requests, expect)?;
        match replies.iter().find(|reply| is_error(reply)) {
            Some(error) => Err(io::Error::other(error.trim_ascii_end().escape_ascii().to_string())),
            None => Ok(replies),
        }
    }

    /// Returns the token of each item. `mg` could win the right to compute an item again, which only a write gives back.
    fn tokens(&mut self, peer: PeerId, keys: &[&Key]) -> io::Result<Vec<Option<u64>>> {
        let token = |reply: &Vec<u8>| Words::of(reply).filter_map(|word| unsigned(word.strip_prefix(b"cas=")?)).last();
        Ok(self.ask(peer, &requests("me", keys), Expect::Meta)?.iter().map(token).collect())
    }

    fn digests(&mut self, peer: PeerId, keys: &[&Key]) -> io::Result<Vec<Digest>> {
        let digest = |reply: &Vec<u8>| (reply != b"END\r\n").then(|| Sha256::digest(reply).into());
        let mut digests = Vec::new();
        for keys in keys.chunks(VALUES_MAX) {
            digests.extend(self.ask(peer, &requests("get", keys), Expect::Values)?.iter().map(digest));
        }
        Ok(digests)
    }

    /// Lets the log give this node the items of another one, or all replicas those of this node.
    fn copy(&self, source: PeerId, keys: &[&Key]) -> io::Result<()> {
        let copy = |node| self.cluster.copy_by_log(node, keys);
        let is_done = keys.is_empty() || self.topology.node(source).is_some_and(copy);
        is_done.then_some(()).ok_or_else(|| io::Error::other("the log has not copied an item"))
    }
}

fn requests(name: &str, keys: &[&Key]) -> Vec<Vec<u8>> {
    let mut all = vec![Vec::new(); keys.len()];
    keys.iter().zip(&mut all).for_each(|(key, request)| write_meta(name, key, "", request));
    all
}

impl Comparison {
    /// Returns true at the end, and false when it has worked for this time, or the node no longer has the log.
    pub fn run(&mut self, cluster: &dyn ModeEnvironment, time: Duration) -> io::Result<bool> {
        let (topology, shared, started) = (&*cluster.topology(), cluster.shared(), cluster.now());
        let mut replicas = Replicas { cluster, topology, open: BTreeMap::new() };
        while self.cursor != "0" {
            if shared.mode.phase() != Phase::Log || !shared.datastore.is_readable() || cluster.elapsed(started) >= time
            {
                return Ok(false);
            }
            let (next, keys) = self.lists.scan(self.cursor.as_bytes(), STEP_KEYS, cluster.now());
            let Some(keys) = keys.map(|keys| keys.into_iter().map(Key::from).collect::<Vec<_>>()) else {
                self.cursor = next;
                self.list(cluster).inspect_err(|_| self.lists.on_lost(cluster.now()))?;
                continue;
            };
            let mut by_owners = BTreeMap::<Vec<PeerId>, Vec<&Key>>::new();
            for key in &keys {
                let mut owners: Vec<_> = topology.owners(cluster.token(key)).collect();
                owners.sort_by_key(|(datacenter, rack, _)| (&datacenter.name, &rack.name));
                by_owners.entry(owners.into_iter().map(|(.., peer)| peer).collect()).or_default().push(key);
            }
            by_owners.into_iter().try_for_each(|(owners, keys)| self.settle(&mut replicas, &owners, keys))?;
            self.cursor = next;
            cluster.sleep(Duration::from_secs(keys.len() as u64) / cluster.settings().keys_per_second.max(1));
        }
        cluster.stats().set(Stat::keys_divergent, self.divergent);
        cluster.stats().set(Stat::compared_at, cluster.wall_millis());
        Ok(true)
    }

    fn list(&mut self, cluster: &dyn ModeEnvironment) -> io::Result<()> {
        if !self.lists.begin_if_due(cluster.now()) {
            cluster.sleep(LIST_PAUSE);
            return Ok(());
        }
        let mut stream = cluster.datastore_stream()?;
        stream.write_all(LIST_KEYS).and_then(|()| stream.flush())?;
        let (mut reader, mut line) = (BufReader::new(stream), Vec::new());
        while reader.read_until(b'\n', &mut line)? > 0 {
            if self.lists.receive(&line, cluster.now()).is_none() {
                return Ok(());
            }
            line.clear();
        }
        Err(io::ErrorKind::UnexpectedEof.into())
    }

    fn settle(&mut self, replicas: &mut Replicas<'_>, owners: &[PeerId], keys: Vec<&Key>) -> io::Result<()> {
        let Some(own) = owners.iter().position(|peer| *peer == PeerId::SELF) else { return Ok(()) };
        // Only `mg` reads the other keys. Each replica that has one logs it, and the last one counts.
        let (keys, mut differing): (Vec<&Key>, Vec<&Key>) = keys.into_iter().partition(|key| is_text_key(key));
        let tokens: Vec<_> = owners.iter().map(|peer| replicas.tokens(*peer, &keys)).collect::<Result<_, _>>()?;
        let began_at = replicas.cluster.shared().mode.generation().unwrap_or(u64::MAX);
        let is_of_this_log = |token| micros_of_token(token) >= began_at;
        let is_old =
            |at: &usize| tokens[own][*at].is_some() && !tokens.iter().filter_map(|all| all[*at]).any(is_of_this_log);
        let old: Vec<usize> = (0..keys.len()).filter(is_old).collect();
        for (peer, tokens) in owners.iter().zip(&tokens) {
            *self.balances.entry(*peer).or_default() += old.iter().map(|at| tokens[*at].map_or(-1, |_| 1)).sum::<i64>();
        }
        let is_first = |at: &usize| tokens[..own].iter().all(|all| all[*at].is_none());
        let keys: Vec<&Key> = old.into_iter().filter(is_first).map(|at| keys[at]).collect();
        let digests: Vec<_> = owners.iter().map(|peer| replicas.digests(*peer, &keys)).collect::<Result<_, _>>()?;
        let divergent = (0..keys.len()).filter(|at| digests.iter().any(|all| all[*at] != digests[own][*at])).count();
        let all_vote = 2 * owners.iter().filter(|peer| self.balances[peer] <= 0).count() > owners.len();
        let mut by_source = BTreeMap::<PeerId, Vec<&Key>>::new();
        for (at, key) in keys.into_iter().enumerate() {
            let all = owners.iter().zip(&digests).map(|(peer, digests)| (*peer, digests[at]));
            let votes = all.filter(|(peer, digest)| all_vote || digest.is_some() || self.balances[peer] > 0);
            let rank = |(peer, digest): &(PeerId, Digest)| {
                (votes.clone().filter(|(_, other)| other == digest).count(), digest.is_none(), *peer == PeerId::SELF)
            };
            votes
                .clone()
                .max_by_key(rank)
                .into_iter()
                .for_each(|(source, _)| by_source.entry(source).or_default().push(key));
            // Equal items have different tokens.
            differing.push(key);
        }
        by_source.remove(&PeerId::SELF);
        by_source.iter().try_for_each(|(source, keys)| replicas.copy(*source, keys))?;
        replicas.cluster.stats().add(Stat::keys_healed, differing.len() as u64);
        replicas.copy(PeerId::SELF, &differing)?;
        self.divergent += divergent as u64;
        Ok(())
    }
}
