//! Compares this node's keys with those of other replicas, some at a time, at a bounded share of the datastores' time.
//! Owns: which replicas are compared. `healing::compare` decides which of them are behind.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::{Moment, Stat};
use dynomite_protocol::resp::info_fields::value_of;
use dynomite_protocol::{Database, Key};
use dynomite_ring::{Node, PeerId, Place, Rack, Token, Topology};
use dynomite_state::Missed;

use super::catch_up::{BatchContext as _, Digest};
use super::compare::{KeyComparison, compare, deleted_at, has_source, is_compared, is_missing, shown};
use super::digests::{receive_digests, request_digests};
use super::session::HealingSession;
use crate::conversation::Conversation;
use crate::environment::Environment;
use crate::member_calls::node_of;

/// Keys that are compared at once. A datastore serves no client meanwhile, for about 8 µs a key.
const STEP_MIN: u128 = 40;
const URGENT_STEP_MIN: u128 = 100;
const STEP_MAX: u128 = 500;
/// A difference counts if it is still there after writes under way have arrived: so often and so long it is looked at again.
const LOOKS: usize = 2;
const BETWEEN_LOOKS: Duration = Duration::from_millis(30);
/// Differences are collected for so long, or up to this number, and then looked at together.
const COLLECT_TIME: Duration = Duration::from_secs(1);
const COLLECTED_MAX: usize = 500;
/// Other tasks are looked for so often during a rest.
const REST_STEP: Duration = Duration::from_millis(200);
/// Keys that are named in the log because no replica is known to be right.
const NAMED_MAX: usize = 10;

/// The share of the datastores' time, in percent, for a comparison that an operator asks for, or that this node needs.
pub(crate) const URGENT_PERCENT: u32 = 25;

/// A rack as operators name it: `rack` in the datacenter of the node that is asked, or `datacenter:rack`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RackName {
    datacenter: Option<String>,
    rack: String,
}

impl RackName {
    pub fn parse(name: &str) -> RackName {
        match name.split_once(':') {
            Some((datacenter, rack)) => RackName { datacenter: Some(datacenter.to_owned()), rack: rack.to_owned() },
            None => RackName { datacenter: None, rack: name.to_owned() },
        }
    }

    fn has(&self, node: &Node, topology: &Topology) -> bool {
        node.rack == self.rack && node.datacenter == *self.datacenter.as_ref().unwrap_or(&topology.own().datacenter)
    }

    /// Returns the rack's nodes.
    pub fn nodes(&self, topology: &Topology) -> BTreeSet<PeerId> {
        topology.nodes().filter(|(_, node)| self.has(node, topology)).map(|(peer, _)| peer).collect()
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pass<'a> {
    /// How much of the datastores' time it may take, in percent.
    pub percent: u32,
    /// A caller waits for the result, so keys that this node lacks are looked for, too.
    pub is_urgent: bool,
    /// The other nodes do not compare now, so this one is compared with all replicas instead of the next one.
    pub asks_all: bool,
    /// Nothing is repaired.
    pub is_dry: bool,
    /// This node's datastore has lost data, so it gets every key that it lacks, even if only one replica has it.
    pub restores: bool,
    /// This rack is right wherever replicas differ.
    pub from: Option<&'a RackName>,
    /// Where no replica is known to be right, the first one that has the key is.
    pub decides_all: bool,
    /// A key that most replicas lack is deleted at the others.
    pub deletes: bool,
}

impl Pass<'_> {
    /// Returns how many keys are compared at once: so many that a step and its rest take about four round trips.
    pub(super) fn step(self, round_trip: Duration) -> String {
        let keys = round_trip.as_micros() * u128::from(self.percent) / 200;
        keys.clamp(if self.is_urgent { URGENT_STEP_MIN } else { STEP_MIN }, STEP_MAX).to_string()
    }
}

/// Does the tasks that cannot wait for the end of a pass, which may take hours. Returns false if the pass is to end.
pub type UrgentTasks<'a> = &'a mut dyn FnMut() -> bool;

