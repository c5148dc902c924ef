//! HSCAN, SSCAN and ZSCAN return every element, whichever nodes their steps reach.

use std::collections::BTreeSet;

use dynomite_tests::resp::{walk, words};
use dynomite_tests::{Cluster, Shape, Value};

use super::log_rings::at_quorum;

const ELEMENTS: usize = 2000;
const SCANS: [&str; 3] = ["HSCAN h", "SSCAN s", "ZSCAN z"];

fn fill(cluster: &Cluster) {
    for (command, form) in [("HSET h", " e# 1"), ("SADD s", " e#"), ("ZADD z", " 1 e#")] {
        let elements: String = (0..ELEMENTS).map(|number| form.replace('#', &number.to_string())).collect();
        assert_eq!(cluster.client(0).ask(&format!("{command}{elements}")).integer(), Some(ELEMENTS as i64));
    }
    cluster.until_equal();
}

fn count_distinct(found: &[Value]) -> usize {
    found.iter().map(Value::text).filter(|text| text.starts_with('e')).collect::<BTreeSet<_>>().len()
}

#[test]
fn a_pool_may_send_each_step_to_another_node() {
    for shape in [Shape::log(1, 3, 2), Shape::log(2, 1, 1), Shape::plain(1, 3, 1)] {
        let Some(cluster) = Cluster::start(shape) else { return };
        fill(&cluster);
        let mut pool: Vec<_> = (0..cluster.members.len()).map(|at| cluster.client(at)).collect();
        for scan in SCANS {
            let found = walk(|cursor| {
                pool.rotate_left(1);
                // With the log, a read behind a write of its pipeline takes another way than a lone one.
                pool[0].send(&[words("SET other 1"), words(&format!("{scan} {cursor} COUNT 50"))].concat());
                assert_eq!(pool[0].reply(), Value::ok());
                pool[0].reply()
            });
            assert_eq!(count_distinct(&found), ELEMENTS, "{scan}");
        }
    }
}

#[test]
fn a_scan_starts_again_when_its_replica_is_gone() {
    for shape in [at_quorum(Shape::log(1, 3, 1)), Shape::log(1, 3, 1)] {
        let Some(mut cluster) = Cluster::start(shape) else { return };
        fill(&cluster);
        let leader = cluster.until_led();
        let first = SCANS.map(|scan| cluster.client(leader).ask(&format!("{scan} 0 COUNT 1000")));
        assert_eq!(cluster.members[leader].node.stop(), Some(0));
        let mut client = cluster.client((leader + 1) % 3);
        for (scan, first) in SCANS.into_iter().zip(first) {
            let step = |cursor: &str| match cursor {
                "0" => first.clone(),
                _ => client.ask(&format!("{scan} {cursor} COUNT 200")),
            };
            assert_eq!(count_distinct(&walk(step)), ELEMENTS, "{scan}");
        }
    }
}

#[test]
fn a_cursor_passes_between_commands_transactions_and_scripts() {
    let Some(cluster) = Cluster::start(at_quorum(Shape::log(1, 3, 1))) else { return };
    fill(&cluster);
    let mut client = cluster.client((cluster.until_led() + 1) % 3);
    let mut steps = 0;
    let found = walk(|cursor| {
        let step = format!("SSCAN s {cursor} COUNT 50");
        steps += 1;
        match steps % 3 {
            0 => client.ask(&step),
            1 => ["MULTI", &step, "EXEC"].map(|line| client.ask(line))[2].elements()[0].clone(),
            _ => client.call(["EVAL", "return redis.call('SSCAN', KEYS[1], tonumber(ARGV[1]))", "1", "s", cursor]),
        }
    });
    assert_eq!(count_distinct(&found), ELEMENTS);
}
