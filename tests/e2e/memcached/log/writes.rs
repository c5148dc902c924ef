//! Writes without a fault.

use std::time::{Duration, Instant};

use dynomite_tests::{Client, Cluster, Random, Shape, random, until};

use super::{ask_all, at_level, check, count_with, fill, three_racks, until_equal};
use crate::memcached::races::{KEYS, race};

fn token(client: &mut Client, key: &str) -> String {
    client.memcache(&format!("gets {key}")).split([' ', '\r']).nth(4).unwrap().to_owned()
}

#[track_caller]
fn until_all_reply(cluster: &Cluster, request: &str, expected: &str) {
    for mut datastore in cluster.datastores() {
        until(request, || datastore.memcache(request).replace("\r\n", "|").starts_with(expected));
    }
}

#[test]
fn racing_conditional_writes_have_one_winner() {
    for level in ["dc_quorum", "dc_one"] {
        let Some(cluster) = three_racks(1, level) else { return };
        let has_winners = |replies: [Vec<String>; 3], expected: [&str; 3]| {
            for key in 0..KEYS {
                let mut of_key = replies.each_ref().map(|replies| replies[key].trim_end());
                of_key.sort_unstable();
                assert_eq!(of_key, expected, "{level}: k{key}");
            }
            until_equal(&cluster, KEYS);
        };
        let added = race(&cluster, |client, node, key| client.memcache(&format!("add k{key} {node} 0 1\r\n{node}")));
        has_winners(added, ["NOT_STORED", "NOT_STORED", "STORED"]);
        let mut reader = cluster.client(1);
        let tokens: Vec<String> = (0..KEYS).map(|key| token(&mut reader, &format!("k{key}"))).collect();
        let cas = |client: &mut Client, node, key: usize| {
            client.memcache(&format!("cas k{key} {node} 0 1 {}\r\n8", tokens[key]))
        };
        has_winners(race(&cluster, cas), ["EXISTS", "EXISTS", "STORED"]);
        has_winners(race(&cluster, |client, _, key| client.memcache(&format!("incr k{key} 1"))), ["10", "11", "9"]);
        let append = |client: &mut Client, node, key| client.memcache(&format!("ms k{key} 1 MA s\r\n{node}"));
        has_winners(race(&cluster, append), ["HD s3", "HD s4", "HD s5"]);
        has_winners(
            race(&cluster, |client, _, key| client.memcache(&format!("mg v{key} N60"))),
            ["HD W", "HD Z", "HD Z"],
        );
    }
}

#[test]
fn racing_writes_of_several_datacenters_converge() {
    for level in ["dc_one", "dc_quorum"] {
        let Some(cluster) = Cluster::start(at_level(Shape::memcached_log(2, 2, 1), level)) else { return };
        cluster.until_led();
        fill(&mut cluster.client(0), KEYS, "1");
        until_equal(&cluster, KEYS);
        let writes =
            ["set K 1 0 1\r\n2", "delete K", "incr K 7", "touch K 900", "append K 0 0 1\r\n3", "add K 0 0 1\r\n4"];
        let replies = race(&cluster, |client, node, key| {
            client.memcache(&writes[key / 6_usize.pow(node as u32) % 6].replace('K', &format!("k{key}")))
        });
        assert_eq!(replies.iter().flatten().find(|reply| reply.contains("ERROR")), None);
        until_equal(&cluster, KEYS);
    }
}

#[test]
fn replicas_get_the_token_the_deadline_and_the_recache_state() {
    let Some(cluster) = three_racks(1, "dc_quorum") else { return };
    let mut client = cluster.client(1);
    check(&mut client, "ms n 1 E5|9", "HD|");
    let counted = client.memcache("ma n c").replace("\r\n", "|");
    until_all_reply(&cluster, "mg n c", &counted);
    check(&mut client, "ms m 1 q|9|ma m q E77|mg m c v", "VA 2 c77|10|");
    check(&mut client, "touch n 7590", "TOUCHED|");
    until_all_reply(&cluster, "mg n t", "HD t75");
    check(&mut client, "gat 0 missing n", "VALUE n 0 2|10|END|");
    until_all_reply(&cluster, "mg n t", "HD t-1|");
    check(&mut client, "md n I", "HD|");
    check(&mut client, "mg n N30", "HD X W|");
    check(&mut client, "mg YSAKYg== b N0 k", "HD kYSAKYg== b W|");
    until_all_reply(&cluster, "mg YSAKYg== b t", "HD t-1 Z|");
    cluster.datastores().iter_mut().for_each(|datastore| check(datastore, "mg n v", "VA 2 Z X|10|"));
    check(&mut client, "mg YSAKYg== b T590", "HD Z|");
    until_all_reply(&cluster, "mg YSAKYg== b t", "HD t5");
    assert!(client.memcache("delete dyn_o_mite:log:positions").starts_with("CLIENT_ERROR"));
    check(
        &mut client,
        &format!("add n 0 0 2000000|{}", "x".repeat(2_000_000)),
        "SERVER_ERROR object too large for cache|",
    );
    check(&mut client, "mg n s", "HD s2 Z X|");
    check(
        &mut client,
        &format!("set n 0 0 2000000|{}", "x".repeat(2_000_000)),
        "SERVER_ERROR object too large for cache|",
    );
    until_all_reply(&cluster, "mg n", "EN|");
    // With the log's own flag memcached would run the data as a command.
    check(&mut client, &format!("ms n 9{}|flush_all", " k".repeat(16)), "CLIENT_ERROR options flags too long|");
    check(&mut client, "mg YSAKYg== b", "HD Z|");
}

