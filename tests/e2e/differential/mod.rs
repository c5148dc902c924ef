//! Every command of the table with random arguments: the reply through the node is the same as that of a Redis asked
//! directly. Two new Redis servers get the same requests, one behind the node, one without.

mod arguments;
mod compare;
mod connections;
mod log;
mod memcache;

use std::io::{Read as _, Write as _};

use dynomite_protocol::resp::commands::COMMANDS;
use dynomite_protocol::resp::learned;
use dynomite_protocol::{Protocol, Routing, Stateful, commands};
use dynomite_tests::datastore::with_newer;
use dynomite_tests::resp::request;
use dynomite_tests::{Client, Datastore, Node, Random, random, until};

use arguments::{Arguments, FUNCTIONS, SCRIPTS, Words};
use compare::{Same, same};

/// How often every row of the table is tried.
const ROUNDS: usize = 40;

/// False for rows whose replies come from the node itself, or which have tests of their own.
fn is_compared(name: &str, routing: Routing) -> bool {
    let left_out = [
        "function restore",
        "function dump",
        "replicaof",
        "slaveof",
        "wait",
        "function kill",
        "script kill",
        "config get",
        // Which commands were slow depends on the moment.
        "slowlog get",
        "slowlog len",
        "latency histogram",
    ];
    match routing {
        Routing::Node => matches!(name, "ping" | "echo"),
        Routing::Refused(_) => false,
        Routing::Stateful(stateful) => stateful == Stateful::Blocking && !left_out.contains(&name),
        _ => !left_out.contains(&name),
    }
}

/// The initial data, created four times with different keys.
const START: &[&str] = &[
    "SET s# 10#",
    "HSET h# f0 1 f1 two f2 3.5",
    "RPUSH l# m0 m1 m2 5",
    "SADD e# m0 m1 m2 m#",
    "ZADD z# 1 m0 2 m1 3.5 m2 inf m3",
    "XADD x# 9-1 f v",
    "XADD x# 50-1 f v g w",
    "XGROUP CREATE x# g0 0",
    "XGROUP CREATE x# g1 0",
    "XREADGROUP GROUP g0 c0 COUNT 1 STREAMS x# >",
    "GEOADD g# 13.5 38.1 m0 15.1 37.5 m1",
    "PFADD p# m0 m1",
];

/// The documented differences between what is behind the node and one Redis.
#[derive(Clone, Copy)]
struct Subject {
    /// The commands that are compared.
    includes: fn(&str) -> bool,
    /// More than so many commands must be compared.
    commands_min: usize,
    /// The commands that the node serves between MULTI and EXEC.
    may_queue: fn(&str) -> bool,
    /// Changes a request for the direct Redis where the node is documented to execute another one.
    as_executed: fn(&Words) -> Words,
    /// Two requests for one key can go to different replicas.
    has_replicas: bool,
}

const ONE_NODE: Subject = Subject {
    includes: |_| true,
    commands_min: 200,
    may_queue: |_| true,
    as_executed: Words::clone,
    has_replicas: false,
};

struct Pair {
    arguments: Arguments,
    random: Random,
    through: Client,
    direct: Client,
    subject: Subject,
}

#[test]
fn resp2_answers_are_those_of_redis() {
    every_command_answers_alike(2);
}

#[test]
fn resp3_answers_are_those_of_redis() {
    every_command_answers_alike(3);
}

#[test]
fn resp3_answers_are_those_of_newer_datastores() {
    with_newer(|| every_command_answers_alike(3));
}

fn reply_to_command(datastore: &Datastore) -> Vec<u8> {
    let (mut stream, mut reply) = (std::net::TcpStream::connect(datastore.address()).unwrap(), Vec::new());
    stream.write_all(b"COMMAND\r\nQUIT\r\n").unwrap();
    stream.read_to_end(&mut reply).unwrap();
    reply
}

fn every_command_answers_alike(version: u8) {
    let Some(behind) = Datastore::redis() else { return };
    let node = Node::before(&behind);
    answers_alike(node.client(), version, ROUNDS, ONE_NODE, |_| ());
}

/// Compares the commands that the subject includes. `after_round` gets the generator of arguments.
fn answers_alike(
    through: Client,
    version: u8,
    rounds: usize,
    subject: Subject,
    mut after_round: impl FnMut(&mut Pair),
) {
    let Some(alone) = Datastore::redis() else { return };
    learned::learn(b"", &reply_to_command(&alone));
    let mut random = Random::from_seed(random::seed());
    let arguments = Arguments::ask(&mut alone.client());
    let mut pair = Pair { arguments, through, direct: alone.client(), random: random.clone(), subject };
    if version == 3 {
        assert!(!pair.through.ask("HELLO 3").is_error());
        pair.direct.ask("HELLO 3");
    }
    let mut rows: Vec<_> =
        commands(Protocol::Resp).filter(|row| is_compared(row.name, row.routing)).map(|row| row.name).collect();
    // COMMAND lists the learned ones in a random order, which the seed would not repeat.
    rows.sort_unstable();
    rows.retain(|name| pair.arguments.knows(name) && (subject.includes)(name));
    assert!(rows.len() > subject.commands_min, "only {} commands are compared", rows.len());
    let seldom = |routing| matches!(routing, Routing::Stateful(Stateful::Blocking));
    let mut seldom: Vec<_> = COMMANDS.iter().filter(|row| seldom(row.routing)).map(|row| row.name).collect();
    seldom.extend(["flushall", "flushdb", "script flush", "function flush", "function delete"]);
    for round in 0..rounds {
        // Shuffled: the result of one command is the input of the next one.
        for index in (1..rows.len()).rev() {
            rows.swap(index, random.below(index + 1));
        }
        // Blocking commands take a tenth of a second each; others remove all data.
        let rows: Vec<_> = rows.iter().copied().filter(|name| round % 8 == 0 || !seldom.contains(name)).collect();
        pair.start_over();
        for part in rows.chunks(1 + random.below(24)) {
            pair.compare(part);
        }
        after_round(&mut pair);
    }
}

