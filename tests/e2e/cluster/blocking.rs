//! Blocking commands in clusters: each element is given to one client, wherever that client is connected, and the replicas
//! end with the same data.

use std::collections::BTreeSet;

use dynomite_tests::preconditions::info;
use dynomite_tests::{Client, Cluster, Shape, Value, until};

/// Elements that clients of every node push.
const PUSHED: usize = 200;

/// Clients wait and push at all nodes at the same time.
#[track_caller]
fn check(shape: Shape, take: &str, end: &str) {
    let Some(cluster) = Cluster::start(shape.line("timeout: 5000")) else { return };
    check_rival_pops(&cluster, take, end);
}

pub fn check_rival_pops(cluster: &Cluster, take: &str, end: &str) {
    let members = cluster.members.len();
    let taken: Vec<String> = std::thread::scope(|scope| {
        let takers: Vec<_> = (0..members)
            .map(|member| {
                let mut client = cluster.client(member);
                scope.spawn(move || {
                    let next = || client.ask(take).elements().get(1).map(Value::text);
                    std::iter::from_fn(next).take_while(|element| element != end).collect::<Vec<_>>()
                })
            })
            .collect();
        let pushers: Vec<_> = (0..members)
            .map(|member| {
                let mut client = cluster.client(member);
                scope.spawn(move || {
                    for n in 0..PUSHED {
                        client.ask(&format!("RPUSH {{q}} {member}:{n}")).integer().expect("a length");
                    }
                })
            })
            .collect();
        pushers.into_iter().for_each(|pusher| pusher.join().expect("a client"));
        let mut client = cluster.client(0);
        (0..members).for_each(|_| _ = client.ask(&format!("RPUSH {{q}} {end}")));
        takers.into_iter().flat_map(|taker| taker.join().expect("a client")).collect()
    });
    let different: BTreeSet<&String> = taken.iter().collect();
    assert_eq!((taken.len(), different.len()), (members * PUSHED, members * PUSHED));
    for mut datastore in cluster.datastores() {
        until("nothing is left", || datastore.ask("LLEN {q}") == Value::Integer(0));
    }
}

#[test]
fn each_element_is_given_to_one_client() {
    check(Shape::redis(1, 3, 1), "BLPOP {q} 0", "end");
}

#[test]
fn the_same_where_other_nodes_own_the_list() {
    let shape = Shape::redis(1, 2, 2).line("hash_tag: '{}'").line("write_consistency: dc_quorum");
    check(shape, "BLPOP {q}0 {q} 0", "end");
}

/// Returns how many clients wait at a datastore.
fn blocked(datastore: &mut Client) -> usize {
    let info = datastore.ask("INFO clients").text();
    let count = info.lines().find_map(|line| line.strip_prefix("blocked_clients:"));
    count.and_then(|count| count.parse().ok()).expect("Redis tells it")
}

fn until_blocked(datastores: &mut [Client], clients: usize) {
    until("the clients wait", || datastores.iter_mut().map(blocked).sum::<usize>() == clients);
}

#[test]
fn a_client_that_disconnects_takes_nothing() {
    let Some(cluster) = Cluster::start(Shape::redis(1, 3, 1)) else { return };
    let mut datastores = cluster.datastores();
    let waiting: Vec<Client> = cluster.members.iter().map(|member| member.node.blocked_client("BLPOP q 0")).collect();
    drop(waiting);
    for member in 0..3 {
        until("no client waits", || info(&mut cluster.client(member), "blocked_clients") == 0);
    }
    until_blocked(&mut datastores, 0);
    assert_eq!(cluster.client(0).ask("RPUSH q a"), Value::Integer(1));
    for datastore in &mut datastores {
        until("the element is there", || datastore.ask("LLEN q") == Value::Integer(1));
    }
}

