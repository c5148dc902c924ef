//! memcached lists its keys in another form, late, or not at all.

use dynomite_tests::site::run;
use dynomite_tests::{Shape, until};

use super::crawler::{BARE, Reply, WITH_OK, cluster_with};
use super::{at_level, check, count_with, fill, log_of, until_equal};

const KEYS: usize = 200;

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
        until_equal(&cluster, KEYS);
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
