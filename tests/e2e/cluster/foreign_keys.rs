//! Scripts that use keys of other owners without declaring them.

use dynomite_tests::cluster::Member;
use dynomite_tests::{Cluster, Shape, Value, until};

use super::join::until_job;
use super::log_rings::at_quorum;
use super::status::admin;

/// Returns keys with this prefix that a member of the first rack owns.
fn keys_of(cluster: &Cluster, member: usize, prefix: &str) -> impl Iterator<Item = String> {
    (0..).map(move |number| format!("{prefix}{number}")).filter(move |key| cluster.owners(key)[0] == member)
}

#[test]
fn cleanup_deletes_only_what_the_owner_has() {
    for (shape, has_log) in [(Shape::log(1, 2, 2), true), (Shape::redis(1, 2, 2), false)] {
        let Some(cluster) = Cluster::start(at_quorum(shape)) else { return };
        if has_log {
            cluster.until_led();
        }
        let (mut client, declared) = (cluster.client(0), keys_of(&cluster, 0, "queue").next().unwrap());
        let keys: Vec<String> = keys_of(&cluster, 1, "job:").take(3).collect();
        for key in &keys {
            let script = "return redis.call('SET', ARGV[1], 'of the script')";
            assert_eq!(client.call(["EVAL", script, "1", &declared, key]), Value::ok());
        }
        assert_eq!(client.call(["MSET", &keys[0], "of the script", &keys[1], "of the owner"]), Value::ok());
        let mut datastores = cluster.datastores();
        until("the rack has the writes", || {
            [0, 1].map(|at| datastores[at].ask("DBSIZE").integer()) == [Some(3), Some(2)]
        });
        let Member { node, place, .. } = &cluster.members[0];
        assert_eq!(admin(place.host, "cleanup").0, Some(0));
        until_job(node, "cleanup", "done");
        let exists: Vec<bool> =
            keys.iter().map(|key| datastores[0].call(["EXISTS", key]) == Value::Integer(1)).collect();
        assert_eq!(exists, [false, has_log, true]);
        let kept = 1 + u64::from(has_log);
        assert!(admin(place.host, "check").1.contains(&format!("has kept {kept} keys")));
        until("the next job begins", || admin(place.host, "cleanup force").0 == Some(0));
        until("all are deleted", || node.stat("foreign_keys_deleted") == 3 && node.stat("foreign_keys_kept") == 0);
    }
}
