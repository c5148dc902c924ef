//! Copies items between memcached datastores. Writes cannot be paused there, so an item is replaced only if it is still the one that was
//! looked at, and its hint is removed when it is equal to the source's some time later.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::time::Duration;

use super::catch_up::Key;
use super::hints::MissedAt;
use super::pass::named;
use crate::cluster::environment::Environment;
use crate::connection::conversation::Conversation;
use crate::control::write_pause::Place;
use crate::protocol::reply::Expect;
use crate::ring::{PeerId, snitch};
use crate::stats::Stat;

const BATCH: usize = 2000;
/// Items that are asked for at once. Each may have a megabyte.
const CHUNK: usize = 32;
/// A write may be on its way to one of the two.
pub const SETTLED: Duration = Duration::from_millis(50);
/// Items that are written all the time are never equal when they are looked at.
const LOOKS: usize = 5;
/// memcached takes more seconds than this for a time since 1970.
const RELATIVE_SECONDS_MAX: u64 = 30 * 24 * 3600;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedItem {
    flags: Vec<u8>,
    /// In seconds; `None`: for ever.
    time_to_live: Option<u64>,
    pub unique: Vec<u8>,
    data: Vec<u8>,
}

impl FetchedItem {
    /// Returns the time to live as commands take it. `now`: seconds since 1970.
    fn expiry(&self, now: u64) -> String {
        let expiry = |seconds: u64| if seconds > RELATIVE_SECONDS_MAX { now + seconds } else { seconds.max(1) };
        self.time_to_live.map_or(0, expiry).to_string()
    }

    fn is_equal(one: &Option<FetchedItem>, other: &Option<FetchedItem>) -> bool {
        let of = |item: &Option<FetchedItem>| item.as_ref().map(|item| (item.flags.clone(), item.data.clone()));
        let seconds = |item: &Option<FetchedItem>| item.as_ref()?.time_to_live;
        let expire_alike = match (seconds(one), seconds(other)) {
            (Some(one), Some(other)) => one.abs_diff(other) <= 2,
            (one, other) => one == other,
        };
        of(one) == of(other) && expire_alike
    }
}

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
        let replies = self.at(peer)?.ask_memcached(requests, expect);
        replies
            .and_then(|replies| replies.iter().map(|reply| parse(reply)).collect())
            .map_err(|error| named(peer, &error))
    }

    fn get_all<'k>(
        &mut self,
        peer: PeerId,
        keys: impl Iterator<Item = &'k Key>,
    ) -> Result<Vec<Option<FetchedItem>>, String> {
        let requests: Vec<_> = keys.map(|key| request(&[b"mg", key, b"f", b"t", b"c", b"v"], None)).collect();
        self.ask(peer, (&requests, Expect::Meta), item_of)
    }

    pub fn get(&mut self, peer: PeerId, key: &Key) -> Result<Option<FetchedItem>, String> {
        Ok(self.get_all(peer, [key].into_iter())?.pop().flatten())
    }

    /// Stores an item unless there is one. Returns true if it was stored.
    pub fn add(&mut self, peer: PeerId, key: &Key, item: &FetchedItem) -> Result<bool, String> {
        let request = conditional_write(key, Some(item), None, self.environment.wall_millis() / 1000);
        Ok(self.ask(peer, (&[request], Expect::Meta), is_changed)? == [true])
    }

    pub fn delete(&mut self, peer: PeerId, key: &Key) -> Result<(), String> {
        self.ask(peer, (&[plain_write(key, None, 0)], Expect::Line), is_changed).map(drop)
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
        let held = if target.is_c { vec![None; items.len()] } else { self.get_all(target.peer, keys())? };
        let (mut equal, mut writes, mut written) = (Vec::new(), Vec::new(), Vec::new());
        for (StaleItem { key, copied }, (wanted, held)) in items.iter().zip(wanted.iter().zip(&held)) {
            let unique = Some(wanted.as_ref().map(|item| item.unique.clone()).unwrap_or_default());
            // The item of a C node is equal if the source's has not changed since it was copied.
            if if target.is_c { *copied == unique } else { FetchedItem::is_equal(wanted, held) } {
                equal.push(&**key);
                continue;
            }
            writes.push(match target.is_c {
                true => plain_write(key, wanted.as_ref(), now / 1000),
                false => conditional_write(key, wanted.as_ref(), held.as_ref(), now / 1000),
            });
            written.push(StaleItem { key: key.clone(), copied: unique });
        }
        self.environment.control().hints().remove_older(target.place, equal, now);
        self.ask(target.peer, (&writes, if target.is_c { Expect::Line } else { Expect::Meta }), is_changed)?;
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
    /// The CAS value of the source's item when it was copied; empty if there was none.
    copied: Option<Vec<u8>>,
}

/// Returns the nearest replica that can be read among those that have the most of the key's writes. That may be `target`.
pub fn source(environment: &dyn Environment, key: &[u8], target: PeerId) -> Option<PeerId> {
    let (topology, control) = (environment.topology(), environment.control());
    let (token, behind) = (environment.token(key), control.hints().behind(key));
    let missed_at = |peer: PeerId| {
        let place = topology.node(peer).map(Place::of);
        behind.iter().find(|(other, _)| Some(other) == place.as_ref()).map_or_else(MissedAt::default, |(_, at)| *at)
    };
    // C nodes do not pass on the commands that return a time to live.
    let is_read = |peer: PeerId| match topology.node(peer).map(|node| environment.peer(node)) {
        _ if peer == PeerId::SELF => control.state().is_complete(),
        view => view.is_some_and(|view| view.is_up && view.is_normal && !view.is_c),
    };
    let all: Vec<PeerId> = snitch::near(&topology, token).chain(snitch::far(&topology, token).flatten()).collect();
    let least = all.iter().map(|peer| missed_at(*peer)).min()?;
    let others = all.into_iter().filter(|peer| *peer != target && is_read(*peer));
    others.chain([target]).find(|peer| missed_at(*peer) == least)
}

