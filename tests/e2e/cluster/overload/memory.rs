//! A node stays within `memory_bytes_max`, and gives the memory of a burst back.

use std::thread;

use dynomite_tests::resp::{request, words};
use dynomite_tests::{Cluster, Datastore, Kind, Node, NodeOptions, Shape, Value, until};

use super::{at_quorum, growth_megabytes, peak_megabytes};

const BUDGET_MEGABYTES: usize = 128;
const VALUE_BYTES: usize = 1_000_000;

fn limited(shape: Shape) -> Shape {
    at_quorum(shape).line(&format!("memory_bytes_max: {BUDGET_MEGABYTES}mb")).line("timeout: 30000")
}

/// Sends more than the budget at once, beside a light client.
fn check_burst(shape: Shape) {
    const CLIENTS: usize = 150;
    let Some(cluster) = Cluster::start(limited(shape)) else { return };
    let value = "v".repeat(VALUE_BYTES);
    let (large, small, stored) = match cluster.shape.kind {
        Kind::Redis => (request(["SET", "large", &value]), words("SET small v"), "+OK"),
        Kind::Memcached => {
            (format!("set large 0 0 {VALUE_BYTES}\r\n{value}\r\n").into(), "set small 0 0 1\r\nv\r\n".into(), "STORED")
        }
    };
    let before: Vec<_> = cluster.members.iter().map(|member| peak_megabytes(&member.node)).collect();
    let (head, mut rest) = large.split_at(20_000);
    let mut clients: Vec<_> = (0..CLIENTS).map(|_| cluster.client(2)).collect();
    for client in &mut clients {
        client.send(head);
    }
    // A client asks for memory before its second read.
    until("clients wait for memory", || {
        let byte = rest.split_off(..1).unwrap();
        for client in &mut clients {
            client.send(byte);
        }
        cluster.members[2].node.stat("client_memory_waits") > 0
    });
    let mut light = cluster.client(2);
    light.send(&small);
    assert_eq!(light.line(), stored);
    thread::scope(|scope| {
        for client in &mut clients {
            scope.spawn(move || {
                client.send(rest);
                assert_eq!(client.line(), stored);
            });
        }
    });
    for (member, before) in cluster.members.iter().zip(before) {
        let grown = growth_megabytes(&member.node, before);
        println!("the burst has added {grown} MB");
        assert!(grown < BUDGET_MEGABYTES);
        until("the memory is given back", || member.node.process().rss() >> 20 < before + 20);
    }
}

#[test]
fn large_requests_take_turns_in_the_log() {
    check_burst(Shape::log(1, 3, 1));
}

#[test]
fn large_items_take_turns_in_the_log() {
    check_burst(Shape::memcached_log(1, 3, 1));
}

#[test]
fn large_requests_take_turns_in_plain_replication() {
    check_burst(Shape::plain(1, 3, 1));
}

#[test]
fn large_items_take_turns_in_plain_replication() {
    check_burst(Shape::plain_memcached(1, 3, 1));
}

#[test]
fn large_requests_of_all_nodes_take_turns_at_their_leader() {
    let Some(cluster) = Cluster::start(limited(Shape::log(1, 3, 4))) else { return };
    let before: Vec<_> = cluster.members.iter().map(|member| peak_megabytes(&member.node)).collect();
    let write = request(["SET", "large", &"v".repeat(12 * VALUE_BYTES)]);
    let mut clients: Vec<_> = (0..cluster.members.len()).map(|member| cluster.client(member)).collect();
    let (head, last) = write.split_at(write.len() - 1);
    for part in [head, last] {
        for client in &mut clients {
            client.send(part);
        }
    }
    for client in &mut clients {
        assert_eq!(client.reply(), Value::ok());
    }
    for (member, before) in cluster.members.iter().zip(before) {
        let grown = growth_megabytes(&member.node, before);
        assert!(grown < BUDGET_MEGABYTES, "the writes have added {grown} MB");
    }
}

