//! Effects that a replica's datastore does not take as they are.

use std::path::Path;

use dynomite_tests::site::run;
use dynomite_tests::{Cluster, Datastore, Kind, Node, NodeOptions, Shape, Value, until};

use super::log_choice::start;
use super::log_convergence::{two_datacenters, write_apart, write_in_turns};
use super::log_rings::at_quorum;

fn configure(cluster: &Cluster, at: usize, line: &str) {
    assert_eq!(cluster.datastores()[at].ask(line), Value::ok());
}

/// Returns a command with more words than a script can pass on. `#` in the element stands for a unique name.
fn long(head: &str, element: &str, side: usize) -> String {
    (0..9000).fold(head.to_owned(), |line, number| line + " " + &element.replace('#', &format!("{side}:{number}")))
}

#[test]
fn full_datastores_merge_long_commands() {
    let cases = [
        ("SADD s", "#", "SCARD s"),
        ("HSET h", "# v", "HLEN h"),
        ("LPUSH l", "#", "LLEN l"),
        ("ZADD z GT CH", "1 #", "ZCARD z"),
        ("GEOADD g", "1 2 #", "ZCARD g"),
    ];
    let directory = tempfile::tempdir().unwrap();
    let Some(mut cluster) = two_datacenters(&directory) else { return };
    write_in_turns(&mut cluster, |cluster, at| {
        for (head, element, _) in cases {
            assert_eq!(cluster.client(at).ask(&long(head, element, at)), Value::Integer(9000));
        }
        configure(cluster, at, "CONFIG SET maxmemory 1");
    });
    for (_, _, count) in cases {
        assert_eq!(cluster.client(0).ask(count), Value::Integer(18_000), "{count}");
    }
    assert_eq!(cluster.client(0).ask(&long("SREM s", "#", 1)), Value::Integer(9000));
    cluster.until_equal();
}

#[test]
fn a_long_entry_of_a_stream_waits_for_memory() {
    let directory = tempfile::tempdir().unwrap();
    let Some(mut cluster) = two_datacenters(&directory) else { return };
    configure(&cluster, 1, "CONFIG SET maxmemory 1");
    assert_eq!(cluster.client(0).ask(&long("XADD x 1-1", "# v", 0)).text(), "1-1");
    until("the node reports why it waits", || cluster.members[1].node.log().contains("refuses the log's writes: OOM"));
    cluster.members[0].node.kill();
    configure(&cluster, 1, "CONFIG SET maxmemory 0");
    until("the entry is applied", || cluster.datastores()[1].ask("XLEN x") == Value::Integer(1));
}

/// Lets each side add entries between those of the other one, and starts both.
fn interleave_entries(cluster: &mut Cluster, hinder: impl Fn(&Cluster, usize)) {
    write_apart(cluster, |cluster, at| {
        for id in [1 + at, 3 + at] {
            assert!(!cluster.client(at).ask(&format!("XADD x {id} f v")).is_error());
        }
        hinder(cluster, at);
    });
}

#[test]
fn an_insertion_waits_for_the_permission_of_each_of_its_commands() {
    for command in ["xsetid", "xdel", "xinfo", "xrevrange", "xadd"] {
        let directory = tempfile::tempdir().unwrap();
        let Some(mut cluster) = two_datacenters(&directory) else { return };
        let deny = |cluster: &Cluster, at| configure(cluster, at, &format!("ACL SETUSER default -{command}"));
        interleave_entries(&mut cluster, deny);
        for member in &cluster.members {
            until("the node names the reason", || member.node.log().contains("writes: NOPERM"));
        }
        (0..2).for_each(|at| configure(&cluster, at, "ACL SETUSER default +@all"));
        cluster.until_equal();
        assert_eq!(cluster.datastores()[0].ask("XLEN x"), Value::Integer(4), "{command}");
    }
}

#[test]
fn a_datastore_without_xsetid_keeps_its_entries_until_it_gets_a_copy() {
    let directory = tempfile::tempdir().unwrap();
    let Some(mut cluster) = two_datacenters(&directory) else { return };
    cluster.members[1].datastore.as_mut().unwrap().restart_with(&["--rename-command", "XSETID", ""]);
    assert_eq!(cluster.client(0).ask("SET other 0"), Value::ok());
    cluster.until_equal();
    cluster.until_led();
    interleave_entries(&mut cluster, |cluster, at| configure(cluster, at, "ACL SETUSER default -restore"));
    until("the insertion fails", || cluster.members[1].node.log().contains("\"x\": "));
    assert_eq!(cluster.datastores()[1].ask("XLEN x"), Value::Integer(2));
    (0..2).for_each(|at| configure(&cluster, at, "ACL SETUSER default +@all"));
    cluster.until_equal();
    assert_eq!(cluster.datastores()[1].ask("XLEN x"), Value::Integer(4));
}

