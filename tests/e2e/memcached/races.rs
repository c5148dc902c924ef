//! Clients of three nodes race with conditional writes.

use std::sync::Barrier;

use dynomite_tests::{Client, Cluster, Datastore, Node, Shape, until};

pub const KEYS: usize = 200;

fn three_racks(level: &str) -> Option<Cluster> {
    three_racks_in(1, level)
}

fn three_racks_in(datacenters: usize, level: &str) -> Option<Cluster> {
    Cluster::start(
        Shape::plain_memcached(datacenters, 3, 1)
            .line(&format!("write_consistency: {level}"))
            .line(&format!("read_consistency: {level}")),
    )
}

/// Calls `act` with a node's number and a key's number, at all nodes at once. Returns the results of each node.
pub fn race(cluster: &Cluster, act: impl Fn(&mut Client, usize, usize) -> String + Sync) -> [Vec<String>; 3] {
    let (barrier, act) = (&Barrier::new(3), &act);
    std::thread::scope(|scope| {
        let threads = [0, 1, 2].map(|node| {
            let mut client = cluster.client(node);
            scope.spawn(move || {
                (0..KEYS).inspect(|_| _ = barrier.wait()).map(|key| act(&mut client, node, key)).collect()
            })
        });
        threads.map(|thread| thread.join().unwrap())
    })
}

#[track_caller]
fn until_all_have(datastores: &mut [Client], key: usize, value: usize) {
    let item = format!("VALUE k{key} 0 {}\r\n{value}\r\nEND\r\n", value.to_string().len());
    until(&item, || datastores.iter_mut().all(|datastore| datastore.memcache(&format!("get k{key}")) == item));
}

#[test]
fn all_replicas_have_the_value_of_the_add_that_has_won() {
    let in_one = ["dc_one", "dc_quorum", "dc_safe_quorum"].map(|level| (1, level));
    let in_two = ["dc_one", "dc_quorum", "dc_each_safe_quorum"].map(|level| (2, level));
    for (datacenters, level) in in_one.into_iter().chain(in_two) {
        let Some(cluster) = three_racks_in(datacenters, level) else { return };
        let replies = race(&cluster, |client, node, key| {
            client.memcache(&if node == 0 {
                format!("ms k{key} 1 ME\r\n0")
            } else {
                format!("add k{key} 0 0 1\r\n{node}")
            })
        });
        let mut datastores = cluster.datastores();
        for key in 0..KEYS {
            let of_key = replies.each_ref().map(|replies| replies[key].trim_end());
            assert_eq!(
                of_key.iter().filter(|reply| ["NOT_STORED", "NS"].contains(reply)).count(),
                2,
                "{level}: {of_key:?}"
            );
            until_all_have(
                &mut datastores,
                key,
                of_key.iter().position(|reply| ["STORED", "HD"].contains(reply)).unwrap(),
            );
        }
    }
}

/// A loser's increment can reach a replica before the winner's item does.
fn create_counters_together(datacenters: usize) {
    let Some(cluster) = three_racks_in(datacenters, "dc_quorum") else { return };
    let replies =
        race(&cluster, |client, _, key| client.memcache(&format!("add k{key} 0 0 1 noreply\r\n0\r\nincr k{key} 1")));
    let mut datastores = cluster.datastores();
    for key in 0..KEYS {
        let mut of_key = replies.each_ref().map(|replies| replies[key].trim_end());
        of_key.sort_unstable();
        assert_eq!(of_key, ["1", "2", "3"]);
        until_all_have(&mut datastores, key, 3);
    }
}

#[test]
fn a_counter_that_clients_create_together_has_all_increments() {
    create_counters_together(1);
}

#[test]
fn another_datacenter_gets_all_increments_of_a_new_counter() {
    create_counters_together(2);
}

#[test]
fn another_datacenter_keeps_its_own_add_and_gets_an_item_that_it_lacks() {
    let Some(cluster) = three_racks_in(2, "dc_quorum") else { return };
    let (mut client, mut datastores) = (cluster.client(0), cluster.datastores());
    for (key, holders) in [3..6, 0..3, 0..5].into_iter().enumerate() {
        datastores[holders].iter_mut().for_each(|holder| _ = holder.memcache(&format!("set k{key} 0 0 1\r\n5")));
    }
    assert_eq!(client.memcache("add k0 0 0 1\r\n0"), "STORED\r\n");
    for key in [1, 2] {
        assert_eq!(client.memcache(&format!("add k{key} 0 0 1\r\n0")), "NOT_STORED\r\n");
        assert_eq!(client.memcache(&format!("incr k{key} 1")), "6\r\n");
        until_all_have(&mut datastores, key, 6);
    }
    until_all_have(&mut datastores[..3], 0, 0);
    until_all_have(&mut datastores[3..], 0, 5);
}

