//! The self-test on this machine before the first client: all behaviour of clients and datastores that the kernel could
//! handle wrongly, on artificial loopback connections.
//! Owns: both ends of these connections. Knows nothing of: the real datastore.
//!
//! The tests take a quarter of a second, or up to 30 s on an overloaded host. They delay the start of the node only
//! with `mode: required` or `local_clients`.

mod extended;
mod local;
mod rig;
mod sockets;
mod trials;

use std::any::Any;
use std::fmt;
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use dynomite_common::abi::{CommandRow, Name};
use dynomite_common::reason::Reason;

use self::rig::{Rig, TrialFlow, answer_all};
use self::sockets::{Blocking, is_readable, wait_readable};
use super::{AdoptError, DatastoreProtocol, FastPath, slots};

/// The tests to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coverage {
    /// At a start: those that decide whether replies are correct on this kernel.
    Essential,
    /// For `kernel-check`, and before a part that has failed is enabled again.
    Full,
}

impl Coverage {
    fn select<T>(self, essential: &'static [T], extended: &'static [T]) -> impl Iterator<Item = &'static T> {
        essential.iter().chain(if self == Coverage::Full { extended } else { &[] })
    }
}

/// One test and its result.
#[derive(Clone, Debug)]
pub struct Trial {
    pub name: &'static str,
    pub took: Duration,
    /// Description of the failure.
    pub fault: Option<String>,
}

type TrialResult = Result<(), TrialError>;

/// The text of a failed check, and its line in this file.
#[derive(Debug)]
pub struct TrialError(String);

impl<E: fmt::Display + 'static> From<E> for TrialError {
    #[track_caller]
    fn from(error: E) -> TrialError {
        let at = std::panic::Location::caller();
        let advice = advice(&error).map_or_default(|advice| format!("; {advice}"));
        TrialError(format!("{error}{advice} ({}:{})", file(at), at.line()))
    }
}

/// Returns advice for the operator about a system error.
fn advice(error: &dyn Any) -> Option<&'static str> {
    let error = match error.downcast_ref::<AdoptError>() {
        Some(AdoptError::Dial(error) | AdoptError::System(error)) => Some(error),
        _ => error.downcast_ref::<io::Error>(),
    };
    match error?.raw_os_error()? {
        libc::EADDRINUSE | libc::EADDRNOTAVAIL => {
            Some("no local port is free: net.ipv4.ip_local_port_range must have room for a port for each flow")
        }
        libc::EMFILE | libc::ENFILE => Some("no descriptor is free: more open files must be allowed (ulimit -n)"),
        libc::ENOMEM | libc::ENOBUFS => Some(MEMORY_ADVICE),
        _ => None,
    }
}

const MEMORY_ADVICE: &str =
    "TCP is short of memory: net.ipv4.tcp_mem or the memory limit of this node's cgroup must allow more";

fn file(at: &std::panic::Location<'_>) -> String {
    at.file().rsplit('/').next().unwrap_or_default().to_owned()
}

/// Returns an error with this text unless the condition holds.
macro_rules! hold {
    ($condition:expr, $($words:tt)*) => {
        if !$condition {
            return Err(TrialError::from(format!($($words)*)));
        }
    };
}

use hold;

/// A test that takes longer hangs. A machine that is busy at the start is slow but not broken.
const TIMEOUT: Duration = Duration::from_secs(20);
/// A socket is seen when it is established or never, and the node should start soon even without the fast path.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval at which the daemon checks its flows without an event.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Runs the tests of `route` up to the first failure.
pub fn run(path: &Arc<FastPath>, coverage: Coverage) -> Vec<Trial> {
    run_with_flows(path, coverage.select(trials::TRIALS, extended::TRIALS).copied())
}

/// A group of tests of the local route.
#[derive(Clone, Copy)]
pub enum LocalPart {
    Requests,
    Fionread,
    Replies,
}

