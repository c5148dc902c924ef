//! The commands of modules are replicated or refused. `modules.c` stands in for the modules.

use std::process::Command;

use dynomite_tests::{Cluster, Shape, Value, need, until};

use super::log_choice::start;
use super::log_rings::at_quorum;

fn with_module(shape: Shape, start: fn(Shape) -> Option<Cluster>) -> Option<Cluster> {
    let directory = tempfile::tempdir().unwrap();
    let (module, source) = (directory.path().join("stack.so"), crate::manual::file("tests/e2e/cluster/modules.c"));
    assert!(
        Command::new(need("cc")?).args(["-shared", "-fPIC", "-o"]).args([&module, &source]).status().unwrap().success()
    );
    let cluster = start(shape.datastore_options(&["--loadmodule", module.display().to_string().leak()]))?;
    for member in &cluster.members {
        until("the node has learned the commands", || !member.node.client().ask("FT.SUGADD s a 1").is_error());
    }
    Some(cluster)
}

#[test]
fn additions_reach_the_replicas_without_a_dump() {
    let Some(cluster) = with_module(at_quorum(Shape::log(1, 2, 1)), start) else { return };
    let mut client = cluster.client(0);
    for version in ["2", "3"] {
        client.call(["HELLO", version]);
        for line in ["BF.ADD k 1", "TS.ADD k 2 0", "TS.ADD k * 0 RETENTION 9", "TS.MADD k * 0 k -1 0 other 3 0"] {
            assert!(!client.ask(line).is_error(), "{line}");
            let script = ["EVAL", "return redis.call(unpack(ARGV))", "1", "k"];
            assert!(!client.call(script.into_iter().chain(line.split(' '))).is_error(), "{line}");
        }
    }
    cluster.until_equal();
    for mut datastore in cluster.datastores() {
        assert_eq!(datastore.ask("GET other").text(), "3333");
        let commands = datastore.ask("INFO commandstats").text();
        assert!(
            commands.contains("cmdstat_bf.add:calls=4,") && commands.contains("cmdstat_ts.add:calls=8,"),
            "{commands}"
        );
    }
}

#[test]
fn only_a_single_node_serves_indexes_and_rules() {
    let Some(cluster) = with_module(Shape::log(1, 2, 2), start) else { return };
    let Some(single) = with_module(Shape::redis(1, 1, 1), Cluster::start) else { return };
    let mut client = cluster.client(0);
    for (line, reason) in [
        ("FT.CREATE i", "is not replicated"),
        ("TS.CREATERULE a a", "is not replicated"),
        ("FT.SEARCH i x", "would miss the keys"),
    ] {
        assert!(client.ask(line).text().contains(reason), "{line}");
        client.ask("MULTI");
        assert!(client.ask(line).is_error(), "{line}");
        assert!(client.ask("EXEC").is_error());
        assert_eq!(single.client(0).ask(line), Value::Integer(1));
    }
    let reply = client.call(["EVAL", "return redis.call('FT.CREATE', KEYS[1])", "1", "i"]).text();
    assert!(reply.contains("a script cannot use FT.CREATE"), "{reply}");
}

const SCRIPT: [&str; 3] = ["EVAL", "return redis.call(unpack(ARGV))", "0"];

#[test]
fn an_unknown_write_of_a_script_is_replicated_or_refused() {
    let Some(cluster) = with_module(at_quorum(Shape::log(1, 2, 1)), start) else { return };
    let mut client = cluster.client(0);
    for version in [2, 3] {
        let text = format!("redis.setresp({version}) return redis.call('QUEUE.TAKE', KEYS[1], {version})");
        assert_eq!(client.call(["EVAL", &text, "1", "jobs"]), Value::Integer(version));
    }
    for mut datastore in cluster.datastores() {
        until("each replica has the writes", || datastore.ask("GET jobs") == Value::bulk("23"));
    }
    let reply = client.call(SCRIPT.into_iter().chain(["QUEUE.CONFIGURE"])).text();
    assert!(reply.contains("a script cannot use QUEUE.CONFIGURE, which names no key"), "{reply}");
}

#[test]
fn a_read_that_would_wait_holds_up_nobody() {
    let shape = Shape::log(1, 2, 1).line("read_consistency: dc_one");
    let Some(cluster) = with_module(shape, start) else { return };
    let mut client = cluster.client(0);
    assert_eq!(client.ask("SET k v"), Value::ok());
    for version in ["2", "3"] {
        client.call(["HELLO", version]);
        assert_eq!(client.ask("TS.READ series BLOCK 0"), Value::Array(Vec::new()));
        assert_eq!(cluster.client(0).ask("GET k"), Value::bulk("v"));
    }
}

/// The module gives a deadline to each member that begins with `t`, and changes none.
#[test]
fn a_member_reaches_the_replicas_with_its_deadline_or_without_any() {
    let Some(cluster) = with_module(at_quorum(Shape::log(1, 2, 1)), start) else { return };
    let (leader, mut client) = (cluster.until_led(), cluster.client(0));
    let [mut origin, mut follower] = [leader, 1 - leader].map(|at| cluster.datastores().remove(at));
    for (round, prefix) in [(1, &[][..]), (2, &SCRIPT[..])] {
        // This member has already expired at the follower.
        origin.ask("SADD a timed");
        for line in ["SADD a timed lasting", "SADD a timed"] {
            assert!(!client.call(prefix.iter().copied().chain(line.split(' '))).is_error());
        }
        until("the follower has one member", || follower.ask("SMEMBERS a").elements() == [Value::bulk("lasting")]);
        for line in ["SMOVE a b timed", "SMOVE a b lasting"] {
            assert_eq!(client.call(prefix.iter().copied().chain(line.split(' '))), Value::Integer(1));
        }
        cluster.until_equal();
        let calls = follower.ask("INFO commandstats").text();
        for wanted in [format!("spexpireat:calls={round},"), format!("spersist:calls={},", 3 * round)] {
            assert!(calls.contains(&wanted), "{wanted} {calls}");
        }
    }
}
