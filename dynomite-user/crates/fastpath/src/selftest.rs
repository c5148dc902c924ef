//! The self-test on this machine before the first client: all behaviour of clients and datastores that the kernel could
//! handle wrongly, on artificial loopback connections.
//! Owns: both ends of these connections. Knows nothing of: the real datastore.
//!
//! The tests take a quarter of a second, or up to 30 s on an overloaded host. They delay the start of the node only
//! with `mode: required`, `shortcut` or `local_clients`.

mod extended;
mod local;
mod shortcut;
mod trials;

use std::any::Any;
use std::fmt;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::fd::{AsFd, AsRawFd};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use dynomite_common::abi::{CommandRow, Name};
use dynomite_common::reason::Reason;

use super::{
    AdoptError, Corked, DatastoreProtocol, FastPath, FastPathHandle, Flow, FlowProgress, KernelRouting, Turn, push,
    slots,
};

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
        let advice = advice(&error).map(|advice| format!("; {advice}")).unwrap_or_default();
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

/// Runs the tests of the shortcut up to the first failure.
pub fn run_shortcut(path: &Arc<FastPath>, coverage: Coverage) -> Vec<Trial> {
    let aimed = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|store| {
        path.aim(store.local_addr()?, DatastoreProtocol::Resp)?;
        Ok(store)
    });
    let store = match aimed {
        Ok(store) => store,
        Err(error) => return vec![unable(&error)],
    };
    let rig = &shortcut::ShortcutRig::new(Arc::clone(path), store);
    let trials = each(coverage.select(shortcut::TRIALS, shortcut::EXTENDED).map(|(name, trial)| {
        let trial = move || {
            path.switch_shortcut(true);
            trial(rig)
        };
        (*name, trial)
    }));
    path.switch_shortcut(false);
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

struct Rig {
    handle: FastPathHandle,
    store: TcpListener,
    wakeups: Receiver<()>,
}

/// A client, the node's end of its connection, the flow, and the datastore's end.
struct TrialFlow {
    client: TcpStream,
    node: TcpStream,
    flow: Flow,
    store: TcpStream,
}

impl Rig {
    /// Sets the protocol of clients and datastore, with all keys local.
    fn set_protocol(&self, language: DatastoreProtocol) -> TrialResult {
        let path = self.handle.path();
        path.aim(self.store.local_addr()?, language)?;
        path.publish(Some(&KernelRouting { keys: None, commands: commands() }));
        Ok(())
    }

    /// Returns how often a program has ended for this reason.
    fn times(&self, reason: Reason) -> u64 {
        self.handle.path().tally(reason).times
    }

    fn pair() -> io::Result<(TcpStream, TcpStream)> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let client = TcpStream::connect(listener.local_addr()?)?;
        let (node, _) = listener.accept()?;
        client.set_read_timeout(Some(TIMEOUT))?;
        client.set_write_timeout(Some(TIMEOUT))?;
        client.set_nodelay(true)?;
        node.set_nodelay(true)?;
        node.set_nonblocking(true)?;
        Ok((client, node))
    }

    /// Returns a flow with an established datastore connection, and the datastore's end.
    fn flow(&self) -> Result<(Flow, TcpStream), TrialError> {
        let mut flow = self.handle.dial(&[])?;
        let (store, _) = self.store.accept()?;
        store.set_read_timeout(Some(TIMEOUT))?;
        store.set_write_timeout(Some(TIMEOUT))?;
        store.set_nodelay(true)?;
        until_within(ATTACH_TIMEOUT, UNSEEN, || match flow.on_event() {
            FlowProgress::Ready => Ok(true),
            FlowProgress::Lost(error) => Err(error.into()),
            FlowProgress::Same | FlowProgress::HasData | FlowProgress::Confirmed => Ok(false),
        })?;
        Ok((flow, store))
    }

    fn line(&self) -> Result<TrialFlow, TrialError> {
        let (client, node) = Rig::pair()?;
        let (mut flow, store) = self.flow()?;
        flow.adopt(node.as_fd(), 0)?;
        flow.answered();
        Ok(TrialFlow { client, node, flow, store })
    }

    /// Waits for an event of this flow.
    fn event(&self, flow: &Flow) -> TrialResult {
        let give_up_at = Instant::now() + TIMEOUT;
        loop {
            let mut slots = Vec::new();
            self.handle.take_events(&mut slots);
            if slots.contains(&flow.slot()) {
                return Ok(());
            }
            hold!(Instant::now() < give_up_at, "no event came");
            let _ = self.wakeups.recv_timeout(Duration::from_millis(100));
        }
    }
}

impl TrialFlow {
    /// Sends a request as the client, checks that the datastore receives it, and that the client gets the reply.
    fn routed(&mut self, request: &[u8], reply: &[u8]) -> TrialResult {
        self.asks(request)?;
        self.store.write_all(reply)?;
        self.receives(reply)
    }

    /// Sends a request as the client and checks that the datastore receives it.
    fn asks(&mut self, request: &[u8]) -> TrialResult {
        let sent = self.flow.view().sent;
        self.client.write_all(request)?;
        let mut got = vec![0; request.len()];
        Blocking(&self.store).read_exact(&mut got)?;
        hold!(got == request, "the datastore was asked {:?}", words(&got));
        hold!(self.flow.view().sent == sent + 1, "counted {} requests", self.flow.view().sent);
        Ok(())
    }

