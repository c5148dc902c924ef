//! Adopting and releasing flows many times does not increase the memory in use.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::time::Instant;

use dynomite_fastpath::{Flow, FlowProgress, Released};
use dynomite_tests::{random, until};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use crate::rig::Rig;

/// The value in kilobytes of a line of a file in /proc.
pub fn kilobytes(file: &str, name: &str) -> u64 {
    let text = std::fs::read_to_string(file).unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    line.trim_start_matches(':').trim().trim_end_matches(" kB").parse().unwrap()
}

fn ours() -> u64 {
    kilobytes("/proc/self/status", "VmRSS")
}

pub fn kernels() -> u64 {
    kilobytes("/proc/meminfo", "SUnreclaim") + kilobytes("/proc/meminfo", "Percpu")
}

/// A client and the node's end of its connection.
struct Pair {
    client: TcpStream,
    node: TcpStream,
    read: u64,
}

impl Pair {
    fn new(rig: &Rig) -> Pair {
        let (client, node) = rig.pair();
        node.set_nonblocking(true).unwrap();
        Pair { client, node, read: 0 }
    }

    /// Adopts the client. Returns the datastore's end of the flow, and the flow.
    fn adopt(&self, rig: &Rig) -> (TcpStream, Flow) {
        let mut flow = rig.dial();
        let (store, _) = rig.store.accept().unwrap();
        until("the flow is ready", || matches!(flow.on_event(), FlowProgress::Ready));
        flow.adopt(self.node.as_fd(), self.read).unwrap();
        flow.answered();
        (store, flow)
    }

    /// Sends a request through the program, then releases the client.
    fn release(&mut self, flow: &mut Flow) {
        self.client.write_all(b"hello").unwrap();
        let mut space = [0; 16];
        until("it is passed", || self.node.read(&mut space).is_ok_and(|count| count == 5));
        flow.on_read(5);
        self.read += 5;
        assert_eq!(flow.release(self.node.as_fd()), Released::Yes);
    }
}

/// Runs `cycle` for a while, and then until the time is over: the memory in use must not have increased at the end.
fn check(rig: &Rig, warm_up: u32, at_least: u32, at_most: u32, mut cycle: impl FnMut()) {
    (0..warm_up).for_each(|_| cycle());
    until("the first slots have rested", || rig.path.flows_now() == 0);
    let (ours_before, kernels_before) = (ours(), kernels());
    let end = Instant::now() + random::seconds(3);
    let mut cycles = 0;
    while cycles < at_least || cycles < at_most && Instant::now() < end {
        cycle();
        cycles += 1;
    }
    // Sockets and flows are freed after a grace period.
    until("the kernel's memory is back", || kernels() < kernels_before + 16 * 1024);
    let grown = ours().saturating_sub(ours_before);
    println!("{cycles} cycles: ours {grown} kB more, the kernel's {} before, {} after", kernels_before, kernels());
    assert!(grown < 4 * 1024, "{grown} kB more after {cycles} cycles");
}

#[test]
fn memory_is_where_it_was_after_many_adoptions() {
    let _alone = crate::alone();
    let Some(cgroup) = crate::cgroup() else { return };
    let rig = Rig::new(cgroup, 256);
    check(&rig, 500, 500, 100_000, || {
        let mut pair = Pair::new(&rig);
        let (_store, mut flow) = pair.adopt(&rig);
        pair.release(&mut flow);
    });
    // Both ends close one right after the other: on a busy machine the two closes may cross, which is a normal end.
    let resting = resting(&rig.store);
    assert!(resting < 10, "{resting} connections to the datastore did not leave their ports at once");
}

/// The number of closed connections to this listener that still hold their ports (TIME_WAIT).
fn resting(store: &TcpListener) -> usize {
    let port = format!(":{:04X} ", store.local_addr().unwrap().port());
    let connections = std::fs::read_to_string("/proc/net/tcp").unwrap();
    connections.lines().filter(|line| line.contains(&port) && line.split_whitespace().nth(3) == Some("06")).count()
}

/// A thousand flows at a time, a hundred times if the time is sufficient.
#[test]
fn memory_is_where_it_was_after_a_thousand_at_once() {
    const FLOWS: usize = 1000;
    let _alone = crate::alone();
    let (_, files_max) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, files_max, files_max).unwrap();
    if files_max < 5 * FLOWS as u64 {
        return dynomite_tests::need::skip("a thousand flows need five thousand descriptors");
    }
    let Some(cgroup) = crate::cgroup() else { return };
    let rig = Rig::new(cgroup, FLOWS as u32);
    let mut pairs: Vec<Pair> = (0..FLOWS).map(|_| Pair::new(&rig)).collect();
    check(&rig, 2, 2, 100, || {
        let mut flows: Vec<_> = pairs.iter().map(|pair| pair.adopt(&rig)).collect();
        assert_eq!(rig.path.flows_now(), FLOWS as u32);
        for (pair, (_, flow)) in pairs.iter_mut().zip(&mut flows) {
            pair.release(flow);
        }
    });
}
