//! Several clients of a cluster with the log: blocked clients, pops, WAIT, consumers, and keys of different owners.

use std::time::{Duration, Instant};

use dynomite_tests::datastore::with_newer;
pub use dynomite_tests::preconditions::info;
use dynomite_tests::resp::words;
use dynomite_tests::{Client, Cluster, Shape, Value, until};

use super::log_choice::start;

pub fn at_level(shape: Shape, level: &str) -> Shape {
    shape.line(&format!("read_consistency: {level}")).line(&format!("write_consistency: {level}"))
}

fn pipeline(client: &mut Client, lines: &[&str]) -> Vec<Value> {
    client.send(&lines.iter().flat_map(|line| words(line)).collect::<Vec<u8>>());
    lines.iter().map(|_| client.reply()).collect()
}

#[test]
fn the_waiters_of_a_node_are_served_in_order_and_before_its_later_pops() {
    for (level, nodes) in [("dc_one", 1), ("dc_quorum", 1), ("dc_quorum", 2)] {
        let Some(cluster) = Cluster::start(at_level(Shape::log(1, 3, nodes), level).line("hash_tag: '{}'")) else {
            return;
        };
        cluster.until_led();
        println!("{level}, {nodes} nodes in each rack");
        check_order_of_waiters(&cluster);
    }
}

pub fn check_order_of_waiters(cluster: &Cluster) {
    for member in 0..cluster.members.len() {
        let mut pusher = cluster.client(member);
        for round in 0..10 {
            let mut waiters = [0, 1].map(|_| cluster.members[member].node.blocked_client("BLPOP {q} 0"));
            let replies = pipeline(&mut pusher, &["RPUSH {q} a b c", "LPOP {q}", "LPOP {q}"]);
            assert_eq!(replies, [Value::Integer(3), Value::bulk("c"), Value::Null], "{member} {round}");
            assert_eq!(waiters.each_mut().map(|waiter| waiter.reply().elements()[1].text()), ["a", "b"]);
        }
        let lines = ["BLPOP {q}other {q} 0", "BLPOP {q} 0", "BLPOP {q} 0", "BLPOP {q}other {q} 0"];
        let mut waiters = lines.map(|line| cluster.members[member].node.blocked_client(line));
        // The first attempts of the waiters have ended before this reply.
        assert_eq!(pusher.ask("LPOP {q}"), Value::Null);
        assert_eq!(pusher.ask("RPUSH {q} a b c d"), Value::Integer(4));
        assert_eq!(waiters.each_mut().map(|waiter| waiter.reply().elements()[1].text()), ["a", "b", "c", "d"]);
        let mut waiter = cluster.members[member].node.blocked_client("BZPOPMIN {q}z 0");
        assert_eq!(pipeline(&mut pusher, &["ZADD {q}z 1 m", "ZPOPMIN {q}z"])[1], Value::Array(Vec::new()));
        assert_eq!(waiter.reply().elements()[1].text(), "m");

        assert_eq!(pusher.ask("SET {q}d x"), Value::ok());
        let mut mover = cluster.members[member].node.blocked_client("BLMOVE {q} {q}d LEFT LEFT 0");
        let mut popper = cluster.members[member].node.blocked_client("BLPOP {q} 0");
        assert_eq!(cluster.client(0).ask("RPUSH {q} e"), Value::Integer(1));
        assert!(mover.reply().text().starts_with("WRONGTYPE"));
        assert_eq!(popper.reply().elements()[1].text(), "e");

        // A key of another type wakes nobody.
        let mut waiter = cluster.members[member].node.blocked_client("BLPOP {q} 0");
        pipeline(&mut pusher, &["SET {q} x", "GET {q}", "DEL {q}", "RPUSH {q} f"]);
        assert_eq!(waiter.reply().elements()[1].text(), "f");
    }
}

#[test]
fn an_aborted_transaction_without_commands_is_null_in_resp3() {
    let Some(cluster) = start(Shape::log(1, 3, 1)) else { return };
    for member in 0..3 {
        let mut client = cluster.client(member);
        pipeline(&mut client, &["HELLO 3", "WATCH k", "INCR k", "MULTI"]);
        client.send(&words("EXEC"));
        assert_eq!(client.frame(), b"_\r\n");
    }
}

