//! One batch of keys: the pause of their writes, and the copy of their content from other replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use dynomite_common::token::Token;

use super::catch_up::{BatchContext, CatchUpError, Digest, Healed, Key, Replica, StaleKey, catch_up, postponed};
use super::hints::MissedAt;
use super::pass::{add_hints, in_order, named, receive_digests, request_digests};
use super::restarts::uptime_in;
use crate::cluster::environment::Environment;
use crate::cluster::member_calls::{
    CalledMember, Pause, ask_all, begin_pause, hints_question, node_of, pause, round_pause,
};
use crate::connection::conversation::Conversation;
use crate::control::write_pause::{PauseStatus, PauseStep, Place};
use crate::coordinator::clients::hint_requests::BEHIND_WORDS;
use crate::moment::Moment;
use crate::ring::{PeerId, Topology, snitch};
use crate::stats::Stat;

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
pub const CHUNK: usize = 250;
/// If they turn out to be small, there are more in the next chunk, up to about this size.
const CHUNK_BYTES: usize = 4 << 20;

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
    own: &'a mut Conversation,
    target: CopyTarget<'a>,
    pause: Pause,
    started: Moment,
    /// The nodes that can be read.
    readable: Vec<PeerId>,
    /// How long each question to all members took.
    rounds: Vec<Duration>,
    /// How long the copying itself took.
    copy_time: Duration,
}

