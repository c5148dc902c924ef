//! One batch of keys: the pause of their writes, and the copy of their content from other replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::{Moment, Stat};
use dynomite_protocol::resp::dump;
use dynomite_protocol::resp::learned;
use dynomite_protocol::{Database, Key};
use dynomite_ring::{PeerId, Topology, snitch};
use dynomite_state::{HintsCall, MissedAt, MissingData, PauseCall, PauseStatus, PauseStep};

use super::catch_up::{BatchContext, CatchUpError, Digest, Healed, Replica, StaleKey, catch_up, postponed};
use super::digests::{receive_digests, request_digests};
use super::pass::{add_hints, in_order, named};
use super::restarts::uptime_in;
use crate::conversation::{Conversation, error_of};
use crate::environment::Environment;
use crate::member_calls::{CalledMember, are_all, ask_all, begin_pause, node_of, pause, round_pause};

/// The pause is given up if writes are still under way after this time, and that of some questions to the farthest member.
const PATIENCE: Duration = Duration::from_millis(300);
const ROUNDS_MAX: u32 = 4;
/// A pause in which no write is under way needs so many rounds. There is no wait between them.
const ROUNDS_MIN: usize = 3;
/// In seconds. A node needs a moment to notice that its datastore was restarted, perhaps without its data.
const UPTIME_MIN: u64 = 4;
/// The part of the pause that must be left for writing a chunk.
const WRITE_TIME: Duration = Duration::from_millis(100);
/// Keys whose content is in memory at the same time.
pub(crate) const CHUNK: usize = 250;
/// If they turn out to be small, there are more in the next chunk, up to about this size.
const CHUNK_BYTES: usize = 4 << 20;
/// A datastore serves no client while it dumps or restores a chunk. That should take about as long as a round trip, at this time for a key.
const KEY_MICROS: u128 = 4;
const CHUNK_MIN: usize = 25;

/// The replica that has missed writes.
pub enum CopyTarget<'a> {
    Own,
    /// A C node.
    Other(PeerId, &'a mut Conversation),
}

impl CopyTarget<'_> {
    pub fn peer(&self) -> PeerId {
        if let CopyTarget::Other(peer, _) = self { *peer } else { PeerId::SELF }
    }
}

pub struct Batch<'a> {
    environment: &'a dyn Environment,
    topology: Arc<Topology>,
    members: &'a mut [CalledMember],
    c_sources: &'a mut [CalledMember],
    own: &'a mut Conversation,
    target: CopyTarget<'a>,
    pause: PauseCall,
    started: Moment,
    /// The nodes that can be read.
    readable: Vec<PeerId>,
    /// How long each question to all members took.
    rounds: Vec<Duration>,
    /// How long the copying itself took.
    copy_time: Duration,
    /// The members that have hints for these keys. Clients write through them, so other sources are preferred.
    coordinators: Vec<PeerId>,
    /// The last choices as sources, the worst one last: see `ReplicationState::is_confirmed`.
    doubtful: &'a [PeerId],
}

impl<'a> Batch<'a> {
    pub fn new(
        environment: &'a dyn Environment,
        pause: PauseCall,
        readable: Vec<PeerId>,
        doubtful: &'a [PeerId],
        [members, c_sources]: [&'a mut [CalledMember]; 2],
        own: &'a mut Conversation,
        target: CopyTarget<'a>,
    ) -> Batch<'a> {
        Batch {
            environment,
            topology: environment.topology(),
            members,
            c_sources,
            own,
            target,
            pause,
            started: environment.now(),
            readable,
            doubtful,
            rounds: Vec::new(),
            copy_time: Duration::ZERO,
            coordinators: Vec::new(),
        }
    }
}

