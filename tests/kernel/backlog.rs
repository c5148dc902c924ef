//! A key of another node is never answered by the local datastore, however clients interrupt each other.
//!
//! A segment that arrives while its socket is locked waits in the socket's backlog, and the kernel program processes it
//! when the lock is released: in the context of a process, which a packet of another client may interrupt. The
//! datastore locks a client's socket when it replies, the daemon when it reads. So one thread of this test does only
//! that, and all packets are delivered on its processor.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::Scope;
use std::time::{Duration, Instant};

use dynomite_common::abi::{KernelHash, TokenRange};
use dynomite_common::token::{self, Token};
use dynomite_fastpath::{Corked, KernelRouting, OwnedKeys, Turn, push};
use dynomite_tests::resp::request;
use dynomite_tests::{Netns, Random, random};
use nix::sched::{CpuSet, sched_setaffinity};
use nix::unistd::Pid;

use crate::rig::{Line, Rig, get};

const CLIENTS: usize = 12;
/// The program takes longest for keys of this length.
const KEY_BYTES: usize = 240;
const OF_DATASTORE: &[u8] = b"$5\r\nstore\r\n";
const OF_DAEMON: &[u8] = b"$5\r\nowner\r\n";

/// This node's half of the tokens.
const OWN: TokenRange = TokenRange { first: 0, last: u32::MAX / 2 };

/// A key of this node or of the other one.
fn key(is_own: bool, random: &mut Random) -> String {
    loop {
        let key: String = random.bytes(KEY_BYTES).into_iter().map(|byte| char::from(b'a' + byte % 26)).collect();
        let Token(token) = token::fnv1a_64(key.as_bytes());
        if (token <= OWN.last) == is_own {
            return key;
        }
    }
}

/// Pins this thread, and those that it starts, to one processor.
fn stay_on(processor: usize) {
    let mut set = CpuSet::new();
    set.set(processor).unwrap();
    // A machine with one processor has no choice.
    let _ = sched_setaffinity(Pid::from_raw(0), &set);
}

/// Delivers all packets between sockets of this namespace on the first processor.
fn deliver_on_first(netns: &Netns) {
    let script = "mount -t sysfs sysfs /sys && echo 1 > /sys/class/net/lo/queues/rx-0/rps_cpus";
    let mut command = netns.command(Path::new("unshare"));
    let status = command.args(["--mount", "sh", "-c", script]).status().expect("unshare starts");
    assert!(status.success(), "packets are not delivered where they should be");
}

/// Locks these sockets repeatedly, for a moment each, as long as this exists.
struct Meddler<'scope>(&'scope AtomicBool);

impl<'scope> Meddler<'scope> {
    fn new<'env>(scope: &'scope Scope<'scope, 'env>, sockets: Vec<TcpStream>, is_over: &'scope AtomicBool) -> Self {
        scope.spawn(move || {
            stay_on(0);
            while !is_over.load(Ordering::Relaxed) {
                sockets.iter().for_each(|socket| _ = socket.peek(&mut [0]));
            }
        });
        Meddler(is_over)
    }
}

impl Drop for Meddler<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// A client that requests one key repeatedly.
struct Asker {
    line: Line,
    request: Vec<u8>,
}

impl Asker {
    fn new(rig: &Rig, request: Vec<u8>) -> Asker {
        let line = rig.line();
        line.client.set_read_timeout(Some(dynomite_tests::TIMEOUT)).unwrap();
        line.node.set_nonblocking(true).unwrap();
        line.store.set_nonblocking(true).unwrap();
        Asker { line, request }
    }

    fn ask(&mut self) {
        self.line.client.write_all(&self.request).unwrap();
    }

    /// Replies as the component that was asked. Returns true if that was the datastore.
    fn is_routed(&mut self) -> bool {
        let Line { client, node, flow, store } = &mut self.line;
        let mut space = [0; 1024];
        let mut heard = |mut end: &TcpStream| match end.read(&mut space) {
            Ok(count) => Some(count),
            Err(error) if error.kind() == ErrorKind::WouldBlock => None,
            Err(error) => panic!("{error}"),
        };
        let mut is_routed = false;
        let give_up_at = Instant::now() + dynomite_tests::TIMEOUT;
        let mut is_answered = || {
            if let Some(count) = heard(node) {
                flow.on_read(count);
                assert_eq!(flow.turn(node.as_fd()), Turn::Act);
                Corked(&*node).write_all(OF_DAEMON).unwrap();
                flow.on_written(OF_DAEMON.len());
                flow.answered();
                push(node).unwrap();
                return true;
            }
            is_routed = heard(store).is_some();
            if is_routed {
                store.write_all(OF_DATASTORE).unwrap();
            }
            is_routed
        };
        while !is_answered() {
            assert!(Instant::now() < give_up_at, "nobody is asked");
            std::hint::spin_loop();
        }
        let mut answer = [0; OF_DATASTORE.len()];
        client.read_exact(&mut answer).unwrap();
        assert_eq!(answer, if is_routed { OF_DATASTORE } else { OF_DAEMON });
        is_routed
    }
}

#[test]
fn keys_of_other_nodes_are_theirs_when_clients_interrupt_each_other() {
    let _alone = crate::alone();
    let (Some(cgroup), Some(netns)) = (crate::cgroup(), Netns::new()) else { return };
    deliver_on_first(&netns);
    let seed = random::seed();
    // With one working buffer for each processor, about one in four thousand of these was routed wrongly.
    let mut random = Random::from_seed(seed);
    netns.within(|| {
        let rig = Rig::new(cgroup, 64);
        let keys = OwnedKeys { hash: KernelHash::Fnv1a64, tag: Some((b'{', b'}')), ranges: vec![OWN] };
        rig.path.publish(Some(&KernelRouting { keys: Some(keys), commands: get() }));
        // For the daemon: a key of the other node, and a command that the kernel does not know. For both the program
        // locates the key.
        let foreign = request(["GET", &key(false, &mut random)]);
        let unknown = request(["STRLEN", &key(true, &mut random)]);
        let own = request(["GET", &key(true, &mut random)]);
        let requests = [foreign, unknown].into_iter().cycle().take(CLIENTS);
        let mut askers: Vec<Asker> = requests.map(|request| Asker::new(&rig, request)).collect();
        let mut routed = Asker::new(&rig, own);
        let nodes: Vec<TcpStream> =
            askers.iter().step_by(2).map(|asker| asker.line.node.try_clone().unwrap()).collect();
        let is_over = &AtomicBool::new(false);
        let (mut asked, mut taken, mut share) = (0, 0, 0);
        std::thread::scope(|scope| {
            let _meddler = Meddler::new(scope, nodes, is_over);
            stay_on(1);
            let end = Instant::now() + random::seconds(8);
            while taken == 0 && (Instant::now() < end || asked < 2_000) {
                for asker in &mut askers {
                    asker.ask();
                    // Packets that arrive at the same time are processed at once, and interrupt nothing.
                    crate::busy_wait(Duration::from_nanos(random.below(4_000) as u64));
                }
                for asker in &mut askers {
                    taken += u32::from(asker.is_routed());
                }
                asked += CLIENTS / 2;
                if asked.is_multiple_of(100 * CLIENTS) {
                    routed.ask();
                    share += u32::from(routed.is_routed());
                }
            }
        });
        println!("{asked} requests for another node's key, {taken} of them routed; {share} for own ones, all routed");
        assert_eq!(share as usize, asked / (100 * CLIENTS));
        assert!(share > 0 && taken == 0, "seed {seed}");
    });
}
