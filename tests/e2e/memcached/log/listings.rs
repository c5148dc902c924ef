//! memcached lists its keys in another form, late, or not at all.

use dynomite_tests::cluster::{Placement, places};
use dynomite_tests::site::run;
use dynomite_tests::{Cluster, Host, Shape, until};

use super::crawler::{BARE, Reply, WITH_OK, cluster_with};
use super::{at_level, check, count_with, fill, log_of, until_equal, until_filled};

const KEYS: usize = 200;
const AT_LIMIT: Reply = Reply::After("ERROR Too many open connections\r\n");

fn shape(level: &str) -> Shape {
    at_level(Shape::memcached_log(1, 3, 1), level)
}

#[test]
fn a_cluster_starts_flushes_and_refills_with_either_form_of_a_list() {
    for form in [WITH_OK, BARE] {
        let Some((mut cluster, _)) = cluster_with(shape("dc_quorum"), [form; 3]) else { return };
        cluster.until_led();
        let mut client = cluster.client(0);
        fill(&mut client, KEYS, "old");
        check(&mut client, "flush_all", "OK|");
        assert_eq!(count_with(&mut client, KEYS, "old"), 0);
        fill(&mut client, KEYS, "new");
        cluster.members[1].datastore.as_mut().unwrap().restart();
        until_filled(&cluster, KEYS, "new");
        cluster.until_led();
        assert_eq!(count_with(&mut cluster.datastores()[1], KEYS, "new"), KEYS);
    }
}

#[test]
fn a_cluster_stays_plain_until_each_node_has_read_a_list() {
    let unknown = Reply::After("BEGIN\r\n");
    let Some((cluster, crawlers)) = cluster_with(shape("dc_quorum"), [unknown; 3]) else { return };
    crawlers[1].set(BARE);
    crawlers[2].set(WITH_OK);
    let node = &cluster.members[0].node;
    let file = node.write_configuration();
    until("the status says why", || run(&file, "admin status", 0).contains("`lru_crawler metadump` with `BEGIN`"));
    check(&mut cluster.client(0), "flush_all", "OK|");
    assert_ne!(log_of(node)["ready"], 1);
    crawlers[0].set(WITH_OK);
    cluster.until_led();
}

#[test]
fn a_flush_needs_no_list() {
    let Some((cluster, crawlers)) = cluster_with(shape("dc_quorum"), [BARE; 3]) else { return };
    cluster.until_led();
    let mut client = cluster.client(0);
    for reply in [Reply::Never, AT_LIMIT] {
        for crawler in &crawlers {
            crawler.set(reply);
        }
        fill(&mut client, KEYS, "old");
        until_equal(&cluster, KEYS);
        check(&mut client, "flush_all noreply|set k1 1 0 3|new", "STORED|");
        assert_eq!(count_with(&mut client, KEYS, "old"), 0);
        until_equal(&cluster, KEYS);
        assert_eq!(count_with(&mut client, KEYS, "new"), 1);
    }
    assert!(cluster.members.iter().all(|member| !member.node.log().contains("must be rebuilt")));
}

#[test]
fn a_leader_that_can_neither_flush_nor_list_hands_over_and_recovers() {
    let Some((mut cluster, crawlers)) = cluster_with(shape("dc_one"), [BARE; 3]) else { return };
    fill(&mut cluster.client(0), KEYS, "old");
    let stuck = cluster.until_led();
    cluster.members[stuck].datastore.as_mut().unwrap().restart_with(&["-F"]);
    until_filled(&cluster, KEYS, "old");
    cluster.until_led();
    crawlers[stuck].set(AT_LIMIT);
    let mut client = cluster.client((stuck + 1) % 3);
    check(&mut client, "flush_all", "OK|");
    let node = &cluster.members[stuck].node;
    until("the node is not ready", || node.get("/readyz").contains("a flush waits"));
    until("another node leads", || log_of(node)["leader"] != node.peer_address().to_string());
    check(&mut node.client(), "add k1 1 0 3|new", "STORED|");
    assert_eq!(count_with(&mut node.client(), KEYS, "old"), 0);
    crawlers[stuck].set(WITH_OK);
    until_equal(&cluster, KEYS);
    cluster.until_led();
}

#[test]
fn a_flush_empties_a_large_memcached_with_several_shards() {
    let mut places = places(&shape("dc_quorum"));
    places.push(Placement { host: Host::fresh(), token: 1 << 31, ..places[2] });
    let Some(cluster) = Cluster::start_at(shape("dc_quorum"), places, None) else { return };
    cluster.until_led();
    let mut client = cluster.client(0);
    let mut datastores = cluster.datastores();
    fill(&mut client, KEYS, "old");
    fill(&mut datastores[0], 21_000, "old");
    check(&mut client, "flush_all", "OK|");
    assert_eq!(count_with(&mut client, KEYS, "old"), 0);
    until("the items are gone", || count_with(&mut datastores[0], 21_000, "old") == 0);
    until("the replica takes writes again", || {
        fill(&mut client, 20, "new");
        count_with(&mut datastores[0], 20, "new") == 20
    });
    assert!(cluster.members.iter().all(|member| !member.node.log().contains("must be rebuilt")));
}