/// The result of a pass.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PassResult {
    pub compared: usize,
    pub differing: BTreeSet<Key>,
    pub undecided: usize,
    /// Of these, the keys of which a replica could not be asked.
    pub unasked: usize,
}

impl HealingSession<'_> {
    /// Compares the keys of this node with other replicas: its own keys, and if an operator asks for it those of another rack as well, in case
    /// this node lacks some. `None`: it was ended before that.
    pub(crate) fn compare_all(
        &mut self,
        pass: Pass<'_>,
        meanwhile: UrgentTasks<'_>,
    ) -> Result<Option<PassResult>, String> {
        let (mut found, topology) = (PassResult::default(), self.environment.topology());
        pass.from.map_or(Ok(()), |rack| self.check_rack(rack, &topology))?;
        let mut is_complete = self.compare_databases(PeerId::SELF, pass, &mut found, meanwhile)?;
        if pass.is_urgent {
            let others = if pass.asks_all { self.readable(&topology) } else { self.readable_rack(&topology) };
            for peer in others {
                is_complete = is_complete && self.compare_databases(peer, pass, &mut found, meanwhile)?;
            }
        }
        if is_complete {
            let stats = self.environment.stats();
            stats.set(Stat::keys_divergent, found.differing.len() as u64);
            stats.set(Stat::keys_undecided, found.undecided as u64);
            stats.set(Stat::compared_at, self.environment.wall_millis());
        }
        Ok(is_complete.then_some(found))
    }

    /// The error says why the rack cannot replace what others have.
    fn check_rack(&mut self, rack: &RackName, topology: &Topology) -> Result<(), String> {
        let named = rack.nodes(topology);
        let racks = topology.datacenters().iter().flat_map(|datacenter| datacenter.racks_from_nearest());
        let racks: Vec<&Rack> = racks.collect();
        let own = racks.iter().find(|rack| rack.nodes.contains(&PeerId::SELF)).ok_or("this node has no rack")?;
        let right = racks.iter().find(|rack| rack.nodes.iter().any(|peer| named.contains(peer)));
        let nodes = sharing(own, right.ok_or_else(|| format!("there is no rack {}", rack.rack))?);
        if let Some(away) =
            nodes.iter().find(|peer| **peer != PeerId::SELF && node_of(&mut self.members, **peer).is_err())
        {
            let name = topology.node(*away).map_or("", |node| &node.host);
            return Err(format!("{name} of the rack {} cannot be reached", rack.rack));
        }
        match nodes.contains(&PeerId::SELF) || self.have_enough(&nodes)? {
            true => Ok(()),
            false => Err(format!("the rack {} has far fewer keys than this node: nothing is replaced", rack.rack)),
        }
    }

    /// Plain replication serves only the first database. Returns false if the pass was ended.
    fn compare_databases(
        &mut self,
        from: PeerId,
        pass: Pass<'_>,
        found: &mut PassResult,
        meanwhile: UrgentTasks<'_>,
    ) -> Result<bool, String> {
        let (served, has_log) = (self.own.databases(), self.environment.shared().mode.has_log());
        let used = if has_log { self.node(from)?.readable_of(served) } else { Ok([Database::FIRST].into()) };
        for database in used.map_err(|error| named(from, &error))? {
            if !self.compare_scanned((from, database), pass, found, meanwhile)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Compares every key that is found at `from`. Own keys are compared with the next replica in the order of their places: as all nodes do that, every
    /// pair that differs is found. If one rack is known to be right, all others are compared with that. Returns false if it was ended.
    fn compare_scanned(
        &mut self,
        (from, database): (PeerId, Database),
        pass: Pass<'_>,
        found: &mut PassResult,
        meanwhile: UrgentTasks<'_>,
    ) -> Result<bool, String> {
        let (mut cursor, count) = (b"0".to_vec(), pass.step(self.round_trip));
        let (mut collected, mut judged_at) = (BTreeMap::<_, Vec<Key>>::new(), self.environment.now());
        while self.may_go_on() {
            let step = self.begin_step();
            let (next, keys) =
                self.node(from)?.scan_in(database, &cursor, &count).map_err(|error| named(from, &error))?;
            let topology = self.environment.topology();
            let right = pass.from.map(|rack| rack.nodes(&topology));
            let mut by_pair: BTreeMap<(PeerId, PeerId), Vec<Key>> = BTreeMap::new();
            let (mut compared, readable) = (0, self.readable(&topology));
            for key in keys.into_iter().filter(|key| is_compared(key)) {
                let replicas = in_order(&topology, self.environment.token(&key));
                let Some(own) = replicas.iter().position(|peer| *peer == PeerId::SELF) else { continue };
                let is_there = |peer: &PeerId| *peer == PeerId::SELF || readable.contains(peer);
                let others = replicas[own + 1..].iter().chain(&replicas[..own]).copied().filter(is_there);
                let key = key.into_boxed_slice();
                compared += 1;
                match right.as_ref().and_then(|right| replicas.iter().find(|peer| right.contains(peer))) {
                    Some(right) => {
                        let others = replicas.iter().filter(|peer| *peer != right && is_there(peer));
                        others.for_each(|other| by_pair.entry((*right, *other)).or_default().push(key.clone()));
                    }
                    None => {
                        let others = others.filter(|other| from == PeerId::SELF || from == *other);
                        for other in others.take(if pass.asks_all { usize::MAX } else { 1 }) {
                            by_pair.entry((PeerId::SELF, other)).or_default().push(key.clone());
                        }
                    }
                }
            }
            found.compared += compared;
            self.environment.stats().add(Stat::keys_compared, compared as u64);
            for (pair, keys) in by_pair {
                collected.entry(pair).or_default().extend(self.differing(pair, keys)?);
            }
            let is_full = collected.values().map(Vec::len).sum::<usize>() >= COLLECTED_MAX;
            if is_full || next == b"0" || self.environment.now().since(judged_at) >= COLLECT_TIME {
                let mut differing = BTreeSet::new();
                for (pair, keys) in std::mem::take(&mut collected) {
                    differing.extend(self.still_differing(pair, keys)?);
                }
                self.judge(&differing, &topology, pass, found)?;
                judged_at = self.environment.now();
            }
            if next == b"0" {
                return Ok(true);
            }
            cursor = next;
            if !self.rest(step, pass, meanwhile) {
                break;
            }
        }
        Ok(false)
    }

    /// Returns the keys of which two replicas have different content.
    fn differing(&mut self, pair: (PeerId, PeerId), keys: Vec<Key>) -> Result<Vec<Key>, String> {
        let digests = self.digests(pair.0, &keys)?.into_iter().zip(self.digests(pair.1, &keys)?);
        let differing = keys.into_iter().zip(digests).filter(|(_, (own, other))| own != other);
        Ok(differing.map(|(key, _)| key).collect())
    }

    /// The same, after writes that were under way have arrived.
    fn still_differing(&mut self, pair: (PeerId, PeerId), mut keys: Vec<Key>) -> Result<Vec<Key>, String> {
        for _ in 0..LOOKS {
            if !keys.is_empty() {
                self.environment.sleep(BETWEEN_LOOKS);
                keys = self.differing(pair, keys)?;
            }
        }
        Ok(keys)
    }

    /// Asks all replicas of these keys, and keeps hints for those that are behind.
    fn judge(
        &mut self,
        keys: &BTreeSet<Key>,
        topology: &Topology,
        pass: Pass<'_>,
        found: &mut PassResult,
    ) -> Result<(), String> {
        let right = pass.from.map(|rack| rack.nodes(topology));
        // A key that several nodes have is found several times.
        let new: Vec<Key> = keys.difference(&found.differing).cloned().collect();
        let uses_hints = !new.is_empty() && !pass.is_dry && right.is_none() && !pass.restores;
        let stale = if uses_hints { self.batch(&[]).behind(&new)? } else { Vec::new() };
        let exact = stale.iter().filter(|one| !one.at.is_of_any_key());
        let hinted: BTreeSet<_> = exact.map(|one| (one.key, one.replica)).collect();
        let replicas: Vec<_> = new.iter().map(|key| in_order(topology, self.environment.token(key))).collect();
        let mut asked = BTreeMap::<PeerId, Vec<Key>>::new();
        for (key, replicas) in new.iter().zip(&replicas) {
            replicas.iter().for_each(|peer| asked.entry(*peer).or_default().push(key.clone()));
        }
        let ask = |(peer, keys): (PeerId, Vec<Key>)| Some((peer, self.digests(peer, &keys).ok()?.into_iter()));
        let mut digests: BTreeMap<_, _> = asked.into_iter().filter_map(ask).collect();
        let filled = if pass.deletes && !new.is_empty() { self.filled(topology) } else { BTreeSet::new() };
        for (at, (key, replicas)) in new.iter().zip(replicas).enumerate() {
            let held: Vec<Option<Digest>> = replicas.iter().map(|peer| digests.get_mut(peer)?.next()).collect();
            let datacenter = |peer| topology.node(peer).map_or("", |node| &*node.datacenter);
            let held: Vec<_> =
                replicas.iter().zip(&held).map(|(peer, held)| (datacenter(*peer), held.as_deref())).collect();
            let right = right.as_ref().and_then(|right| replicas.iter().position(|peer| right.contains(peer)));
            let right = right.or_else(|| deleted_at(&held, |number| filled.contains(&replicas[number])));
            let own = replicas.iter().position(|peer| *peer == PeerId::SELF).and_then(|own| held[own].1);
            let first = held.iter().position(|(_, digest)| digest.is_some_and(|digest| !is_missing(digest)));
            let comparison = match compare(&held, right) {
                KeyComparison::Undecided if pass.decides_all && held.iter().all(|(_, digest)| digest.is_some()) => {
                    compare(&held, first)
                }
                comparison => comparison,
            };
            let has_hint = |number: usize| hinted.contains(&(at, replicas[number]));
            match comparison {
                KeyComparison::Equal => continue,
                KeyComparison::Undecided if pass.restores && own.is_some_and(is_missing) => {
                    add_hints(self.environment, key, [topology.own()].into_iter());
                }
                KeyComparison::Undecided => {
                    found.undecided += 1;
                    found.unasked += usize::from(held.iter().any(|(_, digest)| digest.is_none()));
                    if found.undecided <= NAMED_MAX {
                        tracing::warn!(
                            "replicas differ in the key \"{}\", and none is known to be right; 'dynomite admin repair from=RACK' takes what \
                             that rack has",
                            shown(key)
                        );
                    }
                }
                // A majority that is known to have missed writes must not overrule the replica from which it will get them.
                KeyComparison::Behind(behind) if !pass.is_dry && has_source(&held, &behind, has_hint) => {
                    let nodes = behind.iter().filter_map(|number| topology.node(replicas[*number]));
                    add_hints(self.environment, key, nodes);
                }
                KeyComparison::Behind(_) => {}
            }
            found.differing.insert(key.clone());
            self.environment.stats().bump(Stat::keys_differing);
        }
        Ok(())
    }

    /// Returns the replicas whose keys and deletions come to at least half the keys of the fullest one, for an equal share of
    /// the ring. The others are new, or have lost their keys.
    fn filled(&mut self, topology: &Topology) -> BTreeSet<PeerId> {
        let (owned, mut counts) = (topology.owned_tokens(true), Vec::new());
        for peer in self.readable(topology).into_iter().chain([PeerId::SELF]) {
            let (Ok(node), Some(tokens)) = (self.node(peer), owned.get(&peer)) else { continue };
            let (keys, info) = (node.key_count().unwrap_or(0), node.ask(&["INFO", "commandstats"]).unwrap_or_default());
            let deletions = ["del", "unlink"].map(|name| command_figure(&info, name, "calls=")).iter().sum::<u64>();
            counts.push((peer, [keys, keys + deletions].map(|count| count as f64 / tokens.size().max(1) as f64)));
        }
        let most = counts.iter().map(|(_, [keys, _])| *keys).fold(0.0, f64::max);
        counts.into_iter().filter(|(_, [_, had])| 2.0 * had >= most).map(|(peer, _)| peer).collect()
    }

    pub(super) fn digests(&mut self, peer: PeerId, keys: &[Key]) -> Result<Vec<Digest>, String> {
        let environment = self.environment;
        let keys: Vec<&[u8]> = keys.iter().map(|key| &**key).collect();
        let node = self.node(peer)?;
        let digests =
            request_digests(node, &keys, environment).and_then(|()| receive_digests(node, &keys, environment));
        digests.map_err(|error| named(peer, &error))
    }

    /// Returns false if a replica has few keys, and this node has all of them that are in its range.
    pub(super) fn may_lack_keys_of(&mut self, peer: PeerId) -> Result<bool, String> {
        let (next, keys) = self.node(peer)?.scan(b"0", &STEP_MAX.to_string()).map_err(|error| named(peer, &error))?;
        let topology = self.environment.topology();
        let is_own = |key: &Vec<u8>| in_order(&topology, self.environment.token(key)).contains(&PeerId::SELF);
        let keys = keys.into_iter().filter(|key| is_compared(key) && is_own(key)).map(Key::from).collect();
        Ok(next != b"0" || !self.still_differing((PeerId::SELF, peer), keys)?.is_empty())
    }

    pub(super) fn node(&mut self, peer: PeerId) -> Result<&mut Conversation, String> {
        match peer {
            PeerId::SELF => Ok(&mut self.own),
            _ => node_of(&mut self.members, peer).or(node_of(&mut self.c_sources, peer)),
        }
    }

    /// Returns how long this node's datastore has worked for comparisons since its start.
    fn busy(&mut self) -> Duration {
        let info = self.own.ask(&["INFO", "commandstats"]).unwrap_or_default();
        Duration::from_micros(["eval", "scan", "info"].map(|name| command_figure(&info, name, "usec=")).iter().sum())
    }

    /// Begins a step, after which the datastore may `rest`.
    pub(super) fn begin_step(&mut self) -> (Duration, Moment) {
        (self.busy(), self.environment.now())
    }

    /// Leaves the datastore the rest of its time. Returns false if the pass is to end.
    pub(super) fn rest(
        &mut self,
        (before, began): (Duration, Moment),
        pass: Pass<'_>,
        meanwhile: UrgentTasks<'_>,
    ) -> bool {
        // Scripts of clients count, too.
        let used = self.busy().saturating_sub(before).min(self.environment.now().since(began));
        self.environment.stats().add(Stat::compare_micros, used.as_micros() as u64);
        // All nodes make the regular comparison, so each datastore takes part in two of them. Reading requests and writing replies takes
        // up to a third more than the time that it reports.
        let whole = if pass.is_urgent { 100 } else { 270 };
        let mut left = used * (whole / pass.percent.clamp(1, 100) - 1);
        while meanwhile() && self.may_go_on() {
            if left.is_zero() {
                return true;
            }
            self.environment.sleep(left.min(REST_STEP));
            left = left.saturating_sub(REST_STEP);
        }
        false
    }

    /// Returns the nodes of the nearest other rack that have this node's keys and can be read.
    fn readable_rack(&self, topology: &Topology) -> BTreeSet<PeerId> {
        let readable = self.readable(topology);
        let is_readable = |nodes: &BTreeSet<PeerId>| !nodes.is_empty() && nodes.is_subset(&readable);
        other_racks(topology).into_iter().find(is_readable).unwrap_or_default()
    }

    /// Returns all other nodes that have keys of this node and can be read.
    pub(super) fn readable(&self, topology: &Topology) -> BTreeSet<PeerId> {
        let is_normal = |peer: PeerId| topology.node(peer).is_some_and(|node| self.environment.peer(node).is_normal);
        other_racks(topology).into_iter().flatten().filter(|peer| self.reaches(*peer) && is_normal(*peer)).collect()
    }

    /// Returns false if the other racks have less than half of this node's keys: they may have been lost there.
    pub(crate) fn has_enough_sources(&mut self) -> Result<bool, String> {
        let sources = self.readable_rack(&self.environment.topology());
        self.have_enough(&sources)
    }

    pub(super) fn have_enough(&mut self, sources: &BTreeSet<PeerId>) -> Result<bool, String> {
        let own = self.own.key_count().unwrap_or(0);
        let members =
            self.members.iter_mut().chain(&mut self.c_sources).filter(|member| sources.contains(&member.peer));
        let most = members.filter_map(|member| member.node.key_count()).sum::<u64>() * 2;
        Ok(own <= most || !self.owns_more_than(most)?)
    }

    /// After a change of the ring the datastore also has the keys of its former range, which say nothing about the sources.
    fn owns_more_than(&mut self, most: u64) -> Result<bool, String> {
        let (environment, topology) = (self.environment, self.environment.topology());
        let is_owned = |key: &&Vec<u8>| in_order(&topology, environment.token(key)).contains(&PeerId::SELF);
        let (mut cursor, mut owned) = (b"0".to_vec(), 0);
        loop {
            let (next, keys) = self.own.scan(&cursor, "1000").map_err(|error| named(PeerId::SELF, &error))?;
            owned += keys.iter().filter(is_owned).count() as u64;
            if owned > most || next == b"0" {
                return Ok(owned > most);
            }
            cursor = next;
        }
    }
}

/// Takes the reply to INFO commandstats.
fn command_figure(info: &str, command: &str, field: &str) -> u64 {
    let fields = value_of(info, &format!("cmdstat_{command}")).unwrap_or_default();
    fields.split(',').find_map(|one| one.strip_prefix(field)?.parse().ok()).unwrap_or(0)
}

/// Keeps a hint for each of these replicas, whose state of the key is wrong.
pub(crate) fn add_hints<'a>(environment: &dyn Environment, key: &Key, replicas: impl Iterator<Item = &'a Node>) {
    let missed = replicas.map(|node| (Arc::new(Place::of(node)), Missed::Key { key: key.clone(), is_certain: true }));
    environment.shared().hints.add(missed, environment.wall_millis());
}

