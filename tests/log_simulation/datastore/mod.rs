//! A Redis 7.0 in memory. It adds to the embedded one what the writer and the clients need:
//!
//! | file | job |
//! |---|---|
//! | this one | transactions, databases, refusals, and the count of the work |
//! | `keyspace`, `streams` | one database, with dumps and streams |
//! | `scripts`, `lua` | EVAL and its interpreter |
//! | `limits` | the sizes at which it closes the connection |
//! | `inspect` | direct access for checks and faults |
//! | `against_redis` | the comparison with a real Redis |

#[cfg(test)]
mod against_redis;
mod inspect;
mod keyspace;
mod limits;
mod lua;
mod scripts;
mod streams;

use std::collections::BTreeMap;
use std::ops::AddAssign;
use std::rc::Rc;
use std::sync::OnceLock;

use dynomite_log::checkpoint::{FAR, Revival};
use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::commands::find;
use dynomite_protocol::resp::scan::ReplyScanner;
use dynomite_protocol::resp::script_digest::Sha;
use dynomite_protocol::resp::{encode, facts, transaction};
use dynomite_protocol::{Database, Request, Scanned};

pub use inspect::texts;
use keyspace::Keyspace;
pub use limits::Limits;

/// The key whose commands are logged.
pub static TRACED: OnceLock<String> = OnceLock::new();

/// The database of the writer's own keys.
pub const OWN_DATABASE: u8 = 15;

const OK: &[u8] = b"+OK\r\n";
const NULL: &[u8] = b"$-1\r\n";
const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";
const DISK_FULL: &str = "MISCONF the disk is full";

/// The text of an error reply.
type Refused = std::borrow::Cow<'static, str>;

/// Splits bytes into values.
pub fn frames(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || match ReplyScanner::default().scan(bytes) {
        Scanned::Reply { len, .. } => bytes.split_off(..len),
        _ => None,
    })
}

/// The keys that a datastore may evict.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Policy {
    #[default]
    NoEviction,
    /// Those with a deadline.
    #[cfg(test)]
    Volatile,
    AllKeys,
    /// Any keys, but the datastore has no limit at present.
    #[cfg(test)]
    Unlimited,
}

/// The work of a datastore. The commands of scripts count like all others.
#[derive(Clone, Copy, Debug, Default)]
pub struct Work {
    pub commands: u64,
    /// The bytes of the commands' words and of their replies.
    pub bytes: u64,
    /// The words that DUMP has written and RESTORE has read.
    pub dumped: u64,
}

impl AddAssign for Work {
    fn add_assign(&mut self, other: Work) {
        self.commands += other.commands;
        self.bytes += other.bytes;
        self.dumped += other.dumped;
    }
}

#[derive(Clone)]
pub struct Datastore {
    /// A save shares each database with the datastore until that uses it.
    databases: Vec<Rc<Keyspace>>,
    scripts: BTreeMap<Sha, Rc<scripts::Script>>,
    /// The time of its clock.
    millis: u64,
    /// The source of `math.random`.
    random: fastrand::Rng,
    work: Work,
    /// When the meter of the cost has last looked at it. A datastore that replaces another one has an earlier time.
    pub seen_at: u64,
    pub policy: Policy,
    pub limits: Limits,
    /// It refuses writes, as after a failure of its disk.
    pub is_refusing: bool,
    /// It is a replica, so it refuses writes, and its keys do not expire.
    pub is_replica: bool,
    /// It is at its memory limit, and can evict nothing.
    pub is_full: bool,
    /// The bytes that INFO shows as used.
    pub used_memory: u64,
    /// The time that INFO shows differs by so many milliseconds from the host's.
    pub clock_error: i64,
    pub evicted: u64,
    flushdb_calls: u64,
    flushall_calls: u64,
    /// It counts so many further keys, which have expired.
    pub unreclaimed: Option<u64>,
    /// The time of its last RDB file, or 0 before the first one. `None`: it never saves.
    pub saved_at: Option<u64>,
}

impl Default for Datastore {
    fn default() -> Datastore {
        Datastore::new(0)
    }
}