impl Batch<'_> {
    /// Copies the keys, if the pause can begin now.
    pub fn run(&mut self, keys: &[Key]) -> Result<Healed, CatchUpError> {
        match begin_pause(self.environment, &self.pause, self.members)? {
            PauseStatus::Busy => Err(CatchUpError::Busy),
            _ => catch_up(keys, self.target.peer(), self),
        }
    }

    /// Returns the keys whose source cannot be read now.
    pub fn postponed(&mut self, keys: &[Key]) -> Result<Vec<Key>, String> {
        if self.topology.nodes().all(|(peer, _)| self.readable.contains(&peer)) {
            return Ok(Vec::new());
        }
        postponed(keys, self.target.peer(), self)
    }

    /// Returns true if the copying was the smaller part of the pause, so that more keys would not make it much longer.
    pub(crate) fn was_quick(&self) -> bool {
        let doubled = self.environment.now().since(self.started) + self.copy_time;
        doubled < self.pause.limit && self.rounds.iter().min().is_some_and(|round| self.copy_time < *round * ROUNDS_MAX)
    }

    fn conversation(&mut self, peer: PeerId) -> Result<&mut Conversation, String> {
        match &mut self.target {
            CopyTarget::Other(target, node) if *target == peer => Ok(node),
            _ if peer == PeerId::SELF => Ok(self.own),
            _ => node_of(self.members, peer).or(node_of(self.c_sources, peer)),
        }
    }
}

