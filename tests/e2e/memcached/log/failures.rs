//! The table of failures in docs/memcached.md.

use dynomite_tests::site::{command, run};
use dynomite_tests::{Cluster, Shape, until};

use super::{ask_all, at_level, check, count_with, fill, items, three_racks, until_equal, until_filled};

const KEYS: usize = 5000;

fn restart_datastore(cluster: &mut Cluster, at: usize, options: &[&str]) {
    cluster.members[at].datastore.as_mut().unwrap().restart_with(options);
}

#[test]
fn a_restarted_or_flushed_memcached_gets_its_items_from_another_rack() {
    let Some(mut cluster) = three_racks(1, "dc_quorum") else { return };
    let mut client = cluster.client(0);
    fill(&mut client, KEYS, "v");
    check(&mut client, "mg YSAKYg== b N0", "HD W|");
    let before = items(&mut client, KEYS);
    for turn in 0..4 {
        let at = if turn < 2 { cluster.until_led() } else { (cluster.until_led() + 1) % 3 };
        match turn % 2 {
            0 => restart_datastore(&mut cluster, at, &[]),
            _ => check(&mut cluster.datastores()[at], "flush_all", "OK|"),
        }
        check(&mut client, "add k7 0 0 1|x", "NOT_STORED|");
        assert!(items(&mut client, KEYS) == before, "turn {turn}");
        until_equal(&cluster, KEYS);
        cluster.until_led();
        check(&mut cluster.datastores()[at], "mg YSAKYg== b", "HD Z|");
        crate::memcached::check_time_to_live(&mut cluster.datastores()[at], "k1", 5000);
    }
}

#[test]
fn a_delayed_flush_of_one_memcached_is_noticed() {
    let Some(cluster) = three_racks(1, "dc_quorum") else { return };
    fill(&mut cluster.client(0), 100, "v");
    until_equal(&cluster, 100);
    check(&mut cluster.datastores()[0], "flush_all 2", "OK|");
    until("the node notices", || cluster.members[0].node.log().contains("must be rebuilt"));
    until_filled(&cluster, 100, "v");
}

#[test]
fn a_touch_brings_an_evicted_item_back() {
    let Some(cluster) = three_racks(1, "dc_quorum") else { return };
    let mut client = cluster.client(0);
    fill(&mut client, 1, "v");
    until_equal(&cluster, 1);
    for mut datastore in cluster.datastores() {
        check(&mut datastore, "md k0", "HD|");
        check(&mut client, "touch k0 900", "TOUCHED|");
        until_equal(&cluster, 1);
    }
}

#[test]
fn an_eviction_frees_no_lock_and_causes_no_rebuild() {
    let Some(cluster) = three_racks(1, "dc_quorum") else { return };
    let (mut client, mut datastores) = (cluster.client(0), cluster.datastores());
    fill(&mut client, 9, "5");
    until_equal(&cluster, 9);
    for (at, datastore) in datastores.iter_mut().enumerate() {
        let [lock, counter, deleted] = [0, 1, 2].map(|key| format!("k{}", 3 * at + key));
        [&lock, &counter, &deleted, "dyn_o_mite:log:positions"]
            .iter()
            .for_each(|key| check(datastore, &format!("md {key}"), "HD|"));
        check(&mut client, &format!("add {lock} 0 0 1|x"), "NOT_STORED|");
        check(&mut client, &format!("delete {deleted} noreply|incr {counter} 1"), "6|");
        until("the markers are back", || datastore.memcache("mg dyn_o_mite:log:positions") == "HD\r\n");
    }
    datastores.iter_mut().for_each(|one| until("the keys are deleted", || one.memcache("get k2 k5 k8") == "END\r\n"));
    assert!(cluster.members.iter().all(|member| !member.node.log().contains("must be rebuilt")));
}

#[test]
fn a_node_that_was_away_serves_no_outdated_item() {
    let Some(mut cluster) = three_racks(1, "dc_one") else { return };
    let mut client = cluster.client(0);
    for how in ["stopped", "killed", "without its position"] {
        fill(&mut client, KEYS, "old");
        until_equal(&cluster, KEYS);
        if how == "stopped" {
            _ = cluster.members[2].node.stop();
        } else {
            cluster.members[2].node.kill();
        }
        if how == "without its position" {
            check(&mut cluster.datastores()[2], "md dyn_o_mite:log:positions", "HD|");
        }
        fill(&mut client, KEYS / 2, "new");
        ask_all(&mut client, (KEYS / 2..KEYS).map(|key| format!("delete k{key}")));
        until("the other replica has all", || count_with(&mut cluster.datastores()[1], KEYS, "old") == 0);
        cluster.members[2].node.restart();
        let read = ask_all(&mut cluster.client(2), (0..KEYS).map(|key| format!("get k{key}")));
        assert_eq!(read.iter().find(|item| item.contains("old")), None, "{how}");
        cluster.until_led();
        until_equal(&cluster, KEYS);
        assert_eq!(count_with(&mut client, KEYS, "new"), KEYS / 2, "{how}");
    }
}

