//! A segment with bytes that the node has already received and new ones, as in some retransmissions. The kernel passes
//! on the whole segment. The program must remove the repeated bytes. If it cannot, the connection must be reset, and
//! nothing from the overlap on may be executed.
//!
//! The client is an ordinary connection. Only the one segment is forged on a raw socket. This socket also records the
//! traffic, because the client's own TCP drops replies to bytes that it never sent.

use std::io::{ErrorKind, Read};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};

use dynomite_common::limits::TRIM_BYTES_MAX;
use dynomite_tests::{Client, Datastore, Host, Kind, until};
use socket2::{Domain, Protocol, Socket, Type};

use crate::{Served, count, node_before, taken_in, verdicts};

/// Both directions of one connection, recorded and forged.
struct Wire {
    from_client: Socket,
    from_node: Socket,
    client: SocketAddrV4,
    node: SocketAddrV4,
    /// Sequence number of the client's next byte, and the last acknowledgement it sent.
    next: u32,
    acknowledged: u32,
    /// Bytes that the node sent, in order and without repetitions.
    said: Vec<u8>,
    said_to: Option<u32>,
    /// The node has reset the connection.
    is_reset: bool,
}

const FIN: u8 = 1;
const SYN: u8 = 2;
const RST: u8 = 4;
const PSH_ACK: u8 = 8 | 16;
const TCP_BYTES: usize = 20;

/// Receives every TCP segment from one address to another. Only this test uses these addresses, so no filter is needed,
/// which the kernel would compile for each socket.
fn tap(from: Ipv4Addr, to: Ipv4Addr) -> Socket {
    let socket = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::TCP)).expect("a raw socket");
    let end = |address: Ipv4Addr| SocketAddr::from((address, 0)).into();
    socket.bind(&end(to)).expect("an address of ours");
    socket.connect(&end(from)).expect("another one");
    socket.set_recv_buffer_size(4 << 20).expect("a buffer");
    socket.set_nonblocking(true).expect("nonblocking");
    socket
}

impl Wire {
    fn new(client: SocketAddr, node: SocketAddr) -> Wire {
        let (SocketAddr::V4(client), SocketAddr::V4(node)) = (client, node) else { panic!("IPv4 only") };
        let (from_client, from_node) = (tap(*client.ip(), *node.ip()), tap(*node.ip(), *client.ip()));
        Wire {
            from_client,
            from_node,
            client,
            node,
            next: 0,
            acknowledged: 0,
            said: Vec::new(),
            said_to: None,
            is_reset: false,
        }
    }

    /// Reads the traffic since the last call.
    fn look(&mut self) {
        while let Some(packet) = next(&self.from_client).or_else(|| next(&self.from_node)) {
            self.note(&packet);
        }
    }

    fn note(&mut self, packet: &[u8]) {
        let tcp = &packet[usize::from(packet[0] & 15) * 4..];
        let number = |at: usize| u32::from_be_bytes(tcp[at..at + 4].try_into().expect("four bytes"));
        let port = |at: usize| u16::from_be_bytes([tcp[at], tcp[at + 1]]);
        let (sequence, acknowledged, flags) = (number(4), number(8), tcp[13]);
        let payload = &tcp[usize::from(tcp[12] >> 4) * 4..];
        let end = sequence.wrapping_add(payload.len() as u32 + u32::from(flags & (SYN | FIN) != 0));
        if (port(0), port(2)) == (self.client.port(), self.node.port()) {
            self.next = end;
            self.acknowledged = acknowledged;
            return;
        }
        if (port(0), port(2)) != (self.node.port(), self.client.port()) {
            // Belongs to an earlier connection.
            return;
        }
        self.is_reset |= flags & RST != 0;
        if flags & RST == 0 {
            let from = self.said_to.unwrap_or(sequence);
            let known = from.wrapping_sub(sequence) as usize;
            self.said.extend_from_slice(payload.get(known..).unwrap_or_default());
            self.said_to = Some(if payload.len() > known { end } else { from });
        }
    }