impl BatchContext for Batch<'_> {
    fn pause(&mut self, step: PauseStep) -> Result<Vec<PauseStatus>, String> {
        let asked = self.environment.now();
        let answers = pause(self.environment, &self.pause, step, self.members);
        self.rounds.push(self.environment.now().since(asked));
        answers
    }

    fn wait(&mut self) -> bool {
        if self.rounds.len() < ROUNDS_MIN {
            return true;
        }
        let taken = self.environment.now().since(self.started);
        self.environment.sleep(round_pause(taken));
        let longest = self.rounds.iter().max().copied().unwrap_or_default();
        taken < PATIENCE + longest * ROUNDS_MAX
    }

    fn behind(&mut self, keys: &[Key]) -> Result<Vec<StaleKey>, String> {
        let names: Vec<&[u8]> = keys.iter().map(|key| &**key).collect();
        let mut known = self.environment.shared().hints.behind_in(&names);
        let words = HintsCall::Behind(names).encode(&self.pause.place);
        let answers = ask_all(self.members, &words, Conversation::receive_list)?;
        let with_hints = self.members.iter().zip(&answers).filter(|(_, answer)| !answer.is_empty());
        self.coordinators = with_hints.map(|(member, _)| member.peer).collect();
        for answer in &answers {
            known.extend(HintsCall::parse_behind(answer).ok_or("a member sent an invalid reply")?);
        }
        let mut behind = Vec::new();
        for (place, times) in known {
            let Some(replica) = self.topology.holder(&place.datacenter, &place.rack, place.token) else { continue };
            let missed = times.into_iter().enumerate().filter(|(_, at)| *at != MissedAt::default());
            behind.extend(missed.map(|(key, at)| StaleKey { key, replica, at }));
        }
        // Keys without a hint are copied because the target may lack any key.
        if !self.environment.shared().has_exact_hints() {
            let (replica, at) = (self.target.peer(), MissedAt::of_any_key(self.environment.wall_millis()));
            let hinted: BTreeSet<_> =
                behind.iter().filter(|stale| stale.replica == replica).map(|stale| stale.key).collect();
            let certain = behind.iter().filter(|stale| stale.at.certainly != 0 && !stale.at.is_of_any_key());
            let certain: BTreeSet<_> = certain.map(|stale| (stale.key, stale.replica)).collect();
            // A lost hint is only a suspicion. It must not undo a write that all other replicas are known to lack.
            let has_only_copy = |key: usize| {
                let replicas = in_order(&self.topology, self.environment.token(&keys[key]));
                !self.environment.shared().lacks(MissingData::Keys)
                    && replicas.into_iter().all(|peer| peer == replica || certain.contains(&(key, peer)))
            };
            let suspects = (0..keys.len()).filter(|key| !hinted.contains(key) && !has_only_copy(*key));
            behind.extend(suspects.map(|key| StaleKey { key, replica, at }));
        }
        Ok(behind)
    }

    fn awaits_hints(&self) -> bool {
        !self.environment.shared().lacks_anything() && !self.has_all_hints()
    }

    fn has_all_hints(&self) -> bool {
        are_all(self.environment, self.members)
    }

    fn replicas(&self, key: &[u8]) -> Vec<Replica> {
        let token = self.environment.token(key);
        let order = in_order(&self.topology, token);
        let rank = |peer| order.iter().position(|other| *other == peer).unwrap_or_default();
        let replica = |peer| Replica { peer, is_there: self.readable.contains(&peer), rank: rank(peer) };
        let mut all: Vec<_> = snitch::near(&self.topology, token).map(replica).collect();
        all.sort_by_key(|replica| self.coordinators.contains(&replica.peer));
        all.extend(snitch::far(&self.topology, token).flatten().map(replica));
        all.sort_by_key(|replica| self.doubtful.iter().position(|peer| *peer == replica.peer));
        all
    }

    fn digests(&mut self, asked: &BTreeMap<PeerId, Vec<&[u8]>>) -> Result<Vec<Vec<Digest>>, String> {
        let environment = self.environment;
        for (replica, keys) in asked {
            request_digests(self.conversation(*replica)?, keys, environment).map_err(|why| named(*replica, &why))?;
        }
        let receive = |(replica, keys): (&PeerId, &Vec<&[u8]>)| {
            receive_digests(self.conversation(*replica)?, keys, environment).map_err(|why| named(*replica, &why))
        };
        asked.iter().map(receive).collect()
    }

    fn overrule(&mut self, key: &Key, replicas: &[PeerId]) {
        self.environment.stats().bump(Stat::heal_conflicts);
        add_hints(self.environment, key, replicas.iter().filter_map(|peer| self.topology.node(*peer)));
    }

    fn copy(&mut self, source: PeerId, keys: &[&Key]) -> Result<(), CatchUpError> {
        if self.environment.shared().mode.has_log() {
            let is_copied = self.topology.node(source).is_some_and(|node| self.environment.copy_by_log(node, keys));
            return is_copied.then_some(()).ok_or_else(|| "the log has not copied the keys".to_owned().into());
        }
        let started = self.environment.now();
        let round_trip = self.rounds.iter().min().map_or(0, Duration::as_micros);
        let size_max = CHUNK_MIN.max((round_trip / KEY_MICROS) as usize);
        let (mut rest, mut size) = (keys, CHUNK);
        while let Some(chunk @ [_, ..]) = rest.split_off(..size.min(size_max).min(rest.len())) {
            let entries = read(self.conversation(source)?, chunk, UPTIME_MIN).map_err(|error| match error.kind() {
                io::ErrorKind::ResourceBusy => CatchUpError::Busy,
                _ => format!("a replica: {error}").into(),
            })?;
            let bytes: usize = entries.iter().flat_map(|entry| &entry.dump).map(Vec::len).sum();
            size = (CHUNK_BYTES / (1 + bytes / chunk.len())).max(CHUNK);
            // No member's pause ends before this. Afterwards the copy could replace a newer write until the key is copied again.
            if self.environment.now().since(self.started) + WRITE_TIME > self.pause.limit {
                return Err("copying took longer than a member paused writes".to_owned().into());
            }
            let written = match &mut self.target {
                CopyTarget::Own => write(self.own, &entries, false),
                CopyTarget::Other(_, node) => write(node, &entries, true),
            };
            written.map_err(|error| format!("the datastore that has missed writes: {error}"))?;
        }
        self.copy_time += self.environment.now().since(started);
        Ok(())
    }

    fn remove_hints(&mut self, keys: &[&Key]) -> Result<(), String> {
        self.environment.shared().hints.remove(&self.pause.place, keys.iter().map(|key| &***key));
        let keys = keys.iter().map(|key| &***key).collect();
        let words = HintsCall::Remove { pause: self.pause.id, keys }.encode(&self.pause.place);
        ask_all(self.members, &words, Conversation::receive).map(drop)
    }
}

/// A key with what it holds.
pub struct KeyDump {
    database: Database,
    key: Vec<u8>,
    /// `None`: there is no such key.
    dump: Option<Vec<u8>>,
    /// In milliseconds; 0: for ever.
    time_to_live: Vec<u8>,
}

