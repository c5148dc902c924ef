//! The writes that must take effect exactly once: increments, pushes, pops and locks. Chooses their keys and commands.
//!
//! All clients share the counters. Each connection has a list of its own. The clients of one datacenter share a queue
//! and a lock, because each datacenter has its own leader. Both get a new key from time to time, so that one fault
//! does not affect all of them.

use std::time::Duration;

use dynomite_base::Moment;
use dynomite_tests::random::Random;
use dynomite_tests::resp::Value;

const COUNTERS: usize = 3;
const QUEUE_SECONDS: u64 = 3;
const LOCK_SECONDS: u64 = 1;
/// Clients that contend for queues and locks often act together, at multiples of this time.
pub const TICK: Duration = Duration::from_millis(100);

/// The effect that a client wants on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Sets a register to this version, or deletes it.
    Version(u64),
    /// Adds both members with this number to a set.
    Transaction(u64),
    Increment,
    /// Appends this element. Elements are unique, and increase in the order of their requests.
    Push(u64),
    Pop,
    /// Takes a lock with this unique value.
    Acquire(u64),
    /// Deletes the lock that was granted for this value.
    Release(u64),
}

#[derive(Clone, Debug)]
pub struct Update {
    pub key: String,
    pub action: Action,
}

impl Update {
    /// Returns a write of a counter, or of the list of this connection. `unique` is a number that was not used before.
    pub fn tally(connection: u32, unique: u64, random: &mut Random) -> Update {
        match random.below(8) {
            0..3 => Update { key: format!("counter{}", random.below(COUNTERS)), action: Action::Increment },
            3 => Update { key: format!("list{connection}"), action: Action::Pop },
            _ => Update { key: format!("list{connection}"), action: Action::Push(unique) },
        }
    }

    /// Returns a write of the current queue or lock of a datacenter.
    pub fn contended(datacenter: usize, unique: u64, random: &mut Random, now: Moment) -> Update {
        let key = |name: &str, seconds: u64| format!("{name}{}:dc{datacenter}", now.0 / 1_000_000_000 / seconds);
        match random.below(8) {
            0..3 => Update { key: key("queue", QUEUE_SECONDS), action: Action::Push(unique) },
            3..6 => Update { key: key("queue", QUEUE_SECONDS), action: Action::Pop },
            _ => Update { key: key("lock", LOCK_SECONDS), action: Action::Acquire(unique) },
        }
    }

    /// Returns the commands. Only a transaction has several.
    pub fn commands(&self) -> Vec<String> {
        let key = &self.key;
        match self.action {
            Action::Version(_) => unreachable!("the oracle makes the commands of registers"),
            Action::Transaction(number) => {
                vec!["MULTI".into(), format!("SADD {key} a{number}"), format!("SADD {key} b{number}"), "EXEC".into()]
            }
            Action::Increment => vec![format!("INCR {key}")],
            Action::Push(element) => vec![format!("RPUSH {key} {element}")],
            Action::Pop => vec![format!("LPOP {key}")],
            Action::Acquire(value) => vec![format!("SET {key} {value} NX")],
            Action::Release(_) => vec![format!("DEL {key}")],
        }
    }

    pub fn is_answered_by(&self, reply: &Value) -> bool {
        match (self.action, reply) {
            (Action::Transaction(_), Value::Array(replies)) => replies.len() == 2,
            (Action::Acquire(_), Value::Simple(status)) => status == "OK",
            (Action::Increment | Action::Push(_), Value::Integer(1..))
            | (Action::Pop, Value::Bulk(_) | Value::Null)
            | (Action::Acquire(_), Value::Null)
            | (Action::Release(_), Value::Integer(0 | 1)) => true,
            _ => false,
        }
    }
}
