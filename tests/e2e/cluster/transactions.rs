//! Transactions and messages in clusters: every replica executes all or nothing, and every subscriber is reached.

use std::collections::BTreeSet;

use dynomite_tests::until::{TIMEOUT, holds_within};
use dynomite_tests::{Cluster, Shape, Value, until};

/// Returns the replies to `lines`.
fn ask_all<const N: usize>(cluster: &Cluster, member: usize, lines: [&str; N]) -> [Value; N] {
    let mut client = cluster.client(member);
    lines.map(|line| client.ask(line))
}

fn queued() -> Value {
    Value::Simple("QUEUED".into())
}

#[test]
fn every_replica_executes_a_transaction() {
    for shape in [Shape::redis(1, 3, 1), Shape::redis(2, 2, 2).line("hash_tag: '{}'")] {
        let Some(cluster) = Cluster::start(shape.line("write_consistency: dc_safe_quorum")) else { return };
        check_execution(&cluster);
    }
}

pub fn check_execution(cluster: &Cluster) {
    for member in 0..cluster.members.len() {
        let (counter, list) = (format!("{{t}}:n{member}"), format!("{{t}}:l{member}"));
        let lines =
            ["MULTI", &format!("INCR {counter}"), &format!("RPUSH {list} a b"), &format!("GET {counter}"), "EXEC"];
        let replies = ask_all(cluster, member, lines);
        let result = Value::Array(vec![Value::Integer(1), Value::Integer(2), Value::bulk("1")]);
        assert_eq!(replies, [Value::ok(), queued(), queued(), queued(), result]);
        let mut datastores = cluster.datastores();
        for owner in cluster.owners("t") {
            until("a replica has executed it", || {
                datastores[owner].ask(&format!("GET {counter}")) == Value::bulk("1")
                    && datastores[owner].ask(&format!("LLEN {list}")) == Value::Integer(2)
            });
        }
    }
}

#[test]
fn a_transaction_whose_watched_key_has_changed_is_executed_nowhere() {
    for shape in [Shape::redis(1, 3, 1), Shape::redis(1, 2, 2).line("hash_tag: '{}'")] {
        let Some(cluster) = Cluster::start(shape.line("write_consistency: dc_safe_quorum")) else { return };
        check_changed_watches(&cluster);
    }
}

pub fn check_changed_watches(cluster: &Cluster) {
    let mut datastores = cluster.datastores();
    let owners = cluster.owners("k");
    // Plain replication does not order the writes of two nodes, so each write reaches all replicas before the next one.
    let mut await_value = |value: &str| {
        for owner in &owners {
            until("all replicas follow", || datastores[*owner].ask("GET {k}1") == Value::bulk(value));
        }
    };
    for member in 0..cluster.members.len() {
        let mut client = cluster.client(member);
        assert!(!client.ask("HELLO 3").is_error());
        assert_eq!(client.ask("SET {k}1 1"), Value::ok());
        await_value("1");
        let executed = |value: &str| Value::Array(vec![Value::ok(), Value::bulk(value)]);
        for (is_changed, result) in [(true, Value::Null), (false, executed("3"))] {
            assert_eq!(client.ask("WATCH {k}1"), Value::ok());
            if is_changed {
                assert_eq!(cluster.client(0).ask("SET {k}1 2"), Value::ok());
                await_value("2");
            }
            let replies = ["MULTI", "SET {k}1 3", "GET {k}1", "EXEC"].map(|line| client.ask(line));
            assert_eq!(replies, [Value::ok(), queued(), queued(), result], "member {member}");
            await_value(if is_changed { "2" } else { "3" });
        }
    }
}

#[test]
fn a_message_reaches_the_subscribers_of_every_node() {
    let Some(cluster) = Cluster::start(Shape::redis(2, 2, 1)) else { return };
    check_messages(&cluster);
}

pub fn check_messages(cluster: &Cluster) {
    let mut subscribers: Vec<_> = (0..cluster.members.len()).map(|member| cluster.client(member)).collect();
    let words = |words: [&str; 3]| Value::Array(words.map(Value::bulk).into());
    for subscriber in &mut subscribers {
        let confirmed = Value::Array(vec![Value::bulk("subscribe"), Value::bulk("news"), Value::Integer(1)]);
        assert_eq!(subscriber.ask("SUBSCRIBE news"), confirmed);
    }
    let subscribed =
        [Value::bulk("news"), Value::Integer(subscribers.len() as i64), Value::bulk("none"), Value::Integer(0)];
    assert_eq!(cluster.client(1).ask("PUBSUB NUMSUB news none"), Value::Array(subscribed.into()));
    assert_eq!(cluster.client(2).ask("PUBSUB CHANNELS n*"), Value::Array(vec![Value::bulk("news")]));
    assert_eq!(cluster.client(3).ask("PUBSUB NUMPAT"), Value::Integer(0));
    for member in 0..cluster.members.len() {
        let text = format!("from{member}");
        assert_eq!(cluster.client(member).ask(&format!("PUBLISH news {text}")), Value::Integer(1));
        for subscriber in &mut subscribers {
            assert_eq!(subscriber.reply(), words(["message", "news", &text]));
        }
    }
}

