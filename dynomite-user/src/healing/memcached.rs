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
use crate::ring::{PeerId, snitch};
use crate::stats::Stat;

const BATCH: usize = 500;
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

    pub fn get(&mut self, peer: PeerId, key: &Key) -> Result<Option<FetchedItem>, String> {
        get(self.at(peer)?, key).map_err(|error| named(peer, &error))
    }

    /// Replaces the item that is held, unless it has changed since. Returns true if it was replaced.
    pub fn put(
        &mut self,
        peer: PeerId,
        key: &Key,
        wanted: Option<&FetchedItem>,
        held: Option<&FetchedItem>,
    ) -> Result<bool, String> {
        let now = self.environment.wall_millis() / 1000;
        put(self.at(peer)?, key, wanted, held, now).map_err(|error| named(peer, &error))
    }

    /// Replaces or deletes whatever is held, with commands that C nodes know.
    pub fn set(&mut self, peer: PeerId, key: &Key, wanted: Option<&FetchedItem>) -> Result<(), String> {
        let request = match wanted {
            None => request(&[b"delete", key], None),
            Some(item) => {
                let (expiry, length) =
                    (item.expiry(self.environment.wall_millis() / 1000), item.data.len().to_string());
                request(&[b"set", key, &item.flags, expiry.as_bytes(), length.as_bytes()], Some(&item.data))
            }
        };
        self.command(peer, &request)
    }

    fn command(&mut self, peer: PeerId, request: &[u8]) -> Result<(), String> {
        let reply = self.at(peer)?.ask_line(request).map_err(|error| named(peer, &error))?;
        if matches!(reply.as_str(), "OK" | "STORED" | "DELETED" | "NOT_FOUND") { Ok(()) } else { Err(reply) }
    }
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
        replicas.command(target, b"flush_all\r\n")?;
        tracing::info!("{}:{} was flushed, because it had missed writes", place.datacenter, place.rack);
        hints.remove_unknown(place, unknown_at);
    }
    // Keys whose source cannot be read, or that are written all the time, wait for the next round.
    let all = if is_read { hints.some(place, usize::MAX) } else { Vec::new() };
    let mut all = all.into_iter().filter_map(|key| Some((source(environment, &key, target)?, key, None)));
    while !environment.control().is_leaving() {
        let mut keys: Vec<(PeerId, Key, Option<Vec<u8>>)> = all.by_ref().take(BATCH).collect();
        if keys.is_empty() {
            break;
        }
        let pace = Duration::from_secs(keys.len() as u64) / environment.settings().keys_per_second.max(1);
        for _ in 0..LOOKS {
            for (source, key, copied) in std::mem::take(&mut keys) {
                let wanted = if source == target { None } else { replicas.get(source, &key)? };
                let unique = Some(wanted.as_ref().map(|item| item.unique.clone()).unwrap_or_default());
                let held = if is_c || source == target { None } else { replicas.get(target, &key)? };
                // The item of a C node is equal if the source's has not changed since it was copied.
                if source == target || if is_c { copied == unique } else { FetchedItem::is_equal(&wanted, &held) } {
                    hints.remove(place, [&*key]);
                    continue;
                }
                match is_c {
                    true => replicas.set(target, &key, wanted.as_ref())?,
                    false => _ = replicas.put(target, &key, wanted.as_ref(), held.as_ref())?,
                }
                environment.stats().bump(Stat::keys_healed);
                keys.push((source, key, unique));
            }
            if keys.is_empty() {
                break;
            }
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

fn get(from: &mut Conversation, key: &Key) -> io::Result<Option<FetchedItem>> {
    let reply = from.ask_meta(&request(&[b"mg", key, b"f", b"t", b"c", b"v"], None))?;
    let end = memchr::memchr(b'\n', &reply).ok_or(io::ErrorKind::InvalidData)?;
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

fn put(
    to: &mut Conversation,
    key: &Key,
    wanted: Option<&FetchedItem>,
    held: Option<&FetchedItem>,
    now: u64,
) -> io::Result<bool> {
    let unique = held.map(|held| [b"C", held.unique.as_slice()].concat());
    let unique: &[u8] = unique.as_deref().unwrap_or(b"ME");
    let reply = match wanted {
        None => to.ask_meta(&request(&[b"md", key, unique], None))?,
        Some(item @ FetchedItem { flags, data, .. }) => {
            let (length, flags) = (data.len().to_string(), [b"F", flags.as_slice()].concat());
            let time = [b"T", item.expiry(now).as_bytes()].concat();
            to.ask_meta(&request(&[b"ms", key, length.as_bytes(), &flags, &time, unique], Some(data)))?
        }
    };
    match reply.get(..2) {
        Some(b"HD") => Ok(true),
        Some(b"NS" | b"EX" | b"NF") => Ok(false),
        _ => Err(io::Error::other(String::from_utf8_lossy(&reply).trim_end().to_owned())),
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
