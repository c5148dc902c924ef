//! Reads of hot keys from the node's memory: never older than what was written through the node, soon as new as what was written
//! past it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use dynomite_tests::resp::words;
use dynomite_tests::{Client, Datastore, Node, NodeOptions, Random, SetOnDrop, Value, random, until};

/// So long that an old value would be seen.
const LONG_LEASE: &str = "hot_keys: {mode: auto, lease: 60s}";

fn node(datastore: &Datastore, hot_keys: &str) -> Node {
    // The kernel would answer some of the clients itself.
    Node::start(NodeOptions::before(datastore).line("workers: 2").line("kernel: {mode: off}").line(hot_keys))
}

/// Reads a key until the node answers from memory.
fn heat(node: &Node, key: &str) -> Client {
    let mut client = node.client();
    let before = node.stat("hot_key_hits");
    until("the key is in memory", || {
        (0..200).for_each(|_| _ = client.ask(&format!("GET {key}")));
        node.stat("hot_key_hits") > before
    });
    client
}

/// The values written to the key, by number.
#[derive(Default)]
struct Progress {
    /// The last write that is answered.
    done: AtomicU64,
    /// The last removal that has begun.
    removing: AtomicU64,
    is_over: AtomicBool,
}

fn write(client: &mut Client, random: &mut Random, number: u64, progress: &Progress) {
    let set = format!("SET hot {number}");
    match random.below(10) {
        0 => {
            progress.removing.store(number, Ordering::SeqCst);
            assert_eq!(client.ask(random.pick(&["FLUSHALL", "FLUSHDB"])), Value::ok());
        }
        1 => {
            progress.removing.store(number, Ordering::SeqCst);
            client.ask("DEL hot other");
        }
        2 => ["MULTI", &set, "EXEC"].iter().for_each(|line| _ = client.ask(line)),
        // The script does not declare the key.
        3 => _ = client.call(["EVAL", "return redis.call('set', 'hot', ARGV[1])", "0", &number.to_string()]),
        4 => {
            client.ask(&format!("SET other {number}"));
            assert_eq!(client.ask("RENAME other hot"), Value::ok());
        }
        5 => _ = client.ask(&format!("MSET other 1 hot {number}")),
        6 => ["WATCH other", "MULTI", &set, "EXEC"].iter().for_each(|line| _ = client.ask(line)),
        7 => _ = client.ask(&format!("SET hot {number} EX 100")),
        _ => assert_eq!(client.ask(&set), Value::ok()),
    }
}

#[test]
fn a_write_through_the_node_is_seen_by_all_its_clients_at_once() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = node(&datastore, LONG_LEASE);
    let progress = Progress::default();
    let (seed, end) = (random::seed(), Instant::now() + random::seconds(4));
    std::thread::scope(|scope| {
        let _end_all = SetOnDrop(&progress.is_over);
        for _ in 0..6 {
            scope.spawn(|| {
                let mut client = node.client();
                while !progress.is_over.load(Ordering::Relaxed) {
                    let known = progress.done.load(Ordering::SeqCst);
                    let answer = client.ask("GET hot");
                    let newest = match answer.text().parse() {
                        Ok(number) => number,
                        Err(_) => progress.removing.load(Ordering::SeqCst),
                    };
                    assert!(newest >= known, "seed {seed}: {answer:?} after write {known} was answered");
                }
            });
        }
        let mut random = Random::from_seed(seed);
        let mut writers = [node.client(), node.client(), node.client()];
        let mut number = 0;
        while Instant::now() < end {
            number += 1;
            let writer = random.below(writers.len());
            write(&mut writers[writer], &mut random, number, &progress);
            progress.done.store(number, Ordering::SeqCst);
            // Long enough for the value to be kept.
            std::thread::sleep(Duration::from_micros(random.below(10_000) as u64));
        }
    });
    assert!(node.stat("hot_key_hits") > 50, "{} answers from memory", node.stat("hot_key_hits"));
}

#[test]
fn a_write_past_the_node_is_seen_when_the_datastore_reports_it() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = node(&datastore, LONG_LEASE);
    let mut past = datastore.client();
    past.ask("SET k 0");
    let mut client = heat(&node, "k");
    for number in 1..20 {
        past.ask(&format!("SET k {number}"));
        until("the new value is answered", || client.ask("GET k").text() == number.to_string());
    }
    past.ask("SET k short PX 200");
    // Redis counts whole milliseconds.
    let expires_at = Instant::now() + Duration::from_millis(202);
    loop {
        let asked_at = Instant::now();
        let answer = client.ask("GET k");
        assert!(answer == Value::Null || asked_at < expires_at, "{answer:?} after it has expired");
        if answer == Value::Null {
            break;
        }
    }
    assert!(node.stat("hot_key_invalidations") > 0);
}