#[test]
fn a_client_that_leaves_too_much_unread_gets_errors_and_others_get_values() {
    const COUNT: usize = 200;
    let Some(datastore) = Datastore::redis() else { return };
    let options = NodeOptions::before(&datastore).line("timeout: 30000");
    let node = Node::start(options.line(&format!("memory_bytes_max: {BUDGET_MEGABYTES}mb")));
    let (mut greedy, mut other, value) = (node.client(), node.client(), "v".repeat(VALUE_BYTES));
    assert_eq!(other.call(["SET", "large", &value]), Value::ok());
    let (before, value) = (peak_megabytes(&node), Value::bulk(value));
    greedy.send(&words("GET large").repeat(COUNT));
    until("a reply is refused", || node.stat("client_memory_errors") > 0);
    other.send(&words("GET large"));
    let errors: Vec<_> = (0..COUNT).map(|_| greedy.reply()).filter(|reply| *reply != value).collect();
    assert!(!errors.is_empty() && errors.iter().all(|error| error.text().ends_with("has reached memory_bytes_max")));
    assert!(other.reply() == value && greedy.ask("GET large") == value);
    assert!(growth_megabytes(&node, before) < BUDGET_MEGABYTES);
}

#[test]
fn a_steady_load_of_large_values_reuses_its_memory() {
    const COUNT: u64 = 50;
    let Some(datastore) = Datastore::redis() else { return };
    let node = Node::start(NodeOptions::before(&datastore).line("memory_bytes_max: 1gb"));
    let (mut client, value) = (node.client(), "v".repeat(2 * VALUE_BYTES));
    let page_faults = || -> u64 {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", node.process().pid())).unwrap();
        stat.rsplit(')').next().unwrap().split_whitespace().nth(7).unwrap().parse().unwrap()
    };
    // The first rounds grow the heap. A new buffer for one value has about 500 pages.
    until("requests need no new pages", || {
        let before = page_faults();
        for _ in 0..COUNT {
            assert_eq!(client.call(["SET", "large", &value]), Value::ok());
            assert_eq!(client.ask("GET large").text().len(), value.len());
        }
        page_faults() - before < 20 * COUNT
    });
}

