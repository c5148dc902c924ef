//! Reads of hot keys that are answered from this worker's memory: see `hot_cache`.
//! Owns: when that is allowed, and the replies.
//!
//! An answer from memory is what the datastore would answer at this moment. A request behind others of its client must not be executed
//! before them, so a client that waits for any reply is answered by the datastore.

use std::time::Duration;

use dynomite_base::{Moment, Stat};
use dynomite_protocol::resp::encode::{self, Version};
use dynomite_protocol::resp::head;
use dynomite_protocol::resp::session::Mute;
use dynomite_protocol::{Command, Kind, Reply, Request};
use dynomite_ring::{ConsistencyLevel, PeerId, snitch};
use dynomite_state::Text;

use crate::coordinator::Coordinator;
use crate::coordinator::clients::{Requester, client_mut};
use crate::coordinator::effects::{ClientId, Effects};

/// The commands that can be answered from what a string key holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CachedRead {
    Get,
    Length,
    Range,
    Exists,
    GetMany,
}

impl CachedRead {
    fn of(command: &Command) -> Option<CachedRead> {
        match command.name {
            "get" => Some(CachedRead::Get),
            "mget" => Some(CachedRead::GetMany),
            "exists" => Some(CachedRead::Exists),
            "getrange" => Some(CachedRead::Range),
            "strlen" => Some(CachedRead::Length),
            _ => None,
        }
    }
}

fn reply_to_get(text: Text<'_>, version: Version) -> &[u8] {
    match text {
        Text::Reply(reply, _) => reply,
        Text::Missing if version == Version::Resp3 => b"_\r\n",
        Text::Missing => b"$-1\r\n",
    }
}

/// Returns the bytes that a GETRANGE asks for. `None` if the range is empty or begins outside the value: versions of Redis differ there.
fn range_of<'a>(text: Text<'a>, request: &Request<'_>) -> Option<&'a [u8]> {
    let Text::Reply(reply, length) = text else { return None };
    let value = &reply[reply.len() - b"\r\n".len() - length..][..length];
    let offset = |argument| {
        let offset = head::canonical(request.argument(argument)?)?;
        usize::try_from(if offset < 0 { offset + length as i64 } else { offset }).ok()
    };
    value.get(offset(2)?..length.min(offset(3)?.saturating_add(1))).filter(|range| !range.is_empty())
}

impl Coordinator {
    /// Counts the keys of a sampled request. Those that are hot, and whose value a client of this node gets from its own datastore, are
    /// kept in memory.
    pub(crate) fn sample_for_memory(&mut self, request: &Request<'_>, now: Moment) {
        if !self.hot_cache.is_on() || request.command.kind == Kind::Write || CachedRead::of(request.command).is_none() {
            return;
        }
        const KEYS_MAX: usize = 16;
        for key in request.keys().take(KEYS_MAX) {
            let is_own =
                self.topology.is_alone() || snitch::near(&self.topology, self.token(key)).next() == Some(PeerId::SELF);
            if is_own {
                self.hot_cache.sample(key, now);
            }
        }
        let (counts, stats) = (self.hot_cache.take_counts(), &self.stats);
        stats.add(Stat::hot_key_fills, counts.fills);
        stats.add(Stat::hot_key_invalidations, counts.invalidations);
        stats.set(Stat::hot_key_bytes, self.hot_cache.bytes() as u64);
    }

    /// Answers a client's read if the values of all its keys are in memory.
    #[inline]
    pub(crate) fn answers_from_memory(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) -> bool {
        if self.hot_cache.is_empty() {
            return false;
        }
        let Some(question) = CachedRead::of(request.command).filter(|_| self.memory_may_answer(client, request)) else {
            return false;
        };
        let is_answered = self.answer_from_memory(client, question, request, now, effects);
        if self.hot_cache.wants() {
            self.ask_for_hot_keys(now, effects);
        }
        is_answered
    }

    /// Returns the reply to a GET for the kernel's table, and for how long it stays valid if the key is not written. The kernel
    /// has seen about so many `requests` for it.
    pub fn reply_in_memory(
        &mut self,
        key: &[u8],
        requests: u32,
        version: Version,
        now: Moment,
        effects: &mut impl Effects,
    ) -> Option<(&[u8], Duration)> {
        let epoch_micros = effects.epoch_micros();
        self.hot_cache.count_requests(key, requests);
        self.scratch.clear();
        let text = self.hot_cache.get(key, now, || epoch_micros);
        let found = text.map(|text| self.scratch.extend_from_slice(reply_to_get(text, version)));
        self.ask_for_hot_keys(now, effects);
        found.and(self.hot_cache.lifetime(key, now, epoch_micros)).map(|lifetime| (&self.scratch[..], lifetime))
    }

