//! A Redis in memory with the commands that the writer adds to those of the embedded one: transactions, databases, and dumps.

use std::sync::OnceLock;

use dynomite_embedded::redis::Store;
use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::encode;
use dynomite_protocol::resp::scan::ReplyScanner;
use dynomite_protocol::{Database, Databases, Scanned};

/// The key whose commands are logged.
pub static TRACED: OnceLock<String> = OnceLock::new();

/// Splits bytes into values.
pub fn frames(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || match ReplyScanner::default().scan(bytes) {
        Scanned::Reply { len, .. } => bytes.split_off(..len),
        _ => None,
    })
}

/// Returns the strings and numbers of a reply.
pub fn texts(reply: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(reply);
    let parts = text.split_terminator("\r\n").filter(|line| !line.starts_with(['*', '$']));
    parts.map(|line| line.trim_start_matches([':', '+']).to_owned()).collect()
}

#[derive(Clone)]
pub struct Datastore {
    /// The served databases, and that of the writer's own keys.
    databases: Vec<Store>,
    /// It refuses writes, as after a failure of its disk.
    pub is_refusing: bool,
}

impl Default for Datastore {
    fn default() -> Datastore {
        Datastore::new(0)
    }
}

impl Datastore {
    pub fn new(seed: u64) -> Datastore {
        Datastore { databases: vec![Store::with_seed(seed); 16], is_refusing: false }
    }

    /// Executes the bytes of one write to the connection, and returns the replies.
    pub fn execute(&mut self, commands: &[u8], millis: u64) -> Vec<u8> {
        let (mut out, mut selected, mut is_aborted) = (Vec::new(), 0, false);
        let mut queued: Option<Vec<Vec<&[u8]>>> = None;
        for words in frames(commands).map(|frame| Arguments::of(frame).collect::<Vec<_>>()) {
            match (words[0], &mut queued) {
                (b"MULTI" | b"DISCARD", _) => {
                    queued = (words[0] == b"MULTI").then(Vec::new);
                    out.extend_from_slice(b"+OK\r\n");
                }
                (b"EXEC", _) if std::mem::take(&mut is_aborted) => {
                    queued = None;
                    out.extend_from_slice(b"-EXECABORT previous errors\r\n");
                }
                (b"EXEC", _) => {
                    let queued = queued.take().unwrap_or_default();
                    encode::array_head(queued.len(), &mut out);
                    queued.iter().for_each(|words| self.run(words, &mut selected, millis, &mut out));
                }
                (b"SET" | b"HSET", Some(_)) if self.is_refusing => {
                    is_aborted = true;
                    out.extend_from_slice(b"-MISCONF the disk is full\r\n");
                }
                (_, Some(queued)) => {
                    queued.push(words);
                    out.extend_from_slice(b"+QUEUED\r\n");
                }
                (_, None) => self.run(&words, &mut selected, millis, &mut out),
            }
        }
        out
    }

    fn run(&mut self, words: &[&[u8]], selected: &mut usize, millis: u64, out: &mut Vec<u8>) {
        let start = out.len();
        self.run_quietly(words, selected, millis, out);
        if TRACED.get().is_some_and(|key| words.contains(&key.as_bytes())) && *selected != 15 {
            tracing::info!("{} -> {}", words.join(&b' ').escape_ascii(), out[start..].escape_ascii());
        }
    }

