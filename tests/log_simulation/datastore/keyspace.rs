//! One database: the embedded store, with streams and dumps.
//!
//! The store has a placeholder for each stream, a hash with one reserved field. So deadlines, SCAN and the other commands on keys
//! of any type need no second form. A dump is the command that makes a key, without the key. Equal keys have equal dumps.

use std::collections::BTreeMap;
use std::rc::Rc;

use dynomite_embedded::redis::Store;
use dynomite_log::Value;
use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::encode;

use super::streams::{self, Stream};
use super::{NULL, OK, Refused, frames, is, number};

const PLACEHOLDER: &[u8] = b"\0stream";
const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";
const BAD_DUMP: &str = "ERR DUMP payload version or checksum are wrong";

#[derive(Clone)]
pub struct Keyspace {
    store: Store,
    /// A stream counts only while the store has a placeholder under its key.
    streams: BTreeMap<Vec<u8>, Rc<Stream>>,
    seed: u64,
}

/// Returns the strings of a reply that is a string or a flat array.
fn strings(reply: &[u8]) -> Vec<&[u8]> {
    match Value::of(reply) {
        Value::List(parts) => parts.iter().filter_map(Value::text).collect(),
        value => value.text().into_iter().collect(),
    }
}

impl Keyspace {
    pub fn new(seed: u64) -> Keyspace {
        Keyspace { store: Store::with_seed(seed), streams: BTreeMap::new(), seed }
    }

    /// Executes a command, whose `name` is in upper case. Returns the number of words that it has dumped or restored.
    pub fn run(&mut self, name: &[u8], words: &[&[u8]], millis: u64, out: &mut Vec<u8>) -> Result<u64, Refused> {
        match (name, &words[1..]) {
            (b"DUMP", [key]) => match self.dump(key, millis) {
                Some(dump) => {
                    encode::bulk(&dump, out);
                    return Ok(Arguments::of(&dump).count() as u64 - 1);
                }
                None => out.extend_from_slice(NULL),
            },
            (b"RESTORE", [key, time, dump, options @ ..]) => {
                let (time, has) = (number::<u64>(time)?, |option| options.iter().any(|word| is(word, option)));
                if !has("replace") && self.deadline(key, millis).is_some() {
                    return Err("BUSYKEY Target key name already exists.".into());
                }
                let deadline = (time > 0).then(|| if has("absttl") { time } else { millis + time });
                self.restore(key, dump, deadline, millis)?;
                out.extend_from_slice(OK);
                return Ok(Arguments::of(dump).count() as u64 - 1);
            }
            ([b'X', ..], _) if streams::is_command(name) => streams::run(self, name, words, millis, out)?,
            (b"TYPE", [key]) if self.is_stream(key, millis) => encode::status("stream", out),
            ([b'H', ..], [key, ..]) if self.is_stream(key, millis) => return Err(WRONG_TYPE.into()),
            (b"RENAME" | b"RENAMENX" | b"COPY", [from, to, ..]) if self.is_stream(from, millis) => {
                let reply = self.ask(words, millis);
                if reply == OK || reply == b":1\r\n" {
                    self.streams.insert(to.to_vec(), self.streams[*from].clone());
                }
                out.extend_from_slice(&reply);
            }
            _ => self.store.execute(words, millis, out),
        }
        Ok(0)
    }

    fn ask(&mut self, words: &[&[u8]], millis: u64) -> Vec<u8> {
        let mut reply = Vec::new();
        self.store.execute(words, millis, &mut reply);
        reply
    }

    pub fn keys(&mut self, millis: u64) -> Vec<Vec<u8>> {
        strings(&self.ask(&[b"KEYS", b"*"], millis)).into_iter().map(<[u8]>::to_vec).collect()
    }

    /// Returns the line of `INFO keyspace`, for the database with this number.
    pub fn info(&mut self, number: usize, millis: u64) -> String {
        let reply = String::from_utf8_lossy(&self.ask(&[b"INFO", b"keyspace"], millis)).into_owned();
        reply.lines().filter_map(|line| Some(format!("db{number}:{}\r\n", line.strip_prefix("db0:")?))).collect()
    }

    /// Returns `None` for a missing key, and `Some(None)` for one without a deadline.
    pub fn deadline(&mut self, key: &[u8], millis: u64) -> Option<Option<u64>> {
        let time = Value::of(&self.ask(&[b"PEXPIRETIME", key], millis)).integer()?;
        (time != -2).then(|| u64::try_from(time).ok())
    }

