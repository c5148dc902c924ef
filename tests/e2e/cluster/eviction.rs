//! Datastores that evict keys. A direct DEL stands for an eviction where a test needs a certain key to go.

use std::time::Duration;

use dynomite_tests::datastore::with_newer;
use dynomite_tests::resp::{request, words};
use dynomite_tests::until::holds_within;
use dynomite_tests::{Client, Cluster, Shape, Value, until};

use super::log_choice::start;

fn set(cluster: &Cluster, setting: &str) {
    for mut datastore in cluster.datastores() {
        assert_eq!(datastore.ask(&format!("CONFIG SET {setting}")), Value::ok());
    }
}

/// Sets the policy, and waits until the writers have read it.
pub fn evict(cluster: &Cluster, setting: &str) {
    set(cluster, setting);
    for mut datastore in cluster.datastores() {
        assert_eq!(datastore.ask("MONITOR"), Value::ok());
        // The stats port asks for that section, too, but only a writer sends transactions.
        let mut writers = Vec::new();
        loop {
            let line = datastore.reply().text();
            let (head, command) = line.split_once("] ").expect("a line of MONITOR");
            let client = head.rsplit(' ').next().unwrap_or_default().to_owned();
            match command {
                "\"MULTI\"" => writers.push(client),
                "\"INFO\" \"memory\"" if writers.contains(&client) => break,
                _ => {}
            }
        }
    }
}

fn count(datastore: &mut Client, field: &str) -> u64 {
    let info = datastore.ask("INFO all").text();
    let value = info.lines().find_map(|line| line.strip_prefix(field));
    value.map_or(0, |value| value.split(',').next().unwrap().parse().unwrap())
}

#[test]
fn the_eviction_of_one_replica_changes_no_write_at_a_quorum() {
    let Some(cluster) = start(Shape::log(1, 3, 1).line("write_consistency: dc_quorum")) else { return };
    evict(&cluster, "maxmemory 100mb maxmemory-policy volatile-lru");
    let mut client = cluster.client(0);
    for member in 0..3 {
        ["SET n 100 EX 1000", "SET lock first EX 1000", "DEL list", "RPUSH list a b"]
            .iter()
            .for_each(|line| _ = client.ask(line));
        cluster.until_equal();
        assert_eq!(cluster.datastores()[member].ask("DEL n lock list"), Value::Integer(3));
        let replies = ["INCR n", "SET lock second NX GET", "LPOP list"].map(|line| client.ask(line).text());
        assert_eq!(replies, ["101", "first", "a"], "member {member}");
        assert_eq!(client.ask("EXPIRE lock 500"), Value::Integer(1));
        for (line, reply, has_deadline) in [
            ("SET n 5 KEEPTTL", "OK", true),
            ("SET n 5 GET", "1", false),
            ("GETSET n 5", "1", false),
            ("DEL n", "1", false),
        ] {
            client.ask("SET n 1 EX 1000");
            cluster.until_equal();
            cluster.datastores()[member].ask("DEL n");
            assert_eq!(client.ask(line).text(), reply, "{line} at member {member}");
            assert_eq!(client.ask("TTL n").integer() > Some(0), has_deadline, "{line} at member {member}");
        }
        cluster.until_equal();
    }
    let replies = ["WATCH new", "MULTI", "INCR new", "EXEC"].map(|line| client.ask(line));
    assert_eq!(replies[3].elements(), [Value::Integer(1)], "the search for a new key is no write");
}

#[test]
fn an_evicted_key_returns_with_its_next_write_at_dc_one() {
    let Some(cluster) = start(Shape::log(1, 3, 1)) else { return };
    evict(&cluster, "maxmemory 100mb maxmemory-policy allkeys-lru");
    for member in 0..3 {
        cluster.client(0).ask("SET n 100");
        cluster.until_equal();
        cluster.datastores()[member].ask("DEL n");
        assert!(!cluster.client(0).ask("INCR n").is_error());
        until("all have the sum", || cluster.datastores().iter_mut().all(|one| one.ask("GET n").text() == "101"));
    }
}

