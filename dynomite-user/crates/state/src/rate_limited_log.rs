//! Log messages shared by all workers, so that each is logged once: datastore and peers lost and found, clients
//! rejected and closed.
//! Owns: what was logged last. Knows nothing of: connections, requests.

use std::fmt::Display;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use dynomite_base::{Address, Moment, lock};

#[derive(Debug, Default)]
pub struct RateLimitedLog {
    datastore: Condition,
    refused: RateLimit,
    without_descriptor: RateLimit,
    overflowed: RateLimit,
    too_large: RateLimit,
    unaccepted: RateLimit,
    flows: RateLimit,
    resets: RateLimit,
    handshakes: RateLimit,
    refuses_tracking: AtomicBool,
}

impl RateLimitedLog {
    /// A connection to the datastore was lost or could not be established. One that never worked is ignored while
    /// others work, unless `is_sure` is set.
    pub fn lost(&self, address: &Address, is_sure: bool, why: &dyn Display, now: Moment) {
        if (is_sure || !self.datastore.is_good()) && self.datastore.is_due(LoggedFault::Away, now) {
            tracing::warn!("the datastore at {address} is unreachable: {why}");
        }
    }

    /// The datastore rejects the greeting, or requires a password.
    pub fn refuses(&self, address: &Address, reply: &[u8], now: Moment) {
        if self.datastore.is_due(LoggedFault::Refuses, now) {
            let hint = if reply.starts_with(b"-NOAUTH") { " (set requirepass to its password)" } else { "" };
            tracing::error!("the datastore at {address} refuses us: {}{hint}", words_of(reply));
        }
    }

    /// Logged once: it will not change before the datastore is restarted.
    pub fn refuses_tracking(&self, reply: &[u8]) {
        if !self.refuses_tracking.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                "hot_keys: nothing is answered from memory, because the datastore does not report changes (CLIENT TRACKING, Redis 6): {}",
                words_of(reply)
            );
        }
    }

    /// The datastore has sent the first good reply on a connection.
    pub fn found(&self, address: &Address) {
        if self.datastore.recovers() {
            tracing::info!("the datastore at {address} is back");
        }
    }

    /// Returns true if a fault of the datastore was logged, and its end was not.
    pub fn datastore_is_away(&self) -> bool {
        !self.datastore.is_unknown() && !self.datastore.is_good()
    }

    pub fn client_refused(&self, now: Moment) {
        if let Some(count) = self.refused.again(now) {
            tracing::warn!("client_connections is reached: {count} refused since the last such message");
        }
    }

    /// A connection was rejected, or closed to accept another: the remaining descriptors are reserved for the
    /// datastore, peers and the stats port.
    pub fn no_descriptor(&self, now: Moment) {
        if let Some(count) = self.without_descriptor.again(now) {
            tracing::warn!(
                "out of file descriptors: {count} connections refused, or closed before their first request, since the last such message; \
                 raise the limit on open files (LimitNOFILE= of systemd, ulimit -n)"
            );
        }
    }

    pub fn client_overflowed(&self, now: Moment) {
        if let Some(count) = self.overflowed.again(now) {
            tracing::warn!("too many replies are left unread: {count} connections dropped since the last such message");
        }
    }

    /// A client that is still sending its request sees only the closed connection, and not the error.
    pub fn request_too_large(&self, from: &str, error: &[u8], now: Moment) {
        if let Some(count) = self.too_large.again(now) {
            tracing::warn!(
                "a client at {from} is closed: {} (see request_bytes_max and request_arguments_max); {count} since the \
                 last such message",
                words_of(error)
            );
        }
    }

    /// `who` is a node or a client.
    pub fn handshake_failed(&self, who: &str, from: &str, why: &dyn Display, now: Moment) {
        if let Some(count) = self.handshakes.again(now) {
            tracing::warn!("a {who} at {from} is refused: {why}; {count} since the last such message");
        }
    }

    /// The datastore connection on which the kernel answered one client can no longer be used.
    pub fn flow_lost(&self, why: &dyn Display, now: Moment) {
        if let Some(count) = self.flows.again(now) {
            tracing::warn!(
                "fast path: a client's own datastore connection is given up: {why}; the daemon serves the client; {count} \
                 since the last such message"
            );
        }
    }

    /// A client's connection is reset, because it could not be served correctly any more.
    pub fn client_reset(&self, why: &dyn Display, now: Moment) {
        if let Some(count) = self.resets.again(now) {
            tracing::warn!("fast path: a client's connection is reset: {why}; {count} since the last such message");
        }
    }

    /// A connection could not be accepted, usually because of too many open files.
    pub fn cannot_accept(&self, why: &dyn Display, now: Moment) {
        if let Some(count) = self.unaccepted.again(now) {
            tracing::error!("cannot accept a connection: {why}; {count} tries since the last such message");
        }
    }
}

/// A fault of a datastore or a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum LoggedFault {
    Away = 2,
    Refuses = 3,
}

const UNKNOWN: u8 = 0;
const GOOD: u8 = 1;