/// Returns the name of a command in upper case. One that is too long for a command is cut.
fn upper<'a>(name: &[u8], buffer: &'a mut [u8; 24]) -> &'a [u8] {
    let len = name.len().min(buffer.len());
    buffer[..len].copy_from_slice(&name[..len]);
    buffer.make_ascii_uppercase();
    &buffer[..len]
}

fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

fn number<T: std::str::FromStr>(word: &[u8]) -> Result<T, Refused> {
    let number = str::from_utf8(word).ok().and_then(|text| text.parse().ok());
    number.ok_or("ERR value is not an integer or out of range".into())
}

/// Returns true if COMMAND INFO has this flag for a command.
fn has_flag(name: &[u8], flag: &str) -> bool {
    find(name).is_some_and(|row| facts::flags(row).any(|one| one == flag))
}

/// The keys of seeds are small. So one whose name ends in an odd digit counts as large, and the log does not dump it after a RENAME.
fn memory_of(key: &[u8], dump: &[u8]) -> usize {
    let is_overstated = key.last().is_some_and(|last| b"13579".contains(last));
    dump.len() + if is_overstated { 1 << 20 } else { 0 }
}

impl Datastore {
    pub fn new(seed: u64) -> Datastore {
        let empty = Rc::new(Keyspace::new(seed));
        Datastore {
            databases: vec![empty; 16],
            random: fastrand::Rng::with_seed(seed),
            ..Datastore::without_databases()
        }
    }

    fn without_databases() -> Datastore {
        let (databases, scripts, millis, work, seen_at, policy, is_refusing, is_full) = Default::default();
        Datastore {
            used_memory: 0,
            is_replica: false,
            databases,
            scripts,
            millis,
            random: fastrand::Rng::with_seed(0),
            work,
            seen_at,
            policy,
            is_refusing,
            is_full,
            limits: Limits::default(),
            clock_error: 0,
            evicted: 0,
            flushdb_calls: 0,
            flushall_calls: 0,
            unreclaimed: None,
            saved_at: None,
        }
    }

    /// Returns the datastore as a restart would find it: with its keys, and without its scripts.
    pub fn save(&self) -> Datastore {
        Datastore { scripts: BTreeMap::new(), flushdb_calls: 0, flushall_calls: 0, is_replica: false, ..self.clone() }
    }

    /// It has become a replica, and drops its keys.
    pub fn begin_to_load(&mut self) {
        (self.databases, self.is_replica) = (Datastore::new(self.millis).databases, true);
    }

    /// It gets the keys of a file from its master, also those that have expired since.
    pub fn load_file(&mut self, file: &Datastore) {
        (self.databases, self.millis) = (file.databases.clone(), file.millis);
    }

    pub fn revive(&mut self, Revival { key, deadline, .. }: &Revival) {
        let ((database, key), millis) = (Database::of_name(key), self.millis);
        let keyspace = self.keyspace(database.number().into());
        if keyspace.deadline(key, millis) == Some(Some(*deadline)) {
            _ = keyspace.run(b"PEXPIREAT", &[b"PEXPIREAT", key, FAR.to_string().as_bytes()], millis, &mut Vec::new());
        }
    }

    /// Executes the bytes of one write to a new connection, and returns the replies.
    #[cfg(test)]
    pub fn execute(&mut self, commands: &[u8], millis: u64) -> Vec<u8> {
        self.serve(&mut 0, commands, millis).0
    }