/// Returns an error with where it comes from.
pub fn named(peer: PeerId, error: &io::Error) -> String {
    let datastore = if peer == PeerId::SELF { "this node's datastore" } else { "a replica" };
    format!("{datastore}: {error}")
}

/// Returns the replicas of a token in an order that is the same at every node.
pub fn in_order(topology: &Topology, token: Token) -> Vec<PeerId> {
    let mut owners: Vec<_> =
        topology.owners(token).map(|(datacenter, rack, owner)| ((&*datacenter.name, &*rack.name), owner)).collect();
    owners.sort_unstable_by_key(|(place, _)| *place);
    owners.into_iter().map(|(_, owner)| owner).collect()
}

/// Returns the nodes that have keys of this node, for each other rack from the nearest on.
pub(crate) fn other_racks(topology: &Topology) -> Vec<BTreeSet<PeerId>> {
    let racks = || topology.datacenters().iter().flat_map(|datacenter| datacenter.racks_from_nearest());
    let is_own = |rack: &&Rack| rack.nodes.contains(&PeerId::SELF);
    let Some(own) = racks().find(is_own) else { return Vec::new() };
    racks().filter(|rack| !is_own(rack)).map(|rack| sharing(own, rack)).collect()
}

/// Returns the nodes of another rack that have keys of this node.
fn sharing(own: &Rack, other: &Rack) -> BTreeSet<PeerId> {
    // Owners change only at the tokens of the two racks.
    let tokens = own.continuum.entries().chain(other.continuum.entries()).map(|(token, _)| token);
    let is_own = |token: &Token| own.continuum.owner(*token) == Some(PeerId::SELF);
    tokens.filter(is_own).filter_map(|token| other.continuum.owner(token)).collect()
}
