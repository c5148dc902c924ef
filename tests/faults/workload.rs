//! The clients: each sends the requests of one workload to one node, one at a time, and records their outcomes.
//!
//! Each request has one key, so no workload needs a hash tag.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Barrier, RwLock, RwLockWriteGuard};
use std::thread;
use std::time::{Duration, Instant};

use crate::history::{Action, Content, Micros, Operation, Outcome, Workload};
use crate::host::{NODE, REPLY_TIMEOUT};
use crate::resp::{Connection, Reply};
use crate::scenario::{Keys, Scenario};

/// The keys of a workload, or of each of its writers. They are few, so that both sides of a cut write the same ones.
const KEYS: u64 = 4;
/// The periods for which the clients compete for one lock. A lock whose release has failed blocks them no longer.
const LOCK_PERIODS: u64 = 3;
/// A value is the node's number times this, plus a sequence number, so a person can see where it came from.
const VALUES_PER_NODE: u64 = 1_000_000;
const IDLE_KEYS_PER_REQUEST: usize = 250;
/// Stands for a reply that is not a number. No client writes it, so the checkers report it.
const NOT_A_NUMBER: u64 = u64::MAX;

const COMMAND_SCRIPT: &str = "return redis.call(unpack(ARGV))";
const COUNT_SCRIPT: &str = "return redis.call('zincrby', KEYS[1], 1, ARGV[1])";
const FAILING_SCRIPT: &str = "redis.call('zincrby', KEYS[1], 1, ARGV[1]) return redis.error_reply('BUSY by itself')";
const COUNT_SCRIPT_SHA1: &str = "5c1c5276dfa11b5a7a8c088619d91fd264979c2d";
const UNLOCK_SCRIPT: &str =
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0";

/// The state that all clients share with the schedule.
pub struct Load {
    pub origin: Instant,
    pub acknowledged_writes: AtomicUsize,
    pub is_over: AtomicBool,
    /// The start of each round of racing clients.
    round: Barrier,
    /// A copy of `is_over` that does not change within a round, so that no racing client waits for one that has left.
    is_last_round: AtomicBool,
    /// A client holds this lock for reading during each request.
    requests: RwLock<()>,
}

impl Load {
    pub fn new(scenario: &Scenario, origin: Instant) -> Load {
        Load {
            origin,
            acknowledged_writes: AtomicUsize::new(0),
            is_over: AtomicBool::new(false),
            round: Barrier::new(scenario.datacenters().len() * scenario.workloads.len()),
            is_last_round: AtomicBool::new(false),
            requests: RwLock::new(()),
        }
    }

    /// Waits for the requests in progress. No client sends another one while the guard lives.
    pub fn pause(&self) -> RwLockWriteGuard<'_, ()> {
        self.requests.write().expect("a panic ends the process")
    }

    /// Returns false when the load is over. Racing clients wait for each other.
    fn goes_on(&self, keys: Keys) -> bool {
        if keys != Keys::Racing {
            return !self.is_over.load(Ordering::Relaxed);
        }
        if self.round.wait().is_leader() {
            self.is_last_round.store(self.is_over.load(Ordering::Relaxed), Ordering::Relaxed);
        }
        self.round.wait();
        !self.is_last_round.load(Ordering::Relaxed)
    }
}

pub struct Client<'a> {
    scenario: &'a Scenario,
    node: usize,
    workload: Workload,
    random: fastrand::Rng,
    connection: Option<Connection>,
    last_value: u64,
    /// The keys that this client has set or locked and not yet deleted or released, with their values.
    held: Vec<(String, u64)>,
}

