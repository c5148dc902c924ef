//! Copies items between memcached datastores. Writes cannot be paused there, so an item is replaced only if it is still the one that was
//! looked at, and its hint is removed when it is equal to the source's some time later.

mod item;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::time::Duration;

use dynomite_base::Stat;
use dynomite_protocol::{Expect, Key};
use dynomite_ring::{PeerId, Place, snitch};
use dynomite_state::MissedAt;

pub use self::item::ItemVersion;
use self::item::{FetchedItem, is_changed, is_flushed};
use super::pass::named;
use crate::conversation::Conversation;
use crate::environment::Environment;

const BATCH: usize = 2000;
/// Items that are asked for at once. Each may have a megabyte.
const CHUNK: usize = 32;
/// A write may be on its way to one of the two.
pub const SETTLED: Duration = Duration::from_millis(50);
/// A hint stays for so long, because a write that raced with the missed one may arrive after the copy.
const HINT_MILLIS_MIN: u64 = 1000;
/// Items that are written all the time are never equal when they are looked at.
const LOOKS: usize = 5;

/// Connections to the datastores of replicas, which are made when they are needed.
pub struct Replicas<'a> {
    environment: &'a dyn Environment,
    open: BTreeMap<PeerId, Conversation>,
}

impl Replicas<'_> {
    pub fn new(environment: &dyn Environment) -> Replicas<'_> {
        Replicas { environment, open: BTreeMap::new() }
    }

    fn at(&mut self, peer: PeerId) -> Result<&mut Conversation, String> {
        Ok(match self.open.entry(peer) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(vacant) => vacant.insert(connect(self.environment, peer)?),
        })
    }

    /// Sends all requests before it waits for a reply.
    fn ask<T>(
        &mut self,
        peer: PeerId,
        (requests, expect): (&[Vec<u8>], Expect),
        parse: fn(&[u8]) -> io::Result<T>,
    ) -> Result<Vec<T>, String> {
        if requests.is_empty() {
            return Ok(Vec::new());
        }
        let replies = self.at(peer)?.ask_memcached(requests, expect);
        replies
            .and_then(|replies| replies.iter().map(|reply| parse(reply)).collect())
            .map_err(|error| named(peer, &error))
    }

    /// The caller must pass the result to `return_tokens`.
    fn get_all<'k>(
        &mut self,
        peer: PeerId,
        keys: impl Iterator<Item = &'k Key>,
    ) -> Result<Vec<Option<FetchedItem>>, String> {
        let requests: Vec<_> = keys.map(|key| item::fetch(key)).collect();
        self.ask(peer, (&requests, Expect::Meta), FetchedItem::parse)
    }

    /// memcached gives the recache token of an invalidated item to its first reader. Invalidating the item again gives
    /// the token to the next one, which is a client.
    fn return_tokens<'k>(
        &mut self,
        peer: PeerId,
        keys: impl Iterator<Item = &'k Key>,
        items: &[Option<FetchedItem>],
    ) -> Result<(), String> {
        let won = keys.zip(items).filter_map(|(key, item)| Some((key, item.as_ref().filter(|item| item.has_token)?)));
        let requests: Vec<_> = won.map(|(key, item)| item::invalidate(key, item)).collect();
        self.ask(peer, (&requests, Expect::Meta), is_changed).map(drop)
    }

    /// Returns an item, unless it waits for a client to compute it again.
    pub fn get(&mut self, peer: PeerId, key: &Key) -> Result<Option<FetchedItem>, String> {
        let mut items = self.get_all(peer, [key].into_iter())?;
        self.return_tokens(peer, [key].into_iter(), &items)?;
        Ok(items.pop().flatten().filter(|item| !item.awaits_recache))
    }

    /// Stores an item unless there is one. Returns true if it was stored.
    pub fn add(&mut self, peer: PeerId, key: &Key, item: &FetchedItem) -> Result<bool, String> {
        let request = item::store(key, item, None, self.environment.wall_millis() / 1000);
        Ok(self.ask(peer, (&[request], Expect::Meta), is_changed)? == [true])
    }

    pub fn delete(&mut self, peer: PeerId, key: &Key) -> Result<(), String> {
        self.ask(peer, (&[item::delete(key, None)], Expect::Meta), is_changed).map(drop)
    }

    /// Copies the items that differ, and removes the hints of the others. Returns the first ones, which must be looked at again.
    fn copy(
        &mut self,
        source: PeerId,
        target: &StaleReplica<'_>,
        items: &[StaleItem],
    ) -> Result<Vec<StaleItem>, String> {
        let (now, keys) = (self.environment.wall_millis(), || items.iter().map(|item| &item.key));
        let wanted = self.get_all(source, keys())?;
        self.return_tokens(source, keys(), &wanted)?;
        let held = if target.is_c { vec![None; items.len()] } else { self.get_all(target.peer, keys())? };
        let (mut equal, mut writes, mut written) = (Vec::new(), Vec::new(), Vec::new());
        for (StaleItem { key, copied }, (wanted, held)) in items.iter().zip(wanted.iter().zip(&held)) {
            let current = wanted.as_ref().filter(|item| !item.awaits_recache);
            let version = Some(current.map_or_default(FetchedItem::version));
            let write = match target.is_c {
                // The item of a C node is equal if the source's has not changed since it was copied.
                true if *copied == version => None,
                true => item::write_for_c(key, current, now / 1000),
                false => item::repair(key, wanted.as_ref(), held.as_ref(), now / 1000),
            };
            match write {
                None => equal.push(&**key),
                Some(write) => {
                    writes.push(write);
                    written.push(StaleItem { key: key.clone(), copied: version });
                }
            }
        }
        self.environment.shared().hints.remove_older(target.place, equal, now.saturating_sub(HINT_MILLIS_MIN));
        let done = self.ask(target.peer, (&writes, if target.is_c { Expect::Line } else { Expect::Meta }), is_changed);
        // Not before the writes, because it changes the CAS values that they compare.
        self.return_tokens(target.peer, keys(), &held)?;
        done?;
        self.environment.stats().add(Stat::keys_healed, written.len() as u64);
        Ok(written)
    }
}

