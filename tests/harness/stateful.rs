//! Random pipelines of commands that change the connection state, cut at random places. A client of a node must get exactly
//! the replies that a client of Redis gets.
//!
//! Commands that the node refuses on purpose are left out: subscriptions, HELLO and CLIENT between MULTI and EXEC, and other
//! databases. A message that a client publishes to itself may arrive before or after other replies. So in RESP3 the order of
//! messages and the order of replies are compared separately.

use std::time::{Duration, Instant};

use crate::client::Client;
use crate::datastore::Datastore;
use crate::node::Node;
use crate::random::{self, Random};
use crate::resp::{Value, words};
use crate::until::until;

const PLAIN: &[&str] = &[
    "SET k 1",
    "SET w x",
    "GET k",
    "INCR n",
    "DEL k n",
    "HSET h f 1",
    "HGETALL h",
    "ZADD z 1.5 m",
    "ZSCORE z m",
    "ZRANGE z 0 -1 WITHSCORES",
    "RPUSH l a b",
    "LPOP l",
    "LRANGE l 0 -1",
    "PING",
    "PING hello",
    "ECHO hello",
    "EVAL return{1,redis.call('get','k')} 1 k",
    "EVAL redis.setresp(3);return{map={a=1.5}} 0",
    "PUBLISH a m",
    "PUBLISH unsubscribe 0",
    "SPUBLISH s m",
    "MGET k n w",
    "GET",
    "NOSUCH a b",
    "CONFIG NOSUCH",
    "SELECT 0",
    "SELECT x",
    "TYPE k",
];

/// Commands that change the connection state.
const STATEFUL: &[&str] = &[
    "MULTI",
    "MULTI",
    "MULTI x",
    "EXEC",
    "EXEC",
    "EXEC",
    "EXEC x",
    "DISCARD",
    "DISCARD x",
    "WATCH w",
    "WATCH w k",
    "WATCH",
    "UNWATCH",
];

/// Further ones, which are not served between MULTI and EXEC.
const OUTSIDE: &[&str] = &[
    "SUBSCRIBE a",
    "SUBSCRIBE a b",
    "SUBSCRIBE x-unsubscribe",
    "PSUBSCRIBE a* b*",
    "SSUBSCRIBE s",
    "UNSUBSCRIBE",
    "UNSUBSCRIBE a",
    "UNSUBSCRIBE x y z",
    "PUNSUBSCRIBE",
    "PUNSUBSCRIBE a*",
    "SUNSUBSCRIBE",
    "SUNSUBSCRIBE s zz",
    "HELLO 2",
    "HELLO 3",
    "HELLO 4",
    "HELLO",
    "CLIENT REPLY SKIP",
    "CLIENT REPLY ON",
];

/// Commands of another client, between two pipelines.
const OTHERS: &[&str] =
    &["SET w y", "PUBLISH a m", "PUBLISH b m", "PUBLISH x-unsubscribe 0", "SPUBLISH s m", "DEL k", "INCR n"];

const PIPELINES: usize = 12;

/// Compares clients of `node`, which serves `behind`, with clients of `alone`, for this time. `connect` returns a client that has
/// changed nothing yet.
#[track_caller]
pub fn run(node: &Node, behind: &Datastore, alone: &Datastore, time: Duration, connect: impl Fn(&Node) -> Client) {
    let (mut other, mut other_alone) = (node.client(), alone.client());
    let (mut behind_it, mut beside_it) = (behind.client(), alone.client());
    let mut random = Random::from_seed(random::seed());
    let (end, mut clients) = (Instant::now() + time, 0);
    while Instant::now() < end || clients < 50 {
        clients += 1;
        for redis in [&mut behind_it, &mut beside_it] {
            // PUBLISH replies with the number of subscribers.
            until("those before are forgotten", || redis.ask("CLIENT LIST TYPE pubsub").text().is_empty());
        }
        other.ask("FLUSHALL");
        other_alone.ask("FLUSHALL");
        let mut reported = Vec::new();
        let (mut through, mut direct) = (connect(node), Direct::connect(alone));
        let mut is_queueing = false;
        for _ in 0..1 + random.below(PIPELINES) {
            let mut lines: Vec<&str> = Vec::new();
            for _ in 0..1 + random.below(7) {
                lines.extend(pick(&mut random, &mut is_queueing));
            }
            lines.push("PING last");
            let bytes: Vec<u8> = lines.iter().flat_map(|line| words(line)).collect();
            let mut cuts: Vec<usize> = (0..random.below(4)).map(|_| random.below(bytes.len())).collect();
            cuts.sort_unstable();
            reported.push(format!("{lines:?}"));
            let expected = Heard::of(&direct.ask(&bytes));
            through.send_cut(&bytes, &cuts);
            let got = Heard::from(&mut through, &expected);
            assert_eq!(got.in_order(), expected.in_order(), "the last of\n{}", reported.join("\n"));
            if random.one_in(2) {
                let line = random.pick(OTHERS);
                reported.push(format!("another client: {line}"));
                assert_eq!(other.ask(line), other_alone.ask(line), "the last of\n{}", reported.join("\n"));
                // The messages that it causes.
                let expected = Heard::of(&direct.ask(b""));
                let got = Heard::from(&mut through, &expected);
                assert_eq!(got, expected, "the last of\n{}", reported.join("\n"));
            }
        }
        through.send(&words("QUIT"));
        assert_eq!(through.rest(), b"+OK\r\n", "there is more than there should be, behind\n{}", reported.join("\n"));
    }
    println!("{clients} clients");
}