    /// Sends `new` behind more repeated bytes than the program removes.
    fn forge_untrimmable(&self, new: &str) {
        let repeated = VICTIM.repeat(TRIM_BYTES_MAX as usize / VICTIM.len() + 1);
        self.forge(repeated.len() as i32, &(repeated + new));
    }

    /// Sends `bytes` as the client, starting `back` bytes before its next sequence number.
    fn forge(&self, back: i32, bytes: &str) {
        let sequence = self.next.wrapping_sub(back.cast_unsigned());
        let mut tcp = vec![0; TCP_BYTES];
        tcp[0..2].copy_from_slice(&self.client.port().to_be_bytes());
        tcp[2..4].copy_from_slice(&self.node.port().to_be_bytes());
        tcp[4..8].copy_from_slice(&sequence.to_be_bytes());
        tcp[8..12].copy_from_slice(&self.acknowledged.to_be_bytes());
        tcp[12] = (TCP_BYTES as u8 / 4) << 4;
        tcp[13] = PSH_ACK;
        tcp[14..16].copy_from_slice(&512_u16.to_be_bytes());
        tcp.extend_from_slice(bytes.as_bytes());
        let sum = checksum(*self.client.ip(), *self.node.ip(), &tcp);
        tcp[16..18].copy_from_slice(&sum.to_be_bytes());
        // The second call puts the payload into pages, where TCP and most network cards have it.
        self.from_node.send_with_flags(&tcp[..TCP_BYTES], nix::libc::MSG_MORE).expect("the header is queued");
        self.from_node.send(&tcp[TCP_BYTES..]).expect("the forged segment is sent");
    }
}

fn next(mut tap: &Socket) -> Option<Vec<u8>> {
    let mut packet = vec![0; 1 << 16];
    match tap.read(&mut packet) {
        Ok(len) => Some(packet[..len].to_vec()),
        Err(error) if error.kind() == ErrorKind::WouldBlock => None,
        Err(error) => panic!("{error}"),
    }
}

fn checksum(from: Ipv4Addr, to: Ipv4Addr, segment: &[u8]) -> u16 {
    let mut words: Vec<u8> = [from.octets(), to.octets()].concat();
    words.extend([0, 6]);
    words.extend((segment.len() as u16).to_be_bytes());
    words.extend_from_slice(segment);
    let word = |pair: &[u8]| u32::from(pair[0]) << 8 | pair.get(1).map_or(0, |&low| u32::from(low));
    let sum: u64 = words.chunks(2).map(|pair| u64::from(word(pair))).sum();
    let folded = (sum & 0xffff) + (sum >> 16 & 0xffff) + (sum >> 32);
    !((folded & 0xffff) + (folded >> 16)) as u16
}

/// A datastore, a node, a client served by the kernel, and its recorded traffic.
struct Scene {
    datastore: Datastore,
    node: Served,
    client: Client,
    wire: Wire,
}

/// A request whose reply has a known length, sent until the kernel serves the client.
const MISS: &str = "get nothing\r\n";
const GET: &str = "*2\r\n$3\r\nGET\r\n$7\r\nnothing\r\n";
const INCR: &str = "*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n";
/// A command in the forged bytes that must never be executed.
const VICTIM: &str = "*3\r\n$3\r\nSET\r\n$6\r\nvictim\r\n$1\r\n1\r\n";

impl Scene {
    fn new(kind: Kind) -> Option<Scene> {
        let (datastore, node) = node_before(Datastore::start(kind), &[])?;
        let (ask, answer) = if kind == Kind::Redis { (GET, "$-1\r\n") } else { (MISS, "END\r\n") };
        let Host(from) = Host::fresh();
        let client = taken_in(&node, Client::connect_from(from, node.address()), ask, answer);
        let address = client.stream().local_addr().expect("it is connected");
        let mut scene = Scene { wire: Wire::new(address, node.address()), datastore, node, client };
        scene.client.send(ask.as_bytes());
        assert_eq!(scene.client.bytes(answer.len()), answer.as_bytes());
        scene.wire.look();
        scene.wire.said.clear();
        Some(scene)
    }

