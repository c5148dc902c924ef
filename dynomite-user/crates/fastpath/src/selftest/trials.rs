//! The tests of the fast path at every start. Each covers one behaviour of the kernel without which a client would get wrong bytes or none.
//! Owns: the order, simplest first.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use dynomite_common::limits::REPLY_BYTES_MAX;
use socket2::SockRef;

use super::super::DatastoreProtocol::{self, Resp};
use super::super::{AdoptError, FlowProgress, Owed, Released, Turn, sys};
use super::{
    Blocking, Rig, TIMEOUT, TrialError, TrialFlow, TrialResult, bulk, get, hold, set, until, wait_readable, words,
};

/// The protocol, the name and the function of a test.
pub type FlowTrial = (DatastoreProtocol, &'static str, fn(&Rig) -> TrialResult);

pub(crate) const TRIALS: &[FlowTrial] = &[
    (Resp, "one request, one reply", |rig| echo(rig, 3)),
    (Resp, "requests that pass wake the daemon", |rig| pass(rig, 3)),
    (Resp, "bytes that came before adoption", before),
    (Resp, "a reply of 64 KB in pieces", long_reply),
    (Resp, "a reply of 1 MB is relayed", relay),
    (Resp, "a client that does not read", stalled),
    (Resp, "a reply that is cut short", cut),
    (Resp, "the client half-closes", half_closed),
    (Resp, "the node half-closes", node_half_closed),
    (Resp, "the client resets", reset),
    (Resp, "the datastore disconnects", datastore_gone),
    (Resp, "release and ordinary reading after it", release),
    (Resp, "release while bytes come", release_busy),
];

pub fn echo(rig: &Rig, rounds: u64) -> TrialResult {
    let mut line = rig.line()?;
    for _ in 0..rounds {
        line.routed(&get("key"), b"$5\r\nvalue\r\n")?;
        line.routed(&get("key"), b"$-1\r\n")?;
        line.routed(&get("key"), b"-ERR no\r\n")?;
    }
    let view = line.flow.view();
    hold!(view.passed == 0 && view.done == 3 * rounds && view.broken_at.is_none(), "{view}");
    Ok(())
}

pub fn pass(rig: &Rig, rounds: u64) -> TrialResult {
    let mut line = rig.line()?;
    for _ in 0..rounds {
        line.routed(&get("key"), b"$5\r\nvalue\r\n")?;
        let request = set("key", "value");
        line.client.write_all(&request)?;
        line.passed(&request)?;
        line.answers(b"+OK\r\n")?;
    }
    let view = line.flow.view();
    hold!(view.done == rounds && view.broken_at.is_none(), "{view}");
    Ok(())
}

fn before(rig: &Rig) -> TrialResult {
    let (mut client, node) = Rig::pair()?;
    let (mut flow, store) = rig.flow()?;
    client.write_all(&get("early"))?;
    until("TCP counts", || Ok(sys::traffic(node.as_fd())?.received > 0))?;
    let refused = flow.adopt(node.as_fd(), 0);
    hold!(matches!(refused, Err(AdoptError::Busy)), "adopted with bytes unread: {refused:?}");
    let mut space = [0; 64];
    let count = (&node).read(&mut space)?;
    flow.adopt(node.as_fd(), count as u64)?;
    let mut line = TrialFlow { client, node, flow, store };
    line.answers(b"$-1\r\n")?;
    line.routed(&get("late"), b"$1\r\n1\r\n")
}

/// These kernels send all bytes, but count only those in the last page.
const MISCOUNT: &str = "Linux 6.1.196, 6.1.197, 6.12.123 and 6.12.124 have that defect, with which a datastore would send \
    bytes twice; 6.1.195, 6.12.122 and 7.3 work";

fn long_reply(rig: &Rig) -> TrialResult {
    let mut line = rig.line()?;
    let whole = bulk(&"x".repeat(REPLY_BYTES_MAX as usize - 10));
    for parts in [1, 2, 5, 60] {
        line.asks(&get("key"))?;
        let part_len = whole.len() / parts + 1;
        for part in whole.chunks(part_len) {
            let written = line.store.write(part)?;
            hold!(written == part.len(), "the kernel reports {written} of {} bytes as written; {MISCOUNT}", part.len());
        }
        line.receives(&whole)?;
    }
    let view = line.flow.view();
    hold!(view.done == 4 && view.relayed == 0, "{view}");
    Ok(())
}

fn relay(rig: &Rig) -> TrialResult {
    relayed(rig, &get("key"), &bulk(&"y".repeat(1 << 20)), b"$1\r\n1\r\n")
}

/// The daemon forwards the long reply `whole` several times, and the kernel a short one in between.
pub fn relayed(rig: &Rig, request: &[u8], whole: &[u8], short: &[u8]) -> TrialResult {
    let mut line = rig.line()?;
    for _ in 0..3 {
        line.asks(request)?;
        let (mut store, client) = (line.store.try_clone()?, line.client.try_clone()?);
        let mut got = vec![0; whole.len()];
        std::thread::scope(|scope| -> TrialResult {
            let writer = scope.spawn(|| store.write_all(whole));
            let reader = scope.spawn(|| Blocking(&client).read_exact(&mut got));
            rig.event(&line.flow)?;
            hold!(line.turn() == Turn::Relay, "{:?} where a reply is to be relayed", line.turn());
            line.relays()?;
            writer.join().map_err(|_| "the datastore's thread died")??;
            reader.join().map_err(|_| "the client's thread died")??;
            Ok(())
        })?;
        hold!(got == whole, "the relayed reply is another one");
        line.routed(request, short)?;
    }
    let view = line.flow.view();
    hold!(view.done == 3 && view.relayed == 3, "{view}");
    Ok(())
}

/// The client does not read its replies. The datastore's writes must never block; when there is no more space, requests
/// go to the daemon.
fn stalled(rig: &Rig) -> TrialResult {
    let mut line = rig.line()?;
    SockRef::from(&line.client).set_recv_buffer_size(64 << 10)?;
    let reply = bulk(&"z".repeat(40_000));
    line.store.set_nonblocking(true)?;
    let mut routed = 0;
    loop {
        let sent = line.flow.view().sent;
        line.client.write_all(&get("key"))?;
        until("the request goes somewhere", || {
            let view = line.flow.view();
            Ok(view.sent > sent || view.passed > 0)
        })?;
        if line.flow.view().passed > 0 {
            break;
        }
        routed += 1;
        hold!(routed < 1000, "nothing stops the datastore from writing to a client that does not read");
        until("the datastore is asked", || match line.store.read(&mut [0; 64]) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
            Err(error) => Err(error.into()),
        })?;
        // The datastore must be able to write everything at once.
        let written = line.store.write(&reply)?;
        hold!(written == reply.len(), "only {written} bytes were taken");
    }
    line.passed(&get("key"))?;
    for _ in 0..routed {
        line.receives(&reply)?;
    }
    line.answers(b"$-1\r\n")?;
    line.store.set_nonblocking(false)?;
    // After the client's TCP has reported free space, the kernel routes again.
    until("the kernel routes again", || {
        let (sent, passed) = (line.flow.view().sent, line.flow.view().passed);
        line.client.write_all(&get("key"))?;
        until("the request goes somewhere", || Ok(line.flow.view().sent > sent || line.flow.view().passed > passed))?;
        if line.flow.view().sent == sent {
            line.passed(&get("key"))?;
            line.answers(b"$-1\r\n")?;
            return Ok(false);
        }
        Ok(true)
    })
}

