//! A deletion reaches every replica, whichever has evicted the key.

use dynomite_log::rules::Rule;
use dynomite_tests::resp::request;

use crate::datastore::Policy;
use crate::histories::{QUORUM, cluster, with_and_without};
use crate::shards::{ask, keys};

#[derive(Clone, Copy, Debug)]
enum Way {
    Alone,
    Transaction,
    Script,
}

/// Each command that makes the key `#`, with one that deletes it.
const CASES: &[(&str, &str)] = &[
    ("SET # v", "DEL #"),
    ("SET # v", "UNLINK #"),
    ("SADD # a", "SREM # a"),
    ("SET # v", "SUNIONSTORE # nothing"),
    ("SET # v", "GETDEL #"),
    ("SET # v", "EXPIRE # 0"),
    ("SET # v", "PEXPIRE # -1"),
    ("SET # v", "EXPIREAT # 1600000000"),
    ("SET # v", "GETEX # PXAT 1"),
    ("RPUSH # a a", "LREM # 0 a"),
    ("RPUSH # a", "LTRIM # 1 0"),
    ("ZADD # 1 a", "ZREMRANGEBYSCORE # 0 5"),
    ("ZADD # 1 a", "ZREMRANGEBYRANK # 0 -1"),
];

/// Returns the keys that any replica has after the deletions, of which only one follower had any.
fn survivors(is_quorum: bool, way: Way) -> Vec<String> {
    let mut world = cluster(&[3], false);
    world.nodes.iter_mut().for_each(|node| node.policy = Policy::AllKeys);
    world.run(2000);
    let leader = world.leader().unwrap();
    // The leader asks this follower for an evicted key.
    let asked = (0..3).find(|at| *at != leader).unwrap();
    if is_quorum {
        ask(&mut world, leader, 0, QUORUM);
    }
    for (number, (creation, deletion)) in CASES.iter().enumerate() {
        let key = format!("k{number}");
        ask(&mut world, leader, 0, &creation.replace('#', &key));
        assert!(world.evict_key(leader, key.as_bytes()) && world.evict_key(asked, key.as_bytes()));
        let deletion = deletion.replace('#', &key);
        let lines = match way {
            Way::Alone => deletion,
            Way::Transaction => format!("MULTI;{deletion};EXEC"),
            Way::Script => {
                let head = ["EVAL", "return redis.call(unpack(ARGV))", "1", &key];
                world.send(leader, 0, &request(head.into_iter().chain(deletion.split(' '))));
                "PING".to_owned()
            }
        };
        let replies = ask(&mut world, leader, 0, &lines);
        assert!(!replies.is_empty() && !replies.contains("-ERR"), "{lines}: {replies}");
    }
    let millis = world.wall_millis(0);
    let mut found: Vec<String> = world.nodes.iter_mut().flat_map(|node| node.datastore.keys(millis)).collect();
    found.sort();
    found
}

#[test]
fn a_deletion_reaches_the_replica_that_has_not_evicted_the_key() {
    for (is_quorum, way) in [(true, Way::Alone), (false, Way::Alone), (true, Way::Transaction), (false, Way::Script)] {
        let [right, wrong] = with_and_without(Rule::Deletion, || survivors(is_quorum, way));
        // The first four commands are their own effects.
        assert_eq!((right, wrong.len()), (Vec::new(), CASES.len() - 4), "{way:?}, {wrong:?}");
    }
}

#[test]
fn without_eviction_a_deletion_that_finds_nothing_spares_a_concurrent_write() {
    let mut world = cluster(&[1, 1], false);
    world.cuts.extend([(0, 1), (1, 0)]);
    ask(&mut world, 0, 0, "SET k v");
    assert_eq!(ask(&mut world, 1, 1, "GETDEL k;EXPIRE k 0"), "$-1\r\n:0\r\n");
    world.cuts.clear();
    assert_eq!(keys(&mut world), ["k"]);
}
