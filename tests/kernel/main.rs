//! The fast path on the running kernel: programs are loaded and sockets adopted for real. Needs root (or CAP_BPF,
//! CAP_NET_ADMIN, CAP_PERFMON) and a cgroup2 mount; without them the tests print that they are skipped.

mod adoption;
mod backlog;
mod cgroup;
mod client_shortcut;
mod clock;
mod databases;
mod datastore_health;
mod guard;
mod installed;
mod leaks;
mod local;
mod losses;
mod memory;
mod order;
mod overlap;
mod owners;
mod pause;
mod proof;
mod replicas;
mod request_patterns;
mod rig;
mod room;
mod share;
mod stalled;
mod starts;
mod stateful;
mod tenants;
mod trust;
mod uploads;
mod usage;
mod users;
mod versions;
mod without;

use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use dynomite_fastpath::probe;
use dynomite_tests::need::skip;
use dynomite_tests::{Client, Cluster, Datastore, Node, NodeOptions, Shape, until};

/// The root of the version 2 hierarchy, or `None` after a message that the calling test is skipped.
fn cgroup() -> Option<PathBuf> {
    if !nix::unistd::geteuid().is_root() {
        skip("loading programs into the kernel needs root");
        return None;
    }
    if let Err(off) = probe::can_load() {
        skip(&off.to_string());
        return None;
    }
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let found =
        mounts.lines().map(|line| line.split(' ').collect::<Vec<_>>()).find(|fields| fields.get(2) == Some(&"cgroup2"));
    if found.is_none() {
        skip("no cgroup2 is mounted");
    }
    Some(found?[1].into())
}

/// These tests load the machine and inspect the programs that are loaded in it, so they run one at a time.
fn alone() -> MutexGuard<'static, ()> {
    static ONE: Mutex<()> = Mutex::new(());
    ONE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Chooses an amount of work or a timeout. The machines of `cargo xtask kernels` pass requests between processes about a
/// hundred times more slowly than real ones, and the timers of a few idle nodes take all their time.
fn real_or_emulated<T>(real: T, emulated: T) -> T {
    if std::env::var_os("DYNOMITE_PATIENCE").is_some() { emulated } else { real }
}

/// Waits for a time that is too short to sleep. A count of `spin_loop` calls is no measure of time: on each call qemu
/// switches to the other processor, and a busy one runs for 4 ms.
fn busy_wait(time: Duration) {
    let end = Instant::now() + time;
    while Instant::now() < end {}
}

/// Does not start without the fast path, which is used however many clients there are.
const FORCED: &str = "kernel: {mode: required, busy_clients_max: 1000000}";

/// A datastore, and a node in front of it whose kernel answers what it can.
fn node(lines: &[&str]) -> Option<(Datastore, Served)> {
    node_before(Datastore::redis(), lines)
}

/// The same in front of another datastore.
fn node_before(datastore: Option<Datastore>, lines: &[&str]) -> Option<(Datastore, Served)> {
    cgroup()?;
    let datastore = datastore?;
    let settings = NodeOptions::before(&datastore);
    let is_given = lines.iter().any(|line| line.starts_with("kernel:"));
    let settings = if is_given { settings } else { settings.line(FORCED) };
    let settings = lines.iter().fold(settings, |settings, line| settings.line(line));
    let node = Served::by(Node::start(settings));
    Some((datastore, node))
}

/// A cluster in which only the first node has the fast path.
fn cluster(shape: Shape) -> Option<Cluster> {
    cgroup()?;
    let mut cluster = Cluster::start(shape)?;
    cluster.members[0].node.settings.lines.push(FORCED.to_owned());
    cluster.members[0].node.restart();
    cluster.until_connected();
    cluster.until_settled();
    until("the fast path is on", || cluster.members[0].node.try_stat("route_on") == Some(1));
    Some(cluster)
}

/// A node whose kernel must answer requests, or the test proves nothing: at its end the number is printed, and a test in
/// which there were too few fails.
struct Served {
    node: Node,
    /// The fewest requests that the kernel must answer.
    share: u64,
}

impl Served {
    fn by(node: Node) -> Served {
        Served { node, share: 1 }
    }
}

impl Deref for Served {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl DerefMut for Served {
    fn deref_mut(&mut self) -> &mut Node {
        &mut self.node
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        // A test that ends its node has looked before.
        if std::thread::panicking() || !self.node.is_running() {
            return;
        }
        let routed = verdicts(&self.node, "routed");
        println!("the kernel answered {routed} requests");
        assert!(routed >= self.share, "hardly a test: {} are its share", self.share);
    }
}

/// How often a program ended for this reason.
#[track_caller]
fn verdicts(node: &Node, reason: &str) -> u64 {
    node.stat(&format!("verdicts_{reason}"))
}

/// A counter of the kernel section.
#[track_caller]
fn count(node: &Node, name: &str) -> u64 {
    node.stat(name)
}

/// A client that the kernel serves.
#[track_caller]
fn adopted(node: &Node) -> Client {
    adopted_by(node, "*2\r\n$3\r\nGET\r\n$12\r\nnothing-here\r\n", "$-1\r\n")
}

/// The same: it sends this request, one at a time and always with this reply, until it is adopted.
#[track_caller]
fn adopted_by(node: &Node, request: &str, reply: &str) -> Client {
    taken_in(node, node.client(), request, reply)
}

#[track_caller]
fn taken_in(node: &Node, mut client: Client, request: &str, reply: &str) -> Client {
    let before = count(node, "flows_adopted");
    let routed = verdicts(node, "routed");
    until("the client is taken in", || {
        for _ in 0..20 {
            client.send(request.as_bytes());
            assert_eq!(client.bytes(reply.len()), reply.as_bytes());
        }
        count(node, "flows_adopted") > before && verdicts(node, "routed") > routed
    });
    client
}

/// Switches the fast path `on` or `off`, which must succeed.
#[track_caller]
fn switch_kernel(node: &Node, mode: &str) {
    let reply = node.post(&format!("/v1/kernel?mode={mode}"));
    assert!(reply.contains("\"route\": {"), "{reply}");
}