    /// Returns false if the key is missing.
    pub fn delete(&mut self, key: &[u8], millis: u64) -> bool {
        self.streams.remove(key);
        self.ask(&[b"DEL", key], millis) == b":1\r\n"
    }

    pub fn flush(&mut self, millis: u64) {
        self.streams.clear();
        self.ask(&[b"FLUSHDB"], millis);
    }

    fn is_stream(&mut self, key: &[u8], millis: u64) -> bool {
        if self.streams.contains_key(key) && self.ask(&[b"HEXISTS", key, PLACEHOLDER], millis) != b":1\r\n" {
            self.streams.remove(key);
        }
        self.streams.contains_key(key)
    }

    /// Returns `None` for a missing key.
    pub fn stream(&mut self, key: &[u8], millis: u64) -> Result<Option<&mut Rc<Stream>>, Refused> {
        if !self.is_stream(key, millis) && self.deadline(key, millis).is_some() {
            return Err(WRONG_TYPE.into());
        }
        Ok(self.streams.get_mut(key))
    }

    /// The key must be missing.
    pub fn insert_stream(&mut self, key: &[u8], stream: Stream, millis: u64) {
        self.ask(&[b"HSET", key, PLACEHOLDER, b""], millis);
        self.streams.insert(key.to_vec(), Rc::new(stream));
    }

    pub fn dump(&mut self, key: &[u8], millis: u64) -> Option<Vec<u8>> {
        if self.is_stream(key, millis) {
            return Some(self.streams[key].dump());
        }
        let (make, reply): (&[u8], _) = match &self.ask(&[b"TYPE", key], millis)[..] {
            b"+string\r\n" => (b"SET", self.ask(&[b"GET", key], millis)),
            b"+list\r\n" => (b"RPUSH", self.ask(&[b"LRANGE", key, b"0", b"-1"], millis)),
            b"+hash\r\n" => (b"HSET", self.ask(&[b"HGETALL", key], millis)),
            b"+set\r\n" => (b"SADD", self.ask(&[b"SMEMBERS", key], millis)),
            b"+zset\r\n" => (b"ZADD", self.ask(&[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"], millis)),
            _ => return None,
        };
        let (mut parts, mut dump) = (strings(&reply), Vec::with_capacity(reply.len() + 32));
        match make {
            b"SADD" => parts.sort_unstable(),
            b"HSET" => parts.as_chunks_mut::<2>().0.sort_unstable(),
            b"ZADD" => parts.chunks_mut(2).for_each(<[_]>::reverse),
            _ => {}
        }
        parts.insert(0, make);
        encode::command(&parts, &mut dump);
        Some(dump)
    }

    /// Replaces a key.
    pub fn restore(&mut self, key: &[u8], dump: &[u8], deadline: Option<u64>, millis: u64) -> Result<(), Refused> {
        if !dump.starts_with(b"*") || frames(dump).next() != Some(dump) {
            return Err(BAD_DUMP.into());
        }
        let mut words: Vec<&[u8]> = Arguments::of(dump).collect();
        self.delete(key, millis);
        if words[0] == b"XADD" {
            self.insert_stream(key, Stream::of_dump(&words[1..]).ok_or(BAD_DUMP)?, millis);
        } else {
            words.insert(1, key);
            self.ask(&words, millis);
        }
        if let Some(deadline) = deadline {
            self.ask(&[b"PEXPIREAT", key, deadline.to_string().as_bytes()], millis);
        }
        Ok(())
    }

    /// The clock of a `Store` never goes back, so the keys that are alive at the old time move to a new one.
    pub fn set_clock_back(&mut self, from: u64, to: u64) {
        let mut new = Keyspace::new(self.seed);
        self.copy_to(from, &mut new, to);
        *self = new;
    }

    /// Copies the keys that are alive at `millis`.
    pub fn copy_to(&mut self, millis: u64, other: &mut Keyspace, other_millis: u64) {
        for key in self.keys(millis) {
            let (dump, deadline) = (self.dump(&key, millis).unwrap_or_default(), self.deadline(&key, millis).flatten());
            other.restore(&key, &dump, deadline, other_millis).expect("a listed key has a dump");
        }
    }
}