/// Runs tests of the local route up to the first failure.
pub(crate) fn run_local(path: &Arc<FastPath>, part: LocalPart) -> Vec<Trial> {
    let all = match part {
        LocalPart::Requests => local::REQUESTS,
        LocalPart::Fionread => local::FIONREAD,
        LocalPart::Replies => local::REPLIES,
    };
    let trials = run_with_flows(path, all.iter().map(|&(name, trial)| (DatastoreProtocol::Resp, name, trial)));
    path.switch_local(None);
    trials
}

fn run_with_flows(path: &Arc<FastPath>, all: impl Iterator<Item = trials::FlowTrial>) -> Vec<Trial> {
    let store = match TcpListener::bind((Ipv4Addr::LOCALHOST, 0)) {
        Ok(store) => store,
        Err(error) => return vec![unable(&error)],
    };
    let (wake, wakeups) = channel();
    let handle = path.join(Box::new(move || _ = wake.send(())));
    let rig = &Rig { handle, store, wakeups };
    // The self-test has its own slots.
    let flows_max = path.flows_max();
    path.allow_flows(slots::SPARE);
    let mut trials = each(all.map(|(language, name, trial)| {
        let trial = move || rig.set_protocol(language).and_then(|()| trial(rig));
        (name, trial)
    }));
    path.publish(None);
    path.allow_flows(flows_max);
    let is_short = rig.times(Reason::MemoryShort) > 0;
    if let (true, Some(fault)) = (is_short, trials.last_mut().and_then(|trial| trial.fault.as_mut())) {
        *fault += &format!("; {MEMORY_ADVICE}");
    }
    trials
}

fn unable(error: &io::Error) -> Trial {
    Trial { name: "listen", took: Duration::ZERO, fault: Some(error.to_string()) }
}

fn each(all: impl Iterator<Item = (&'static str, impl FnOnce() -> TrialResult)>) -> Vec<Trial> {
    let mut trials = Vec::new();
    for (name, trial) in all {
        let start = Instant::now();
        let fault = trial().err().map(|TrialError(words)| words);
        let failed = fault.is_some();
        trials.push(Trial { name, took: start.elapsed(), fault });
        if failed {
            break;
        }
    }
    trials
}

fn words(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(80)]).into_owned()
}

fn get(key: &str) -> Vec<u8> {
    format!("*2\r\n$3\r\nGET\r\n${}\r\n{key}\r\n", key.len()).into_bytes()
}

fn set(key: &str, value: &str) -> Vec<u8> {
    format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n${}\r\n{value}\r\n", key.len(), value.len()).into_bytes()
}

fn bulk(value: &str) -> Vec<u8> {
    format!("${}\r\n{value}\r\n", value.len()).into_bytes()
}

const UNSEEN: &str = "the datastore's socket was not seen by the adopt program";

#[track_caller]
fn until(what: &'static str, condition: impl FnMut() -> Result<bool, TrialError>) -> TrialResult {
    until_within(TIMEOUT, what, condition)
}

#[track_caller]
fn until_within(
    patience: Duration,
    what: &'static str,
    mut condition: impl FnMut() -> Result<bool, TrialError>,
) -> TrialResult {
    let give_up_at = Instant::now() + patience;
    loop {
        // Checked once more after the limit, because this thread may not have been running.
        let is_late = Instant::now() > give_up_at;
        if condition()? {
            return Ok(());
        }
        if is_late {
            return Err(TrialError::from(what));
        }
        std::thread::yield_now();
    }
}

fn commands() -> Vec<(Name, CommandRow)> {
    let row = CommandRow { args_min: 2, args_max: 2, number: 0 };
    ["get", "strlen"].into_iter().filter_map(Name::new).map(|name| (name, row)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_the_system_come_with_advice() {
        let system = |number| io::Error::from_raw_os_error(number);
        let check = |TrialError(words): TrialError, part: &str| assert!(words.contains(part), "{words}");
        check(TrialError::from(system(libc::EADDRNOTAVAIL)), "ip_local_port_range");
        check(TrialError::from(AdoptError::Dial(system(libc::EADDRINUSE))), "ip_local_port_range");
        check(TrialError::from(AdoptError::System(system(libc::EMFILE))), "ulimit -n");
        assert!(!TrialError::from("words").0.contains(';'));
    }
}
