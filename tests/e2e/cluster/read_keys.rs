//! Followers that evict keep the keys that clients read through the leader.

use dynomite_tests::{Client, Cluster, Shape, Value};

use super::log_rings::at_quorum;

const HOT_KEYS: usize = 200;

/// Reads the hot keys while 36 MB of other keys pass through datastores of 16 MB, and then stops the leader.
fn check(shape: Shape, set: fn(&mut Client, &str, &str), count: fn(&mut Client, &str) -> usize) {
    let Some(mut cluster) = Cluster::start(at_quorum(shape)) else { return };
    let mut client = cluster.client(cluster.until_led());
    let value = "v".repeat(10_000);
    let hot: String = (0..HOT_KEYS).map(|key| format!(" hot{key}")).collect();
    for key in hot.split_whitespace() {
        set(&mut client, key, &value);
    }
    for key in 0..3600 {
        if key % 50 == 0 {
            count(&mut client, &hot);
        }
        set(&mut client, &format!("cold{key}"), &value);
    }
    let leader = cluster.until_led();
    assert_eq!(cluster.members[leader].node.stop(), Some(0));
    let left = count(&mut cluster.client((leader + 1) % 3), &hot);
    assert!(100 * left >= 95 * HOT_KEYS, "{left} of {HOT_KEYS} keys are left");
}

#[test]
fn read_items_of_memcached_survive_a_failover() {
    check(
        Shape::memcached_log(1, 3, 1).datastore_options(&["-m", "16"]),
        |client, key, value| {
            assert_eq!(client.memcache(&format!("set {key} 0 0 {}\r\n{value}", value.len())), "STORED\r\n");
        },
        |client, keys| client.memcache(&format!("get{keys}")).matches("VALUE ").count(),
    );
}

/// The policy is LFU, because the LRU of Redis cannot order the keys of one second.
#[test]
fn read_keys_of_redis_survive_a_failover() {
    check(
        Shape::log(1, 3, 1).datastore_options(&["--maxmemory", "16mb", "--maxmemory-policy", "allkeys-lfu"]),
        |client, key, value| assert_eq!(client.call(["SET", key, value]), Value::ok()),
        |client, keys| client.ask(&format!("MGET{keys}")).elements().iter().filter(|one| **one != Value::Null).count(),
    );
}
