//! Clients of three nodes race with conditional writes.

use std::sync::Barrier;

use dynomite_tests::{Client, Cluster, Shape, until};

const KEYS: usize = 200;

fn three_racks(level: &str) -> Option<Cluster> {
    Cluster::start(
        Shape::memcached(1, 3, 1)
            .line(&format!("write_consistency: {level}"))
            .line(&format!("read_consistency: {level}")),
    )
}

/// Calls `act` with a node's number and a key's number, at all nodes at once. Returns the results of each node.
fn race(cluster: &Cluster, act: impl Fn(&mut Client, usize, usize) -> String + Sync) -> [Vec<String>; 3] {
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
    let item = format!("VALUE k{key} 0 1\r\n{value}\r\nEND\r\n");
    until(&item, || datastores.iter_mut().all(|datastore| datastore.memcache(&format!("get k{key}")) == item));
}

#[test]
fn all_replicas_have_the_value_of_the_add_that_has_won() {
    for level in ["dc_one", "dc_quorum", "dc_safe_quorum"] {
        let Some(cluster) = three_racks(level) else { return };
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
#[test]
fn a_counter_that_clients_create_together_has_all_increments() {
    let Some(cluster) = three_racks("dc_quorum") else { return };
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
fn only_the_leaders_item_decides_a_conditional_write() {
    let Some(cluster) = three_racks("dc_safe_quorum") else { return };
    let (mut client, mut datastores) = (cluster.client(1), cluster.datastores());
    let writes =
        [("replace K 0 0 1\r\n6", "NOT_STORED"), ("incr K 1", "NOT_FOUND"), ("ma K", "NF"), ("ms K 1 MR\r\n6", "NS")];
    for (at, (write, refusal)) in writes.into_iter().enumerate() {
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
        assert_eq!(accepted, 1, "{write}");
    }
}