    /// Executes the bytes of one write to a connection, whose database is `selected`. The clock stands still meanwhile.
    /// Returns the replies, and the work for them.
    pub fn serve(&mut self, selected: &mut usize, commands: &[u8], millis: u64) -> (Vec<u8>, Work) {
        self.set_clock(millis);
        self.work = Work::default();
        let (mut out, mut is_aborted) = (Vec::new(), false);
        let mut queued: Option<Vec<Vec<&[u8]>>> = None;
        for words in frames(commands).map(|frame| Arguments::of(frame).collect::<Vec<_>>()) {
            match (upper(words[0], &mut [0; 24]), &mut queued) {
                (name @ (b"MULTI" | b"DISCARD"), _) => {
                    (queued, is_aborted) = ((name == b"MULTI").then(Vec::new), false);
                    out.extend_from_slice(OK);
                }
                (b"EXEC", _) if std::mem::take(&mut is_aborted) => {
                    queued = None;
                    encode::error("EXECABORT Transaction discarded because of previous errors.", &mut out);
                }
                (b"EXEC", _) => {
                    let queued = queued.take().unwrap_or_default();
                    encode::array_head(queued.len(), &mut out);
                    queued.iter().for_each(|words| self.run(words, selected, &mut out));
                }
                (name, queued) if self.is_full && (queued.is_some() || has_flag(name, "denyoom")) => {
                    is_aborted = queued.is_some();
                    encode::error(OUT_OF_MEMORY, &mut out);
                }
                (b"SET" | b"HSET", Some(_)) if self.is_replica => {
                    is_aborted = true;
                    encode::error("READONLY You can't write against a read only replica.", &mut out);
                }
                (b"SET" | b"HSET", Some(_)) if self.is_refusing => {
                    is_aborted = true;
                    encode::error(DISK_FULL, &mut out);
                }
                (_, Some(queued)) => {
                    queued.push(words);
                    out.extend_from_slice(b"+QUEUED\r\n");
                }
                (_, None) => self.run(&words, selected, &mut out),
            }
        }
        (out, self.work)
    }

    /// A key whose deadline has passed stays away if the clock goes back later.
    pub fn set_clock(&mut self, millis: u64) {
        if self.is_replica {
            return;
        }
        if millis < self.millis {
            self.databases.iter_mut().for_each(|keyspace| Rc::make_mut(keyspace).set_clock_back(self.millis, millis));
        }
        self.millis = millis;
    }

    fn run(&mut self, words: &[&[u8]], selected: &mut usize, out: &mut Vec<u8>) {
        let start = out.len();
        if let Err(text) = self.dispatch(words, selected, out) {
            out.truncate(start);
            encode::error(&text, out);
        }
        self.work.commands += 1;
        self.work.bytes += (words.iter().map(|word| word.len()).sum::<usize>() + out.len() - start) as u64;
        if TRACED.get().is_some_and(|key| words.contains(&key.as_bytes())) && *selected != usize::from(OWN_DATABASE) {
            let shown: Vec<String> = words.iter().map(|word| inspect::shorten(word)).collect();
            tracing::info!("{} -> {}", shown.join(" ").escape_debug(), inspect::shorten(&out[start..]).escape_debug());
        }
    }

    fn dispatch(&mut self, words: &[&[u8]], selected: &mut usize, out: &mut Vec<u8>) -> Result<(), Refused> {
        let (millis, mut buffer) = (self.millis, [0; 24]);
        match (upper(words[0], &mut buffer), &words[1..]) {
            (b"SELECT", [database]) => {
                let database = usize::try_from(number::<i64>(database)?).ok().filter(|at| *at < self.databases.len());
                *selected = database.ok_or("ERR DB index is out of range")?;
                out.extend_from_slice(OK);
            }
            (b"FLUSHALL" | b"FLUSHDB", [mode]) if !is(mode, "sync") && !is(mode, "async") => {
                return Err("ERR syntax error".into());
            }
            (b"FLUSHALL", _) => {
                self.flush(None);
                out.extend_from_slice(OK);
            }
            (b"FLUSHDB", _) if self.limits.denies_flushdb => return Err("NOPERM no permission for 'flushdb'".into()),
            (b"FLUSHDB", _) => {
                self.flushdb_calls += 1;
                self.keyspace(*selected).run(b"FLUSHDB", words, millis, out)?;
            }
            (b"INFO", sections) => {
                let info: String = sections.iter().map(|section| self.info(section)).collect();
                encode::bulk(info.as_bytes(), out);
            }
            (b"CONFIG", [b"GET", b"save"]) => encode::command(&["save", self.saved_at.map_or("", |_| "3600 1")], out),
            (b"CONFIG", [b"GET", b"proto-max-bulk-len", ..]) => self.limits.write(out)?,
            (b"GETBIT", [_, offset]) if !self.limits.has_bit(offset) => {
                return Err("ERR bit offset is not an integer or out of range".into());
            }
            (b"COMMAND", [what, command @ ..]) if is(what, "getkeys") => write_keys(command, out)?,
            (b"FUNCTION", [b"LIST", ..]) => encode::array_head(0, out),
            (b"FUNCTION", [b"DUMP"]) => encode::bulk(b"none", out),
            (b"FUNCTION", _) => out.extend_from_slice(OK),
            (name @ (b"EVAL" | b"EVAL_RO" | b"EVALSHA" | b"EVALSHA_RO"), [script, count, rest @ ..]) => {
                self.eval(name, script, count, rest, *selected, out)?;
            }
            (b"SCRIPT", [what, rest @ ..]) => self.script(what, rest, out)?,
            (b"MEMORY", [b"USAGE", key, ..]) => match self.keyspace(*selected).dump(key, millis) {
                Some(dump) => encode::integer(memory_of(key, &dump) as i64, out),
                None => out.extend_from_slice(NULL),
            },
            (b"MOVE", [key, database]) => {
                let (source, target) = (self.keyspace(*selected), number(database)?);
                let (dump, deadline) = (source.dump(key, millis), source.deadline(key, millis).flatten());
                let dump = dump.filter(|_| self.keyspace(target).deadline(key, millis).is_none());
                if let Some(dump) = &dump {
                    self.keyspace(target).restore(key, dump, deadline, millis)?;
                    self.keyspace(*selected).delete(key, millis);
                }
                encode::integer(dump.is_some().into(), out);
            }
            // Several steps for a few keys.
            (b"SCAN", [cursor, _, b"1000"]) => {
                self.keyspace(*selected).run(b"SCAN", &[b"SCAN", cursor, b"COUNT", b"4"], millis, out)?;
            }
            (name, _) => self.work.dumped += self.keyspace(*selected).run(name, words, millis, out)?,
        }
        Ok(())
    }

