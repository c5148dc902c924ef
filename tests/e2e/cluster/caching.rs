//! CLIENT TRACKING: a client of any node hears of writes through any node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dynomite_tests::datastore::with_newer;
use dynomite_tests::resp::words;
use dynomite_tests::{Client, Cluster, Datastore, Node, NodeOptions, SetOnDrop, Shape, Value, until};

use super::eviction::evict;
use super::log_choice::{add, gossiping, start};
use super::log_rings::at_quorum;

/// A client with a cache, as libraries have one.
struct Caching {
    client: Client,
    cache: BTreeMap<String, Value>,
    /// The invalidated keys, with `*` for all.
    heard: Vec<String>,
}

impl Caching {
    fn new(mut client: Client, options: &str) -> Caching {
        assert!(!client.ask("HELLO 3").is_error());
        assert_eq!(client.ask(format!("CLIENT TRACKING on {options}").trim()), Value::ok());
        Caching { client, cache: BTreeMap::new(), heard: Vec::new() }
    }

    fn ask(&mut self, line: &str) -> Value {
        self.client.send(&words(line));
        loop {
            let frame = self.client.frame();
            let (value, _) = Value::parse(&frame).unwrap();
            match (frame[0], frame.ends_with(b"_\r\n")) {
                (b'>', true) => {
                    self.cache.clear();
                    self.heard.push("*".to_owned());
                }
                (b'>', false) => {
                    for key in value.elements()[1].elements().iter().map(Value::text) {
                        self.cache.remove(&key);
                        self.heard.push(key);
                    }
                }
                _ => return value,
            }
        }
    }

    fn get(&mut self, key: &str) -> String {
        self.ask("PING");
        if !self.cache.contains_key(key) {
            let value = self.ask(&format!("GET {key}"));
            self.cache.insert(key.to_owned(), value);
        }
        self.cache[key].text()
    }

    /// Waits until the client has heard of this key, and returns the keys of which it has heard up to then.
    #[track_caller]
    fn until_heard(&mut self, key: &str) -> Vec<String> {
        until("the invalidation has arrived", || {
            self.ask("PING").text() == "PONG" && self.heard.iter().any(|one| one == key)
        });
        std::mem::take(&mut self.heard)
    }
}

fn keys() -> impl Iterator<Item = String> + Clone {
    (0..16).map(|key| format!("k{key}"))
}

/// Clients of all nodes cache counters while others write them. A lost invalidation leaves an old value in a cache.
pub fn check_counters(cluster: &Cluster, rounds: usize) {
    // In its first three seconds a node may pause to compare its keys with another replica, and gets no reports meanwhile.
    until("every node has settled", || cluster.members.iter().all(|member| member.node.stat("uptime") > 4));
    let (nodes, is_stopped) = (cluster.members.len(), AtomicBool::new(false));
    let mut caching: Vec<_> =
        (0..2 * nodes).map(|at| Caching::new(cluster.client(at / 2), ["", "bcast"][at % 2])).collect();
    let mut writers: Vec<_> = (0..nodes).map(|member| cluster.client(member)).collect();
    for round in 1..=rounds {
        is_stopped.store(false, Ordering::Relaxed);
        std::thread::scope(|scope| {
            let _stop = SetOnDrop(&is_stopped);
            for client in &mut caching {
                scope.spawn(|| {
                    keys()
                        .collect::<Vec<_>>()
                        .iter()
                        .cycle()
                        .take_while(|_| !is_stopped.load(Ordering::Relaxed))
                        .for_each(|key| _ = client.get(key));
                });
            }
            for writer in &mut writers {
                keys().for_each(|key| assert!(!writer.ask(&format!("INCR {key}")).is_error()));
            }
        });
        let total = (round * nodes).to_string();
        for client in &mut caching {
            until("the cache has the last values", || keys().all(|key| client.get(&key) == total));
        }
    }
    for client in &mut caching {
        until("the values stay in the cache", || {
            keys().for_each(|key| _ = client.get(&key));
            client.ask("PING");
            client.cache.len() == 16
        });
    }
    assert!(cluster.members.iter().all(|member| member.node.stat("cache_reads_uncovered") == 0));
}

fn caches_follow_writes(cluster: &Cluster) {
    check_counters(cluster, 10);
}

#[test]
fn caches_follow_writes_in_one_rack() {
    Cluster::start(Shape::redis(1, 1, 2).line("workers: 2")).iter().for_each(caches_follow_writes);
}

#[test]
fn caches_follow_writes_with_the_log() {
    start(Shape::log(1, 2, 2)).iter().for_each(caches_follow_writes);
}

#[test]
fn caches_follow_writes_with_newer_datastores() {
    with_newer(|| start(Shape::log(1, 2, 1).line("read_consistency: dc_quorum")).iter().for_each(caches_follow_writes));
}