    fn run_quietly(&mut self, words: &[&[u8]], selected: &mut usize, millis: u64, out: &mut Vec<u8>) {
        let database = Database::new(*selected).unwrap_or_default();
        let name = |key| database.name(key).into_owned();
        match words {
            [b"SELECT", number] => *selected = String::from_utf8_lossy(number).parse().unwrap(),
            [b"FUNCTION", b"LIST", ..] => return out.extend_from_slice(b"*0\r\n"),
            [b"FUNCTION", b"DUMP"] => return encode::bulk(b"none", out),
            [b"FUNCTION", ..] => {}
            [b"DUMP", key] => {
                return match self.dump(&name(key), millis) {
                    Some(dump) => encode::bulk(&dump, out),
                    None => out.extend_from_slice(b"$-1\r\n"),
                };
            }
            [b"RESTORE", key, _, dump, ..] => {
                self.restore(&name(key), dump, millis);
            }
            // Several steps for a few keys.
            [b"SCAN", cursor, _, b"1000"] => {
                return self.databases[*selected].execute(&[b"SCAN", cursor, b"COUNT", b"4"], millis, out);
            }
            _ => return self.databases[*selected].execute(words, millis, out),
        }
        out.extend_from_slice(b"+OK\r\n");
    }

    /// The second word is the name of a key, which says in which database the command works.
    pub fn ask(&mut self, words: &[&[u8]], millis: u64) -> Vec<String> {
        let ((database, key), mut reply) = (Database::of_name(words[1]), Vec::new());
        self.databases[usize::from(database.number())].execute(
            &[&[words[0], key], &words[2..]].concat(),
            millis,
            &mut reply,
        );
        texts(&reply)
    }

    /// Returns the names of all keys.
    pub fn keys(&mut self, millis: u64) -> Vec<String> {
        let of = |database: Database| {
            let keys = self.ask(&[b"KEYS", &database.name(b"*")], millis);
            keys.into_iter().map(move |key| String::from_utf8_lossy(&database.name(key.as_bytes())).into_owned())
        };
        Databases::default().iter().flat_map(of).collect()
    }

    fn restore(&mut self, key: &[u8], dump: &[u8], millis: u64) {
        let mut words: Vec<&[u8]> = Arguments::of(dump).collect();
        words.insert(1, key);
        self.ask(&[b"DEL", key], millis);
        self.ask(&words, millis);
    }

    /// Returns the command that makes a key, without the key. Equal keys have equal dumps.
    pub fn dump(&mut self, key: &[u8], millis: u64) -> Option<Vec<u8>> {
        let (make, mut parts) = match self.ask(&[b"TYPE", key], millis)[0].as_str() {
            "string" => ("SET", self.ask(&[b"GET", key], millis)),
            "list" => ("RPUSH", self.ask(&[b"LRANGE", key, b"0", b"-1"], millis)),
            "hash" => ("HSET", self.ask(&[b"HGETALL", key], millis)),
            "set" => ("SADD", self.ask(&[b"SMEMBERS", key], millis)),
            "zset" => ("ZADD", self.ask(&[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"], millis)),
            _ => return None,
        };
        match make {
            "SADD" => parts.sort_unstable(),
            "HSET" => parts.as_chunks_mut::<2>().0.sort_unstable(),
            "ZADD" => parts.chunks_mut(2).for_each(<[String]>::reverse),
            _ => {}
        }
        let mut dump = Vec::new();
        encode::command(&[vec![make.to_owned()], parts].concat(), &mut dump);
        Some(dump)
    }

    /// Copies all keys of another datastore.
    pub fn absorb(&mut self, other: &mut Datastore, millis: u64) {
        for key in other.keys(millis).iter().map(String::as_bytes) {
            self.restore(key, &other.dump(key, millis).unwrap_or_default(), millis);
            if let Some(deadline) = other.ask(&[b"PEXPIRETIME", key], millis).first().filter(|time| *time != "-1") {
                self.ask(&[b"PEXPIREAT", key, deadline.as_bytes()], millis);
            }
        }
    }

    /// Returns each key with its value and its deadline.
    pub fn content(&mut self, millis: u64) -> Vec<(String, String)> {
        let mut keys = self.keys(millis);
        keys.sort_unstable();
        let describe = |key: String| {
            let value = texts(&self.dump(key.as_bytes(), millis).unwrap_or_default()).join(" ");
            let deadline = self.ask(&[b"PEXPIRETIME", key.as_bytes()], millis).concat();
            (key, format!("{value} until {deadline}"))
        };
        keys.into_iter().map(describe).collect()
    }
}