impl<'a> Batch<'a> {
    pub fn new(
        environment: &'a dyn Environment,
        pause: Pause,
        readable: Vec<PeerId>,
        members: &'a mut [CalledMember],
        own: &'a mut Conversation,
        target: CopyTarget<'a>,
    ) -> Batch<'a> {
        Batch {
            environment,
            topology: environment.topology(),
            members,
            own,
            target,
            pause,
            started: environment.now(),
            readable,
            rounds: Vec::new(),
            copy_time: Duration::ZERO,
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
    pub fn was_quick(&self) -> bool {
        let doubled = self.environment.now().since(self.started) + self.copy_time;
        doubled < self.pause.limit && self.rounds.iter().min().is_some_and(|round| self.copy_time < *round * ROUNDS_MAX)
    }

    fn conversation(&mut self, peer: PeerId) -> Result<&mut Conversation, String> {
        match &mut self.target {
            CopyTarget::Other(target, node) if *target == peer => Ok(node),
            _ if peer == PeerId::SELF => Ok(self.own),
            _ => node_of(self.members, peer),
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
        let target = &self.pause.place;
        let peer_at = |place: &Place| self.topology.holder(&place.datacenter, &place.rack, place.token);
        let hints = self.environment.control().hints();
        let known = keys
            .iter()
            .enumerate()
            .flat_map(|(number, key)| hints.behind(key).into_iter().map(move |(place, at)| (number, place, at)));
        let mut behind: Vec<StaleKey> =
            known.filter_map(|(key, place, at)| Some(StaleKey { key, replica: peer_at(&place)?, at })).collect();
        let token = target.token.0.to_string();
        let mut words = hints_question(target, &token, "behind");
        words.extend(keys.iter().map(|key| &**key));
        let answers = ask_all(self.members, &words, Conversation::receive_list)?;
        for words in answers.iter().flat_map(|answer| answer.chunks_exact(BEHIND_WORDS)) {
            let text = |at: usize| String::from_utf8_lossy(&words[at]);
            let number = |at: usize| text(at).parse::<u64>().map_err(|_| "a member sent an invalid reply".to_owned());
            if let Some(replica) = self.topology.holder(&text(1), &text(2), Token(number(3)? as u32)) {
                behind.push(StaleKey {
                    key: number(0)? as usize,
                    replica,
                    at: MissedAt { certainly: number(4)?, perhaps: number(5)? },
                });
            }
        }
        // Keys without a hint are copied because the target may lack any key.
        if !self.environment.control().has_exact_hints() {
            let (replica, at) = (self.target.peer(), MissedAt::of_any_key(self.environment.wall_millis()));
            let hinted: BTreeSet<_> =
                behind.iter().filter(|stale| stale.replica == replica).map(|stale| stale.key).collect();
            behind.extend((0..keys.len()).filter(|key| !hinted.contains(key)).map(|key| StaleKey { key, replica, at }));
        }
        Ok(behind)
    }

    fn awaits_hints(&self) -> bool {
        let ours = self.topology.nodes().skip(1).filter(|(_, node)| !self.environment.peer(node).is_c);
        !self.environment.control().lacks_anything() && self.members.len() < ours.count()
    }

    fn replicas(&self, key: &[u8]) -> Vec<Replica> {
        let token = self.environment.token(key);
        let order = in_order(&self.topology, token);
        let rank = |peer| order.iter().position(|other| *other == peer).unwrap_or_default();
        let near = snitch::near(&self.topology, token);
        let all = near.chain(snitch::far(&self.topology, token).flatten());
        all.map(|peer| Replica { peer, is_there: self.readable.contains(&peer), rank: rank(peer) }).collect()
    }

    fn digests(&mut self, asked: &BTreeMap<PeerId, Vec<&[u8]>>) -> Result<Vec<Vec<Digest>>, String> {
        let has_times = self.environment.settings().has_times;
        for (replica, keys) in asked {
            request_digests(self.conversation(*replica)?, keys, has_times).map_err(|why| named(*replica, &why))?;
        }
        let receive = |(replica, keys): (&PeerId, &Vec<&[u8]>)| {
            receive_digests(self.conversation(*replica)?, keys, has_times).map_err(|why| named(*replica, &why))
        };
        asked.iter().map(receive).collect()
    }

    fn overrule(&mut self, key: &Key, replicas: &[PeerId]) {
        self.environment.stats().bump(Stat::heal_conflicts);
        add_hints(self.environment, key, replicas.iter().filter_map(|peer| self.topology.node(*peer)));
    }

    fn copy(&mut self, source: PeerId, keys: &[&Key]) -> Result<(), String> {
        let has_times = self.environment.settings().has_times;
        let started = self.environment.now();
        let (mut rest, mut size) = (keys, CHUNK);
        while let Some(chunk @ [_, ..]) = rest.split_off(..size.min(rest.len())) {
            let entries = read(self.conversation(source)?, chunk, has_times, UPTIME_MIN)
                .map_err(|error| format!("a replica: {error}"))?;
            let bytes: usize = entries.iter().flat_map(|entry| &entry.dump).map(Vec::len).sum();
            size = (CHUNK_BYTES / (1 + bytes / chunk.len())).max(CHUNK);
            // No member's pause ends before this. Afterwards the copy could replace a newer write until the key is copied again.
            if self.environment.now().since(self.started) + WRITE_TIME > self.pause.limit {
                return Err("copying took longer than a member paused writes".to_owned());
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
        self.environment.control().hints().remove(&self.pause.place, keys.iter().map(|key| &***key));
        let (token, id) = (self.pause.place.token.0.to_string(), self.pause.id.to_string());
        let mut words = hints_question(&self.pause.place, &token, "remove");
        words.push(id.as_bytes());
        words.extend(keys.iter().map(|key| &***key));
        ask_all(self.members, &words, Conversation::receive).map(drop)
    }
}

/// A key with what it holds. The times are those of read repair.
pub struct KeyDump {
    key: Vec<u8>,
    /// `None`: there is no such key.
    dump: Option<Vec<u8>>,
    /// In milliseconds; 0: for ever.
    time_to_live: Vec<u8>,
    /// For each of the sorted sets, the score of the key.
    times: Vec<Option<Vec<u8>>>,
}

impl KeyDump {
    /// Returns the key if it may be a stream. A dump begins with its type, and later versions of Redis add types for streams.
    pub fn stream(&self) -> Option<&[u8]> {
        matches!(self.dump.as_ref()?.first()?, 15 | 19 | 21 | 26..).then_some(&self.key)
    }
}

/// The sorted sets of read repair that have the time of a key.
const TIMES: [&[u8]; 3] = [b"._add-set", b"._rem-set", b"._run-set"];
/// With the key's name behind it, they have the times of its fields.
const FIELD_TIMES: [&[u8]; 2] = [b"._add-set_", b"._rem-set_"];

/// `uptime_min`: a datastore that was started fewer seconds ago is not read.
pub fn read(source: &mut Conversation, keys: &[&Key], has_times: bool, uptime_min: u64) -> io::Result<Vec<KeyDump>> {
    let of_fields = |key: &Key| FIELD_TIMES.map(|prefix| [prefix, key].concat());
    let with_fields: Vec<Vec<u8>> = keys
        .iter()
        .flat_map(|key| [key.to_vec()].into_iter().chain(of_fields(key).into_iter().filter(|_| has_times)))
        .collect();
    let mut commands: Vec<Vec<&[u8]>> = Vec::new();
    for key in &with_fields {
        commands.push(vec![b"DUMP", key]);
        commands.push(vec![b"PTTL", key]);
        if has_times {
            commands.extend(TIMES.map(|set| vec![&b"ZSCORE"[..], set, key]));
        }
    }
    commands.push(vec![b"INFO", b"server"]);
    let replies = source.ask_many(&commands)?;
    let mut replies = replies.iter().map(|frame| string(frame)).collect::<io::Result<Vec<_>>>()?;
    if uptime_in(&String::from_utf8_lossy(&replies.pop().flatten().unwrap_or_default())) < uptime_min {
        return Err(io::Error::other("its datastore has just been started"));
    }
    let per_key = replies.len() / with_fields.len().max(1);
    let entries = with_fields.into_iter().zip(replies.chunks(per_key.max(1))).map(|(key, replies)| {
        let time_to_live = time_to_live(replies[1].as_deref());
        let dump = replies[0].clone().filter(|_| time_to_live.is_some());
        KeyDump { key, dump, time_to_live: time_to_live.unwrap_or_default().to_vec(), times: replies[2..].to_vec() }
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
    let mut commands: Vec<Vec<&[u8]>> = Vec::new();
    for KeyDump { key, dump, time_to_live, times } in entries {
        if is_c {
            commands.push(vec![b"DEL", key]);
        }
        commands.push(match dump {
            None if is_c => continue,
            Some(dump) if is_c => vec![b"RESTORE", key, time_to_live, dump],
            Some(dump) => vec![b"RESTORE", key, time_to_live, dump, b"REPLACE"],
            None => vec![b"UNLINK", key],
        });
        commands.extend(TIMES.iter().zip(times).map(|(set, time)| match time {
            Some(time) => vec![&b"ZADD"[..], set, time, key],
            None => vec![&b"ZREM"[..], set, key],
        }));
    }
    to.ask_many(&commands)?.iter().try_for_each(|frame| string(frame).map(drop))
}

/// Returns the content of a reply; `None`: null.
pub fn string(frame: &[u8]) -> io::Result<Option<Vec<u8>>> {
    let end = memchr::memchr(b'\r', frame).unwrap_or(frame.len());
    match frame.first() {
        Some(b'-') => Err(io::Error::other(String::from_utf8_lossy(&frame[1..end]).into_owned())),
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
