//! Clusters of memcached with the log.

mod crawler;
mod failures;
mod listings;
mod modes;
mod ring;
mod writes;

use std::sync::atomic::{AtomicBool, Ordering};

use dynomite_tests::{Client, Cluster, Node, Shape, until};

fn at_level(shape: Shape, level: &str) -> Shape {
    shape.line(&format!("write_consistency: {level}")).line(&format!("read_consistency: {level}"))
}

/// Starts three racks of so many nodes.
pub fn three_racks(nodes: usize, level: &str) -> Option<Cluster> {
    Cluster::start(at_level(Shape::memcached_log(1, 3, nodes), level)).inspect(|cluster| _ = cluster.until_led())
}

fn log_of(node: &Node) -> serde_json::Value {
    serde_json::from_str::<serde_json::Value>(&node.get("/info")).unwrap()["log"].take()
}

#[track_caller]
fn check(client: &mut Client, request: &str, expected: &str) {
    assert_eq!(client.memcache(&request.replace('|', "\r\n")).replace("\r\n", "|"), expected, "{request}");
}

fn ask_all(client: &mut Client, requests: impl Iterator<Item = String>) -> Vec<String> {
    let (requests, mut replies): (Vec<String>, _) = (requests.map(|one| one + "\r\n").collect(), Vec::new());
    for some in requests.chunks(500) {
        client.send(some.concat().as_bytes());
        replies.extend(some.iter().map(|_| String::from_utf8_lossy(&client.memcache_reply()).into_owned()));
    }
    replies
}

/// Writes the keys from `k0` on.
fn fill(client: &mut Client, count: usize, value: &str) {
    let sets = (0..count).map(|key| format!("set k{key} {key} {} {}\r\n{value}", key % 2 * 5000, value.len()));
    assert_eq!(ask_all(client, sets).iter().find(|reply| *reply != "STORED\r\n"), None);
}

/// Returns the value, the flags and the token of each of those keys.
fn items(client: &mut Client, count: usize) -> Vec<String> {
    ask_all(client, (0..count).map(|key| format!("gets k{key}")))
}

fn count_with(client: &mut Client, count: usize, value: &str) -> usize {
    let has = |(key, item): &(usize, String)| {
        item.starts_with(&format!("VALUE k{key} {key} ")) && item.ends_with(&format!("\n{value}\r\nEND\r\n"))
    };
    items(client, count).into_iter().enumerate().filter(has).count()
}

#[track_caller]
fn until_equal(cluster: &Cluster, count: usize) {
    let mut datastores = cluster.datastores();
    until("the replicas have the same items", || {
        let all: Vec<_> = datastores.iter_mut().map(|datastore| items(datastore, count)).collect();
        all.iter().enumerate().all(|(at, items)| *items == all[at % cluster.shape.nodes])
    });
}

/// Waits until every replica has these items, in a cluster with one node in each rack. Equal replicas do not show that:
/// they are equal, too, if one has restarted and the others have not applied its writes yet.
#[track_caller]
fn until_filled(cluster: &Cluster, count: usize, value: &str) {
    for mut datastore in cluster.datastores() {
        until("the replica has the items", || count_with(&mut datastore, count, value) == count);
    }
    until_equal(cluster, count);
}

/// Runs `act` while a client counts in 16 keys. Each reply must have the next number.
fn while_counting(mut client: Client, act: impl FnOnce()) {
    let is_over = &AtomicBool::new(false);
    (0..16).for_each(|key| check(&mut client, &format!("set counter{key} 0 0 1|0"), "STORED|"));
    std::thread::scope(|scope| {
        scope.spawn(move || {
            for number in (1..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                (0..16).for_each(|key| check(&mut client, &format!("incr counter{key} 1"), &format!("{number}|")));
                std::thread::sleep(std::time::Duration::from_millis(10));
            }
        });
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(act));
        is_over.store(true, Ordering::Relaxed);
        result.unwrap();
    });
}