#[test]
fn all_replicas_get_the_writes_of_one_worker_in_the_same_order() {
    let pairs = [
        ["incr K 1", "set K 0 0 2\r\n50"],
        ["delete K noreply\r\nadd K 0 0 2\r\n20", "delete K"],
        ["replace K 0 0 2\r\n30", "ms K 2 q\r\n40\r\nmn"],
        ["ms K 2 MR\r\n30", "md K q\r\nmn"],
    ];
    for (datacenters, level) in [(1, "dc_one"), (2, "dc_quorum")] {
        let shape =
            Shape::plain_memcached(datacenters, 3, 1).line("workers: 1").line(&format!("write_consistency: {level}"));
        let Some(cluster) = Cluster::start(shape) else { return };
        let (mut clients, mut datastores) = ([cluster.client(0), cluster.client(0)], cluster.datastores());
        for (key, writes) in (0..KEYS).map(|key| format!("k{key}")).zip(pairs.iter().cycle()) {
            assert_eq!(clients[0].memcache(&format!("set {key} 0 0 2\r\n10")), "STORED\r\n");
            for (client, write) in clients.iter_mut().zip(writes) {
                client.send(format!("{}\r\n", write.replace('K', &key)).as_bytes());
            }
            for reply in clients.each_mut().map(Client::line) {
                assert!(!reply.contains("ERROR"), "{writes:?}: {reply}");
            }
        }
        for get in (0..KEYS).map(|key| format!("get k{key}")) {
            until(&get, || {
                let items: Vec<String> = datastores.iter_mut().map(|datastore| datastore.memcache(&get)).collect();
                items.iter().all(|item| *item == items[0])
            });
        }
    }
}

/// The leader alone decides about a counter, and the next replica is asked about a value that the leader lacks.
#[test]
fn a_conditional_write_changes_all_replicas_or_none() {
    let Some(cluster) = three_racks("dc_safe_quorum") else { return };
    let (mut client, mut datastores) = (cluster.client(1), cluster.datastores());
    let writes = [
        ("replace K 0 0 1\r\n6", "NOT_STORED", 2),
        ("incr K 1", "NOT_FOUND", 1),
        ("ma K", "NF", 1),
        ("ms K 1 MR\r\n6", "NS", 2),
    ];
    for (at, (write, refusal, deciders)) in writes.into_iter().enumerate() {
        let mut accepted = 0;
        // One replica has the item, and the others have evicted it.
        for (holder, key) in (0..3).zip(3 * at..) {
            assert_eq!(datastores[holder].memcache(&format!("set k{key} 0 0 1\r\n5")), "STORED\r\n");
            if client.memcache(&write.replace('K', &format!("k{key}"))).trim_end() == refusal {
                assert_eq!(client.memcache("set later 0 0 1\r\n1"), "STORED\r\n");
                until_all_have(&mut datastores[holder..=holder], key, 5);
            } else {
                accepted += 1;
                until_all_have(&mut datastores, key, 6);
            }
        }
        assert_eq!(accepted, deciders, "{write}");
    }
}

#[test]
fn one_empty_replica_refuses_no_write_of_an_item_that_the_others_have() {
    for level in ["dc_one", "dc_quorum"] {
        let Some(cluster) = three_racks(level) else { return };
        let (mut client, mut datastores) = (cluster.client(1), cluster.datastores());
        let mut writes = vec![("replace K 0 0 1\r\n6", "STORED", 6), ("append K 0 0 1\r\n6", "STORED", 56)];
        writes.extend((level == "dc_one").then_some(("incr K 1", "6", 6)));
        let cases = writes.iter().flat_map(|write| (0..3).map(move |empty| (write, empty))).enumerate();
        for (key, ((write, reply, _), empty)) in cases.clone() {
            for holder in (0..3).filter(|holder| *holder != empty) {
                datastores[holder].memcache(&format!("set k{key} 0 0 1\r\n5"));
            }
            assert_eq!(client.memcache(&write.replace('K', &format!("k{key}"))).trim_end(), *reply, "{level}: {write}");
        }
        cases.for_each(|(key, ((.., value), _))| until_all_have(&mut datastores, key, *value));
    }
}

#[test]
fn quiet_writes_get_the_replies_that_a_single_node_gives() {
    let (Some(cluster), Some(datastore)) = (three_racks("dc_quorum"), Datastore::memcached()) else { return };
    let single = Node::before(&datastore);
    let [replicated, alone] = [cluster.client(0), single.client()].map(|mut client| {
        client.send(b"ma n q O1\r\nma n q N0 J5 v\r\nma n q N0 v\r\nma n q\r\nms n 1 q ME O2\r\nx\r\nma n N0 v\r\n");
        client.send(b"ms t 1 q MR O3\r\nx\r\nms t 1 q ME\r\nx\r\nma t q N0\r\nma t q\r\nmn\r\n");
        String::from_utf8(client.through(b"MN\r\n")).unwrap()
    });
    assert!(alone.contains("VA 1\r\n8\r\n"), "{alone}");
    assert_eq!(replicated, alone);
}