    fn memory_may_answer(&self, client: ClientId, request: &Request<'_>) -> bool {
        let Some(Some(state)) = self.clients.get(client.0 as usize) else { return false };
        state.requester == Requester::Client
            && state.reply_queue.is_empty()
            && state.reply_queue.mute == Mute::Nothing
            && state.begun.is_idle()
            && state.session.database().is_first()
            && state.session.tracking().is_none()
            && state.logged.outstanding == 0
            && (state.levels.of(request) == ConsistencyLevel::DcOne || self.topology.has_one_copy())
            && self.flight.local_datastore.serves(Kind::Read)
            && self.control.datastore.is_readable()
            && !self.flight.local_datastore.is_parking()
    }

    fn answer_from_memory(
        &mut self,
        client: ClientId,
        question: CachedRead,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) -> bool {
        let Coordinator { hot_cache, clients, stats, scratch, .. } = self;
        let Some(state) = client_mut(clients, client) else { return false };
        let version = state.session.version();
        let clock = || effects.epoch_micros();
        scratch.clear();
        let frame: &[u8] = match (question, request.key) {
            (CachedRead::Get, Some(key)) => match hot_cache.get(key, now, clock) {
                Some(text) => reply_to_get(text, version),
                None => return false,
            },
            (CachedRead::Length, Some(key)) => match hot_cache.get(key, now, clock) {
                Some(Text::Reply(_, length)) => {
                    encode::integer(length as i64, scratch);
                    scratch
                }
                Some(Text::Missing) => b":0\r\n",
                None => return false,
            },
            (CachedRead::Range, Some(key)) => {
                let text = hot_cache.get(key, now, clock);
                let Some(range) = text.and_then(|text| range_of(text, request)) else { return false };
                encode::bulk(range, scratch);
                scratch
            }
            (CachedRead::Exists, _) => {
                let mut count = 0;
                for key in request.keys() {
                    let Some(text) = hot_cache.get(key, now, clock) else { return false };
                    count += i64::from(text != Text::Missing);
                }
                encode::integer(count, scratch);
                scratch
            }
            // If a write of several keys begins meanwhile, all that was read before is what they were at one moment, and the next key that
            // it changes is not found.
            (CachedRead::GetMany, _) => {
                encode::array_head(request.args as usize - 1, scratch);
                for key in request.keys() {
                    match hot_cache.get(key, now, clock) {
                        Some(Text::Reply(reply, _)) => scratch.extend_from_slice(reply),
                        Some(Text::Missing) => encode::null(version, scratch),
                        None => return false,
                    }
                }
                scratch
            }
            _ => return false,
        };
        stats.bump(Stat::hot_key_hits);
        let reply = Reply { frame, is_error: false };
        state.reply_queue.next.answered((client, state.requester), 0, &reply, stats, &*effects);
        effects.to_client(client, frame);
        true
    }

    /// Asks the datastore for values that are to be kept.
    fn ask_for_hot_keys(&mut self, now: Moment, effects: &mut impl Effects) {
        while let Some(frames) = self.hot_cache.ask(now, effects.epoch_micros()) {
            if !frames.iter().all(|frame| effects.to_tracking(frame)) {
                return self.hot_cache.on_lost(now);
            }
        }
    }

    /// Handles a reply on the connection of `Effects::to_tracking`. Returns false if the datastore cannot report changes.
    pub(crate) fn on_tracking_reply(&mut self, reply: Reply<'_>, now: Moment) -> bool {
        self.hot_cache.on_reply(reply.frame, reply.is_error, now)
    }

    /// Handles a report on that connection.
    pub(crate) fn on_tracking_push(&mut self, frame: &[u8]) {
        self.hot_cache.on_push(frame);
    }

