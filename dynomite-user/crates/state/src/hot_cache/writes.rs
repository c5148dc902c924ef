//! The writes of one connection to the datastore that are not answered yet.
//! Owns: which keys a request may change.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use dynomite_protocol::commands::ONE;
use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::commands::find;
use dynomite_protocol::{Command, Decoded, Decoder, Keys, Kind, Limits, Protocol, Request, Routing};
use smallvec::SmallVec;

use super::versions::Versions;

/// The keys that a request may change, as places in the table of versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Touched {
    Nothing,
    Keys(SmallVec<u32, 2>),
    Everything,
}

/// A request of more keys counts for all keys.
const KEYS_MAX: usize = 1000;
/// Everything that is sent was decoded before.
const LIMITS: Limits = Limits { request_bytes_max: usize::MAX, arguments_max: u32::MAX, line_bytes_max: usize::MAX };

impl Touched {
    /// `frame`: one or several requests, as the datastore gets them.
    pub fn of(frame: &[u8], versions: &Versions) -> Touched {
        let mut touched = Touched::Nothing;
        let (mut decoder, mut rest) = (Decoder::new(Protocol::Resp), frame);
        while !rest.is_empty() && touched != Touched::Everything {
            match decoder.decode(rest, &LIMITS) {
                Decoded::Request { consumed, request } => {
                    touched.add(&request, versions);
                    rest = &rest[consumed..];
                }
                _ => return Touched::Everything,
            }
        }
        touched
    }

    /// The same for a single request. Most writes have one key, behind the name.
    fn of_one(frame: &[u8], versions: &Versions) -> Touched {
        // DEL takes many keys, but most often gets one.
        let has_one_key = |command: &Command| {
            command.keys == ONE || matches!(command.keys, Keys::Range { first: 1, .. }) && frame.starts_with(b"*2\r")
        };
        let mut arguments = Arguments::of(frame);
        match arguments.next().and_then(find) {
            Some(command) if command.kind == Kind::Write && has_one_key(command) => {
                let key = arguments.next().unwrap_or_default();
                Touched::Keys(SmallVec::from([versions.place(versions.hash(key))]))
            }
            _ => Touched::of(frame, versions),
        }
    }

    fn add(&mut self, request: &Request<'_>, versions: &Versions) {
        let command = request.command;
        // PUBLISH, FUNCTION and SCRIPT, which are for all nodes, have no keys.
        if command.kind == Kind::Read || matches!(command.routing, Routing::AllNodes | Routing::EveryNode) {
            return;
        }
        let mut keys = request.keys().take(KEYS_MAX + 1).peekable();
        // A script may write keys that it does not name.
        if command.runs_script() || keys.peek().is_none() {
            *self = Touched::Everything;
            return;
        }
        let mut places = if let Touched::Keys(places) = self { std::mem::take(places) } else { SmallVec::new() };
        places.extend(keys.map(|key| versions.place(versions.hash(key))));
        *self = if places.len() > KEYS_MAX { Touched::Everything } else { Touched::Keys(places) };
    }
}

/// Counts the writes of one connection.
#[derive(Debug, Default)]
pub struct WriteTracker {
    /// `None`: nothing is kept in memory, so nothing is counted.
    versions: Option<Arc<Versions>>,
    /// In the order of their replies, each with the number of writes that count as one.
    under_way: VecDeque<(Touched, u64)>,
}

impl WriteTracker {
    pub fn new(versions: Option<Arc<Versions>>) -> WriteTracker {
        WriteTracker { versions, under_way: VecDeque::new() }
    }

    /// Call this before the request is written to the connection. Returns true if `end` must follow when it is answered.
    /// `is_one`: the frame is a single request.
    #[inline]
    pub fn begin(&mut self, frame: &[u8], is_one: bool) -> bool {
        let Some(versions) = &self.versions else { return false };
        let touched = if is_one { Touched::of_one(frame, versions) } else { Touched::of(frame, versions) };
        if touched == Touched::Nothing {
            return false;
        }
        versions.begin(&touched);
        self.under_way.push_back((touched, 1));
        true
    }