/// Adds to a counter as clients with optimistic locking do. Returns how often it was too late.
fn count_up(cluster: &Cluster, member: usize, times: usize) -> usize {
    let mut client = cluster.client(member);
    let mut conflicts = 0;
    for _ in 0..times {
        loop {
            assert_eq!(client.ask("WATCH {c}n"), Value::ok());
            // Read where the key is watched: another replica may not have the last write yet.
            let replies = ["MULTI", "INCR {c}n", "LPOP {c}q", "EXEC"].map(|line| client.ask(line));
            match &replies[3] {
                Value::Null => conflicts += 1,
                Value::Array(_) => break,
                other => panic!("{other:?}"),
            }
        }
    }
    conflicts
}

#[test]
fn transactions_of_all_nodes_come_one_after_another() {
    const TIMES: usize = 100;
    for shape in [Shape::redis(1, 3, 1), Shape::redis(1, 2, 2).line("hash_tag: '{}'")] {
        let Some(cluster) = Cluster::start(shape.line("timeout: 5000")) else { return };
        let (cluster, members) = (&cluster, cluster.members.len());
        let elements: Vec<String> = (0..members * TIMES).map(|n| n.to_string()).collect();
        cluster.client(0).ask(&format!("RPUSH {{c}}l {}", elements.join(" ")));
        // At dc_one the nearest replica acknowledges the push, and the leader of the pops may be another one.
        let mut datastores = cluster.datastores();
        for owner in cluster.owners("c") {
            until("a replica has the list", || datastores[owner].ask("EXISTS {c}l") == Value::Integer(1));
        }
        let taken = std::thread::scope(|scope| {
            let counters: Vec<_> =
                (0..members).map(|member| scope.spawn(move || count_up(cluster, member, TIMES))).collect();
            let take = |member| {
                let mut client = cluster.client(member);
                let mut pop = || ["MULTI", "LPOP {c}l", "HGETALL {c}h", "EXEC"].map(|line| client.ask(line))[3].clone();
                (0..TIMES).map(|_| pop().elements()[0].text()).collect::<Vec<_>>()
            };
            let takers: Vec<_> = (0..members).map(|member| scope.spawn(move || take(member))).collect();
            counters.into_iter().for_each(|counter| _ = counter.join().expect("a client"));
            takers.into_iter().flat_map(|taker| taker.join().expect("a client")).collect::<BTreeSet<_>>()
        });
        assert_eq!(taken, elements.into_iter().collect(), "an element was given twice, or a pop found none");
        for owner in cluster.owners("c") {
            let mut state = || ["GET {c}n", "LLEN {c}l"].map(|line| datastores[owner].ask(line));
            let expected = [Value::bulk((members * TIMES).to_string()), Value::Integer(0)];
            let is_equal = holds_within(TIMEOUT, || state() == expected);
            assert!(is_equal, "replica {owner} of {members} nodes has {:?} instead of {expected:?}", state());
        }
    }
}

#[test]
fn a_datastore_that_has_lost_its_scripts_gets_them_again() {
    let Some(cluster) = Cluster::start(Shape::redis(1, 3, 1)) else { return };
    let mut client = cluster.client(0);
    let sha = client.call(["SCRIPT", "LOAD", "return redis.call('incr', KEYS[1])"]).text();
    let mut datastores = cluster.datastores();
    for datastore in &mut datastores {
        until("it has the script", || {
            datastore.ask(&format!("SCRIPT EXISTS {sha}")).elements()[0] == Value::Integer(1)
        });
        // As after a restart.
        assert_eq!(datastore.ask("SCRIPT FLUSH"), Value::ok());
        assert!(datastore.ask("CLIENT KILL TYPE normal").integer() > Some(0));
        until("it has the script again", || {
            client.ask("GET k");
            datastore.ask(&format!("SCRIPT EXISTS {sha}")).elements()[0] == Value::Integer(1)
        });
    }
    assert_eq!(client.ask(&format!("EVALSHA {sha} 1 n")), Value::Integer(1));
    for datastore in &mut datastores {
        until("all have executed it", || datastore.ask("GET n") == Value::bulk("1"));
    }
}
