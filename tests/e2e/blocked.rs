//! Blocking commands (such as BLPOP) whose client disconnects, stops sending, or is connected when the node stops.

use std::time::{Duration, Instant};

use dynomite_tests::resp::words;
use dynomite_tests::until::holds_within;
use dynomite_tests::{Cluster, Datastore, Kind, Node, NodeOptions, Shape, Value, until};

/// Commands that remove the elements they return, on the key of a list or a sorted set.
const CONSUMING: [(&str, &str); 7] = [
    ("BLPOP list 0", "RPUSH list"),
    ("BRPOP list 0", "RPUSH list"),
    ("BLMOVE list other LEFT LEFT 0", "RPUSH list"),
    ("BRPOPLPUSH list other 0", "RPUSH list"),
    ("BLMPOP 0 1 list LEFT", "RPUSH list"),
    ("BZPOPMIN set 0", "ZADD set 1"),
    ("BZMPOP 0 1 set MIN", "ZADD set 1"),
];

/// The request and the end of its connection reach the node together, mostly in one event.
#[test]
fn a_client_that_disconnects_right_after_a_blocking_command_consumes_nothing() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = Node::before(&datastore);
    let mut own = datastore.client();
    for (blocking, add) in CONSUMING {
        for turn in 0..60 {
            let mut client = node.client();
            client.send(&words(blocking));
            match turn % 3 {
                0 => client.reset(),
                1 => drop(client),
                _ => {
                    std::thread::sleep(Duration::from_micros(turn * 20));
                    drop(client);
                }
            }
        }
        // A request left at the datastore stays there for seconds, or forever.
        let is_over =
            || own.ask("INFO clients").text().contains("blocked_clients:0") && node.stat("client_connections") == 0;
        assert!(holds_within(Duration::from_secs(5), is_over), "{blocking}: {}", own.ask("CLIENT LIST").text());
        for number in 0..10 {
            assert_eq!(own.ask(&format!("{add} v{number}")).integer().map(|count| count > 0), Some(true));
        }
        let left = own.ask(if add.starts_with('R') { "LLEN list" } else { "ZCARD set" });
        assert_eq!(left.integer(), Some(10), "{blocking}");
        own.ask("FLUSHALL");
    }
}

/// `printf 'BLPOP list 1\r\n'
/// nc`: Redis replies with an existing element, or closes the connection if there is none.
#[test]
fn a_client_that_stops_sending_gets_what_is_there_and_waits_for_nothing() {
    let Some(datastore) = Datastore::redis() else { return };
    for node in [Node::before(&datastore), Node::start(NodeOptions::embedded(Kind::Redis))] {
        let mut other = node.client();
        for turn in 0..50 {
            assert_eq!(other.ask("RPUSH list a b").integer(), Some(2));
            let mut client = node.client();
            client.send(&[words("BLPOP list 0"), words("BLPOP list 0"), words("ECHO behind")].concat());
            client.half_close();
            let replies = [client.reply(), client.reply(), client.reply()];
            let element = |value| Value::Array(vec![Value::bulk("list"), Value::bulk(value)]);
            assert_eq!(replies, [element("a"), element("b"), Value::bulk("behind")], "turn {turn}");
            assert!(client.is_closed());
            let mut client = node.client();
            client.send(&[words("ECHO before"), words("BLPOP list 0")].concat());
            client.half_close();
            assert_eq!(client.reply().text(), "before");
            assert!(client.is_closed(), "turn {turn}");
        }
        assert_eq!(other.ask("RPUSH list v").integer(), Some(1));
        assert_eq!(other.ask("LPOP list").text(), "v");
    }
}

/// A datastore has not read them when it learns that the client has disconnected.
#[test]
fn nothing_behind_a_blocking_command_is_executed_for_a_client_that_disconnects() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = Node::before(&datastore);
    for turn in 0..20 {
        let mut client = node.client();
        client.send(&[words("BLPOP list 0"), words("INCR done")].concat());
        until("it is blocked", || datastore.client().ask("INFO clients").text().contains("blocked_clients:1"));
        match turn % 2 {
            0 => client.reset(),
            _ => drop(client),
        }
        until("it is gone", || node.stat("client_connections") == 0);
        assert_eq!(node.client().ask("GET done"), Value::Null, "turn {turn}");
    }
}

/// The list belongs to another node, which must have the element before it is asked for it.
#[test]
fn a_client_that_stops_sending_gets_all_replies_in_a_cluster() {
    let Some(cluster) = Cluster::start(Shape::redis(1, 2, 2)) else { return };
    let mut all: Vec<_> = (0..4).map(|number| cluster.client(number)).collect();
    for turn in 0..40 {
        let element = format!("x{turn}");
        all[turn % 4].ask(&format!("RPUSH q {element}"));
        // A client that has stopped sending does not wait until the element has reached the rack that is asked.
        let list = Value::Array(vec![Value::bulk(&element)]);
        until("both racks have it, and nothing else", || {
            all.iter_mut().all(|client| client.ask("LRANGE q 0 -1") == list)
        });
        let mut client = cluster.client(turn % 4);
        client.send(&[words("BLPOP q 0"), words("INCR n")].concat());
        client.half_close();
        let replies = [client.reply(), client.reply()];
        assert_eq!(replies[0], Value::Array(vec![Value::bulk("q"), Value::bulk(&element)]), "turn {turn}: {replies:?}");
        assert!(replies[1].integer().is_some() && client.is_closed());
        // An element that the client itself has added must be there for it, although the first rack that has it answers.
        let mut client = cluster.client(turn % 4);
        client.send(&[words(&format!("RPUSH q own{turn}")), words("BLPOP q 0"), words("INCR n")].concat());
        client.half_close();
        assert!(client.reply().integer().is_some());
        assert_eq!(
            client.reply(),
            Value::Array(vec![Value::bulk("q"), Value::bulk(format!("own{turn}"))]),
            "turn {turn}"
        );
        assert!(client.reply().integer().is_some() && client.is_closed());
    }
}

#[test]
fn a_node_stops_at_once_though_clients_are_blocked() {
    let Some(datastore) = Datastore::redis() else { return };
    let mut node = Node::start(NodeOptions::before(&datastore).line("timeout: 20000"));
    let mut blocked: Vec<_> = (0..8).map(|_| node.client()).collect();
    blocked.iter_mut().for_each(|client| client.send(&[words("BLPOP list 0"), words("BLPOP list 0")].concat()));
    until("they are blocked", || datastore.client().ask("INFO clients").text().contains("blocked_clients:8"));
    let start = Instant::now();
    assert_eq!(node.stop(), Some(0));
    let took = start.elapsed();
    assert!(took < Duration::from_secs(5), "stopped after {took:?}");
    assert!(blocked.iter_mut().all(|client| client.is_closed()));
    assert_eq!(datastore.client().ask("RPUSH list v").integer(), Some(1), "nothing is left behind");
}