    fn receives(&mut self, reply: &[u8]) -> TrialResult {
        let mut got = vec![0; reply.len()];
        let mut at = 0;
        while at < got.len() {
            match self.client.read(&mut got[at..]) {
                Ok(0) => return Err(TrialError::from("the client's connection ended")),
                Ok(count) => at += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    hold!(is_readable(&self.client, TIMEOUT)?, "no reply came");
                }
                Err(error) => return Err(error.into()),
            }
        }
        hold!(got == reply, "the client received {:?}", words(&got));
        Ok(())
    }

    fn turn(&mut self) -> Turn {
        self.flow.turn(self.node.as_fd())
    }

    /// Checks that the daemon reads exactly these bytes and may act on them.
    fn passed(&mut self, bytes: &[u8]) -> TrialResult {
        self.reads(bytes)?;
        let turn = self.turn();
        hold!(turn == Turn::Act, "{turn:?} where the daemon should act");
        Ok(())
    }

    fn reads(&mut self, bytes: &[u8]) -> TrialResult {
        // Waits for events like the daemon, without polling.
        let mut got = Vec::new();
        while got.len() < bytes.len() {
            wait_readable(&self.node)?;
            let mut space = vec![0; 1 << 16];
            loop {
                match self.node.read(&mut space) {
                    Ok(0) => return Err(TrialError::from("the connection ended")),
                    Ok(count) => {
                        self.flow.on_read(count);
                        got.extend_from_slice(&space[..count]);
                    }
                    Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                    Err(error) => return Err(error.into()),
                }
            }
        }
        hold!(got == bytes, "the daemon read {:?}", words(&got));
        Ok(())
    }

    /// Answers everything that the daemon has read.
    fn answers(&mut self, reply: &[u8]) -> TrialResult {
        answer_all(&self.node, &mut self.flow, reply)?;
        self.receives(reply)
    }

    /// Checks that the client gets `first` from the kernel and then the daemon's reply.
    fn answers_after(&mut self, first: &[u8], reply: &[u8]) -> TrialResult {
        answer_all(&self.node, &mut self.flow, reply)?;
        self.receives(first)?;
        self.receives(reply)
    }

    /// Forwards a long reply completely.
    fn relays(&mut self) -> TrialResult {
        let mut space = vec![0; 1 << 16];
        let give_up_at = Instant::now() + TIMEOUT;
        loop {
            hold!(Instant::now() < give_up_at, "the relayed reply does not end");
            let Some((count, is_end)) = self.flow.relay(&mut space)? else {
                wait_readable(&self.flow)?;
                continue;
            };
            let mut at = 0;
            while at < count {
                match self.node.write(&space[at..count]) {
                    Ok(written) => {
                        self.flow.on_written(written);
                        at += written;
                    }
                    Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::yield_now(),
                    Err(error) => return Err(error.into()),
                }
            }
            if is_end {
                self.flow.relayed();
                return Ok(());
            }
        }
    }
}

/// Writes all replies, and notifies the kernel before the client can have read the last one.
fn answer_all(node: &TcpStream, flow: &mut Flow, reply: &[u8]) -> TrialResult {
    let mut at = 0;
    while at < reply.len() {
        let written = Corked(node).write(&reply[at..])?;
        flow.on_written(written);
        at += written;
    }
    flow.answered();
    push(node)?;
    Ok(())
}

/// Reads from a blocking socket that is in a sockmap. There, the kernel ends a read with EAGAIN at any wake-up without data.
/// Datastores and the daemon never block, so only the self-test's ends meet that.
struct Blocking<'a>(&'a TcpStream);

impl Read for Blocking<'_> {
    fn read(&mut self, space: &mut [u8]) -> io::Result<usize> {
        let give_up_at = Instant::now() + TIMEOUT;
        loop {
            match self.0.read(space) {
                Err(error) if error.kind() == ErrorKind::WouldBlock && Instant::now() < give_up_at => {}
                result => return result,
            }
        }
    }
}

fn wait_readable(socket: &impl AsFd) -> TrialResult {
    hold!(is_readable(socket, TIMEOUT)?, "nothing woke the daemon");
    Ok(())
}

/// Returns true if data arrives within this time.
fn is_readable(socket: &impl AsFd, patience: Duration) -> Result<bool, TrialError> {
    let mut poll = mio::Poll::new()?;
    let fd = socket.as_fd().as_raw_fd();
    poll.registry().register(&mut mio::unix::SourceFd(&fd), mio::Token(0), mio::Interest::READABLE)?;
    let mut events = mio::Events::with_capacity(1);
    poll.poll(&mut events, Some(patience))?;
    Ok(!events.is_empty())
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
    fn a_blocking_read_outlasts_a_wake_up_without_data() {
        let (reader, mut writer) = Rig::pair().expect("a connection");
        // A short timeout ends a read with the same error as such a wake-up.
        reader.set_read_timeout(Some(Duration::from_millis(1))).expect("a timeout");
        std::thread::scope(|scope| {
            scope.spawn(|| {
                std::thread::sleep(Duration::from_millis(50));
                writer.write_all(b"late").expect("written");
            });
            assert_eq!(Blocking(&reader).read(&mut [0; 8]).ok(), Some(4));
        });
    }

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
