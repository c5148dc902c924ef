//! The tests of the fast path that a start leaves out: our own parsers and tables, which are the same on every kernel, and long runs.

use std::io::{ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::time::Instant;

use dynomite_common::abi::{KernelHash, TokenRange};
use dynomite_common::token::{self, Token};

use super::super::DatastoreProtocol::{Memcache, Resp};
use super::super::{KernelRouting, OwnedKeys, Turn};
use super::trials::{FlowTrial, echo, pass, relayed};
use super::{
    Blocking, CHECK_INTERVAL, Rig, TIMEOUT, TrialError, TrialResult, answer_all, bulk, commands, get, hold,
    is_readable, until, words,
};

pub(crate) const TRIALS: &[FlowTrial] = &[
    (Resp, "300 requests, one at a time", |rig| echo(rig, 100)),
    (Resp, "100 requests that pass", |rig| pass(rig, 100)),
    (Resp, "two requests at once", several),
    (Resp, "a request in pieces", pieces),
    (Resp, "a reply's head in pieces", dribble),
    (Resp, "the table changes", table),
    (Resp, "1 000 operations in order", mixed),
    (Memcache, "memcached: one request, one reply", memcache_echo),
    (Memcache, "memcached: a reply of 1 MB is relayed", memcache_relay),
];

fn several(rig: &Rig) -> TrialResult {
    let mut line = rig.line()?;
    // Two requests in one segment go to the daemon. So does one that arrives while the daemon has them.
    let two = [get("a"), get("b")].concat();
    line.client.write_all(&two)?;
    line.passed(&two)?;
    line.client.write_all(&get("c"))?;
    line.passed(&get("c"))?;
    line.answers(b"$1\r\na\r\n$1\r\nb\r\n$1\r\nc\r\n")?;
    line.routed(&get("d"), b"$1\r\nd\r\n")?;
    // A second request waits while the datastore has the first one. An event follows when it is answered.
    line.asks(&get("e"))?;
    line.client.write_all(&get("f"))?;
    line.reads(&get("f"))?;
    let turn = line.turn();
    hold!(turn == Turn::Wait, "{turn:?} with a request at the datastore");
    line.store.write_all(b"$1\r\ne\r\n")?;
    rig.event(&line.flow)?;
    let turn = line.turn();
    hold!(turn == Turn::Act, "{turn:?} after the event");
    line.answers_after(b"$1\r\ne\r\n", b"$1\r\nf\r\n")?;
    line.routed(&get("g"), b"$1\r\ng\r\n")
}

fn pieces(rig: &Rig) -> TrialResult {
    let mut line = rig.line()?;
    let request = get("key");
    line.client.write_all(&request[..9])?;
    line.passed(&request[..9])?;
    line.client.write_all(&request[9..])?;
    line.passed(&request[9..])?;
    line.answers(b"$1\r\n1\r\n")?;
    line.routed(&request, b"$1\r\n2\r\n")
}

fn dribble(rig: &Rig) -> TrialResult {
    let mut line = rig.line()?;
    line.asks(&get("key"))?;
    for byte in *b"$3\r\nfoo\r\n" {
        line.store.write_all(&[byte])?;
    }
    until("the reply is relayed", || Ok(line.turn() == Turn::Relay))?;
    line.relays()?;
    line.receives(b"$3\r\nfoo\r\n")?;
    line.routed(&get("key"), b"$1\r\n1\r\n")
}

/// After `publish` has returned, nothing is answered by the old rules.
fn table(rig: &Rig) -> TrialResult {
    let mut line = rig.line()?;
    line.routed(&get("key"), b"$1\r\n1\r\n")?;
    let path = rig.handle.path();
    path.publish(None);
    line.client.write_all(&get("key"))?;
    line.passed(&get("key"))?;
    line.answers(b"$-1\r\n")?;
    let Token(token) = token::murmur(&b"mine"[..]);
    let one = |token| vec![TokenRange { first: token, last: token }];
    let keys = |ranges| Some(OwnedKeys { hash: KernelHash::Murmur, tag: Some((b'{', b'}')), ranges });
    path.publish(Some(&KernelRouting { keys: keys(one(token)), commands: commands() }));
    for key in ["mine", "your{mine}", "{mine}{yours}"] {
        line.routed(&get(key), b"$1\r\n2\r\n")?;
    }
    for key in ["yours", "mine{yours}", "mine{", "{}mine"] {
        line.client.write_all(&get(key))?;
        line.passed(&get(key))?;
        line.answers(b"$-1\r\n")?;
    }
    path.publish(Some(&KernelRouting { keys: None, commands: commands() }));
    line.routed(&get("yours"), b"$1\r\n3\r\n")
}

/// A mixture of all cases with checked order. Datastore and daemon reply with the number in the request.
fn mixed(rig: &Rig) -> TrialResult {
    let mut line = rig.line()?;
    let mut store = line.store.try_clone()?;
    let (mut asked, mut random) = (0_u32, 1_u32);
    let mut client = line.client.try_clone()?;
    let (client_end, store_end) = (line.client.try_clone()?, line.store.try_clone()?);
    std::thread::scope(|scope| -> TrialResult {
        // The datastore answers each GET with a value derived from its key.
        scope.spawn(move || {
            let mut space = [0; 4096];
            while let Ok(count @ 1..) = Blocking(&store).read(&mut space) {
                let request = words(&space[..count]);
                let number = request.split("\r\n").nth(4).unwrap_or_default();
                if store.write_all(&answer(number)).is_err() {
                    return;
                }
            }
        });
        // The daemon answers in the same way what the kernel passes to it.
        let node = &mut line.node;
        let flow = &mut line.flow;
        let daemon = scope.spawn(move || -> TrialResult {
            let mut inbox = Vec::new();
            let mut space = vec![0; 1 << 14];
            let mut waiting = false;
            let (mut seen, mut seen_at) = (flow.view(), Instant::now());
            loop {
                let mut is_end = false;
                loop {
                    match node.read(&mut space) {
                        Ok(0) => {
                            is_end = true;
                            break;
                        }
                        Ok(count) => {
                            flow.on_read(count);
                            inbox.extend_from_slice(&space[..count]);
                        }
                        Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                        Err(error) => return Err(error.into()),
                    }
                }
                match flow.turn(node.as_fd()) {
                    Turn::Act => {
                        if !inbox.is_empty() {
                            let text = words_all(&inbox);
                            let whole = text.rfind("\r\n.\r\n").map_or(0, |at| at + 5);
                            let numbers = text[..whole]
                                .split_terminator("\r\n.\r\n")
                                .filter_map(|part| part.rsplit("\r\n").next());
                            let answers: Vec<u8> = numbers.flat_map(answer).collect();
                            inbox.drain(..whole);
                            if inbox.is_empty() {
                                answer_all(node, flow, &answers)?;
                            } else {
                                node.write_all(&answers)?;
                                flow.on_written(answers.len());
                            }
                        }
                        if is_end {
                            hold!(inbox.is_empty(), "the client ended in the middle of {:?}", words(&inbox));
                            return Ok(());
                        }
                    }
                    Turn::Wait => waiting = true,
                    other => return Err(TrialError::from(format!("{other:?}"))),
                }
                if flow.view() != seen {
                    (seen, seen_at) = (flow.view(), Instant::now());
                }
                hold!(seen_at.elapsed() < TIMEOUT, "nothing moves: {seen}, {} bytes incomplete", inbox.len());
                if waiting {
                    waiting = false;
                    std::thread::yield_now();
                } else {
                    // The kernel may serve everything for a while. The daemon checks its flows regularly.
                    is_readable(node, CHECK_INTERVAL)?;
                }
            }
        });
        // The client sends single requests, bursts and partial requests.
        let mut ask = || -> TrialResult {
            while asked < 1000 {
                random ^= random << 13;
                random ^= random >> 17;
                random ^= random << 5;
                let burst = if random.is_multiple_of(4) { 1 + random / 4 % 7 } else { 1 };
                let mut bytes = Vec::new();
                for number in asked..asked + burst {
                    // The dot helps the daemon above to find the end of a request.
                    let key = format!("{number}\r\n.");
                    bytes.extend(get(&key));
                }
                if random.is_multiple_of(5) {
                    let cut = (random as usize / 8) % bytes.len();
                    client.write_all(&bytes[..cut])?;
                    bytes.drain(..cut);
                }
                client.write_all(&bytes)?;
                for number in asked..asked + burst {
                    let expected = answer(&number.to_string());
                    let mut got = vec![0; expected.len()];
                    Blocking(&client).read_exact(&mut got)?;
                    hold!(got == expected, "to {number} came {:?}", words(&got));
                }
                asked += burst;
            }
            Ok(())
        };
        let wakeups = ask();
        client_end.shutdown(Shutdown::Write)?;
        store_end.shutdown(Shutdown::Both)?;
        // The daemon's error comes first, because a client without a reply does not know the reason.
        daemon.join().map_err(|_| "the daemon's thread died")??;
        wakeups
    })?;
    let view = line.flow.view();
    // How many are sent alone and whole depends on the lengths of segments and on how busy the machine is.
    hold!(view.sent >= 50 && view.passed > 0, "hardly a mixture: {view}");
    Ok(())
}

fn memcache_echo(rig: &Rig) -> TrialResult {
    let mut line = rig.line()?;
    for _ in 0..100 {
        line.routed(b"get key\r\n", b"VALUE key 0 5\r\nvalue\r\nEND\r\n")?;
        line.routed(b"get key\r\n", b"END\r\n")?;
        line.routed(b"get key\r\n", b"SERVER_ERROR no\r\n")?;
        let two = b"get key other\r\n";
        line.client.write_all(two)?;
        line.passed(two)?;
        line.answers(b"END\r\n")?;
    }
    let view = line.flow.view();
    hold!(view.done + view.relayed == 300 && view.broken_at.is_none(), "{view}");
    Ok(())
}

fn memcache_relay(rig: &Rig) -> TrialResult {
    let text = "z".repeat(1 << 20);
    let whole = format!("VALUE key 7 {}\r\n{text}\r\nEND\r\n", text.len());
    relayed(rig, b"get key\r\n", whole.as_bytes(), b"END\r\n")
}

fn answer(number: &str) -> Vec<u8> {
    let pad = number.parse::<usize>().unwrap_or(0) % 50 * 100;
    bulk(&format!("{number}:{}", "v".repeat(pad)))
}

fn words_all(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