#[test]
fn both_protocols_and_all_commands_get_what_redis_answers() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = node(&datastore, LONG_LEASE);
    datastore.client().ask("SET k value");
    let _first = heat(&node, "k");
    let _missing = heat(&node, "missing");
    let offsets = [i64::MIN, -6, -5, -1, 0, 2, 4, 5, i64::MAX];
    let ranges = offsets.map(|start| offsets.map(|end| format!("GETRANGE k {start} {end}")));
    for hello in ["HELLO 2", "HELLO 3"] {
        // Each worker has its own memory.
        for _ in 0..4 {
            let (mut client, mut direct) = (node.client(), datastore.client());
            client.ask(hello);
            direct.ask(hello);
            let lines = ["GET k", "GET missing", "STRLEN k", "STRLEN missing", "EXISTS k missing k", "MGET missing k"];
            let others = ["GETRANGE missing 0 1", "GETRANGE k 0 1 2", "GETRANGE k 0 01"];
            for line in lines.into_iter().chain(others).chain(ranges.iter().flatten().map(String::as_str)) {
                assert_eq!(client.ask(line), direct.ask(line), "{hello}, {line}");
            }
        }
    }
}

#[test]
fn an_old_redis_and_the_switch_leave_everything_to_the_datastore() {
    let options = ["--rename-command", "CLIENT", "no-client"];
    let Some(old) = Datastore::start_with(dynomite_tests::Kind::Redis, &options) else { return };
    let refused = node(&old, LONG_LEASE);
    let mut client = refused.client();
    until("the node has said why", || {
        (0..200).for_each(|_| _ = client.ask("GET k"));
        refused.log().contains("hot_keys: nothing is answered from memory")
    });
    let Some(datastore) = Datastore::redis() else { return };
    let off = node(&datastore, "hot_keys: {mode: off}");
    let mut client = off.client();
    (0..2000).for_each(|_| _ = client.ask("GET k"));
    assert_eq!((refused.stat("hot_key_hits"), off.stat("hot_key_hits")), (0, 0));
}

/// Replies come in the order of the requests, and a client reads what it has written, although a part comes from memory.
#[test]
fn a_pipeline_keeps_its_order() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = node(&datastore, LONG_LEASE);
    datastore.client().ask("SET k value");
    let mut client = heat(&node, "k");
    let (seed, hits) = (random::seed(), node.stat("hot_key_hits"));
    let (mut random, mut own) = (Random::from_seed(seed), Value::Null);
    for number in 0..1000 {
        let (mut requests, mut expected) = (Vec::new(), Vec::new());
        for _ in 0..=random.below(8) {
            let (line, reply) = match random.below(8) {
                0 => {
                    let line = format!("SET own {number}");
                    own = Value::bulk(number.to_string());
                    (line, Value::ok())
                }
                1 => ("GET own".to_owned(), own.clone()),
                2 => (format!("ECHO {number}"), Value::bulk(number.to_string())),
                3 => ("MGET own k".to_owned(), Value::Array(vec![own.clone(), Value::bulk("value")])),
                4 => ("STRLEN k".to_owned(), Value::Integer(5)),
                _ => ("GET k".to_owned(), Value::bulk("value")),
            };
            requests.extend(words(&line));
            expected.push((line, reply));
        }
        client.send(&requests);
        for (line, reply) in expected {
            assert_eq!(client.reply(), reply, "seed {seed}: {line}");
        }
    }
    assert!(node.stat("hot_key_hits") > hits + 300);
}

#[test]
fn a_pipeline_that_begins_with_a_hot_key_is_answered_in_one_write() {
    let Some(datastore) = Datastore::redis() else { return };
    datastore.client().ask("MSET hot 1 cold 2");
    let node = node(&datastore, LONG_LEASE);
    let mut client = heat(&node, "hot");
    until("a reply from memory and one of the datastore share a write", || {
        (0..50).for_each(|_| _ = client.ask("GET hot"));
        let counts = || ["hot_key_hits", "client_flushes"].map(|name| node.stat(name));
        let before = counts();
        client.send(&[words("GET hot"), words("TYPE cold")].concat());
        assert_eq!([client.reply().text(), client.reply().text()], ["1", "string"]);
        counts() == before.map(|count| count + 1)
    });
    client.send(&[words("GET hot"), words("BLPOP list 0")].concat());
    assert_eq!(client.reply(), Value::bulk("1"));
}