    fn info(&mut self, section: &[u8]) -> String {
        if is(section, "keyspace") {
            let (millis, mut info) = (self.millis, "# Keyspace\r\n".to_owned());
            for database in 0..self.databases.len() {
                info += &self.keyspace(database).info(database, millis);
            }
            return info
                + &self.unreclaimed.map_or(String::new(), |count| format!("db0:keys={count},expires={count}\r\n"));
        }
        if is(section, "replication") {
            return format!("role:{}\r\n", if self.is_replica { "slave" } else { "master" });
        }
        if is(section, "stats") {
            return format!("evicted_keys:{}\r\n", self.evicted);
        }
        if is(section, "commandstats") {
            let mut text = format!("# Commandstats\r\ncmdstat_flushdb:calls={},usec=0\r\n", self.flushdb_calls);
            // Redis lists only the commands that were called.
            if self.flushall_calls > 0 {
                text += &format!("cmdstat_flushall:calls={},usec=0\r\n", self.flushall_calls);
            }
            return text;
        }
        if is(section, "server") {
            return format!("server_time_usec:{}\r\n", self.millis.saturating_add_signed(self.clock_error) * 1000);
        }
        if is(section, "persistence") {
            return format!("rdb_last_save_time:{}\r\n", self.saved_at.unwrap_or(0) / 1000);
        }
        let (limit, policy) = match self.policy {
            Policy::NoEviction => (0, "noeviction"),
            #[cfg(test)]
            Policy::Volatile => (1 << 30, "volatile-lru"),
            #[cfg(test)]
            Policy::Unlimited => (0, "allkeys-lru"),
            Policy::AllKeys => (1 << 30, "allkeys-lru"),
        };
        let (used, limit) = if self.is_full && limit == 0 { (2, 1) } else { (self.used_memory, limit) };
        format!("# Memory\r\nused_memory:{used}\r\nmaxmemory:{limit}\r\nmaxmemory_policy:{policy}\r\n")
    }

    fn keyspace(&mut self, database: usize) -> &mut Keyspace {
        Rc::make_mut(&mut self.databases[database])
    }
}

/// Answers COMMAND GETKEYS from the table of commands, which other tests compare with a Redis.
fn write_keys(command: &[&[u8]], out: &mut Vec<u8>) -> Result<(), Refused> {
    let (mut frame, mut result) = (Vec::new(), Err("ERR Invalid command specified".into()));
    encode::command(command, &mut frame);
    transaction::each(&frame, |request: &Request<'_>| {
        let count = request.keys().count();
        result = if count > 0 { Ok(()) } else { Err("ERR The command has no key arguments".into()) };
        encode::array_head(count, out);
        request.keys().for_each(|key| encode::bulk(key, out));
    });
    result
}