/// Elements arrive at the same time: each is given to a client, or stays in the list.
#[test]
fn a_client_that_is_unblocked_loses_nothing() {
    let Some(cluster) = Cluster::start(Shape::redis(1, 3, 1)) else { return };
    for member in 0..3 {
        let (mut waiting, mut other) = (cluster.client(member), cluster.client(member));
        let id = waiting.ask("CLIENT ID").text();
        assert_eq!(other.ask(&format!("CLIENT UNBLOCK {id}")), Value::Integer(0));
        waiting.send(b"BLPOP q 0\r\n");
        until("it is unblocked", || other.ask(&format!("CLIENT UNBLOCK {id} ERROR")) == Value::Integer(1));
        assert_eq!(waiting.reply().text(), "UNBLOCKED client unblocked via CLIENT UNBLOCK");
        let taken = std::thread::scope(|scope| {
            let taker = scope.spawn(move || {
                let mut next = || waiting.ask("BLPOP q 0").elements().get(1).map(Value::text);
                let mut taken = Vec::new();
                while taken.last().is_none_or(|last| last != "end") {
                    taken.extend(next());
                }
                taken
            });
            for n in 0..PUSHED {
                assert!(other.ask(&format!("RPUSH q {n}")).integer().is_some());
                other.ask(&format!("CLIENT UNBLOCK {id}"));
            }
            other.ask("RPUSH q end");
            taker.join().expect("a client")
        });
        assert_eq!(taken.len(), PUSHED + 1);
    }
}

#[test]
fn a_client_goes_on_waiting_when_a_replica_is_lost() {
    let Some(mut cluster) = Cluster::start(Shape::plain(1, 3, 1)) else { return };
    let mut datastores = cluster.datastores();
    // Its own node is not the one where it waits.
    let mut waiting = cluster.client(2);
    waiting.send(b"BRPOP q 0\r\n");
    until_blocked(&mut datastores, 1);
    let at = datastores.iter_mut().position(|datastore| blocked(datastore) == 1).expect("it waits somewhere");
    assert_ne!(at, 2);
    cluster.members.remove(at);
    datastores.remove(at);
    until_blocked(&mut datastores, 1);
    cluster.client(0).ask("RPUSH q a");
    assert_eq!(waiting.reply(), Value::Array(vec![Value::bulk("q"), Value::bulk("a")]));
}

/// Each entry of a stream goes to one consumer of a group, and every replica knows to which one.
#[test]
fn a_group_reads_at_all_nodes() {
    let Some(cluster) = Cluster::start(Shape::redis(1, 3, 1).line("write_consistency: dc_quorum")) else { return };
    let mut client = cluster.client(0);
    assert_eq!(client.ask("XGROUP CREATE x g $ MKSTREAM"), Value::ok());
    let ids = std::thread::scope(|scope| {
        let consumers: Vec<_> = (0..3)
            .map(|member| {
                let mut client = cluster.client(member);
                let line = format!("XREADGROUP GROUP g c{member} COUNT 2 BLOCK 1000 STREAMS x >");
                scope.spawn(move || {
                    let mut ids = Vec::new();
                    while let Some(stream) = client.ask(&line).elements().first() {
                        ids.extend(stream.elements()[1].elements().iter().map(|entry| entry.elements()[0].text()));
                    }
                    ids
                })
            })
            .collect();
        for n in 0..PUSHED {
            assert!(!client.ask(&format!("XADD x * n {n}")).is_error());
        }
        consumers.into_iter().flat_map(|consumer| consumer.join().expect("a client")).collect::<Vec<String>>()
    });
    assert_eq!((ids.len(), ids.iter().collect::<BTreeSet<_>>().len()), (PUSHED, PUSHED));
    let consumers = |datastore: &mut Client| {
        let pending = datastore.ask(&format!("XPENDING x g - + {PUSHED}"));
        pending
            .elements()
            .iter()
            .map(|entry| (entry.elements()[0].text(), entry.elements()[1].text()))
            .collect::<Vec<_>>()
    };
    let mut datastores = cluster.datastores();
    until("everybody knows the consumers", || {
        let [one, two, three] = &mut datastores[..] else { panic!("three datastores") };
        let known = consumers(one);
        known.len() == PUSHED && consumers(two) == known && consumers(three) == known
    });
}