    pub(crate) fn on_tracking_lost(&mut self, now: Moment) {
        self.hot_cache.on_lost(now);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use dynomite_ring::NodeState;
    use dynomite_state::{HotCache, HotCacheSettings, SharedHotCache, Versions};

    use super::*;
    use crate::coordinator::testing::Dialogue;

    /// Of the keys in the tests, `foo` belongs to the first node of a rack and `bar` to the second one.
    const TWO_NODES: &str = "a/r1:4294967295 a/r1:2147483648";

    /// A client asks for `foo` until it is in memory, if it gets there.
    fn heated(topology: &str, level: ConsistencyLevel) -> Dialogue {
        let mut dialogue = Dialogue::new(topology, level);
        let settings = HotCacheSettings { memory: 1 << 20, value_max: 100, lease: Duration::from_secs(1) };
        dialogue.coordinator.hot_cache =
            HotCache::new(Some(SharedHotCache { settings, versions: Arc::new(Versions::new(1)) }));
        for _ in 0..400 {
            for line in ["get foo", "mget foo bar"] {
                dialogue.ask(line);
                let legs = std::mem::take(&mut dialogue.recorder.legs);
                for leg in legs {
                    let reply = if line.starts_with('g') { &b"$1\r\n1\r\n"[..] } else { b"*1\r\n$1\r\n1\r\n" };
                    let reply = Reply { frame: reply, is_error: false };
                    dialogue.coordinator.on_reply(leg, reply, dialogue.now, &mut dialogue.recorder);
                }
                for frame in std::mem::take(&mut dialogue.recorder.tracked) {
                    let frame: &[u8] = match frame.split(' ').next() {
                        Some("GETRANGE") => b"$1\r\n7\r\n",
                        Some("PTTL") => b":-1\r\n",
                        _ => b"+OK\r\n",
                    };
                    dialogue.coordinator.on_tracking_reply(Reply { frame, is_error: false }, dialogue.now);
                }
            }
        }
        dialogue.recorder.said.clear();
        dialogue
    }

    #[test]
    fn hot_keys_are_answered_from_memory() {
        let mut alone = heated("a/r1:9", ConsistencyLevel::DcOne);
        for (line, expected) in [
            ("get foo", "=$1\r\n7"),
            ("strlen foo", "=:1"),
            ("exists foo foo bar", "=:3"),
            ("mget foo bar", "=7 7"),
            ("getrange foo -1 5", "=$1\r\n7"),
            ("getrange foo 1 0", "getrange foo 1 0"),
        ] {
            assert_eq!(alone.ask(line), expected, "{line}");
        }
        // The client waits for a reply now.
        assert_eq!(alone.ask("get foo"), "get foo");
    }

    #[test]
    fn levels_and_owners_decide() {
        use ConsistencyLevel::{DcOne, DcQuorum};
        let get = |topology, level, key: &str| heated(topology, level).ask(&format!("get {key}"));
        assert_eq!(get("a/r1:9 a/r2:9", DcOne, "foo"), "=$1\r\n7");
        assert!(get("a/r1:9 a/r2:9", DcQuorum, "foo").contains("get foo"));
        assert_eq!(get(TWO_NODES, DcQuorum, "foo"), "=$1\r\n7");
        assert_eq!(get(TWO_NODES, DcQuorum, "bar"), "1:get bar");
    }

    #[test]
    fn the_state_of_node_and_client_decides() {
        let mut dialogue = heated("a/r1:9", ConsistencyLevel::DcOne);
        let control = dialogue.coordinator.control.clone();
        control.node.set_state(NodeState::Standby);
        assert!(dialogue.ask("get foo").contains("current state"));
        control.node.set_state(NodeState::Normal);
        assert_eq!(dialogue.ask("get foo"), "=$1\r\n7");
        assert_eq!((dialogue.ask("multi"), dialogue.ask("get foo")), ("=+OK".to_owned(), "=+QUEUED".to_owned()));
        dialogue.ask("discard");
        assert_eq!(dialogue.ask("get foo"), "=$1\r\n7");
        dialogue.ask("client reply skip");
        assert_eq!(dialogue.ask("get foo"), "get foo");
    }

    #[test]
    fn nothing_is_left_when_the_ring_changes() {
        let mut dialogue = heated(TWO_NODES, ConsistencyLevel::DcOne);
        let next = dialogue.coordinator.topology().with_removed(PeerId(1)).expect("one node is left");
        dialogue.coordinator.set_topology(Arc::new(next));
        assert!(dialogue.coordinator.hot_cache.is_empty());
    }
}