/// A leader copies a missing item from a replica whose second has not ended yet.
#[test]
fn a_counter_that_is_incremented_all_the_time_expires() {
    let Some(cluster) = three_racks(1, "dc_quorum") else { return };
    let mut client = cluster.client(0);
    check(&mut client, "add n 0 3 1|0", "STORED|");
    let added = Instant::now();
    loop {
        let asked = added.elapsed();
        if client.memcache("incr n 1") == "NOT_FOUND\r\n" {
            break;
        }
        assert!(asked < Duration::from_secs(5));
    }
    assert!(added.elapsed() > Duration::from_secs(1));
}

#[test]
fn a_flush_empties_all_shards_and_spares_later_writes() {
    let Some(cluster) = three_racks(2, "dc_quorum") else { return };
    let mut client = cluster.client(3);
    fill(&mut client, 500, "old");
    check(&mut client, "flush_all noreply|flush_all 0 noreply|set k1 1 0 3|new", "STORED|");
    check(&mut client, "get k0 k1 k2 k3 k4 k5 k6", "VALUE k1 1 3|new|END|");
    until_equal(&cluster, 500);
    fill(&mut client, 500, "old");
    check(&mut client, "flush_all 6", "OK|");
    assert_eq!(count_with(&mut client, 500, "old"), 500);
    cluster.datastores().iter_mut().for_each(|one| until("the delay has passed", || count_with(one, 500, "old") == 0));
    assert!(cluster.members.iter().all(|member| !member.node.log().contains("must be rebuilt")));
}

/// memcached's own flush spares some items that were read in the same second.
#[test]
fn no_item_survives_a_flush() {
    let Some(cluster) = three_racks(1, "dc_quorum") else { return };
    let (mut client, mut random) = (cluster.client(1), Random::from_seed(random::seed()));
    for _ in 0..2 {
        for _ in 0..800 {
            let key = random.below(200);
            client.memcache(&if random.one_in(2) {
                format!("get k{key}")
            } else {
                format!("set k{key} {key} 0 1\r\nv")
            });
            std::thread::sleep(Duration::from_millis(3));
        }
        check(&mut client, "flush_all", "OK|");
        assert_eq!(count_with(&mut client, 200, "v"), 0);
        until_equal(&cluster, 200);
    }
}

#[test]
fn a_conditional_write_that_is_too_large_keeps_the_item() {
    let Some(cluster) = three_racks(1, "dc_quorum") else { return };
    let mut client = cluster.client(cluster.until_led());
    fill(&mut client, 1, "v");
    // The largest values that fit into a megabyte with this key.
    for (flags, largest) in [(0, 1_048_515), (7, 1_048_511)] {
        let request = |verb, len| format!("{verb} k0 {flags} 0 {len}|{}", "x".repeat(len));
        check(&mut client, &request("add", largest), "NOT_STORED|");
        for (verb, len) in [("add", largest + 1), ("replace", 1_048_570), ("append", largest + 1)] {
            check(&mut client, &request(verb, len), "SERVER_ERROR object too large for cache|");
            assert_eq!(count_with(&mut client, 1, "v"), 1, "{verb} of {len} bytes");
        }
    }
}

#[test]
fn a_conditional_write_without_room_keeps_the_item() {
    let shape = Shape::memcached_log(1, 2, 1).datastore_options(&["-M", "-m", "4"]);
    let Some(cluster) = Cluster::start(at_level(shape, "dc_quorum")) else { return };
    let mut client = cluster.client(cluster.until_led());
    fill(&mut client, 1, "v");
    let before = client.memcache("gets k0");
    let large = format!("0 0 100000\r\n{}", "x".repeat(100_000));
    for mut datastore in cluster.datastores() {
        assert!((0..100).any(|key| datastore.memcache(&format!("set filler{key} {large}")).contains("out of memory")));
    }
    let replies = ask_all(&mut client, [format!("add k0 {large}"), "gets k0".to_owned()].into_iter());
    assert_eq!(replies, ["SERVER_ERROR out of memory storing object\r\n", &before]);
    until_equal(&cluster, 1);
}

#[test]
fn the_position_occupies_few_slab_classes() {
    let Some(cluster) = three_racks(1, "dc_one") else { return };
    let mut client = cluster.client(0);
    for count in [1, 2, 3, 5, 8, 12, 20, 30, 50, 80, 120, 200] {
        ask_all(&mut client, (0..count).map(|key| format!("delete {key:0200}")));
    }
    let slabs = cluster.datastores()[0].memcache("stats slabs");
    // The smallest items have a class, too.
    assert!(slabs.matches(":total_pages ").count() <= 4, "{slabs}");
}

#[test]
fn the_metrics_count_late_writes_and_their_lag() {
    let Some(cluster) = three_racks(1, "dc_one") else { return };
    let mut client = cluster.client(0);
    for name in ["peers_late_writes_total", "peers_replication_lag_seconds_total", "replication_events_total"] {
        until(name, || {
            fill(&mut client, 10, "v");
            let metrics = cluster.members[0].node.get("/metrics");
            metrics.lines().any(|line| line.starts_with(&format!("dynomite_{name}{{")) && !line.ends_with(" 0"))
        });
    }
}
