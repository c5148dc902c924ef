//! The clients: each sends the requests of one workload to one node, one at a time, and records their outcomes.
//!
//! Each request has one key, so no workload needs a hash tag.

pub mod memcached;
pub mod redis;

use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Barrier, RwLock, RwLockWriteGuard};
use std::thread;
use std::time::{Duration, Instant};

use crate::history::{Action, Micros, Operation, Outcome, Workload};
use crate::host::NODE;
use crate::network::Namespace;
use crate::scenario::{Keys, Scenario};
use crate::store::Connection;

/// The keys of a workload, or of each of its writers. They are few, so that both sides of a cut write the same ones.
const KEYS: u64 = 4;
/// The periods for which the clients compete for one lock. A lock whose release has failed blocks them no longer.
const LOCK_PERIODS: u64 = 3;
/// A value is the node's number times this, plus a sequence number, so a person can see where it came from.
const VALUES_PER_NODE: u64 = 1_000_000;
const IDLE_KEYS_PER_REQUEST: usize = 250;
/// Stands for a reply that is not a number. No client writes it, so the checkers report it.
const NOT_A_NUMBER: u64 = u64::MAX;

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
    /// The host whose node gives this client its cas tokens.
    neighbour: Namespace,
    last_value: u64,
    /// The keys that this client has set or locked and not yet deleted or released, with their values.
    held: Vec<(String, u64)>,
}

impl<'a> Client<'a> {
    pub fn new(
        scenario: &'a Scenario,
        node: usize,
        neighbour: Namespace,
        workload: Workload,
        random: fastrand::Rng,
    ) -> Client<'a> {
        let last_value = node as u64 * VALUES_PER_NODE;
        Client { scenario, node, workload, random, connection: None, neighbour, last_value, held: Vec::new() }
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
        let mut connection =
            match self.connection.take().map_or_else(|| Connection::open(self.scenario.store, NODE), Ok) {
                Ok(connection) => connection,
                Err(error) => return Outcome::Failed(error.to_string()),
            };
        let outcome = match &mut connection {
            Connection::Redis(node) => redis::send(node, self.workload, key, action, self.scenario.in_scripts),
            Connection::Memcached(node) => memcached::send(node, &self.neighbour, self.workload, key, action),
        };
        // After a timeout a late reply may still come, and after a failed transaction WATCH may still be in force.
        if !matches!(outcome, Err(_) | Ok(Outcome::Failed(_))) {
            self.connection = Some(connection);
        }
        outcome.unwrap_or_else(|error| Outcome::Unknown(error.to_string()))
    }
}

fn key_prefix(workload: Workload) -> String {
    format!("{workload:?}:").to_lowercase()
}

/// Writes the idle keys through node 0, and returns one request for each. They count as done when the load begins.
pub fn write_idle_keys(node: &mut Connection, count: u64) -> io::Result<Vec<Operation>> {
    let key = |value: u64| format!("{}{value}", key_prefix(Workload::Idle));
    for first in (0..count).step_by(IDLE_KEYS_PER_REQUEST) {
        let pairs = (first..count).take(IDLE_KEYS_PER_REQUEST).map(|value| (key(value), value.to_string()));
        node.set_all(&pairs.collect::<Vec<_>>())?;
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
    let reply = connection.set(&key, &("0".repeat(zeros) + &value.to_string()));
    let outcome = reply.map_or_else(|error| Outcome::Unknown(error.to_string()), |()| Outcome::Done(Vec::new()));
    Operation { start, end: now(), node, workload, key, action: Action::Write(value), outcome, is_host_down: false }
}

fn number(text: &str) -> u64 {
    text.parse().unwrap_or(NOT_A_NUMBER)
}
