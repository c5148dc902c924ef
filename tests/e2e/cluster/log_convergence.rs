//! Differences that the effects of the log alone would not remove.

use std::time::Duration;

use dynomite_tests::need::faketime_library;
use dynomite_tests::resp::request;
use dynomite_tests::{Client, Cluster, Shape, Value, until};
use tempfile::TempDir;

use super::log_choice::start;

/// Starts two datacenters of one node, whose logs are in this directory.
pub fn two_datacenters(directory: &TempDir) -> Option<Cluster> {
    start(Shape::log(2, 1, 1).line(&format!("state_directory: {}", directory.path().display())))
}

/// Lets each of two nodes take writes while the other one is stopped. The first one has just been started in the end.
pub fn write_apart(cluster: &mut Cluster, write: impl Fn(&Cluster, usize)) {
    cluster.members[1].node.stop();
    write(cluster, 0);
    cluster.members[0].node.stop();
    cluster.members[1].node.restart();
    write(cluster, 1);
    cluster.members[0].node.launch();
}

/// The same, and waits until both nodes serve and are equal.
pub fn write_in_turns(cluster: &mut Cluster, write: impl Fn(&Cluster, usize)) {
    write_apart(cluster, write);
    until("the first side serves", || cluster.members[0].node.serves());
    cluster.until_equal();
}

#[test]
fn each_side_of_a_partition_keeps_exactly_its_pending_entries() {
    let directory = tempfile::tempdir().unwrap();
    let Some(mut cluster) = two_datacenters(&directory) else { return };
    let ask = |cluster: &Cluster, at, line: &str| assert!(!cluster.client(at).ask(line).is_error(), "{line}");
    ["own", "shared"].iter().for_each(|key| ask(&cluster, 0, &format!("XGROUP CREATE {key} g 0 MKSTREAM")));
    (1..=3).for_each(|id| ask(&cluster, 0, &format!("XADD shared {id} f v")));
    cluster.until_equal();
    write_in_turns(&mut cluster, |cluster, at| {
        ask(cluster, at, "XADD own * f v");
        ask(cluster, at, &format!("XREADGROUP GROUP g c{at} COUNT 1 STREAMS own shared > >"));
    });
    for mut datastore in cluster.datastores() {
        let pending = ["own", "shared"].map(|key| datastore.ask(&format!("XPENDING {key} g - + 9")).elements().len());
        assert_eq!(pending, [2, 1]);
    }
}

fn count_xadds(datastore: &mut Client) -> u32 {
    let stats = datastore.ask("INFO commandstats").text();
    stats.split_once("cmdstat_xadd:calls=").unwrap().1.split(',').next().unwrap().parse().unwrap()
}

#[test]
fn the_entries_of_two_sides_are_merged_with_little_work() {
    let directory = tempfile::tempdir().unwrap();
    let Some(mut cluster) = two_datacenters(&directory) else { return };
    write_in_turns(&mut cluster, |cluster, at| {
        let mut client = cluster.client(at);
        for id in (1..=200).map(|number| 2 * number + at) {
            for line in [format!("XADD all {id} f v"), format!("XADD capped MAXLEN 300 {id} f v")] {
                assert_eq!(client.ask(&line).text(), format!("{id}-0"));
            }
        }
        ["0-1", "7"].iter().for_each(|id| assert!(!client.ask(&format!("XADD taken {id} side {at}")).is_error()));
    });
    for mut datastore in cluster.datastores() {
        for (key, first) in [("all", 2), ("capped", 102)] {
            let entries = datastore.ask(&format!("XRANGE {key} - +"));
            let ids: Vec<String> = entries.elements().iter().map(|entry| entry.elements()[0].text()).collect();
            assert_eq!(ids, (first..=401).map(|id| format!("{id}-0")).collect::<Vec<_>>());
        }
        assert_eq!(datastore.ask("XLEN taken"), Value::Integer(4));
        // One insertion for each entry would take 40 000.
        assert!(count_xadds(&mut datastore) < 5000);
    }
}

#[test]
fn a_trim_spares_the_later_entries_of_the_other_side() {
    // Either side may be the one whose image counts.
    for is_reversed in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let Some(mut cluster) = two_datacenters(&directory) else { return };
        cluster.members.rotate_left(is_reversed.into());
        write_in_turns(&mut cluster, |cluster, at| {
            let mut client = cluster.client(at);
            for (key, limit) in [("emptied", 0), ("capped", 2)] {
                (1..=3).for_each(|id| assert!(!client.ask(&format!("XADD {key} {} f v", 3 * at + id)).is_error()));
                assert!(at == 1 || client.ask(&format!("XTRIM {key} MAXLEN ~ {limit}")) == Value::Integer(3 - limit));
            }
        });
        for mut datastore in cluster.datastores() {
            assert_eq!(["XLEN emptied", "XLEN capped"].map(|line| datastore.ask(line)), [3, 5].map(Value::Integer));
        }
    }
}