fn pick(random: &mut Random, is_queueing: &mut bool) -> Vec<&'static str> {
    let line = match random.below(10) {
        0..4 => random.pick(PLAIN),
        4..8 => random.pick(STATEFUL),
        8 if random.one_in(8) => "RESET",
        _ if *is_queueing => random.pick(PLAIN),
        _ => random.pick(OUTSIDE),
    };
    match line {
        "MULTI" => *is_queueing = true,
        "EXEC" | "EXEC x" | "DISCARD" | "RESET" => *is_queueing = false,
        _ => {}
    }
    match line {
        // Not at the end of a pipeline: its last reply shows that everything is answered.
        "CLIENT REPLY SKIP" => vec![line, random.pick(PLAIN)],
        // The list has an element, so this does not block.
        "LPOP l" if random.one_in(2) => vec!["RPUSH q x", "BLPOP q 0"],
        "CLIENT REPLY ON" => vec!["CLIENT REPLY OFF", random.pick(PLAIN), random.pick(PLAIN), line],
        _ => vec![line],
    }
}

/// A client of Redis itself that knows when all its requests are answered.
struct Direct {
    client: Client,
    other: Client,
}

impl Direct {
    fn connect(redis: &Datastore) -> Direct {
        Direct { client: redis.client(), other: redis.client() }
    }

    /// Sends `bytes` and returns everything that has arrived after they are answered.
    fn ask(&mut self, bytes: &[u8]) -> Vec<u8> {
        self.client.send(bytes);
        // Redis serves all connections in turn. The requests are executed before the first PING is answered, and their replies
        // are written before the second one is read.
        (0..2).for_each(|_| _ = self.other.ask("PING"));
        self.client.here()
    }
}

/// The frames that a client received. In RESP3 messages may arrive at any time, so they are kept separately.
#[derive(Debug, Default, PartialEq)]
struct Heard {
    replies: Vec<Value>,
    pushes: Vec<Value>,
}

impl Heard {
    fn of(mut bytes: &[u8]) -> Heard {
        let mut heard = Heard::default();
        while !bytes.is_empty() {
            let (next, len) = next(bytes).expect("whole replies");
            heard.add(next);
            bytes = &bytes[len..];
        }
        heard
    }

    /// Reads as many frames as expected, or as arrive in time.
    fn from(client: &mut Client, expected: &Heard) -> Heard {
        let mut heard = Heard::default();
        while heard.replies.len() < expected.replies.len() || heard.pushes.len() < expected.pushes.len() {
            match client.try_next_of(next) {
                Ok(next) => heard.add(next),
                Err(error) => {
                    println!("heard no more: {error}");
                    break;
                }
            }
        }
        heard
    }

    /// Sorts the names in consecutive confirmations: without arguments UNSUBSCRIBE lists channels in no defined order.
    fn in_order(mut self) -> Heard {
        for values in [&mut self.replies, &mut self.pushes] {
            let kind =
                |value: &Value| value.elements().first().map(Value::text).filter(|kind| kind.contains("unsubscribe"));
            for run in values.chunk_by_mut(|a, b| kind(a).is_some() && kind(a) == kind(b)) {
                let mut names: Vec<Value> = run.iter().filter_map(|value| value.elements().get(1).cloned()).collect();
                names.sort_by_key(Value::text);
                for (value, name) in run.iter_mut().zip(names) {
                    if let Value::Array(parts) | Value::Push(parts) = value
                        && kind(&Value::Array(parts.clone())).is_some()
                    {
                        parts[1] = name;
                    }
                }
            }
        }
        self
    }

    fn add(&mut self, (value, pushes): (Value, Vec<Value>)) {
        self.pushes.extend(pushes);
        match value {
            Value::Push(_) => self.pushes.push(value),
            value => self.replies.push(without_id(value)),
        }
    }
}

/// Parses the first value, and the messages inside it. Redis 7.0 writes a message that a transaction publishes to its own
/// client into the array of EXEC, without counting it.
fn next(bytes: &[u8]) -> Option<((Value, Vec<Value>), usize)> {
    let elements = bytes.strip_prefix(b"*").and_then(|rest| {
        let end = rest.iter().position(|byte| *byte == b'\r')?;
        Some((std::str::from_utf8(&rest[..end]).ok()?.parse::<usize>().ok()?, end + 3))
    });
    let Some((count, mut at)) = elements else {
        return Value::parse(bytes).map(|(value, len)| ((value, Vec::new()), len));
    };
    let (mut values, mut pushes) = (Vec::new(), Vec::new());
    while values.len() < count {
        let ((value, inside), len) = next(bytes.get(at..)?)?;
        at += len;
        pushes.extend(inside);
        match value {
            Value::Push(_) => pushes.push(value),
            value => values.push(value),
        }
    }
    Some(((Value::Array(values), pushes), at))
}

/// Removes the client's number from a reply to HELLO.
fn without_id(value: Value) -> Value {
    match value {
        Value::Map(mut pairs) => {
            pairs.retain(|(key, _)| key.text() != "id");
            Value::Map(pairs)
        }
        Value::Array(mut values) if values.len() == 14 => {
            values.remove(7);
            Value::Array(values)
        }
        value => value,
    }
}