/// The logged state of a datastore or a peer: each fault is logged once, and so is its end. A fault that comes and goes
/// is logged again after `INTERVAL` if it still exists then. Callers report it with every attempt.
#[derive(Debug, Default)]
pub struct Condition {
    said: AtomicU8,
    /// For each fault: the earliest time of the next message, in nanoseconds in the units of `Moment`.
    due_at: [AtomicU64; 2],
    /// The last reason that `is_due_for` has let through.
    reason: Mutex<String>,
}

impl Condition {
    /// Records a fault. Returns true if it should be logged.
    pub fn is_due(&self, fault: LoggedFault, now: Moment) -> bool {
        let said = self.said.load(Ordering::Relaxed);
        said != fault as u8 && self.say(fault, now)
    }

    /// The same, but a fault that goes on for another reason is logged again after `INTERVAL`.
    pub fn is_due_for(&self, fault: LoggedFault, why: &dyn Display, now: Moment) -> bool {
        let (mut logged, why) = (lock(&self.reason), why.to_string());
        let is_due = if *logged == why { self.is_due(fault, now) } else { self.say(fault, now) };
        if is_due {
            *logged = why;
        }
        is_due
    }

    /// Returns false if this fault was logged within `INTERVAL`.
    fn say(&self, fault: LoggedFault, now: Moment) -> bool {
        is_due(&self.due_at[fault as usize - LoggedFault::Away as usize], now) && {
            self.said.store(fault as u8, Ordering::Relaxed);
            true
        }
    }

    /// Records that all is well. Returns true if this should be logged, because a fault was.
    pub fn recovers(&self) -> bool {
        self.said.load(Ordering::Relaxed) != GOOD && self.said.swap(GOOD, Ordering::Relaxed) > GOOD
    }

    /// Returns true if neither a fault nor its end was recorded so far.
    pub fn is_unknown(&self) -> bool {
        self.said.load(Ordering::Relaxed) == UNKNOWN
    }

    pub fn is_good(&self) -> bool {
        self.said.load(Ordering::Relaxed) == GOOD
    }
}

/// Returns true if a message is due, and schedules the next one after `INTERVAL`. Only one of several workers gets true.
fn is_due(due_at: &AtomicU64, now: Moment) -> bool {
    let due = due_at.load(Ordering::Relaxed);
    let next = (now + INTERVAL).0;
    due <= now.0 && due_at.compare_exchange(due, next, Ordering::Relaxed, Ordering::Relaxed).is_ok()
}

/// An event that may be frequent and is logged at most once per `INTERVAL`.
#[derive(Debug, Default)]
pub(super) struct RateLimit {
    unsaid: AtomicU64,
    /// Nanoseconds, as `Moment` counts them.
    due_at: AtomicU64,
}

const INTERVAL: Duration = Duration::from_secs(10);

impl RateLimit {
    /// Counts an event. If a message is due, returns the number of events since the last one.
    pub fn again(&self, now: Moment) -> Option<u64> {
        self.unsaid.fetch_add(1, Ordering::Relaxed);
        is_due(&self.due_at, now).then(|| self.unsaid.swap(0, Ordering::Relaxed))
    }
}

/// Some servers send long error texts.
const WORDS_MAX: usize = 160;

/// Returns the text of an error in a form suitable for a log.
pub fn words_of(error: &[u8]) -> String {
    String::from_utf8_lossy(&error[..error.len().min(WORDS_MAX)]).trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_event_is_logged_at_once_and_later_ones_as_a_count() {
        let (limit, start) = (RateLimit::default(), Moment(5));
        assert_eq!(limit.again(start), Some(1));
        assert!((0..100).all(|_| limit.again(start + INTERVAL / 2).is_none()));
        assert_eq!(limit.again(start + INTERVAL), Some(101));
        assert_eq!(limit.again(start + INTERVAL * 3), Some(1));
    }

    #[test]
    fn a_new_reason_for_a_fault_is_logged_once() {
        let (condition, start) = (Condition::default(), Moment(5));
        let says = |why: &str, now| condition.is_due_for(LoggedFault::Away, &why, now);
        assert!(says("reset", start) && !says("refused", start + INTERVAL / 2));
        assert!(says("refused", start + INTERVAL) && !says("refused", start + INTERVAL * 5));
        assert!(says("certificate", start + INTERVAL * 5) && condition.recovers());
        assert!(says("certificate", start + INTERVAL * 6));
    }

    #[test]
    fn a_lasting_fault_is_logged_once_and_a_flapping_one_at_intervals() {
        let (condition, start) = (Condition::default(), Moment(5));
        assert!(!condition.is_good() && !condition.recovers(), "that all is well is no news at first");
        assert!(condition.is_good());
        let says = |fault, now| condition.is_due(fault, now);
        assert!(says(LoggedFault::Away, start) && !says(LoggedFault::Away, start + INTERVAL * 2));
        assert!(says(LoggedFault::Refuses, start) && !says(LoggedFault::Refuses, start));
        assert!(condition.recovers() && !condition.recovers());
        assert!(!says(LoggedFault::Away, start + INTERVAL / 2) && condition.is_good());
        assert!(says(LoggedFault::Away, start + INTERVAL) && condition.recovers());
    }
}