impl<'a> Client<'a> {
    pub fn new(scenario: &'a Scenario, node: usize, workload: Workload, random: fastrand::Rng) -> Client<'a> {
        let last_value = node as u64 * VALUES_PER_NODE;
        Client { scenario, node, workload, random, connection: None, last_value, held: Vec::new() }
    }

    /// Sends requests until the load is over. The calling thread must be in the node's namespace.
    pub fn run(mut self, load: &Load, is_host_down: &AtomicBool) -> Vec<Operation> {
        let now = || load.origin.elapsed().as_micros() as Micros;
        let period = self.scenario.period_ms * 1000;
        let mut operations = Vec::new();
        loop {
            // All clients wake at the same instants, which makes their requests concurrent.
            thread::sleep(Duration::from_micros(period - now() % period));
            if !load.goes_on(self.scenario.keys) {
                return operations;
            }
            let _request = load.requests.read().expect("a panic ends the process");
            let (key, action) = self.choose(now() / period);
            let (start, was_host_down) = (now(), is_host_down.load(Ordering::Relaxed));
            let outcome = self.perform(&key, action);
            let (end, is_host_down) = (now(), was_host_down || is_host_down.load(Ordering::Relaxed));
            if let (Action::Lock(token), Outcome::Done(_)) = (action, &outcome) {
                self.held.push((key.clone(), token));
            }
            if action != Action::Read && matches!(outcome, Outcome::Done(_)) {
                load.acknowledged_writes.fetch_add(1, Ordering::Relaxed);
            }
            let (node, workload) = (self.node, self.workload);
            operations.push(Operation { start, end, node, workload, key, action, outcome, is_host_down });
        }
    }

    fn choose(&mut self, period: u64) -> (String, Action) {
        self.last_value += 1;
        let (value, prefix) = (self.last_value, key_prefix(self.workload));
        let is_read = self.scenario.keys != Keys::Racing && self.random.u8(0..4) == 0;
        let hosts = self.scenario.datacenters().len();
        let writer = if is_read { self.random.usize(0..hosts) } else { self.node };
        let action = match self.workload {
            Workload::Locks => {
                let key = format!("{prefix}{}", period / LOCK_PERIODS);
                return match self.held.pop() {
                    Some((held, token)) if held == key && self.random.bool() => (key, Action::Unlock(token)),
                    _ => (key, Action::Lock(value)),
                };
            }
            Workload::Deletes if is_read => {
                let recent = (value % VALUES_PER_NODE).saturating_sub(self.random.u64(1..10));
                return (format!("{prefix}{}", writer as u64 * VALUES_PER_NODE + recent), Action::Read);
            }
            Workload::Deletes if !self.held.is_empty() && self.random.u8(0..5) < 2 => {
                return (self.held.swap_remove(self.random.usize(..self.held.len())).0, Action::Delete);
            }
            Workload::Deletes => {
                self.held.push((format!("{prefix}{value}"), value));
                return (format!("{prefix}{value}"), Action::Write(value));
            }
            Workload::Queues if is_read || self.random.u8(0..4) == 0 => Action::Pop,
            _ if is_read => Action::Read,
            Workload::Counters | Workload::Watch => Action::Increment,
            Workload::Registers => Action::Write(value),
            _ => Action::Add(value),
        };
        let key = match self.scenario.keys {
            Keys::Shared => format!("{prefix}{}", self.random.u64(0..KEYS)),
            Keys::OneWriter if action == Action::Pop => format!("{prefix}{}-{}", self.node, self.random.u64(0..KEYS)),
            Keys::OneWriter => format!("{prefix}{writer}-{}", self.random.u64(0..KEYS)),
            Keys::Racing => format!("{prefix}{}", value % VALUES_PER_NODE),
        };
        (key, action)
    }

    fn perform(&mut self, key: &str, action: Action) -> Outcome {
        let mut connection = match self.connection.take().map_or_else(|| Connection::open(NODE, REPLY_TIMEOUT), Ok) {
            Ok(connection) => connection,
            Err(error) => return Outcome::Failed(error.to_string()),
        };
        let outcome = send(&mut connection, self.workload, key, action, self.scenario.in_scripts);
        // After a timeout a late reply may still come, and after a failed transaction WATCH may still be in force.
        if !matches!(outcome, Err(_) | Ok(Outcome::Failed(_))) {
            self.connection = Some(connection);
        }
        outcome.unwrap_or_else(|error| Outcome::Unknown(error.to_string()))
    }
}

fn send(
    connection: &mut Connection,
    workload: Workload,
    key: &str,
    action: Action,
    in_script: bool,
) -> io::Result<Outcome> {
    let head: &[&str] = if in_script { &["EVAL", COMMAND_SCRIPT, "1", key] } else { &[] };
    let write = |connection: &mut Connection, words: &[&str]| connection.call(&[head, words].concat());
    let value = match action {
        Action::Add(value) | Action::Write(value) | Action::Lock(value) | Action::Unlock(value) => value.to_string(),
        _ => String::new(),
    };
    let reply = match (action, workload) {
        (Action::Increment, Workload::Watch) => return increment_watched(connection, key),
        (Action::Add(_), Workload::Sets) => write(connection, &["SADD", key, &value])?,
        (Action::Add(_), Workload::Hashes) => write(connection, &["HSET", key, &value, "1"])?,
        (Action::Add(_), Workload::Streams) => write(connection, &["XADD", key, "*", "value", &value])?,
        (Action::Add(_), Workload::Scripts) => connection.call(&["EVAL", COUNT_SCRIPT, "1", key, &value])?,
        (Action::Add(_), Workload::CachedScripts) => {
            match connection.call(&["EVALSHA", COUNT_SCRIPT_SHA1, "1", key, &value])? {
                // Client libraries take NOSCRIPT to mean that nothing was executed.
                Reply::Error(text) if text.starts_with("NOSCRIPT") => {
                    connection.call(&["EVAL", COUNT_SCRIPT, "1", key, &value])?
                }
                reply => reply,
            }
        }
        (Action::Add(_), Workload::FailingScripts) => {
            match connection.call(&["EVAL", FAILING_SCRIPT, "1", key, &value])? {
                Reply::Error(text) if text == "BUSY by itself" => Reply::Nil,
                reply => reply,
            }
        }
        (Action::Add(_), _) => write(connection, &["RPUSH", key, &value])?,
        (Action::Increment, _) => write(connection, &["INCR", key])?,
        (Action::Write(_), _) => write(connection, &["SET", key, &value])?,
        (Action::Delete, _) => write(connection, &["DEL", key])?,
        (Action::Read, _) => connection.call(&read_command(workload, key))?,
        (Action::Lock(_), _) => write(connection, &["SET", key, &value, "NX"])?,
        (Action::Unlock(_), _) => connection.call(&["EVAL", UNLOCK_SCRIPT, "1", key, &value])?,
        (Action::Pop, _) => write(connection, &["LPOP", key])?,
    };
    Ok(match (action, reply) {
        (_, Reply::Error(text)) => Outcome::Unknown(text),
        (Action::Lock(_), Reply::Nil) => Outcome::Refused,
        (Action::Unlock(_), Reply::Text(deleted)) if deleted == "0" => Outcome::Refused,
        (Action::Read | Action::Pop | Action::Increment, reply) => Outcome::Done(content(workload, &reply).values),
        _ => Outcome::Done(Vec::new()),
    })
}

fn increment_watched(connection: &mut Connection, key: &str) -> io::Result<Outcome> {
    let mut prepare = || {
        connection.query(&["WATCH", key])?;
        let next = connection.query(&["GET", key])?.texts().first().map_or(0, |text| number(text)).saturating_add(1);
        connection.query(&["MULTI"])?;
        connection.query(&["SET", key, &next.to_string()])?;
        Ok::<_, io::Error>(next)
    };
    let next = match prepare() {
        Ok(next) => next,
        Err(error) => return Ok(Outcome::Failed(error.to_string())),
    };
    Ok(match connection.call(&["EXEC"])? {
        Reply::Nil => Outcome::Refused,
        Reply::Error(text) if text.starts_with("EXECABORT") => Outcome::Failed(text),
        Reply::Array(replies) if replies == [Reply::Text("OK".into())] => Outcome::Done(vec![next]),
        other => Outcome::Unknown(other.texts().join(" ")),
    })
}

fn key_prefix(workload: Workload) -> String {
    format!("{workload:?}:").to_lowercase()
}

/// Writes the idle keys through node 0, and returns one request for each. They count as done when the load begins.
pub fn write_idle_keys(node: &mut Connection, count: u64) -> io::Result<Vec<Operation>> {
    let key = |value: u64| format!("{}{value}", key_prefix(Workload::Idle));
    for first in (0..count).step_by(IDLE_KEYS_PER_REQUEST) {
        let pairs = (first..count).take(IDLE_KEYS_PER_REQUEST).flat_map(|value| [key(value), value.to_string()]);
        let words: Vec<String> = ["MSET".into()].into_iter().chain(pairs).collect();
        node.query(&words.iter().map(String::as_str).collect::<Vec<_>>())?;
    }
    let write = |value| Operation {
        start: 0,
        end: 0,
        node: 0,
        workload: Workload::Idle,
        key: key(value),
        action: Action::Write(value),
        outcome: Outcome::Done(Vec::new()),
        is_host_down: false,
    };
    Ok((0..count).map(write).collect())
}

/// Writes a new key whose value is a number behind so many zeros.
pub fn write_large_key(
    connection: &mut Connection,
    node: usize,
    (value, zeros): (u64, usize),
    load: &Load,
) -> Operation {
    let (workload, now) = (Workload::Idle, || load.origin.elapsed().as_micros() as Micros);
    let (key, start) = (format!("{}large-{value}", key_prefix(workload)), now());
    let reply = connection.query(&["SET", &key, &("0".repeat(zeros) + &value.to_string())]);
    let outcome = reply.map_or_else(|error| Outcome::Unknown(error.to_string()), |_| Outcome::Done(Vec::new()));
    Operation { start, end: now(), node, workload, key, action: Action::Write(value), outcome, is_host_down: false }
}

/// Returns all keys of a workload that a datastore has.
pub fn read_all(datastore: &mut Connection, workload: Workload) -> io::Result<Vec<(String, Content)>> {
    let keys = datastore.query(&["KEYS", &format!("{}*", key_prefix(workload))])?;
    if workload == Workload::Idle && !keys.texts().is_empty() {
        let Reply::Array(values) = datastore.query(&[vec!["MGET"], keys.texts()].concat())? else {
            return Err(io::Error::other("the reply to MGET is no array"));
        };
        let contents = values.iter().map(|value| content(workload, value));
        return Ok(keys.texts().into_iter().map(String::from).zip(contents).collect());
    }
    let read = |key: &str| Ok((key.into(), content(workload, &datastore.query(&read_command(workload, key))?)));
    keys.texts().into_iter().map(read).collect()
}

fn read_command(workload: Workload, key: &str) -> Vec<&str> {
    match workload {
        Workload::Sets => vec!["SMEMBERS", key],
        Workload::Hashes => vec!["HGETALL", key],
        Workload::Scripts | Workload::CachedScripts | Workload::FailingScripts => {
            vec!["ZRANGE", key, "0", "-1", "WITHSCORES"]
        }
        Workload::Lists | Workload::Queues => vec!["LRANGE", key, "0", "-1"],
        Workload::Streams => vec!["XRANGE", key, "-", "+"],
        Workload::Counters
        | Workload::Watch
        | Workload::Registers
        | Workload::Deletes
        | Workload::Locks
        | Workload::Idle => {
            vec!["GET", key]
        }
    }
}

/// Returns the values in a reply. Those of unordered types are sorted.
fn content(workload: Workload, reply: &Reply) -> Content {
    let texts = reply.texts();
    let mut content = Content::default();
    match workload {
        // A field or member stands once for each execution that it has counted, up to two.
        Workload::Hashes | Workload::Scripts | Workload::CachedScripts | Workload::FailingScripts => {
            let executions = |pair: &[&str]| vec![number(pair[0]); if pair.get(1) == Some(&"1") { 1 } else { 2 }];
            content.values = texts.chunks(2).flat_map(executions).collect();
        }
        Workload::Streams => {
            let entry = |entry: &[&str]| (entry[0].to_owned(), entry.get(2).map_or(NOT_A_NUMBER, |text| number(text)));
            (content.stream_ids, content.values) = texts.chunks(3).map(entry).unzip();
        }
        _ => content.values = texts.into_iter().map(number).collect(),
    }
    if matches!(workload, Workload::Sets | Workload::Hashes) {
        content.values.sort_unstable();
    }
    content
}

fn number(text: &str) -> u64 {
    text.parse().unwrap_or(NOT_A_NUMBER)
}
