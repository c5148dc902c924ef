//! A node whose sockets may hold little memory: the kernel may then move a part of a reply and take the rest back. A client gets
//! whole replies all the same, and never the beginning of one with the end of another.

use std::fs;
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dynomite_tests::need::skip;
use dynomite_tests::resp::request;
use dynomite_tests::{Datastore, Node, NodeOptions, Random, TIMEOUT, random, until};

use crate::{count, verdicts};

const CLIENTS: u8 = 4;
const VALUE_BYTES: usize = 60_000;
/// Less than the clients' replies need at one time, and more than a node needs to start.
const LIMIT_BYTES: usize = 200_000;
const START_BYTES: usize = 100_000_000;

/// A cgroup whose sockets may hold so many bytes, gone with the value. Only version 1 has a limit for TCP alone.
struct Narrow(PathBuf);

impl Narrow {
    fn new() -> Option<Narrow> {
        let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
        let fields = mounts.lines().map(|line| line.split(' ').collect::<Vec<_>>());
        let is_memory = |fields: &Vec<&str>| fields[2] == "cgroup" && fields[3].split(',').any(|word| word == "memory");
        let Some(root) = fields.into_iter().find(is_memory).map(|fields| PathBuf::from(fields[1])) else {
            skip("no cgroup of version 1 limits memory here");
            return None;
        };
        let narrow = Narrow(root.join(format!("dynomite-test-{}", std::process::id())));
        match fs::create_dir(&narrow.0).and_then(|()| narrow.allow(START_BYTES)) {
            Ok(()) => Some(narrow),
            Err(error) => {
                skip(&format!("{}: {error}", narrow.0.display()));
                None
            }
        }
    }

    fn allow(&self, bytes: usize) -> io::Result<()> {
        fs::write(self.0.join("memory.kmem.tcp.limit_in_bytes"), bytes.to_string())
    }
}

impl Drop for Narrow {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

/// A script that starts the program in the cgroup.
fn within(cgroup: &Path, program: &Path, directory: &Path) -> PathBuf {
    let script = directory.join("little-memory");
    let text = format!("#!/bin/sh\necho $$ > {}/cgroup.procs\nexec {} \"$@\"\n", cgroup.display(), program.display());
    fs::write(&script, text)
        .and_then(|()| fs::set_permissions(&script, fs::Permissions::from_mode(0o755)))
        .expect("a script");
    script
}

fn long_reply(letter: u8) -> Vec<u8> {
    [format!("${VALUE_BYTES}\r\n").as_bytes(), &[letter; VALUE_BYTES], b"\r\n"].concat()
}

/// Asks for one long value, and for another when the first bytes of that have come. Every byte is looked at when it comes: what
/// follows a part of a reply may be the beginning of another, and then nothing.
fn hurry(client: &mut TcpStream, letters: [u8; 2], pause: Duration) -> io::Result<()> {
    let expected = letters.map(long_reply).concat();
    let mut space = vec![0; 1 << 16];
    let (mut heard, mut asked) = (0, 0);
    while heard < expected.len() {
        if asked < 2 && (asked == 0 || heard > 0) {
            client.write_all(&request([&b"GET"[..], &letters[asked..=asked]]))?;
            asked += 1;
        }
        let count = match client.read(&mut space)? {
            0 => return Err(ErrorKind::UnexpectedEof.into()),
            count => count,
        };
        let is_right = expected[heard..].starts_with(&space[..count]);
        assert!(is_right, "after {heard} bytes came {}", space[..count.min(40)].escape_ascii());
        heard += count;
        if asked < 2 {
            std::thread::sleep(pause);
        }
    }
    Ok(())
}

/// Replies that came whole.
fn client(node: &Node, number: u8, end: Instant) -> io::Result<u64> {
    let letters = [b'a' + 2 * number, b'b' + 2 * number];
    let mut random = Random::from_seed(number.into());
    let mut replies = 0;
    while Instant::now() < end {
        let mut client = TcpStream::connect(node.address()).expect("the node accepts");
        client.set_nodelay(true).expect("an option");
        client.set_read_timeout(Some(TIMEOUT)).expect("an option");
        // One thing at a time, to be taken in.
        for _ in 0..30 {
            client.write_all(&request(["GET", "nothing"]))?;
            client.read_exact(&mut [0; 5])?;
        }
        for _ in 0..20 {
            hurry(&mut client, letters, Duration::from_micros(random.below(5_000) as u64))?;
            replies += 2;
        }
    }
    Ok(replies)
}

#[test]
fn replies_are_whole_where_memory_is_short() {
    let _alone = crate::alone();
    let (Some(_), Some(datastore), Some(narrow)) = (crate::cgroup(), Datastore::redis(), Narrow::new()) else { return };
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut settings = NodeOptions::before(&datastore).line(crate::FORCED).line("timeout: 5000");
    settings.program = within(&narrow.0, &settings.program, directory.path());
    for letter in b'a'..b'a' + 2 * CLIENTS {
        datastore.client().call([&b"SET"[..], &[letter], &[letter; VALUE_BYTES]]);
    }
    let node = Node::start(settings);
    narrow.allow(LIMIT_BYTES).expect("a limit");
    let end = Instant::now() + random::seconds(crate::real_or_emulated(8, 16));
    let replies: u64 = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS)
            .map(|number| {
                scope.spawn({
                    let node = &node;
                    move || client(node, number, end)
                })
            })
            .collect();
        clients.into_iter().map(|client| client.join().expect("a right reply").expect("no reset")).sum()
    });
    let [routed, short, cut] = ["routed", "memory_short", "reply_cut"].map(|reason| verdicts(&node, reason));
    println!(
        "{replies} long replies; {routed} requests routed, {short} not, for want of memory; {cut} replies cut short"
    );
    assert!(routed > 100 && replies > 20 && cut > 0, "hardly a test");
    assert_eq!(count(&node, "flows_spoiled"), 0);
}

/// The daemon's write fails, and it sends the rest over TCP.
#[test]
fn a_local_client_without_memory_for_a_reply_gets_it_over_tcp() {
    let _alone = crate::alone();
    let (Some((datastore, node)), Some(narrow)) = (crate::client_shortcut::node(), Narrow::new()) else { return };
    datastore.client().call([&b"SET"[..], b"a", &[b'a'; VALUE_BYTES]]);
    // A socket belongs to the cgroup of the thread that has opened it.
    let mut client = std::thread::scope(|scope| {
        let connect = || {
            fs::write(narrow.0.join("tasks"), "0").expect("the thread joins");
            crate::client_shortcut::client(&node)
        };
        scope.spawn(connect).join().expect("a client")
    });
    narrow.allow(VALUE_BYTES / 2).expect("a limit");
    client.send(&request(["GET", "a"]));
    until("the shortcut is given up", || count(&node, "client_shortcuts_full") == 1);
    narrow.allow(START_BYTES).expect("a limit");
    assert!(client.frame() == long_reply(b'a'));
}
