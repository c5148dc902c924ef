//! Writes of large keys that cost no copy of those keys.

use std::thread;

use dynomite_tests::resp::words;
use dynomite_tests::{Client, Cluster, Shape, Value, until};

use super::log_choice::start;
use super::log_convergence::{two_datacenters, write_in_turns};

/// Adds the numbers below `count` to a key. `each` stands before each number.
fn fill(client: &mut Client, command: &str, each: &str, count: usize) {
    for first in (0..count).step_by(5000) {
        let elements: String = (first..count.min(first + 5000)).map(|number| format!("{each} m{number}")).collect();
        assert!(!client.ask(&format!("{command}{elements}")).is_error());
    }
}

fn total(cluster: &Cluster, stat: &str) -> u64 {
    cluster.members.iter().map(|member| member.node.stat(stat)).sum()
}

fn copies(cluster: &Cluster) -> u64 {
    total(cluster, "images") + total(cluster, "keys_copied")
}

/// Waits until the replicas are equal, and no key needs a copy.
fn until_at_rest(cluster: &Cluster) {
    cluster.until_equal();
    until("no key is in doubt", || total(cluster, "keys_in_doubt") == 0);
}

#[test]
fn conflicts_of_single_elements_copy_no_key() {
    let Some(cluster) = start(Shape::log(2, 1, 1)) else { return };
    let mut client = cluster.client(0);
    for (command, each) in [("ZADD board", " 1"), ("HSET sums", " 1"), ("PFADD seen", "")] {
        fill(&mut client, command, each, 5000);
    }
    client.ask("PEXPIRE sums 600000");
    until_at_rest(&cluster);
    let (before, conflicts) = (copies(&cluster), total(&cluster, "conflicts"));
    let write = |at: usize, round: usize| {
        let mut client = cluster.client(at);
        for number in 0..50 {
            let (amount, new) = (format!("0.{}{number}", at + 1), format!("{round}-{number}"));
            let lines = [
                format!("ZINCRBY board {amount} m1"),
                format!("ZADD board NX {amount} {new}"),
                format!("HINCRBYFLOAT sums f {amount}e{}", number % 9),
                format!("PFADD seen {at}-{new}"),
            ];
            client.send(&lines.iter().flat_map(|line| words(line)).collect::<Vec<u8>>());
            lines.iter().for_each(|line| assert!(!client.reply().is_error(), "{line}"));
        }
    };
    let mut rounds = 0..;
    until("writes have conflicted", || {
        let round = rounds.next().unwrap();
        thread::scope(|scope| _ = [0, 1].map(|at| scope.spawn(move || write(at, round))));
        total(&cluster, "conflicts") > conflicts + 200
    });
    until_at_rest(&cluster);
    assert_eq!(copies(&cluster), before);
}

fn restores(cluster: &Cluster) -> Vec<String> {
    let of = |mut datastore: Client| {
        let stats = datastore.ask("INFO commandstats").text();
        stats.lines().find(|line| line.starts_with("cmdstat_restore:")).unwrap_or_default().to_owned()
    };
    cluster.datastores().into_iter().map(of).collect()
}

/// No dump of these keys could be restored.
#[test]
fn keys_above_the_limit_of_a_bulk_are_computed_by_each_replica() {
    let Some(cluster) = start(Shape::log(1, 3, 1).line("write_consistency: dc_quorum")) else { return };
    let (leader, mut client) = (cluster.until_led(), cluster.client(0));
    let long = |number: usize| number.to_string().repeat(300_000);
    for number in 0..5 {
        assert!(!client.call(["SADD", "set", &long(number)]).is_error());
        assert!(!client.call(["ZADD", "board", &format!("0.{number}"), &long(number + 5)]).is_error());
    }
    assert_eq!(client.call(["SET", "bits", &long(1234)]), Value::ok());
    client.ask("PEXPIRE set 600000");
    until_at_rest(&cluster);
    for mut datastore in cluster.datastores() {
        assert_eq!(datastore.ask("CONFIG SET proto-max-bulk-len 1mb rdbcompression no"), Value::ok());
    }
    let before = (restores(&cluster), copies(&cluster));
    for line in [
        "RENAME set a",
        "RENAMENX a b",
        "COPY b set",
        "SUNIONSTORE c b set",
        "SINTERSTORE c c b",
        "SDIFFSTORE c b none",
        "ZUNIONSTORE c 2 board set WEIGHTS 0.3 0.7",
        "ZINTERSTORE c 2 c board",
        "ZDIFFSTORE d 2 c set",
        "ZRANGESTORE d d 0 3",
        "BITOP NOT bits bits",
    ] {
        let script = ["EVAL", "return redis.call(unpack(ARGV))", "0"];
        assert!(!client.ask(line).is_error(), "{line}");
        if line.starts_with("RENAME") {
            let words: Vec<&str> = line.split(' ').collect();
            assert!(!client.ask(&format!("RENAME {} {}", words[2], words[1])).is_error());
        }
        assert!(!client.call(script.into_iter().chain(line.split(' '))).is_error(), "{line}");
    }
    // A full datastore gets its batches as a script.
    for mut datastore in cluster.datastores() {
        assert_eq!(datastore.ask("CONFIG SET maxmemory 1"), Value::ok());
    }
    assert_eq!(client.ask("RENAME set last"), Value::ok());
    until_at_rest(&cluster);
    assert_eq!(cluster.datastores()[(leader + 1) % 3].ask("SCARD last"), Value::Integer(5));
    assert_eq!((restores(&cluster), copies(&cluster)), before);
}

#[test]
fn a_computed_key_keeps_its_value_beside_a_concurrent_write_of_its_source_and_an_earlier_flush() {
    for other in ["SADD set other", "FLUSHALL"] {
        let directory = tempfile::tempdir().unwrap();
        let Some(mut cluster) = two_datacenters(&directory) else { return };
        fill(&mut cluster.client(0), "SADD set", "", 5000);
        until_at_rest(&cluster);
        write_in_turns(&mut cluster, |cluster, at| {
            assert!(!cluster.client(at).ask([other, "RENAME set moved"][at]).is_error());
        });
        until_at_rest(&cluster);
        assert_eq!(cluster.datastores()[0].ask("SCARD moved"), Value::Integer(5000), "{other}");
        assert_eq!(cluster.datastores()[1].ask("DBSIZE"), Value::Integer(1), "{other}");
    }
}