/// Returns three racks whose killed leader has executed a SADD, that leader, and the followers, which `hinder` has changed before.
fn after_a_lost_leader(directory: &Path, hinder: impl Fn(&mut Cluster, usize)) -> Option<(Cluster, usize, [usize; 2])> {
    let mut cluster = start(at_quorum(Shape::log(1, 3, 1).line(&format!("state_directory: {}", directory.display()))))?;
    let leader = cluster.until_led();
    let followers = [1, 2].map(|step| (leader + step) % 3);
    for at in followers {
        hinder(&mut cluster, at);
        assert_eq!(cluster.client(leader).ask("SET other 0"), Value::ok());
        cluster.until_equal();
        assert_eq!(cluster.until_led(), leader);
    }
    // The followers log the write, and apply it only when no copy can be had.
    followers.iter().for_each(|at| cluster.members[*at].datastore.as_ref().unwrap().pause());
    assert_eq!(cluster.client(leader).ask("SADD s a"), Value::Integer(1));
    cluster.members[leader].node.kill();
    followers.iter().for_each(|at| cluster.members[*at].datastore.as_ref().unwrap().resume());
    Some((cluster, leader, followers))
}

#[test]
fn a_denied_effect_waits_for_its_permission_and_outlives_its_origin() {
    let directory = tempfile::tempdir().unwrap();
    let deny = |cluster: &mut Cluster, at| configure(cluster, at, "ACL SETUSER default -sadd");
    let Some((mut cluster, leader, followers)) = after_a_lost_leader(directory.path(), deny) else { return };
    for at in followers {
        until("the node names the reason", || cluster.members[at].node.get("/info").contains("writes: NOPERM"));
    }
    let origin = &mut cluster.members[leader];
    origin.datastore.as_mut().unwrap().restart();
    origin.node.settings.lines.retain(|line| !line.starts_with("state_directory"));
    origin.node.launch();
    assert!(cluster.client(followers[0]).ask("SCARD s").is_error());
    followers.iter().for_each(|at| configure(&cluster, *at, "ACL SETUSER default +sadd"));
    until("every replica has the write", || {
        cluster.datastores().iter_mut().all(|datastore| datastore.ask("SCARD s") == Value::Integer(1))
    });
}

#[test]
fn a_leader_does_not_answer_for_a_key_whose_effect_its_datastore_does_not_know() {
    let directory = tempfile::tempdir().unwrap();
    let disable = |cluster: &mut Cluster, at: usize| {
        cluster.members[at].datastore.as_mut().unwrap().restart_with(&["--rename-command", "SADD", ""]);
    };
    let Some((mut cluster, _, followers)) = after_a_lost_leader(directory.path(), disable) else { return };
    let check = |cluster: &Cluster| {
        let mut client = cluster.client(followers[0]);
        until("another node leads", || client.ask("SET other 1") == Value::ok());
        until("the leader names the reason", || {
            let reply = client.ask("SCARD s");
            assert!(reply.is_error(), "{reply:?}");
            format!("{reply:?}").contains("datastore refuses")
        });
    };
    check(&cluster);
    for at in followers {
        let node = &mut cluster.members[at].node;
        until("the log names the key", || node.log().contains("\"s\": ERR unknown command"));
        node.stop();
        node.restart();
    }
    check(&cluster);
}

#[test]
fn check_names_the_setting_of_a_datastore_with_one_database() {
    let Some(datastore) = Datastore::start_with(Kind::Redis, &["--databases", "1"]) else { return };
    let node = Node::start_unchecked(NodeOptions::before(&datastore).line("replication: log"));
    until("the node answers", || node.try_stat("uptime").is_some());
    until("the node knows the cause", || node.get("/v1/server").contains("datastore_refuses"));
    let check = run(&node.write_configuration(), "admin check", 1);
    assert!(check.starts_with("PROBLEM") && check.contains("`databases` must be above 15"), "{check}");
}