/// The kernel may move a part of a reply into the client's socket and take the rest back, for lack of room or memory. The daemon
/// writes the rest on, and nothing comes in between.
fn cut(rig: &Rig) -> TrialResult {
    let reply = bulk(&"c".repeat(60_000));
    for is_lost in [false, false, true] {
        let mut line = rig.line()?;
        line.routed(&get("key"), b"$1\r\n1\r\n")?;
        line.asks(&get("key"))?;
        // There was space when the request was routed.
        let room = SockRef::from(&line.node).send_buffer_size()?;
        SockRef::from(&line.node).set_send_buffer_size(1)?;
        line.store.set_nonblocking(true)?;
        let taken = match line.store.write(&reply) {
            Ok(taken) => taken,
            Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
            Err(error) => return Err(error.into()),
        };
        line.store.set_nonblocking(false)?;
        sys::force_send_buffer(line.node.as_fd(), room as u32)?;
        hold!(taken < reply.len(), "a reply went where there was no room for it");
        if is_lost {
            let owed = line.flow.give_up(line.node.as_fd());
            hold!(owed == Owed::Rest, "{owed:?} with a part of a reply delivered");
            continue;
        }
        line.client.write_all(&get("next"))?;
        line.reads(&get("next"))?;
        let turn = line.turn();
        hold!(turn == Turn::Wait, "{turn:?} with a part of a reply delivered");
        line.store.write_all(&reply[taken..])?;
        until("the rest is relayed", || Ok(line.turn() == Turn::Relay))?;
        line.relays()?;
        line.receives(&reply)?;
        let turn = line.turn();
        hold!(turn == Turn::Act, "{turn:?} when the reply is whole");
        line.answers(b"$-1\r\n")?;
        line.routed(&get("key"), b"$1\r\n2\r\n")?;
    }
    // A datastore that sends data without a request has no rest to write.
    let mut line = rig.line()?;
    line.routed(&get("key"), b"$1\r\n1\r\n")?;
    line.store.write_all(b"+what?\r\n")?;
    rig.event(&line.flow)?;
    let turn = line.turn();
    hold!(turn == Turn::Reset, "{turn:?} when the datastore sends data without a request");
    Ok(())
}