/// A direct DEL at both followers stands for their evictions.
#[test]
fn a_cache_hears_of_the_end_of_a_key_that_its_rack_has_evicted() {
    let Some(cluster) = start(at_quorum(Shape::log(1, 3, 1))) else { return };
    evict(&cluster, "maxmemory 100mb maxmemory-policy allkeys-lru");
    let leader = cluster.until_led();
    let followers = [1, 2].map(|step| (leader + step) % 3);
    let mut writer = cluster.client(leader);
    for (options, end) in
        [("", "DEL k"), ("bcast", "UNLINK k"), ("", "GETDEL k"), ("", "PEXPIRE k 20"), ("", "FLUSHDB")]
    {
        assert_eq!(writer.ask("SET k v"), Value::ok());
        cluster.until_equal();
        followers.iter().for_each(|at| assert_eq!(cluster.datastores()[*at].ask("DEL k"), Value::Integer(1)));
        let mut caching = Caching::new(cluster.client(followers[0]), options);
        assert_eq!(caching.get("k"), "v");
        assert!(!writer.ask(end).is_error());
        until(end, || caching.get("k") != "v");
    }
    let mut caching = Caching::new(cluster.client(followers[0]), "");
    assert_eq!(writer.ask("SET kept v"), Value::ok());
    cluster.until_equal();
    followers.iter().for_each(|at| _ = cluster.datastores()[*at].ask("DEL kept"));
    until("the rack has the key again, and the client caches it", || {
        assert_eq!(caching.get("kept"), "v");
        let is_back = cluster.datastores()[followers[0]].ask("GET kept").text() == "v";
        is_back && caching.ask("PING").text() == "PONG" && caching.cache.contains_key("kept")
    });
}

#[test]
fn each_mode_hears_only_of_its_keys() {
    let Some(datastore) = Datastore::redis() else { return };
    let users = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&users, "user default on nopass ~* &* +@all\nuser app on >secret ~a* ~end +@all\n").unwrap();
    let node = Node::start(NodeOptions::before(&datastore).line(&format!("acl_file: {}", users.path().display())));
    let (mut writer, mut limited) = (node.client(), node.client());
    assert_eq!(limited.ask("AUTH app secret"), Value::ok());
    let cases: [(Client, &str, &[&str], &str); 6] = [
        (node.client(), "", &["MGET a b", "GET end"], "a b end"),
        (node.client(), "", &["MULTI", "STRLEN c", "GET end", "EXEC"], "c end"),
        (
            node.client(),
            "optin",
            &["GET a", "CLIENT CACHING yes", "MULTI", "GET b", "GET end", "EXEC", "GET c"],
            "b end",
        ),
        (node.client(), "optout", &["CLIENT CACHING no", "GET a", "GET b", "GET end"], "b end"),
        (node.client(), "bcast prefix c prefix e", &[], "c c end"),
        (limited, "bcast", &[], "a end"),
    ];
    let cases = cases.map(|(client, options, lines, heard)| {
        let mut caching = Caching::new(client, options);
        lines.iter().for_each(|line| assert!(!caching.ask(line).is_error(), "{line}"));
        (caching, heard)
    });
    ["a", "b", "c", "c", "end"].iter().for_each(|key| _ = writer.ask(&format!("INCR {key}")));
    for (mut caching, heard) in cases {
        assert_eq!(caching.until_heard("end").join(" "), heard);
    }
}

#[test]
fn the_permissions_of_the_default_user_do_not_limit_the_reports_between_nodes() {
    for default in ["off", "on nopass ~none +ping"] {
        let users = tempfile::NamedTempFile::new().unwrap();
        let write = |rules| std::fs::write(&users, format!("user default {rules}\nuser app on >secret ~* +@all\n"));
        write("on nopass +@all").unwrap();
        let shape = Shape::redis(1, 1, 2).line(&format!("acl_file: {}", users.path().display()));
        let Some(cluster) = Cluster::start(shape) else { return };
        write(default).unwrap();
        let [reader, mut writer] = [0, 1].map(|member| {
            let mut client = cluster.client(member);
            assert_eq!([client.ask("AUTH app secret"), client.ask("ACL LOAD")], [Value::ok(), Value::ok()]);
            client
        });
        let mut caching = Caching::new(reader, "bcast");
        for key in keys() {
            assert_eq!(writer.ask(&format!("SET {key} v")), Value::ok());
            caching.until_heard(&key);
        }
    }
}

#[test]
fn a_client_reads_its_own_writes_and_hears_of_expiry_and_flushes() {
    let Some(cluster) = start(Shape::log(1, 2, 1)) else { return };
    check_own_writes_expiry_and_flushes(&cluster);
}

pub fn check_own_writes_expiry_and_flushes(cluster: &Cluster) {
    let (mut caching, mut other) = (Caching::new(cluster.client(0), ""), cluster.client(1));
    for count in 1..=50 {
        caching.ask("INCR own");
        assert_eq!(caching.get("own"), count.to_string());
    }
    // The other node has nothing to expire before it has the key.
    cluster.until_equal();
    for (line, heard) in [("PEXPIRE own 1", "own"), ("FLUSHALL", "*")] {
        caching.get("own");
        caching.heard.clear();
        assert!(!other.ask(line).is_error());
        caching.until_heard(heard);
    }
}