impl Pair {
    /// Resets both to the same few keys and scripts.
    fn start_over(&mut self) {
        for client in [&mut self.through, &mut self.direct] {
            assert_eq!(client.ask("FLUSHALL").text(), "OK");
            client.ask("FUNCTION FLUSH");
            client.call(["FUNCTION", "LOAD", FUNCTIONS]);
            client.call(["SCRIPT", "LOAD", SCRIPTS[4]]);
            for key in 0..4 {
                for line in START {
                    assert!(!client.ask(&line.replace('#', &key.to_string())).is_error(), "{line}");
                }
            }
        }
    }

    /// Sends one request of each command to both, and compares the replies. The node gets one pipeline, split at random
    /// places.
    fn compare(&mut self, names: &[&str]) {
        let mut requests: Vec<(String, Words, Same)> = Vec::new();
        for name in names {
            // An error in the pairs of MSET is reported by Redis at EXEC and by the node at once. ZRANK has the arity of Redis 7.2.
            let transaction = self.random.one_in(60)
                && !matches!(*name, "mset" | "msetnx" | "zrank" | "zrevrank")
                && (self.subject.may_queue)(name);
            let words = self.arguments.make(name, &mut self.random);
            // Redis defines a range of names only among equal scores.
            if let Some(key) = key_of_name_range(name, &words) {
                let equalize = [b"ZUNIONSTORE", key, b"1", key, b"WEIGHTS", b"0"].map(<[u8]>::to_vec);
                requests.push(("zunionstore".into(), equalize.to_vec(), Same::Exactly));
            }
            if transaction {
                requests.push(("multi".into(), vec![b"MULTI".to_vec()], Same::Exactly));
            }
            let how = if transaction { Same::Queued } else { compare::how(name, &words) };
            requests.push((name.to_string(), words, how));
            // Results that depend on chance or on the order of a set differ between the two, so both lose these keys.
            let words = &requests[requests.len() - 1].1;
            let stored = words.iter().rposition(|word| word.eq_ignore_ascii_case(b"STORE")).map(|store| store + 1);
            let left = match *name {
                "spop" => words.get(1),
                "sort" | "sort store" => stored.and_then(|key| words.get(key)),
                // PFCOUNT of one key caches its result in the key's string, at the replica that answers.
                "pfcount" if self.subject.has_replicas && words.len() == 2 => words.get(1),
                _ => None,
            };
            if let Some(key) = left.cloned() {
                requests.push(("del".into(), vec![b"DEL".to_vec(), key], Same::Shape));
            }
            if transaction {
                requests.push(("exec".into(), vec![b"EXEC".to_vec()], Same::Shape));
            }
        }
        let bytes: Vec<u8> = requests.iter().flat_map(|(_, words, _)| request(words)).collect();
        let cuts: Vec<usize> = (0..self.random.below(4)).map(|_| self.random.below(bytes.len())).collect();
        let mut sorted = cuts.clone();
        sorted.sort_unstable();
        self.through.send_cut(&bytes, &sorted);
        for (name, words, how) in &requests {
            // No pipeline here: Valkey 9.1 stalls at a large argument behind a blocking command.
            self.direct.send(&request((self.subject.as_executed)(words)));
            let shown: Vec<String> =
                words.iter().map(|word| word[..word.len().min(60)].escape_ascii().to_string()).collect();
            let reply = |client: &mut Client, who: &str| {
                client.try_reply().unwrap_or_else(|error| panic!("{who} does not answer {}: {error}", shown.join(" ")))
            };
            let (expected, got) = (reply(&mut self.direct, "Redis"), reply(&mut self.through, "the node"));
            assert!(
                same(how, &expected, &got),
                "{name}: {}\n  Redis says {expected:?}\n  the node  {got:?}",
                shown.join(" ")
            );
        }
    }
}

/// Returns the sorted set in which a request selects a range of names.
fn key_of_name_range<'a>(name: &str, words: &'a [Vec<u8>]) -> Option<&'a [u8]> {
    let has_option = words.iter().any(|word| word.eq_ignore_ascii_case(b"BYLEX"));
    let position = match name {
        "zlexcount" | "zrangebylex" | "zrevrangebylex" | "zremrangebylex" => 1,
        "zrange" if has_option => 1,
        "zrangestore" if has_option => 2,
        _ => return None,
    };
    words.get(position).map(Vec::as_slice)
}

/// Commands that the node does not support are rejected by name, and the connection stays open.
#[test]
fn refused_commands_are_named_and_cost_nothing() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = Node::before(&datastore);
    let mut client = node.client();
    for row in COMMANDS.iter().filter(|row| matches!(row.routing, Routing::Refused(_))) {
        let surplus = usize::from(row.arity.unsigned_abs()) - row.name.split(' ').count();
        let answer = client.call(row.name.split(' ').chain(std::iter::repeat_n("1", surplus)));
        assert!(answer.is_error(), "{}: {answer:?}", row.name);
        assert_eq!(client.ask("PING").text(), "PONG", "after {}", row.name);
    }
    let answer = client.ask("NOSUCH a b");
    assert_eq!(answer.text(), "ERR unknown command 'NOSUCH', with args beginning with: 'a' 'b' ");
    until("the refused ones are over", || client.ask("PING").text() == "PONG");
}