struct StaleReplica<'a> {
    peer: PeerId,
    place: &'a Place,
    is_c: bool,
}

struct StaleItem {
    key: Key,
    /// The version of the source's item when it was copied; the default if there was none.
    copied: Option<ItemVersion>,
}

/// Returns a replica that can be read among those that have the most of the key's writes. That may be `target`.
/// `by_leader` prefers the key's leader to the nearest replica, which may have missed a write that only another node knows of.
pub fn source(environment: &dyn Environment, key: &[u8], target: PeerId, by_leader: bool) -> Option<PeerId> {
    let (topology, shared) = (environment.topology(), environment.shared());
    let (token, behind) = (environment.token(key), shared.hints.behind(key));
    let missed_at = |peer: PeerId| {
        let place = topology.node(peer).map(Place::of);
        behind.iter().find(|(other, _)| Some(other) == place.as_ref()).map_or_else(MissedAt::default, |(_, at)| *at)
    };
    // C nodes do not pass on the commands that return a time to live.
    let is_read = |peer: PeerId| match topology.node(peer).map(|node| environment.peer(node)) {
        _ if peer == PeerId::SELF => shared.node.state().is_complete(),
        view => view.is_some_and(|view| view.is_up && view.is_normal && !view.is_c),
    };
    let mut all: Vec<PeerId> = snitch::near(&topology, token).collect();
    if by_leader {
        snitch::sort_leaders(&topology, token, &mut all, |peer| *peer);
    }
    all.extend(snitch::far(&topology, token).flatten());
    let least = all.iter().map(|peer| missed_at(*peer)).min()?;
    let others = all.into_iter().filter(|peer| *peer != target && is_read(*peer));
    others.chain([target]).find(|peer| missed_at(*peer) == least)
}

/// Copies what a replica has missed, as far as this node knows. `is_read`: its items can be looked at.
pub fn heal(environment: &dyn Environment, place: &Place, is_read: bool) -> Result<(), String> {
    let topology = environment.topology();
    let Some(target) = topology.holder(&place.datacenter, &place.rack, place.token) else { return Ok(()) };
    let is_c = topology.node(target).is_some_and(|node| environment.peer(node).is_c);
    let (hints, mut replicas) = (&environment.shared().hints, Replicas::new(environment));
    // It has missed flush_all, or writes of unknown keys. An item that is missing is no harm in a cache, and an old one is.
    let unknown_at = hints.backlog(place).unknown_at;
    if unknown_at != 0 && !is_c {
        let Place { datacenter, rack, .. } = place;
        match replicas.ask(target, (&[b"flush_all\r\n".to_vec()], Expect::Line), is_flushed)?[..] {
            [true] => tracing::info!("{datacenter}:{rack} was flushed, because it had missed writes"),
            _ => tracing::warn!(
                "{datacenter}:{rack} has missed writes of unknown keys, and its memcached refuses flush_all (-F). \
                 It may serve old items until they expire; restart that memcached to remove them"
            ),
        }
        hints.remove_unknown(place, unknown_at);
    }
    // Keys whose source cannot be read, or that are written all the time, wait for the next round.
    let all = if is_read { hints.some(place, usize::MAX) } else { Vec::new() };
    let stale = StaleReplica { peer: target, place, is_c };
    for batch in all.chunks(BATCH).take_while(|_| !environment.shared().node.is_leaving()) {
        let mut by_source = BTreeMap::<PeerId, Vec<StaleItem>>::new();
        for key in batch {
            match source(environment, key, target, true) {
                Some(source) if source == target => hints.remove(place, [&**key]),
                Some(source) => by_source.entry(source).or_default().push(StaleItem { key: key.clone(), copied: None }),
                None => {}
            }
        }
        for _ in 0..LOOKS {
            for (source, items) in &mut by_source {
                for chunk in std::mem::take(items).chunks(CHUNK) {
                    items.extend(replicas.copy(*source, &stale, chunk)?);
                }
            }
            let written: usize = by_source.values().map(Vec::len).sum();
            if written == 0 {
                break;
            }
            let pace = Duration::from_secs(written as u64) / environment.settings().keys_per_second.max(1);
            environment.sleep(SETTLED.max(pace));
        }
    }
    Ok(())
}

fn connect(environment: &dyn Environment, peer: PeerId) -> Result<Conversation, String> {
    let connected = match (peer, environment.topology().node(peer)) {
        (PeerId::SELF, _) => environment.datastore(),
        (_, Some(node)) => environment.node(peer, node),
        (_, None) => Err(io::ErrorKind::NotFound.into()),
    };
    connected.map_err(|error| format!("a replica cannot be reached: {error}"))
}