/// Copies what a replica has missed, as far as this node knows. `is_read`: its items can be looked at.
pub fn heal(environment: &dyn Environment, place: &Place, is_read: bool) -> Result<(), String> {
    let topology = environment.topology();
    let Some(target) = topology.holder(&place.datacenter, &place.rack, place.token) else { return Ok(()) };
    let is_c = topology.node(target).is_some_and(|node| environment.peer(node).is_c);
    let (hints, mut replicas) = (environment.control().hints(), Replicas::new(environment));
    // It has missed flush_all, or writes of unknown keys. An item that is missing is no harm in a cache, and an old one is.
    let unknown_at = hints.backlog(place).unknown_at;
    if unknown_at != 0 && !is_c {
        replicas.ask(target, (&[request(&[b"flush_all"], None)], Expect::Line), is_changed)?;
        tracing::info!("{}:{} was flushed, because it had missed writes", place.datacenter, place.rack);
        hints.remove_unknown(place, unknown_at);
    }
    // Keys whose source cannot be read, or that are written all the time, wait for the next round.
    let all = if is_read { hints.some(place, usize::MAX) } else { Vec::new() };
    let stale = StaleReplica { peer: target, place, is_c };
    for batch in all.chunks(BATCH).take_while(|_| !environment.control().is_leaving()) {
        let mut by_source = BTreeMap::<PeerId, Vec<StaleItem>>::new();
        for key in batch {
            match source(environment, key, target) {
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
    let topology = environment.topology();
    let connected = match (peer, topology.node(peer)) {
        (PeerId::SELF, _) => environment.datastore(),
        (_, Some(node)) => environment.node(peer, node),
        (_, None) => Err(io::ErrorKind::NotFound.into()),
    };
    connected.map_err(|error| format!("a replica cannot be reached: {error}"))
}

fn request(words: &[&[u8]], data: Option<&[u8]>) -> Vec<u8> {
    let mut line = words.join(&b' ');
    line.extend_from_slice(b"\r\n");
    if let Some(data) = data {
        line.extend_from_slice(data);
        line.extend_from_slice(b"\r\n");
    }
    line
}

/// Parses the reply to `mg`.
fn item_of(reply: &[u8]) -> io::Result<Option<FetchedItem>> {
    let end = memchr::memchr(b'\n', reply).ok_or(io::ErrorKind::InvalidData)?;
    let line = String::from_utf8_lossy(&reply[..end]).into_owned();
    let mut words = line.split_whitespace();
    match words.next() {
        Some("EN") => Ok(None),
        Some("VA") => {
            let flag = |name: char| {
                let found = line.split_whitespace().skip(2).find_map(|word| word.strip_prefix(name));
                found.unwrap_or("0").as_bytes().to_vec()
            };
            let time_to_live = String::from_utf8_lossy(&flag('t')).parse().ok();
            let data = reply[end + 1..].strip_suffix(b"\r\n").unwrap_or_default().to_vec();
            Ok(Some(FetchedItem { flags: flag('f'), time_to_live, unique: flag('c'), data }))
        }
        _ => Err(io::Error::other(line)),
    }
}

/// Returns a request that replaces the item that is held, unless it has changed since. `now`: seconds since 1970.
fn conditional_write(key: &Key, wanted: Option<&FetchedItem>, held: Option<&FetchedItem>, now: u64) -> Vec<u8> {
    let unique = held.map(|held| [b"C", held.unique.as_slice()].concat());
    let unique: &[u8] = unique.as_deref().unwrap_or(b"ME");
    let Some(item @ FetchedItem { flags, data, .. }) = wanted else { return request(&[b"md", key, unique], None) };
    let (length, flags) = (data.len().to_string(), [b"F", flags.as_slice()].concat());
    let time = [b"T", item.expiry(now).as_bytes()].concat();
    request(&[b"ms", key, length.as_bytes(), &flags, &time, unique], Some(data))
}

/// Returns a request that replaces or deletes whatever is held. C nodes know these commands.
fn plain_write(key: &Key, wanted: Option<&FetchedItem>, now: u64) -> Vec<u8> {
    let Some(item) = wanted else { return request(&[b"delete", key], None) };
    let (expiry, length) = (item.expiry(now), item.data.len().to_string());
    request(&[b"set", key, &item.flags, expiry.as_bytes(), length.as_bytes()], Some(&item.data))
}

/// Parses the reply to a write.
fn is_changed(reply: &[u8]) -> io::Result<bool> {
    match reply.trim_ascii_end() {
        b"HD" | b"OK" | b"STORED" | b"DELETED" => Ok(true),
        b"NS" | b"EX" | b"NF" | b"NOT_FOUND" => Ok(false),
        error => Err(io::Error::other(String::from_utf8_lossy(error).into_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_expires_with_its_source() {
        for (time_to_live, expected) in [(None, "0"), (Some(0), "1"), (Some(60), "60"), (Some(3_000_000), "1003000000")]
        {
            let item = FetchedItem { flags: Vec::new(), time_to_live, unique: Vec::new(), data: Vec::new() };
            assert_eq!(item.expiry(1_000_000_000), expected);
        }
    }
}