#[test]
fn the_largest_request_follows_a_reloaded_budget() {
    let mut node = Node::start(NodeOptions::embedded(Kind::Redis));
    node.settings.lines.push("memory_bytes_max: 64mb".into());
    node.write_configuration();
    let changed = node.post("/v1/reload");
    assert!(changed.contains("request_bytes_max: ") && changed.contains("8388608"), "{changed}");
    until("a longer request is refused by its head", || {
        let mut client = node.client();
        client.send(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$9000000\r\n");
        client.half_close();
        client.rest().ends_with(b"8388608 bytes\r\n")
    });
    until("the log names the limit", || node.log().contains("8388608 bytes (see request_bytes_max"));
}

#[test]
fn the_writes_for_a_frozen_replica_do_not_pile_up() {
    let Some(cluster) = Cluster::start(limited(Shape::plain(1, 3, 1)).line("peer_queue_bytes_max: 1gb")) else {
        return;
    };
    let node = &cluster.members[0].node;
    let (mut client, value, before) = (node.client(), "v".repeat(VALUE_BYTES), peak_megabytes(node));
    assert_eq!(client.ask("SET small v"), Value::ok());
    cluster.members[2].node.process().pause();
    for _ in 0..150 {
        assert_eq!(client.call(["SET", "large", &value]), Value::ok());
    }
    let grown = growth_megabytes(node, before);
    assert!(grown < BUDGET_MEGABYTES, "the writes have added {grown} MB");
}

#[test]
fn one_read_of_more_than_the_budget_gets_an_error_in_the_log() {
    let value = "v".repeat(VALUE_BYTES);
    for (shape, write, read) in [
        (Shape::log(1, 3, 1), request(["SET", "k", &value]), "MGET"),
        (Shape::memcached_log(1, 3, 1), format!("set k 0 0 {VALUE_BYTES}\r\n{value}\r\n").into(), "get"),
    ] {
        let Some(cluster) = Cluster::start(limited(shape)) else { return };
        let leader = &cluster.members[cluster.until_led()].node;
        let (mut client, before) = (leader.client(), peak_megabytes(leader));
        client.send(&write);
        let stored = client.line();
        client.send(format!("{read}{}\r\n", " k".repeat(BUDGET_MEGABYTES + 20)).as_bytes());
        assert!(client.line().ends_with("The replies in progress are longer than reply_bytes_max"));
        client.send(&write);
        assert_eq!(client.line(), stored);
        assert!(growth_megabytes(leader, before) < BUDGET_MEGABYTES);
    }
}

/// Lets so many clients each send a pipeline of long reads, after one of short reads.
fn check_long_reads(shape: Shape, clients: usize, depth: usize) {
    let Some(cluster) = Cluster::start(limited(shape)) else { return };
    let mut clients: Vec<_> = (0..clients).map(|_| cluster.client(2)).collect();
    let value = "v".repeat(VALUE_BYTES);
    assert_eq!(clients[0].call(["SET", "large", &value]), Value::ok());
    let before: Vec<_> = cluster.members.iter().map(|member| peak_megabytes(&member.node)).collect();
    for (line, expected) in [("EXISTS large", Value::Integer(1)), ("GET large", Value::bulk(value))] {
        for client in &mut clients {
            client.send(&words(line).repeat(depth));
        }
        for client in &mut clients {
            for _ in 0..depth {
                let reply = client.reply();
                assert!(reply == expected, "{:.200}", reply.text());
            }
        }
    }
    for (member, before) in cluster.members.iter().zip(before) {
        assert!(growth_megabytes(&member.node, before) < BUDGET_MEGABYTES);
    }
}

#[test]
fn a_pipeline_may_read_more_than_the_budget() {
    check_long_reads(Shape::log(1, 3, 1), 1, 200);
    check_long_reads(Shape::plain(1, 3, 1), 1, 200);
}

#[test]
fn long_reads_of_several_clients_take_turns_in_the_log() {
    check_long_reads(Shape::log(1, 3, 1), 8, 4);
}

#[test]
fn a_transaction_that_returns_more_than_the_budget_is_replicated_without_its_values() {
    const COUNT: usize = BUDGET_MEGABYTES + 20;
    let Some(cluster) = Cluster::start(limited(Shape::log(1, 3, 1))) else { return };
    let leader = &cluster.members[cluster.until_led()].node;
    let (mut client, value) = (leader.client(), "v".repeat(VALUE_BYTES));
    for key in ["large", "deleted", "replaced", "swapped", "kept"] {
        assert_eq!(client.call(["SET", key, &value]), Value::ok());
    }
    let before = peak_megabytes(leader);
    for (line, last) in [
        ("GETEX large EX 1000", ["GETDEL deleted", "SET kept new NX GET"]),
        ("GET large", ["GETSET replaced new", "SET swapped new GET"]),
    ] {
        assert_eq!(client.ask("MULTI"), Value::ok());
        for line in [line; COUNT].into_iter().chain(last) {
            assert_eq!(client.ask(line).text(), "QUEUED");
        }
        let replies = client.ask("EXEC");
        assert!(replies.elements()[COUNT..].iter().all(|reply| reply.text().ends_with("longer than reply_bytes_max")));
    }
    assert!(growth_megabytes(leader, before) < BUDGET_MEGABYTES);
    cluster.until_equal();
    for mut datastore in cluster.datastores() {
        let lengths = ["deleted", "replaced", "swapped", "kept"].map(|key| datastore.call(["STRLEN", key]));
        assert_eq!(lengths, [0, 3, 3, VALUE_BYTES as i64].map(Value::Integer));
        assert_ne!(datastore.ask("TTL large"), Value::Integer(-1));
    }
}

#[test]
fn a_gat_that_returns_more_than_the_budget_is_replicated_without_its_values() {
    let Some(cluster) = Cluster::start(limited(Shape::memcached_log(1, 3, 1))) else { return };
    let leader = &cluster.members[cluster.until_led()].node;
    let mut client = leader.client();
    client.send(format!("set k 0 0 {VALUE_BYTES}\r\n{}\r\n", "v".repeat(VALUE_BYTES)).as_bytes());
    assert_eq!(client.line(), "STORED");
    let before = peak_megabytes(leader);
    client.send(format!("gat 1000 missing{}\r\n", " k".repeat(BUDGET_MEGABYTES + 20)).as_bytes());
    assert_eq!(client.line(), "SERVER_ERROR Dynomite: The replies in progress are longer than reply_bytes_max");
    assert!(growth_megabytes(leader, before) < BUDGET_MEGABYTES);
    for mut datastore in cluster.datastores() {
        until("the item has a deadline", || {
            let reply = datastore.memcache("mg k t");
            reply.starts_with("HD t") && reply != "HD t-1\r\n"
        });
    }
}