#[test]
fn reads_and_deletions_between_the_entries_of_two_sides_add_little_work() {
    let directory = tempfile::tempdir().unwrap();
    let Some(mut cluster) = two_datacenters(&directory) else { return };
    assert!(!cluster.client(0).ask("XGROUP CREATE s g 0 MKSTREAM").is_error());
    cluster.until_equal();
    write_in_turns(&mut cluster, |cluster, at| {
        let mut client = cluster.client(at);
        for number in 1..=200 {
            let id = 2 * number + at;
            let lines = format!("XADD s {id} f v;XREADGROUP GROUP g c STREAMS s >;XACK s g {id};XDEL s {id}");
            lines.split(';').take(2 + 2 * (number % 2)).for_each(|line| assert!(!client.ask(line).is_error()));
        }
    });
    for mut datastore in cluster.datastores() {
        assert_eq!(["XRANGE s - +", "XPENDING s g - + 999"].map(|line| datastore.ask(line).elements().len()), [200; 2]);
        // One insertion for each entry would take 10 000.
        assert!(count_xadds(&mut datastore) < 3000);
    }
}

#[test]
fn a_library_survives_an_earlier_flush_on_the_other_side() {
    let directory = tempfile::tempdir().unwrap();
    let Some(mut cluster) = two_datacenters(&directory) else { return };
    let library = "#!lua name=l\nredis.register_function('f', function() return 7 end)";
    write_in_turns(&mut cluster, |cluster, at| {
        let change = [["FUNCTION", "FLUSH", "SYNC"], ["FUNCTION", "LOAD", library]][at];
        assert!(!cluster.client(at).call(change).is_error());
        assert_eq!(cluster.client(at).ask("INCR behind"), Value::Integer(1));
    });
    until("no key is in doubt", || cluster.members.iter().all(|member| member.node.stat("keys_in_doubt") == 0));
    (0..2).for_each(|at| assert_eq!(cluster.client(at).ask("FCALL f 0"), Value::Integer(7), "node {at}"));
}

#[test]
fn keys_return_that_have_expired_while_the_clock_was_ahead() {
    let Some(library) = faketime_library() else { return };
    let Some(mut cluster) = start(Shape::log(1, 3, 1).line("compare_percent: 0")) else { return };
    let clock = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&clock, "+1h").unwrap();
    let variables = [
        ("LD_PRELOAD", library.as_str()),
        ("FAKETIME_TIMESTAMP_FILE", clock.path().to_str().unwrap()),
        ("FAKETIME_CACHE_DURATION", "1"),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ("FAKETIME_FORCE_MONOTONIC_FIX", "0"),
    ];
    let node = &mut cluster.members[2].node;
    node.settings.variables.extend(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
    node.restart();
    cluster.until_led();
    assert_eq!(cluster.client(0).ask("SET lock holder EX 600"), Value::ok());
    // Only the node has the wrong clock here, so the test deletes the key.
    let mut datastore = cluster.datastores().remove(2);
    until("the replica has had the key", || datastore.ask("DEL lock") == Value::Integer(1));
    std::fs::write(&clock, "+0").unwrap();
    until("the key is back", || datastore.ask("PTTL lock").integer() > Some(0));
}

#[test]
fn transactions_of_two_nodes_leave_replicas_equal() {
    let Some(cluster) = Cluster::start(Shape::log(1, 3, 1)) else { return };
    const ROUNDS: usize = 150;
    std::thread::scope(|scope| {
        for member in 0..2 {
            let mut client = cluster.client(member);
            scope.spawn(move || {
                for round in 0..ROUNDS {
                    let lines =
                        ["MULTI", &format!("RPUSH l{round} {member}"), &format!("SET s{round} {member}"), "EXEC"];
                    let replies = lines.map(|line| client.ask(line));
                    assert_eq!(replies[3].elements().len(), 2, "{replies:?}");
                }
            });
        }
    });
    let mut datastores = cluster.datastores();
    let mut differing = Vec::new();
    until("the replicas are equal", || {
        differing = (0..ROUNDS)
            .filter(|round| {
                let held = datastores.iter_mut().map(|datastore| {
                    (datastore.ask(&format!("LRANGE l{round} 0 -1")), datastore.ask(&format!("GET s{round}")))
                });
                let held: Vec<_> = held.collect();
                held.iter().any(|other| *other != held[0] || other.0.elements().len() != 2)
            })
            .collect();
        differing.is_empty()
    });
}

#[test]
fn writers_wait_only_once_for_a_replica_that_the_log_cannot_hold() {
    let Some(mut cluster) = Cluster::start(Shape::log(1, 3, 1).line("log_bytes_max: 1048576")) else { return };
    cluster.until_led();
    cluster.members[2].node.kill();
    let (mut client, value, started) = (cluster.client(0), "v".repeat(100_000), std::time::Instant::now());
    (0..200).for_each(|key| assert_eq!(client.call(["SET", &format!("k{}", key % 7), &value]), Value::ok()));
    // Two seconds for each megabyte would be forty.
    assert!(started.elapsed().as_secs() < 25, "{:?}", started.elapsed());
    cluster.members[2].node.restart();
    cluster.until_equal();
}

