//! Flushes through the log: those in scripts, and those that the datastores forbid.

use dynomite_tests::cluster::Member;
use dynomite_tests::{Cluster, Shape, Value, until};

use super::log_rings::{at_quorum, start_racks};

#[test]
fn a_flush_in_a_script_is_not_taken_for_that_of_another_client() {
    let Some(cluster) = Cluster::start(at_quorum(Shape::log(1, 3, 1))) else { return };
    let leader = cluster.until_led();
    let mut client = cluster.client(leader);
    let script = "redis.pcall('FLUSHDB', 'soon') redis.call('flushDB') return redis.call('INCR', KEYS[1])";
    for _ in 0..5 {
        assert_eq!(client.ask("MSET a 1 b 1 c 1 d 1"), Value::ok());
        assert_eq!(client.call(["EVAL", script, "1", "a"]), Value::Integer(1));
        assert_eq!(client.ask("INCR b"), Value::Integer(1));
    }
    cluster.until_equal();
    let lines = |member: &Member| member.node.log().matches("script has executed flushdb").count();
    until("each flush has its line", || cluster.members.iter().map(lines).sum::<usize>() == 5);
    for log in cluster.members.iter().map(|member| member.node.log()) {
        assert!(!log.contains("another client has flushed"), "{log}");
    }
}

#[test]
fn a_flush_that_the_datastores_forbid_deletes_nothing() {
    // A node with several shards deletes their keys one by one.
    for second_rack in [&[0][..], &[0, 1 << 31]] {
        let shape = at_quorum(Shape::log(1, 2, 1)).datastore_options(&["--rename-command", "FLUSHALL", "secret"]);
        let Some(cluster) = start_racks(shape, &[&[0], second_rack]) else { return };
        let mut client = cluster.client(0);
        let configure = |line: &str| {
            for mut datastore in cluster.datastores() {
                assert_eq!(datastore.ask(line), Value::ok());
            }
        };
        assert_eq!(client.ask("MSET a 1 b 1 c 1 d 1"), Value::ok());
        assert_eq!(client.ask("flushall"), cluster.datastores()[0].ask("flushall"));
        assert!(["MULTI", "DEL a", "FLUSHALL ASYNC", "EXEC"].map(|line| client.ask(line))[3].is_error());
        configure("ACL SETUSER default -flushdb");
        assert!(client.ask("FLUSHDB").text().starts_with("NOPERM"));
        configure("ACL SETUSER default +flushdb");
        // A full datastore gets each batch as a script.
        configure("CONFIG SET maxmemory 1");
        assert!(client.ask("FLUSHALL").is_error());
        assert_eq!(client.ask("EXISTS a b c d"), Value::Integer(4));
        assert_eq!(client.ask("FLUSHDB"), Value::ok());
        assert_eq!(client.ask("EXISTS a b c d"), Value::Integer(0));
        let line =
            format!("the client at {} (user \"default\") has sent flushdb", client.stream().local_addr().unwrap());
        until("the log names the client", || cluster.members[0].node.log().contains(&line));
    }
}
