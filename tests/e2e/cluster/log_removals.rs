//! The effects of commands that remove a range of a list or a sorted set.

use dynomite_tests::{Client, Value, until};

use super::log_convergence::{two_datacenters, write_in_turns};

/// Sends a command by itself, or in a script.
fn send(client: &mut Client, is_scripted: bool, line: &str) -> Value {
    let words: Vec<&str> = line.split(' ').collect();
    let script = ["EVAL", "return redis.call(unpack(ARGV))", "1", words[1]];
    client.call([if is_scripted { &script[..] } else { &[] }, &words].concat())
}

#[test]
fn a_removal_of_a_range_spares_the_elements_of_the_other_side() {
    let cases = [
        ("RPUSH K a b c", "LTRIM K 0 -3", "RPUSH K x", "LRANGE", "a x"),
        ("RPUSH K x x x x", "LTRIM K 0 1", "LTRIM K 0 1", "LRANGE", "x x"),
        ("RPUSH K x x x x", "LTRIM K -2 -1", "LTRIM K -2 -1", "LRANGE", "x x"),
        ("RPUSH K a b c", "LTRIM K 3 -1", "LPUSH K x", "LRANGE", "x"),
        ("RPUSH K a b a", "LREM K 0 a", "RPUSH K a", "LRANGE", "b a"),
        ("RPUSH K a", "LREM K 1 x", "RPUSH K x", "LRANGE", "a x"),
        ("ZADD K 1 a 2 b 3 c", "ZREMRANGEBYSCORE K -inf (3", "ZADD K 0 x", "ZRANGE", "x c"),
        ("ZADD K 1 a 2 b 3 c", "ZREMRANGEBYRANK K 0 -2", "ZADD K 0 x", "ZRANGE", "x c"),
        ("ZADD K 0 a 0 b", "ZREMRANGEBYLEX K (a +", "ZADD K 0 x", "ZRANGE", "a x"),
    ];
    // Each case runs with either side as the remover, and with and without a script.
    let runs = || {
        (0..4 * cases.len())
            .map(|run| (run, cases[run / 4], move |line: &str| line.replace(" K ", &format!(" k{run} "))))
    };
    let directory = tempfile::tempdir().unwrap();
    let Some(mut cluster) = two_datacenters(&directory) else { return };
    runs().for_each(|(_, (fill, ..), with_key)| assert!(!cluster.client(0).ask(&with_key(fill)).is_error()));
    cluster.until_equal();
    write_in_turns(&mut cluster, |cluster, at| {
        for (run, (_, removal, addition, ..), with_key) in runs() {
            let line = with_key(if run % 2 == at { removal } else { addition });
            assert!(!send(&mut cluster.client(at), run % 4 >= 2, &line).is_error());
        }
    });
    for (run, (_, removal, _, read, left), _) in runs() {
        let found = cluster.client(0).ask(&format!("{read} k{run} 0 -1"));
        assert_eq!(found.elements().iter().map(Value::text).collect::<Vec<_>>().join(" "), left, "{run}: {removal}");
    }
}

#[test]
fn replicas_remove_the_same_elements_for_any_range() {
    let directory = tempfile::tempdir().unwrap();
    let Some(cluster) = two_datacenters(&directory) else { return };
    let mut client = cluster.client(0);
    let bounds = [i64::MIN, -5, -4, -2, -1, 0, 1, 3, 4, i64::MAX];
    for (from, to) in bounds.into_iter().flat_map(|from| bounds.map(|to| (from, to))) {
        let lines =
            format!("RPUSH l@ a b a c;LTRIM l@ {from} {to};ZADD z@ 1 a 2 b 3 c 4 d;ZREMRANGEBYRANK z@ {from} {to}");
        for line in lines.replace('@', &format!("{from}:{to}")).split(';') {
            assert!(!send(&mut client, from % 2 == 0, line).is_error(), "{line}");
        }
    }
    for count in [4001, 4002] {
        let members: String = (0..count).map(|member| format!(" 0 {member}")).collect();
        assert_eq!(client.ask(&format!("ZADD z{count}{members}")), Value::Integer(count));
        assert_eq!(client.ask(&format!("ZREMRANGEBYLEX z{count} (0 +")), Value::Integer(count - 1));
    }
    cluster.until_equal();
}

#[test]
fn large_elements_are_removed_without_a_transfer() {
    let directory = tempfile::tempdir().unwrap();
    let Some(cluster) = two_datacenters(&directory) else { return };
    let mut client = cluster.client(0);
    assert_eq!(client.ask(&format!("RPUSH l{}", format!(" {}", "x".repeat(10_000)).repeat(40))), Value::Integer(40));
    assert_eq!(client.ask("LTRIM l 39 -1"), Value::ok());
    cluster.until_equal();
    for mut datastore in cluster.datastores() {
        assert!(datastore.ask("INFO commandstats").text().contains("cmdstat_ltrim:calls=1,"));
    }
}

#[test]
fn a_full_datastore_logs_the_elements_of_a_range() {
    let directory = tempfile::tempdir().unwrap();
    let Some(cluster) = two_datacenters(&directory) else { return };
    assert_eq!(cluster.client(0).ask("RPUSH l a b c"), Value::Integer(3));
    for mut datastore in cluster.datastores() {
        assert_eq!(datastore.ask("CONFIG SET maxmemory 1"), Value::ok());
    }
    assert_eq!(cluster.client(0).ask("LTRIM l 1 1"), Value::ok());
    for mut datastore in cluster.datastores() {
        until("the list is trimmed", || datastore.ask("LLEN l") == Value::Integer(1));
    }
    let commands = cluster.datastores()[1].ask("INFO commandstats").text();
    assert!(commands.contains("cmdstat_lrem:calls=2,") && !commands.contains("cmdstat_ltrim"), "{commands}");
}
