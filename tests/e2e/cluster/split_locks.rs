//! Plain replication at quorum levels while two racks cannot reach each other, and so choose different leaders.

use dynomite_tests::{Cluster, Lan, Shape, Value, until};

/// Cuts each link in turn, so that one of the cuts separates a key's first two candidates for the lead.
fn with_each_cut(shape: &Shape, level: &str, prepare: impl Fn(&Cluster), check: impl Fn(&Cluster, [usize; 2])) {
    for pair @ [one, other] in [[0, 1], [1, 2], [0, 2]] {
        let Some(lan) = Lan::new(3) else { return };
        let shape = shape.clone().line(&format!("write_consistency: {level}")).line("timeout: 500");
        let Some(cluster) = Cluster::start_on(shape, &lan) else { return };
        prepare(&cluster);
        lan.drop_packets(one, other);
        lan.drop_packets(other, one);
        until("both have noticed", || pair.iter().all(|at| cluster.members[*at].node.stat("peers_up") == 1));
        check(&cluster, pair);
    }
}

#[test]
fn a_lock_has_one_holder() {
    with_each_cut(
        &Shape::plain(1, 3, 1),
        "dc_quorum",
        |_| {},
        |cluster, pair| {
            for (number, line) in ["SET KEY v NX PX 60000", "SETNX KEY v", "HSETNX KEY f v"].into_iter().enumerate() {
                let line = line.replace("KEY", &format!("lock{number}"));
                let has_it = pair.map(|at| [Value::ok(), Value::Integer(1)].contains(&cluster.client(at).ask(&line)));
                assert_eq!(has_it, [true, false], "{pair:?}: {line}");
            }
        },
    );
}

#[test]
fn a_lock_of_memcached_has_one_holder() {
    with_each_cut(
        &Shape::plain_memcached(1, 3, 1),
        "dc_safe_quorum",
        |_| {},
        |cluster, pair| {
            let has_it = pair.map(|at| cluster.client(at).memcache("add lock 0 60 1\r\nv").starts_with("STORED"));
            assert_eq!(has_it, [true, false], "{pair:?}");
        },
    );
}

#[test]
fn at_a_safe_level_no_number_and_no_element_goes_to_two_clients() {
    let prepare = |cluster: &Cluster| {
        assert_eq!(cluster.client(0).ask("RPUSH jobs a b"), Value::Integer(2));
        cluster.until_equal();
    };
    with_each_cut(&Shape::plain(1, 3, 1), "dc_safe_quorum", prepare, |cluster, pair| {
        let lock = ["EVAL", "return redis.call('SETNX', KEYS[1], 1)", "1", "lock"];
        for words in [&["INCR", "n"][..], &["LPOP", "jobs"], &lock] {
            let [first, second] = pair.map(|at| cluster.client(at).call(words));
            assert!(!first.is_error() && first != second, "{pair:?} {words:?}: {first:?}");
        }
    });
}