    /// Sends a request that the kernel must pass to the daemon.
    fn passes(&mut self, bytes: &str, reason: &str) {
        let before = verdicts(&self.node, reason);
        self.client.send(bytes.as_bytes());
        until("it is passed", || verdicts(&self.node, reason) > before);
        self.wire.look();
    }

    /// Expects that the node sends this text and resets the connection, and that the victim's key does not exist.
    fn expect_reset_after(mut self, said: &str) {
        // In either order, because the traffic is recorded on several processors.
        let is_over = dynomite_tests::until::holds_within(dynomite_tests::TIMEOUT, || {
            self.wire.look();
            self.wire.is_reset && self.wire.said.len() >= said.len()
        });
        assert_eq!(String::from_utf8_lossy(&self.wire.said), said);
        assert!(is_over, "the node does not reset the connection");
        if said.is_empty() {
            // Otherwise the client's TCP cannot confirm the reset: it drops segments that acknowledge bytes which it
            // never sent.
            assert_eq!(self.client.rest(), [] as [u8; 0]);
        }
        assert_eq!(count(&self.node, "flows_broken"), 1);
        assert!(verdicts(&self.node, "overlap") > 0);
        self.holds("victim", false);
        self.holds("upload", false);
    }

    /// Expects these replies to a forged segment whose new bytes are `new`, and a connection that still works afterwards,
    /// in the kernel and after its release.
    fn expect_trimmed(&mut self, new: &str, replies: &str) {
        until("the segment is trimmed", || verdicts(&self.node, "trimmed") == 1);
        // The client's TCP accepts the replies once it has sent these bytes, too. The node's TCP drops them.
        self.client.send(new.as_bytes());
        assert_eq!(String::from_utf8_lossy(&self.client.bytes(replies.len())), replies);
        let (ask, answer) = if self.datastore.kind == Kind::Redis { (GET, "$-1\r\n") } else { (MISS, "END\r\n") };
        let mut read = || {
            self.client.send(ask.as_bytes());
            assert_eq!(self.client.bytes(answer.len()), answer.as_bytes());
        };
        let routed = verdicts(&self.node, "routed");
        until("the kernel serves the client again", || {
            read();
            verdicts(&self.node, "routed") > routed
        });
        self.node.post("/v1/kernel?mode=off");
        until("the client is released", || {
            read();
            count(&self.node, "flows_now") == 0
        });
        read();
    }

    fn holds(&self, key: &str, expected: bool) {
        let mut direct = self.datastore.client();
        let is_there = match self.datastore.kind {
            Kind::Redis => direct.ask(&format!("EXISTS {key}")) == dynomite_tests::Value::Integer(1),
            Kind::Memcached => {
                direct.send(format!("get {key}\r\n").as_bytes());
                direct.line() != "END"
            }
        };
        assert_eq!(is_there, expected, "{key} at the datastore");
    }
}

fn end_of(text: &str, len: usize) -> &str {
    &text[text.len() - len..]
}

#[test]
fn forged_segments_in_sequence_are_the_clients() {
    let _alone = crate::alone();
    let Some(scene) = Scene::new(Kind::Redis) else { return };
    scene.wire.forge(GET.len() as i32, GET);
    scene.wire.forge(0, VICTIM);
    until("it is done", || scene.datastore.client().ask("EXISTS victim") == dynomite_tests::Value::Integer(1));
    assert_eq!((count(&scene.node, "flows_broken"), verdicts(&scene.node, "overlap")), (0, 0));
}

#[test]
fn an_overlap_when_nothing_is_outstanding() {
    let _alone = crate::alone();
    let Some(scene) = Scene::new(Kind::Redis) else { return };
    scene.wire.forge_untrimmable(VICTIM);
    scene.expect_reset_after("");
}

#[test]
fn an_overlap_in_the_middle_of_an_upload() {
    let _alone = crate::alone();
    let Some(mut scene) = Scene::new(Kind::Redis) else { return };
    let value = "v".repeat(1000);
    let begin = format!("*3\r\n$3\r\nSET\r\n$6\r\nupload\r\n$1000\r\n{}", &value[..400]);
    scene.passes(&begin, "incomplete");
    scene.wire.forge_untrimmable(&format!("{}\r\n{VICTIM}", &value[400..]));
    scene.expect_reset_after("");
}