#[test]
fn a_newer_deletion_reaches_the_replica_that_has_kept_the_key() {
    with_newer(|| {
        let Some(cluster) = start(Shape::log(1, 2, 1)) else { return };
        evict(&cluster, "maxmemory 100mb maxmemory-policy allkeys-lru");
        let (leader, mut client) = (cluster.until_led(), cluster.client(0));
        let cases = [("SET k v", "DELEX k IFEQ v"), ("SET k v", "DELIFEQ k v"), ("HSET k f v", "HGETDEL k FIELDS 1 f")];
        let is_known =
            |(_, line): &(&str, &str)| !cluster.datastores()[0].ask(&format!("COMMAND GETKEYS {line}")).is_error();
        for (creation, deletion) in cases.into_iter().filter(is_known) {
            let script = ["EVAL", "return redis.call(unpack(ARGV))", "1", "k"].into_iter().chain(deletion.split(' '));
            for frame in [words(deletion), request(script)] {
                assert!(!client.ask(creation).is_error());
                cluster.until_equal();
                assert_eq!(cluster.datastores()[leader].ask("DEL k"), Value::Integer(1));
                client.send(&frame);
                assert!(!client.reply().is_error(), "{deletion}");
                until(deletion, || cluster.datastores().iter_mut().all(|one| one.ask("EXISTS k") == Value::Integer(0)));
            }
        }
    });
}

const SMALL_CACHE: &str = "maxmemory 4mb maxmemory-policy allkeys-random";

/// Writes twice as much as `SMALL_CACHE` holds. `midway` runs when the keys fill that memory.
fn check_eviction_without_copies(cluster: &Cluster, midway: impl Fn()) {
    let (mut client, value) = (cluster.client(0), "v".repeat(1000));
    let copied = || cluster.members.iter().map(|member| member.node.stat("keys_copied")).sum::<u64>();
    let before = copied();
    for round in 0..400 {
        if round == 200 {
            midway();
        }
        client.send(&(0..20).flat_map(|key| words(&format!("SET k{round}:{key} {value}"))).collect::<Vec<u8>>());
        (0..20).for_each(|_| assert_eq!(client.reply(), Value::ok()));
    }
    until("all have evicted keys", || cluster.datastores().iter_mut().all(|one| count(one, "evicted_keys:") > 1000));
    assert_eq!(copied(), before);
    assert!(cluster.members.iter().all(|member| !member.node.log().contains("must be rebuilt")));
}

#[test]
fn full_datastores_go_on_without_copies() {
    let Some(cluster) = start(Shape::log(1, 3, 1).without_checkpoints().line("write_consistency: dc_quorum")) else {
        return;
    };
    evict(&cluster, SMALL_CACHE);
    check_eviction_without_copies(&cluster, || {});
}

/// The datastores evict the log's marker before the writers' next regular look at the policy.
#[test]
fn a_policy_that_evicts_at_once_causes_no_copies() {
    let Some(cluster) = start(Shape::log(1, 3, 1).line("write_consistency: dc_quorum")) else { return };
    check_eviction_without_copies(&cluster, || set(&cluster, SMALL_CACHE));
}

/// The first comparison is due 30 seconds after the start.
#[test]
fn plain_replication_does_not_compare_a_cache() {
    let start = || Cluster::start(Shape::plain(1, 2, 1)).inspect(|cluster| _ = cluster.client(0).ask("SET k v"));
    let (Some(cache), Some(store)) = (start(), start()) else { return };
    assert_eq!(cache.datastores()[1].ask("CONFIG SET maxmemory 100mb maxmemory-policy allkeys-lru"), Value::ok());
    let has_compared = |cluster: &Cluster| cluster.members.iter().all(|member| member.node.stat("compared_at") > 0);
    assert!(holds_within(Duration::from_secs(60), || has_compared(&store)));
    for (mut datastore, member) in cache.datastores().into_iter().zip(&cache.members) {
        assert_eq!((count(&mut datastore, "cmdstat_eval:calls="), member.node.stat("keys_compared")), (0, 0));
    }
}