const INCREMENT: &str = "EVAL return(redis.call('INCR',KEYS[1])) 1";

pub fn check_invalidation_precedes_reply(cluster: &Cluster) {
    for (options, write) in [("", INCREMENT), ("bcast", INCREMENT), ("bcast", "INCR")] {
        let mut caching = Caching::new(cluster.client(0), options);
        for key in keys().map(|key| format!("early:{key}")) {
            let before = caching.get(&key).parse().unwrap_or(0);
            assert_eq!(caching.ask(&format!("{write} {key}")), Value::Integer(before + 1));
            assert!(!caching.cache.contains_key(&key), "{options}: {write} {key}");
        }
    }
}

/// Like `until_heard`, but the invalidation of all keys counts, too. A node sends that one when it restarts its reports.
#[track_caller]
fn until_invalidated(caching: &mut Caching, key: &str) -> Vec<String> {
    until("the invalidation has arrived", || {
        caching.ask("PING").text() == "PONG" && caching.heard.iter().any(|one| one == key || one == "*")
    });
    std::mem::take(&mut caching.heard)
}

/// The holder of a lock renews it after each invalidation, so it must hear of the writes of others, and not of its own.
pub fn check_no_loop(cluster: &Cluster) {
    let mut other = cluster.client(3);
    for (at, (options, write)) in
        [("noloop", INCREMENT), ("noloop", "INCR"), ("bcast noloop", INCREMENT)].into_iter().enumerate()
    {
        let mut caching = Caching::new(cluster.client(at), options);
        for key in keys().take(4).map(|key| format!("{{{key}}}{at}")) {
            let (write, end) = (format!("{write} {key}"), format!("{key}:end"));
            until("the client writes without an invalidation", || {
                caching.heard.clear();
                caching.ask(&format!("MGET {key} {end}"));
                for _ in 0..3 {
                    assert!(caching.ask(&write).integer().is_some());
                }
                // The same datastore reports both keys, in the order of their writes.
                other.ask(&format!("INCR {end}"));
                until_invalidated(&mut caching, &end).iter().all(|one| *one != key && one != "*")
            });
            for _ in 0..5 {
                caching.ask(&format!("GET {key}"));
                other.send(&words(&format!("INCR {key}")));
                caching.ask(&write);
                assert!(other.reply().integer().is_some());
                until_invalidated(&mut caching, &key);
            }
        }
    }
}

#[test]
fn a_client_with_resp2_hears_on_another_connection() {
    let Some(cluster) = start(Shape::log(1, 2, 1).line("workers: 4")) else { return };
    check_redirection(&cluster);
}

pub fn check_redirection(cluster: &Cluster) {
    let (mut receiver, mut writer) = (cluster.client(0), cluster.client(1));
    let id = receiver.ask("CLIENT ID").integer().unwrap();
    receiver.ask("SUBSCRIBE __redis__:invalidate");
    let mut readers: Vec<_> = keys().map(|key| (cluster.client(0), key)).collect();
    for (reader, key) in &mut readers {
        assert_eq!(reader.ask(&format!("CLIENT TRACKING on REDIRECT {id}")), Value::ok());
        reader.ask(&format!("GET {key}"));
        writer.ask(&format!("SET {key} v"));
    }
    let heard: BTreeSet<String> = keys().map(|_| receiver.reply().elements()[2].elements()[0].text()).collect();
    assert_eq!(heard, keys().collect());
    assert!(readers[0].0.is_silent(Duration::from_millis(20)));
}

#[test]
fn no_key_stays_in_a_cache_while_its_owner_does_not_report() {
    let Some(mut cluster) = start(gossiping(2, 2)) else { return };
    let (mut caching, mut writer) = (Caching::new(cluster.client(0), ""), cluster.client(2));
    let mut check = |caching: &mut Caching, value: &str| {
        keys().for_each(|key| until("the write succeeds", || writer.ask(&format!("SET {key} {value}")) == Value::ok()));
        until("the client reads the new values", || keys().all(|key| caching.get(&key) == value));
    };
    check(&mut caching, "before");
    cluster.members[1].node.kill();
    caching.until_heard("*");
    ["down", "still-down"].into_iter().for_each(|value| check(&mut caching, value));
    caching.ask("PING");
    let own = keys().filter(|key| cluster.owners(key).contains(&0));
    assert!(caching.cache.keys().all(|key| own.clone().any(|own| own == *key)));
    cluster.members[1].node.restart();
    caching.until_heard("*");
    check(&mut caching, "back");
    add(&mut cluster, (0, 1 << 30), Datastore::redis().unwrap());
    ["joining", "joined"].into_iter().for_each(|value| check(&mut caching, value));
    until("all keys are cached again", || {
        keys().for_each(|key| _ = caching.get(&key));
        caching.ask("PING");
        caching.cache.len() == 16
    });
    check(&mut caching, "last");
}