#[test]
fn the_items_are_deleted_if_only_an_outdated_replica_has_any() {
    let Some(mut cluster) = three_racks(1, "dc_quorum") else { return };
    fill(&mut cluster.client(0), 100, "old");
    until_equal(&cluster, 100);
    cluster.members[2].node.kill();
    fill(&mut cluster.client(0), 100, "new");
    (0..2).for_each(|at| cluster.members[at].node.kill());
    (0..2).for_each(|at| restart_datastore(&mut cluster, at, &[]));
    cluster.members.iter().for_each(|member| member.node.lose_state());
    cluster.members.iter_mut().rev().for_each(|member| member.node.launch());
    cluster.until_connected();
    cluster.until_led();
    assert!(cluster.datastores().iter_mut().all(|datastore| count_with(datastore, 100, "old") == 0));
    check(&mut cluster.client(2), "add k1 0 0 1|x", "STORED|");
}

#[test]
fn a_replica_that_refuses_an_item_or_a_flush_keeps_no_older_value() {
    let Some(mut cluster) = three_racks(1, "dc_one") else { return };
    restart_datastore(&mut cluster, 2, &["-F", "-I", "512k"]);
    let (mut client, mut strict) = (cluster.client(0), cluster.datastores().remove(2));
    fill(&mut client, KEYS, "old");
    until_equal(&cluster, KEYS);
    cluster.until_led();
    fill(&mut client, 10, &"x".repeat(900_000));
    until("the older values are gone", || count_with(&mut strict, 10, "old") == 0);
    check(&mut cluster.client(2), "flush_all", "CLIENT_ERROR flush_all not allowed|");
    assert_eq!(count_with(&mut strict, KEYS, "old"), KEYS - 10);
    check(&mut client, "flush_all", "OK|");
    until("the items are deleted one by one", || count_with(&mut strict, KEYS, "old") == 0);
}

#[test]
fn a_check_names_two_nodes_that_use_the_same_memcached() {
    let Some(mut cluster) = three_racks(1, "dc_quorum") else { return };
    let file = cluster.members[0].node.write_configuration();
    fill(&mut cluster.client(0), 100, "v");
    until_equal(&cluster, 100);
    cluster.restart_with_datastore(2, 1);
    until("the check names both nodes", || {
        let findings = command(&file, "admin check").output().unwrap().stdout;
        String::from_utf8_lossy(&findings).matches("is not ready: another node uses its memcached").count() == 2
    });
    cluster.restart_with_datastore(2, 2);
    run(&file, "admin check --wait", 0);
    until_equal(&cluster, 100);
    assert_eq!(count_with(&mut cluster.client(2), 100, "v"), 100);
}

#[test]
fn flushing_each_memcached_in_turn_empties_the_cluster() {
    let Some(cluster) = three_racks(1, "dc_quorum") else { return };
    fill(&mut cluster.client(0), 100, "v");
    until_equal(&cluster, 100);
    for (member, mut datastore) in cluster.members.iter().zip(cluster.datastores()) {
        check(&mut datastore, "flush_all", "OK|");
        until("the node notices", || member.node.log().contains("must be rebuilt"));
        // The operator's pause, in which a rebuild would end.
        std::thread::sleep(std::time::Duration::from_secs(1));
    }
    cluster.until_led();
    assert_eq!(count_with(&mut cluster.client(0), 100, "v"), 0);
    until_equal(&cluster, 100);
}

#[test]
fn the_survivor_of_two_racks_serves_after_a_restart() {
    let Some(mut cluster) = Cluster::start(at_level(Shape::memcached_log(1, 2, 1), "dc_one")) else { return };
    cluster.until_led();
    fill(&mut cluster.client(0), 100, "old");
    until_equal(&cluster, 100);
    cluster.members[1].node.kill();
    fill(&mut cluster.client(0), 100, "new");
    cluster.members[0].node.stop();
    cluster.members[0].node.restart();
    let mut client = cluster.client(0);
    until("the survivor serves", || count_with(&mut client, 1, "new") == 1);
    check(&mut client, "delete k1", "DELETED|");
    check(&mut client, "add lock 0 0 1|x", "STORED|");
    cluster.members[1].node.restart();
    until_equal(&cluster, 100);
    cluster.until_led();
    assert_eq!(count_with(&mut cluster.client(1), 100, "new"), 99);
}