#[test]
fn a_write_at_dc_one_that_changes_nothing_aborts_no_watch() {
    let Some(cluster) = start(Shape::log(1, 3, 1)) else { return };
    let mut watcher = cluster.client(0);
    pipeline(&mut watcher, &["SADD s m", "ZADD z 1 m"]);
    for member in 0..3 {
        for (line, aborts) in
            [("SADD s m", false), ("DEL none", false), ("ZADD z 1 m", false), ("SADD s n", true), ("SREM s n", true)]
        {
            cluster.until_equal();
            assert_eq!(watcher.ask("WATCH s z none"), Value::ok());
            assert_eq!(pipeline(&mut cluster.client(member), &[line, "WAIT 2 0"])[1], Value::Integer(2));
            cluster.until_equal();
            assert_eq!(pipeline(&mut watcher, &["MULTI", "EXEC"])[1] == Value::Null, aborts, "{line} at {member}");
        }
    }
}

/// Redis 7.0 does not count such a poll.
#[test]
fn a_consumer_that_polls_an_empty_stream_is_not_idle_at_any_node() {
    with_newer(polls_count_at_every_node);
}

fn polls_count_at_every_node() {
    let Some(cluster) = start(Shape::log(1, 3, 1)) else { return };
    let mut consumer = cluster.client(0);
    pipeline(&mut consumer, &["XGROUP CREATE s g $ MKSTREAM", "XGROUP CREATECONSUMER s g c"]);
    let idle = |member| {
        let consumers = cluster.client(member).ask("XINFO CONSUMERS s g");
        consumers.elements()[0].at("idle").and_then(Value::integer).unwrap()
    };
    cluster.until_equal();
    until("the consumer is idle", || idle(0) > 1000);
    let began = Instant::now();
    assert_eq!(consumer.ask("XREADGROUP GROUP g c STREAMS s >"), Value::Null);
    (0..3).for_each(|member| assert!(idle(member) <= began.elapsed().as_millis() as i64 + 1));
}

#[test]
fn wait_counts_the_other_replicas_that_have_logged_the_writes() {
    let Some(mut cluster) = Cluster::start(Shape::log(1, 3, 2)) else { return };
    cluster.until_led();
    let mut client = cluster.client(0);
    assert_eq!(client.ask("WAIT 2 0"), Value::Integer(2));
    let key_of = |member| (0..).map(|number| format!("k{number}")).find(|key| cluster.owners(key).contains(&member));
    let (here, there) = (key_of(0).unwrap(), key_of(1).unwrap());
    let (set_here, set_there) = (format!("SET {here} v"), format!("SET {there} v"));
    assert_eq!(pipeline(&mut client, &[&set_here, &set_there, "WAIT 2 0"])[2], Value::Integer(2));
    let began = Instant::now();
    assert_eq!(client.ask("WAIT 3 200"), Value::Integer(2));
    assert!(began.elapsed() >= Duration::from_millis(200));
    for (line, error) in [
        ("WAIT x 0", "ERR value is not an integer or out of range"),
        ("WAIT 1 x", "ERR timeout is not an integer or out of range"),
        ("WAIT 1 -1", "ERR timeout is negative"),
    ] {
        assert_eq!(client.ask(line), Value::Error(error.to_owned()));
    }

    let (id, mut other) = (client.ask("CLIENT ID").text(), cluster.client(0));
    client.send(&words("WAIT 3 0"));
    until("it is unblocked", || other.ask(&format!("CLIENT UNBLOCK {id}")) == Value::Integer(1));
    assert_eq!(client.reply(), Value::Integer(2));

    // The shard with the fewest replicas counts, if the connection has written there.
    let absent = *cluster.owners(&there).iter().find(|member| **member != 1).unwrap();
    assert_eq!(cluster.members[absent].node.stop(), Some(0));
    assert_eq!(
        pipeline(&mut client, &[&set_there, &set_here, "WAIT 1 0", "WAIT 2 300"])[2..],
        [1, 1].map(Value::Integer)
    );
    assert_eq!(pipeline(&mut other, &[&set_here, "WAIT 2 0"])[1], Value::Integer(2));
    client.send(&words("WAIT 2 0"));
    cluster.members[absent].node.restart();
    assert_eq!(client.reply(), Value::Integer(2));
}

