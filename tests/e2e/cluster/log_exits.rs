//! An operator takes a cluster out of the log.

use dynomite_tests::{Cluster, Shape, until};

use super::join::set_keys;

#[test]
fn a_node_refuses_to_end_the_log_during_a_copy() {
    let directory = tempfile::tempdir().unwrap();
    let shape = Shape::log(1, 3, 1).line(&format!("state_directory: {}", directory.path().display()));
    let Some(mut cluster) = Cluster::start(shape.line("heal_keys_per_second: 10")) else { return };
    set_keys(&cluster, 3000);
    // A rebuild copies no key that the log has yet to deliver.
    cluster.until_equal();
    cluster.members[2].node.post("/v1/rebuild");
    until("the copy runs", || cluster.members[2].node.stat("rebuilding") == 1);
    let node = &mut cluster.members[1].node;
    node.stop();
    node.settings.lines.push("replication: plain".to_owned());
    node.launch();
    assert_eq!(node.ended(), Some(1));
    assert!(node.log().contains("cannot leave the log"), "{}", node.log());
    assert_eq!(cluster.members[0].node.metric("dynomite_log_enabled"), Some(1));
}