fn half_closed(rig: &Rig) -> TrialResult {
    let mut line = rig.line()?;
    line.asks(&get("key"))?;
    line.client.shutdown(Shutdown::Write)?;
    wait_readable(&line.node)?;
    until("the end is read", || match line.node.read(&mut [0; 16]) {
        Ok(0) => Ok(true),
        Ok(count) => Err(TrialError::from(format!("{count} bytes where there should be an end"))),
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
        Err(error) => Err(error.into()),
    })?;
    line.flow.shut();
    hold!(line.turn() == Turn::Wait, "{:?} with a request at the datastore", line.turn());
    line.store.write_all(b"$3\r\nfoo\r\n")?;
    rig.event(&line.flow)?;
    hold!(line.turn() == Turn::Act, "{:?} after the event", line.turn());
    line.receives(b"$3\r\nfoo\r\n")?;
    drop((line.flow, line.node));
    hold!(Blocking(&line.client).read(&mut [0])? == 0, "the client does not see the end of the connection");
    Ok(())
}

fn node_half_closed(rig: &Rig) -> TrialResult {
    let mut line = rig.line()?;
    line.routed(&get("key"), b"$1\r\n1\r\n")?;
    line.node.shutdown(Shutdown::Write)?;
    hold!(Blocking(&line.client).read(&mut [0])? == 0, "the client does not see the end of the connection");
    Ok(())
}

fn reset(rig: &Rig) -> TrialResult {
    let mut line = rig.line()?;
    line.asks(&get("key"))?;
    SockRef::from(&line.client).set_linger(Some(Duration::ZERO))?;
    let TrialFlow { client, mut node, flow, mut store } = line;
    drop(client);
    wait_readable(&node)?;
    // After a reset, an adopted socket may return "would block" forever, so the state is checked.
    until("the reset is seen", || match node.read(&mut [0; 16]) {
        Ok(0) => Ok(true),
        Ok(_) => Err(TrialError::from("bytes after a reset")),
        Err(error) if error.kind() == ErrorKind::WouldBlock => {
            Ok(node.take_error()?.is_some() || sys::traffic(node.as_fd())?.state != 1)
        }
        Err(_) => Ok(true),
    })?;
    drop((flow, node));
    // The datastore must notice that the client is gone.
    until("the datastore's write does not fail", || match store.write(b"$3\r\nfoo\r\n") {
        Ok(_) => Ok(false),
        Err(_) => Ok(true),
    })
}

fn datastore_gone(rig: &Rig) -> TrialResult {
    for begun in [false, true] {
        let mut line = rig.line()?;
        line.asks(&get("key"))?;
        if begun {
            line.store.write_all(b"$100\r\n")?;
            line.receives(b"$100\r\n")?;
        }
        SockRef::from(&line.store).set_linger(Some(Duration::ZERO))?;
        let TrialFlow { client, node, mut flow, store } = line;
        drop(store);
        wait_readable(&flow)?;
        until("the loss is seen", || Ok(matches!(flow.on_event(), FlowProgress::Lost(_))))?;
        let owed = flow.give_up(node.as_fd());
        hold!(owed == if begun { Owed::Rest } else { Owed::OneAnswer }, "{owed:?}");
        if !begun {
            let is_known = flow.request().is_some_and(|beginning| beginning.starts_with(&get("key")));
            hold!(is_known, "the request cannot be repeated");
            hold!(flow.release(node.as_fd()) == Released::Yes, "not released");
            let (mut client, mut node) = (client, node);
            node.write_all(b"-ERR gone\r\n")?;
            let mut space = [0; 11];
            Blocking(&client).read_exact(&mut space)?;
            client.write_all(b"more")?;
            wait_readable(&node)?;
            hold!(node.read(&mut space)? == 4, "the client's bytes are lost");
        }
    }
    Ok(())
}