impl KeyDump {
    /// Returns the key's name if it may be a stream. A dump begins with its type, and later versions of Redis add types for streams.
    pub fn stream(&self) -> Option<Key> {
        matches!(self.dump.as_ref()?.first()?, 15 | 19 | 21 | 26..).then(|| self.database.name(&self.key).into())
    }
}

/// `uptime_min`: a datastore that was started fewer seconds ago is not read.
pub fn read(source: &mut Conversation, names: &[&Key], uptime_min: u64) -> io::Result<Vec<KeyDump>> {
    let mut entries = Vec::new();
    for (database, keys) in Database::runs(&names.iter().map(|name| &name[..]).collect::<Vec<_>>()) {
        entries.extend(source.within(database, |source| read_selected(source, (database, &keys), uptime_min))?);
    }
    Ok(entries)
}

fn read_selected(
    source: &mut Conversation,
    (database, keys): (Database, &[&[u8]]),
    uptime_min: u64,
) -> io::Result<Vec<KeyDump>> {
    for key in keys {
        source.queue(&[b"DUMP", key]);
        source.queue(&[b"PTTL", key]);
    }
    source.queue(&[b"INFO", b"server"]);
    let mut replies = source.ask_queued(string)?.into_iter();
    if uptime_in(&String::from_utf8_lossy(&replies.next_back().flatten().unwrap_or_default())) < uptime_min {
        return Err(io::Error::new(io::ErrorKind::ResourceBusy, "its datastore has just been started"));
    }
    let entries = keys.iter().map(|key| {
        let (dump, millis) = (replies.next().flatten(), replies.next().flatten());
        let time_to_live = time_to_live(millis.as_deref());
        KeyDump {
            database,
            key: key.to_vec(),
            dump: time_to_live.and(dump),
            time_to_live: time_to_live.unwrap_or_default().to_vec(),
        }
    });
    Ok(entries.collect())
}

/// Converts the reply to PTTL for RESTORE, to which 0 means for ever. `None`: the key has expired since its DUMP, or does so now.
fn time_to_live(reply: Option<&[u8]>) -> Option<&[u8]> {
    match reply? {
        b"-1" => Some(b"0"),
        b"-2" | b"0" => None,
        millis => Some(millis),
    }
}

/// `is_c`: C nodes do not pass on REPLACE and UNLINK.
pub fn write(to: &mut Conversation, entries: &[KeyDump], is_c: bool) -> io::Result<()> {
    let mut runs = entries.chunk_by(|one, next| one.database == next.database);
    runs.try_for_each(|run| to.within(run[0].database, |to| write_selected(to, run, is_c)))
}

fn write_selected(to: &mut Conversation, entries: &[KeyDump], is_c: bool) -> io::Result<()> {
    let format = learned::format();
    for KeyDump { key, dump, time_to_live, .. } in entries {
        if is_c {
            to.queue(&[b"DEL", key]);
        }
        match dump {
            None if is_c => {}
            Some(dump) if is_c => to.queue(&[b"RESTORE", key, time_to_live, dump]),
            Some(dump) => dump::replace(key, dump, &[time_to_live], format, |words| to.queue(words)),
            None => to.queue(&[b"UNLINK", key]),
        }
    }
    to.ask_queued(|frame| string(frame).map(drop)).map(drop)
}

/// Returns the content of a reply; `None`: null.
pub fn string(frame: &[u8]) -> io::Result<Option<Vec<u8>>> {
    let end = memchr::memchr(b'\r', frame).unwrap_or(frame.len());
    match frame.first() {
        Some(b'-') => Err(error_of(&String::from_utf8_lossy(&frame[1..end]))),
        Some(b'$') if frame[1] == b'-' => Ok(None),
        Some(b'$') => Ok(Some(frame[end + 2..frame.len() - 2].to_vec())),
        _ => Ok(Some(frame[1..end].to_vec())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_expires_while_it_is_copied_does_not_live_for_ever() {
        for (reply, expected) in [("-1", Some("0")), ("7", Some("7")), ("0", None), ("-2", None)] {
            assert_eq!(time_to_live(Some(reply.as_bytes())), expected.map(str::as_bytes), "{reply}");
        }
    }
}
