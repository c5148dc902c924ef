//! A cluster changes to the log, keeps it, is detached, or cannot have it.

use dynomite_tests::site::run;
use dynomite_tests::{Cluster, Shape, until};

use super::{ask_all, at_level, check, count_with, fill, log_of, three_racks, until_equal, while_counting};

const KEYS: usize = 2000;

fn restart_with_mode(cluster: &mut Cluster, at: usize, mode: &str) {
    let node = &mut cluster.members[at].node;
    node.settings = node.settings.clone().line(&format!("replication: {mode}"));
    node.stop();
    node.restart();
}

fn until_plain(cluster: &Cluster) {
    let is_plain = |node| log_of(node)["state"].as_str().is_none_or(|state| state.starts_with("off"));
    until("no node has the log", || cluster.members.iter().all(|member| is_plain(&member.node)));
    cluster.until_connected();
}

/// Writes the items through the second node of a plain cluster, and waits until every replica has them for good. A worker may
/// reconnect later than its node, and the hints for its writes would pass a later change of one memcached on to another one.
fn fill_plain_replicas(cluster: &Cluster) {
    fill(&mut cluster.client(1), KEYS, "v");
    for mut datastore in cluster.datastores() {
        until("the replica has all items", || count_with(&mut datastore, KEYS, "v") == KEYS);
    }
    until("no hint is left", || cluster.members[1].node.get("/v1/hints").contains("[]"));
}

#[test]
fn a_detached_cluster_is_plain_and_returns_to_the_log_under_load_and_its_older_items_become_equal() {
    let Some(mut cluster) = three_racks(1, "dc_quorum") else { return };
    fill(&mut cluster.client(0), KEYS, "first");
    until_equal(&cluster, KEYS);
    cluster.members.iter_mut().for_each(|member| assert_eq!(member.node.stop(), Some(0)));
    for (member, mut datastore) in cluster.members.iter().zip(cluster.datastores()) {
        run(&member.node.write_configuration(), "detach", 0);
        assert!(datastore.memcache("stats").contains(&format!("curr_items {KEYS}\r")));
    }
    cluster.members[2].node.settings.lines.push("replication: plain".into());
    cluster.members.iter_mut().for_each(|member| member.node.launch());
    cluster.until_connected();
    until_plain(&cluster);
    let (mut client, mut datastores) = (cluster.client(1), cluster.datastores());
    assert_eq!(count_with(&mut client, KEYS, "first"), KEYS);
    assert!(client.memcache("cas k1 0 0 1 1\r\nx").contains("without the log"));
    fill_plain_replicas(&cluster);
    for (at, datastore) in datastores.iter_mut().enumerate() {
        ask_all(
            datastore,
            [format!("ms k{at} 1\r\nx"), format!("md k1{at}"), format!("ms deleted{at} 0\r\n")].into_iter(),
        );
    }
    restart_with_mode(&mut cluster, 2, "auto");
    cluster.until_connected();
    while_counting(cluster.client(1), || {
        cluster.until_led();
        until("all nodes have compared", || cluster.members.iter().all(|one| one.node.log().contains("has compared")));
    });
    let status = run(&cluster.members[1].node.write_configuration(), "admin status", 0);
    assert!(status.contains(" differed, 0 undecided"), "{status}");
    for datastore in &mut datastores {
        until("the majority has won", || {
            count_with(datastore, KEYS, "v") == KEYS
                && datastore.memcache("get deleted0 deleted1 deleted2") == "END\r\n"
        });
    }
    until_equal(&cluster, KEYS);
    let token = cluster.client(2).memcache("mg k500 c");
    check(&mut client, &format!("ms k500 1 C{}|x", token[4..].trim_end()), "HD|");
}

#[test]
fn an_unsuited_memcached_keeps_the_cluster_plain_and_is_warmed_after_its_replacement() {
    let Some(mut cluster) =
        Cluster::start(at_level(Shape::memcached_log(1, 3, 1).line("replication: plain"), "dc_quorum"))
    else {
        return;
    };
    cluster.members[0].datastore.as_mut().unwrap().restart_with(&["-o", "no_lru_crawler"]);
    (0..3).for_each(|at| restart_with_mode(&mut cluster, at, "auto"));
    until_plain(&cluster);
    fill_plain_replicas(&cluster);
    let file = cluster.members[1].node.write_configuration();
    until("the status says why", || run(&file, "admin status", 0).contains("no_lru_crawler"));
    assert!(cluster.members[0].node.get("/v1/datastore").contains("\"memory_bytes_max\":"));
    cluster.members[0].datastore.as_mut().unwrap().restart_with(&["-o", "lru_crawler"]);
    cluster.until_led();
    until("the new memcached has all items", || count_with(&mut cluster.datastores()[0], KEYS, "v") == KEYS);
}

#[test]
fn one_replica_that_has_missed_the_deletion_of_most_items_does_not_bring_them_back() {
    let shape = at_level(Shape::memcached_log(1, 3, 1).line("replication: plain"), "dc_quorum");
    let Some(mut cluster) = Cluster::start(shape) else { return };
    (0..2).for_each(|at| restart_with_mode(&mut cluster, at, "auto"));
    until_plain(&cluster);
    let mut datastores = cluster.datastores();
    for (datastore, count) in datastores.iter_mut().zip([KEYS, 10, 10]) {
        fill(datastore, count, "v");
    }
    restart_with_mode(&mut cluster, 2, "auto");
    until("all nodes have compared", || cluster.members.iter().all(|one| one.node.log().contains("has compared")));
    until("the majority has won", || datastores.iter_mut().all(|datastore| count_with(datastore, KEYS, "v") == 10));
}

#[test]
fn a_node_with_plain_replication_is_refused_and_catches_up_afterwards() {
    let Some(mut cluster) = three_racks(1, "dc_quorum") else { return };
    for member in &cluster.members {
        until("all members have met", || member.node.get("/v1/identity").contains("\"basis\":\"cluster\""));
    }
    let node = &mut cluster.members[2].node;
    assert_eq!(node.stop(), Some(0));
    node.settings.lines.push("replication: plain".into());
    node.launch();
    assert_eq!(node.ended(), Some(1));
    assert!(node.log().contains("never leaves it"), "{}", node.log());
    node.settings.lines.pop();
    fill(&mut cluster.client(0), KEYS, "v");
    cluster.members[2].node.restart();
    cluster.until_led();
    until_equal(&cluster, KEYS);
    assert!(cluster.members[..2].iter().all(|member| !member.node.log().contains("plain replication")));
}