fn release(rig: &Rig) -> TrialResult {
    let mut line = rig.line()?;
    line.routed(&get("key"), b"$1\r\n1\r\n")?;
    // With an unanswered request, as when the daemon releases a client.
    let request = set("key", "value");
    line.client.write_all(&request)?;
    line.passed(&request)?;
    let released = line.flow.release(line.node.as_fd());
    hold!(released == Released::Yes, "{released:?}");
    line.answers(b"+OK\r\n")?;
    for round in 0..20 {
        let text = format!("native {round}");
        line.client.write_all(text.as_bytes())?;
        wait_readable(&line.node)?;
        let mut space = [0; 64];
        let count = line.node.read(&mut space)?;
        hold!(space[..count] == *text.as_bytes(), "read {:?}", words(&space[..count]));
    }
    // An idle client with an open gate.
    let mut line = rig.line()?;
    line.routed(&get("key"), b"$1\r\n1\r\n")?;
    let released = line.flow.release(line.node.as_fd());
    hold!(released == Released::Yes, "{released:?} when idle");
    line.client.write_all(b"native")?;
    wait_readable(&line.node)?;
    let mut space = [0; 64];
    hold!(line.node.read(&mut space)? == 6, "data sent after the release is lost");
    Ok(())
}

/// A client that writes continuously is adopted and released repeatedly. Every byte must arrive once and in order. A
/// segment that arrives at the wrong moment may interrupt a release, and this client is reset. If that happens often,
/// the kernel is not suitable.
fn release_busy(rig: &Rig) -> TrialResult {
    for _ in 0..3 {
        if release_whole(rig)? {
            return Ok(());
        }
    }
    Err(TrialError::from("torn again and again"))
}

/// Returns false if a release was interrupted.
fn release_whole(rig: &Rig) -> Result<bool, TrialError> {
    const TOTAL: usize = 1 << 20;
    const ROUNDS: u32 = 5;
    let (client, node) = Rig::pair()?;
    let byte_at = |at: usize| (at % 251) as u8;
    std::thread::scope(|scope| -> Result<bool, TrialError> {
        let writer = scope.spawn(move || -> io::Result<TcpStream> {
            let mut client = client;
            let all: Vec<u8> = (0..TOTAL).map(byte_at).collect();
            for part in all.chunks(777) {
                client.write_all(part)?;
            }
            Ok(client)
        });
        let mut node = node;
        let (mut read, mut rounds) = (0_usize, 0);
        let mut space = vec![0; 1 << 14];
        let (mut flow, mut store) = rig.flow()?;
        let give_up_at = Instant::now() + 4 * TIMEOUT;
        while read < TOTAL {
            hold!(Instant::now() < give_up_at, "{read} bytes read");
            loop {
                match node.read(&mut space) {
                    Ok(0) => return Err(TrialError::from("the connection ended")),
                    Ok(count) => {
                        for (place, &byte) in space[..count].iter().enumerate() {
                            hold!(byte == byte_at(read + place), "byte {} is {byte}", read + place);
                        }
                        read += count;
                        flow.on_read(count);
                    }
                    Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                    Err(error) => return Err(error.into()),
                }
            }
            if rounds < ROUNDS && flow.is_ready() {
                match flow.adopt(node.as_fd(), read as u64) {
                    Ok(()) => {
                        flow.answered();
                        rounds += 1;
                    }
                    Err(AdoptError::Busy) => {}
                    Err(error) => return Err(error.into()),
                }
            } else if flow.is_adopted() {
                match flow.release(node.as_fd()) {
                    Released::Yes => (flow, store) = rig.flow()?,
                    Released::NotYet => {}
                    Released::Torn => return Ok(false),
                }
            }
        }
        drop((flow, store));
        writer.join().map_err(|_| "the client's thread died")??;
        hold!(rounds > 0, "never adopted");
        Ok(true)
    })
}