#[test]
fn the_error_for_keys_of_different_owners_names_their_prefix() {
    let Some(cluster) = Cluster::start(Shape::log(1, 2, 2)) else { return };
    cluster.until_led();
    let key_of =
        |member| (0..).map(|number| format!("bull:{number}")).find(|key| cluster.owners(key).contains(&member));
    let (one, other, mut client) = (key_of(0).unwrap(), key_of(1).unwrap(), cluster.client(0));
    let keys = format!("{one} {other}");
    let mut errors = Vec::from(
        [
            format!("RPOPLPUSH {keys}"),
            format!("BLPOP {keys} 1"),
            format!("EVAL return 2 {keys}"),
            format!("WATCH {keys}"),
        ]
        .map(|line| client.ask(&line)),
    );
    errors.extend(pipeline(&mut client, &["MULTI", &format!("GET {one}"), &format!("GET {other}")]).pop());
    errors.iter().for_each(|error| assert!(error.text().contains("hash_prefixes: ['bull:']"), "{error:?}"));
    let mut pairs = (0..).map(|number| [format!("lock:{number}"), format!("lock-signal:{number}")]);
    let [lock, signal] = pairs.find(|[one, other]| cluster.owners(one) != cluster.owners(other)).unwrap();
    assert!(
        cluster.client(0).ask(&format!("EVAL return 2 {lock} {signal}")).text().contains("hash_prefixes: ['lock']")
    );
}

#[test]
fn a_blocked_client_waits_on_through_a_restart_of_its_node() {
    let directory = tempfile::tempdir().unwrap();
    let shape = Shape::log(1, 3, 1).line(&format!("state_directory: {}", directory.path().display()));
    let Some(mut cluster) = Cluster::start(shape.line("write_consistency: dc_quorum")) else { return };
    for round in 0..12 {
        cluster.until_led();
        let mut blocked = cluster.client(round % 3);
        blocked.send(&words("BLPOP queue 0"));
        cluster.members[round % 3].node.replace().unwrap();
        cluster.until_led();
        assert_eq!(cluster.client(0).ask(&format!("RPUSH queue {round}")), Value::Integer(1));
        assert_eq!(blocked.reply().elements().last().map(Value::text), Some(round.to_string()));
    }
}

/// XREAD waits at a datastore, which belongs to another node for half of the members.
pub fn check_stream_readers(cluster: &Cluster) {
    assert_eq!(cluster.client(0).ask("XGROUP CREATE s g $ MKSTREAM"), Value::ok());
    for (last, node) in cluster.members.iter().map(|member| &member.node).enumerate() {
        let (mut reader, mut other) = (node.client(), node.client());
        let id = reader.ask("CLIENT ID").text();
        let mut consumer = node.blocked_client("XREADGROUP GROUP g c BLOCK 0 STREAMS s >");
        let read = words(&format!("XREAD BLOCK 0 STREAMS s {last}"));
        reader.send(&read);
        until("it is unblocked", || other.ask(&format!("CLIENT UNBLOCK {id}")) == Value::Integer(1));
        assert_eq!(reader.reply(), Value::Null);
        reader.send(&read);
        let entry = other.ask(&format!("XADD s {} f v", last + 1));
        for reply in [reader.reply(), consumer.reply()] {
            assert_eq!(reply.elements()[0].elements()[1].elements()[0].elements()[0], entry);
        }
    }
}

pub fn check_wait(cluster: &Cluster) {
    for member in &cluster.members {
        let replies = pipeline(&mut member.node.client(), &["MSET foo 1 bar 2", "WAIT 2 0"]);
        assert_eq!(replies, [Value::ok(), Value::Integer(2)]);
    }
}

/// A script that one node has loaded runs at the owners of its keys, through every node.
pub fn check_digests(cluster: &Cluster) {
    let digest = cluster.client(0).call(["SCRIPT", "LOAD", "return redis.call('INCR', KEYS[1])"]).text();
    for (count, member) in (1..).zip(&cluster.members) {
        let mut client = member.node.client();
        assert_eq!(client.call(["SCRIPT", "EXISTS", &digest]).elements(), [Value::Integer(1)]);
        for key in ["foo", "bar"] {
            assert_eq!(client.call(["EVALSHA", &digest, "1", key]), Value::Integer(count));
        }
    }
}