#[test]
fn a_script_is_not_repeated_after_its_datastore_has_died() {
    let shape = Shape::log(1, 3, 1).line("write_consistency: dc_quorum");
    let Some(mut cluster) = start(shape) else { return };
    let leader = cluster.until_led();
    let (mut client, mut direct) = (cluster.client((leader + 1) % 3), cluster.datastores().swap_remove(leader));
    assert_eq!(direct.ask("CONFIG SET busy-reply-threshold 1"), Value::ok());
    client.send(&request(["EVAL", "redis.call('INCR', KEYS[1]) while true do end", "1", "n"]));
    until("the script runs", || direct.ask("PING").is_error());
    cluster.members[leader].datastore.as_mut().unwrap().kill();
    assert!(client.reply().text().contains("Datastore refused connection"));
    assert_eq!(client.ask("INCR n"), Value::Integer(1));
}

#[test]
fn a_script_cannot_take_an_undeclared_lock_that_has_expired_too_early() {
    let directory = tempfile::tempdir().unwrap();
    let shape = Shape::log(1, 3, 1).line("read_consistency: dc_quorum").line("write_consistency: dc_quorum");
    let Some(mut cluster) = start(shape.line(&format!("state_directory: {}", directory.path().display()))) else {
        return;
    };
    let leader = cluster.until_led();
    let (mut holder, followers) = (cluster.client(leader), [1, 2].map(|step| (leader + step) % 3));
    let library =
        "#!lua name=l\nredis.register_function('f', function(_, all) return redis.call('GET', all[#all]) end)";
    assert_eq!(holder.call(["FUNCTION", "LOAD", library]).text(), "l");
    assert_eq!(holder.ask("SET lock first NX PX 3000"), Value::ok());
    cluster.until_equal();
    followers.iter().for_each(|at| cluster.members[*at].datastore.as_ref().unwrap().pause());
    assert_eq!(holder.ask("PEXPIRE lock 600000"), Value::Integer(1));
    cluster.members[leader].node.kill();
    std::thread::sleep(Duration::from_millis(3100));
    followers.iter().for_each(|at| cluster.members[*at].datastore.as_ref().unwrap().resume());
    let mut rival = cluster.client(followers[0]);
    until("the followers have a leader", || rival.ask("GET other") == Value::Null);

    let take = "return redis.call('SET', ARGV[1], 'second', 'NX')";
    let catching = "pcall(redis.pcall, 'GET', ARGV[1]) pcall(redis.call, 'SET', 'other', 1) return 'free'";
    for words in [["EVAL", take, "0", "lock"], ["EVAL", catching, "0", "lock"], ["FCALL", "f", "0", "lock"]] {
        let reply = rival.call(words);
        assert!(reply.is_error() && reply.text().contains("script is stopped at a key"), "{words:?}: {reply:?}");
    }
    assert_eq!(rival.ask("RPUSH ids ck"), Value::Integer(1));
    let sorting = rival.call(["EVAL", "return redis.call('SORT', 'ids', 'ALPHA', 'GET', 'lo*')", "0"]);
    assert!(sorting.is_error() && rival.ask("SORT ids ALPHA GET lo*").is_error(), "{sorting:?}");
    assert_eq!(rival.ask("SORT ids ALPHA GET ba*"), Value::Array(vec![Value::Null]));
    let harmless = "redis.call('APPEND', 'other', ARGV[1]) return #ARGV";
    assert_eq!(rival.call(["EVAL", harmless, "0", "lock"]), Value::Integer(1));
    assert_eq!(rival.ask("FCALL f 0 other").text(), "lock");

    cluster.members[leader].node.launch();
    until("the lock is back", || rival.ask("GET lock").text() == "first");
    assert_eq!(rival.call(["EVAL", take, "0", "lock"]), Value::Null);
}

#[test]
fn check_names_the_queues_and_streams_that_two_datacenters_use() {
    let directory = tempfile::tempdir().unwrap();
    let Some(mut cluster) = two_datacenters(&directory) else { return };
    let ask = |cluster: &Cluster, at, lines: &str| {
        for line in lines.split(';') {
            assert!(!cluster.client(at).ask(line).is_error(), "{line}");
        }
    };
    ask(&cluster, 0, "XGROUP CREATE events g 0 MKSTREAM;RPUSH jobs a b c;RPUSH ends a b c");
    cluster.until_equal();
    let sides = [
        "XADD events 1 f v;XADD events 2 f v;XADD events 6 f v;XADD unread 1 f v;LPOP jobs;LPOP ends",
        "XADD events 5 f v;XREADGROUP GROUP g c STREAMS events >;XADD events 7 f v;XADD unread 2 f v;LPOP jobs;RPOP ends",
    ];
    write_in_turns(&mut cluster, |cluster, at| ask(cluster, at, sides[at]));
    let warnings = [
        " 2 stream entries have arrived too late for a consumer group since its start, for example in 'events'",
        " 1 list elements were popped or removed at two replicas since its start, for example in 'jobs'",
    ];
    until("check warns", || {
        let (_, report, _) = super::status::admin(cluster.members[1].place.host, "check");
        warnings.iter().all(|warning| report.contains(warning))
    });
}