    /// Replaces `begin` while no key is hot: consecutive writes count as one write of all keys, which needs no parsing and no shared
    /// counter. Not for commands that may block. Returns false if `begin` must be called.
    #[inline]
    pub fn begin_for_all_keys(&mut self) -> bool {
        let versions = self.versions.as_ref().filter(|versions| versions.entries.load(Ordering::Relaxed) == 0);
        let Some(versions) = versions else { return false };
        match self.under_way.back_mut() {
            Some((Touched::Everything, writes)) => *writes += 1,
            _ => {
                versions.begin(&Touched::Everything);
                self.under_way.push_back((Touched::Everything, 1));
            }
        }
        true
    }

    /// The oldest write is answered.
    #[inline]
    pub fn end(&mut self) {
        let (Some(versions), Some((touched, writes))) = (&self.versions, self.under_way.front_mut()) else { return };
        *writes -= 1;
        if *writes == 0 {
            versions.end(touched);
            self.under_way.pop_front();
        }
    }

    /// The connection is lost.
    pub fn lose(&mut self) {
        if let Some(versions) = self.versions.as_ref().filter(|_| !self.under_way.is_empty()) {
            versions.doubt(std::mem::take(&mut self.under_way).into_iter().map(|(touched, _)| touched));
        }
    }
}

impl Drop for WriteTracker {
    fn drop(&mut self) {
        self.lose();
    }
}

#[cfg(test)]
mod tests {
    use dynomite_protocol::resp::commands::COMMANDS;
    use dynomite_protocol::resp::encode;

    use super::*;

    fn frame(line: &str) -> Vec<u8> {
        let mut frame = Vec::new();
        for request in line.split(" | ") {
            let words: Vec<&str> = request.split(' ').collect();
            encode::array_head(words.len(), &mut frame);
            words.iter().for_each(|word| encode::bulk(word.as_bytes(), &mut frame));
        }
        frame
    }

    /// `keys`: those that the requests may change; `*`: any.
    #[track_caller]
    fn check(line: &str, keys: &str) {
        let versions = Versions::new(1);
        let places = |keys: &str| keys.split(' ').map(|key| versions.place(versions.hash(key.as_bytes()))).collect();
        let expected = match keys {
            "" => Touched::Nothing,
            "*" => Touched::Everything,
            keys => Touched::Keys(places(keys)),
        };
        let frame = frame(line);
        assert_eq!(Touched::of(&frame, &versions), expected, "{line}");
        if !line.contains('|') {
            assert_eq!(Touched::of_one(&frame, &versions), expected, "{line}");
        }
    }

    #[test]
    fn the_keys_that_a_request_may_change() {
        check("set k v", "k");
        check("INCR k", "k");
        check("get k", "");
        check("getex k persist", "k");
        check("mset a 1 b 2", "a b");
        check("del a b c", "a b c");
        check("del a", "a");
        check("rename a b", "a b");
        check("copy a b", "a b");
        check("sort a", "");
        check("sort a store b", "a b");
        check("blmove a b left left 0", "a b");
        check("eval return 1 k", "*");
        check("evalsha 00 0", "*");
        check("fcall f 1 k", "*");
        check("flushall", "*");
        check("flushdb async", "*");
        check("replicaof a 1", "*");
        check("publish a b", "");
        check("multi | set a 1 | get b | incr c | exec", "a c");
        check("multi | set a 1 | flushdb | exec", "*");
        check("unwatch | watch a", "");
        check("nosuch a", "*");
        check(&format!("del {}", vec!["k"; KEYS_MAX + 1].join(" ")), "*");
    }

    /// New commands must be looked at when they are added.
    #[test]
    fn commands_without_keys_that_change_none() {
        let silent = COMMANDS.iter().filter(|command| {
            command.kind == Kind::Write && matches!(command.routing, Routing::AllNodes | Routing::EveryNode)
        });
        let names: Vec<&str> = silent.map(|command| command.name.split(' ').next().unwrap_or_default()).collect();
        assert!(names.iter().all(|name| ["function", "script", "publish", "spublish"].contains(name)), "{names:?}");
    }

    #[test]
    fn unanswered_writes_of_a_lost_connection_are_in_doubt() {
        let versions = Arc::new(Versions::new(1));
        let place = versions.place(versions.hash(b"k"));
        let mut writes = WriteTracker::new(Some(versions.clone()));
        assert!(writes.begin(&frame("set k 1"), true) && !writes.begin(&frame("get k"), true));
        writes.end();
        assert!(versions.settled(place).is_some());
        writes.begin(&frame("set k 2"), true);
        drop(writes);
        assert!(versions.settled(place).is_none());
        assert!(!WriteTracker::default().begin(&frame("set k 1"), true));
    }
}