#[test]
fn an_overlap_while_the_daemon_owes_answers() {
    let _alone = crate::alone();
    let Some(mut scene) = Scene::new(Kind::Redis) else { return };
    scene.datastore.pause();
    let two = "*3\r\n$3\r\nSET\r\n$5\r\nfirst\r\n$1\r\n1\r\n*2\r\n$4\r\nMGET\r\n$5\r\nfirst\r\n";
    scene.passes(two, "several");
    scene.wire.forge_untrimmable(VICTIM);
    until("it has come", || verdicts(&scene.node, "overlap") > 0);
    scene.datastore.resume();
    scene.expect_reset_after("+OK\r\n*1\r\n$1\r\n1\r\n");
}

#[test]
fn an_overlap_while_the_datastore_owes_an_answer() {
    let _alone = crate::alone();
    let Some(mut scene) = Scene::new(Kind::Redis) else { return };
    scene.datastore.pause();
    scene.passes(GET, "routed");
    scene.wire.forge_untrimmable(VICTIM);
    until("it has come", || verdicts(&scene.node, "overlap") > 0);
    scene.datastore.resume();
    scene.expect_reset_after("$-1\r\n");
}

#[test]
fn a_repeated_request_is_trimmed_and_executed_once() {
    let _alone = crate::alone();
    let Some(mut scene) = Scene::new(Kind::Redis) else { return };
    scene.passes(INCR, "routed");
    assert_eq!(scene.client.line(), ":1");
    scene.wire.forge(INCR.len() as i32, &INCR.repeat(2));
    scene.expect_trimmed(INCR, ":2\r\n");
}

#[test]
fn the_longest_overlap_is_trimmed() {
    let _alone = crate::alone();
    let Some(mut scene) = Scene::new(Kind::Redis) else { return };
    scene.wire.forge(TRIM_BYTES_MAX.cast_signed(), &("x".repeat(TRIM_BYTES_MAX as usize) + INCR));
    scene.expect_trimmed(INCR, ":1\r\n");
}

#[test]
fn a_trimmed_request_waits_for_earlier_replies() {
    let _alone = crate::alone();
    for (earlier, reason, replies) in [(1, "routed", ":1\r\n:2\r\n"), (2, "several", ":1\r\n:2\r\n:3\r\n")] {
        let Some(mut scene) = Scene::new(Kind::Redis) else { return };
        scene.datastore.pause();
        scene.passes(&INCR.repeat(earlier), reason);
        scene.wire.forge(4, &format!("{}{INCR}", end_of(INCR, 4)));
        until("it has come", || verdicts(&scene.node, "trimmed") > 0);
        scene.datastore.resume();
        scene.expect_trimmed(INCR, replies);
    }
}

#[test]
fn segments_that_came_out_of_order_are_trimmed() {
    let _alone = crate::alone();
    let Some(mut scene) = Scene::new(Kind::Redis) else { return };
    scene.wire.forge(-10, &INCR[10..]);
    scene.wire.forge(0, &INCR[..15]);
    scene.expect_trimmed(INCR, ":1\r\n");
}

#[test]
fn a_trimmed_upload_is_intact() {
    let _alone = crate::alone();
    let value = (10_000..14_000).map(|number: u32| number.to_string()).collect::<String>();
    for (kind, head, reason, reply) in [
        (Kind::Redis, "*3\r\n$3\r\nSET\r\n$6\r\nupload\r\n$20000\r\n", "incomplete", "+OK\r\n"),
        (Kind::Memcached, "set upload 0 0 20000\r\n", "unsure", "STORED\r\n"),
    ] {
        let Some(mut scene) = Scene::new(kind) else { return };
        scene.passes(&format!("{head}{}", &value[..15_000]), reason);
        // The program needs several steps for so many bytes.
        scene.wire.forge(14_000, &format!("{}\r\n", &value[1000..]));
        scene.expect_trimmed(&format!("{}\r\n", &value[15_000..]), reply);
        let mut direct = scene.datastore.client();
        direct.send(b"get upload\r\n");
        direct.line();
        assert_eq!(direct.line(), value);
    }
}
