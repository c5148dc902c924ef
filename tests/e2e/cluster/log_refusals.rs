//! Effects that a replica's datastore does not take as they are.

use dynomite_tests::{Cluster, Shape, Value, until};

use super::log_choice::start;
use super::log_convergence::{two_datacenters, write_in_turns};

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

#[test]
fn a_leader_does_not_answer_for_a_key_whose_effect_its_datastore_has_refused() {
    let directory = tempfile::tempdir().unwrap();
    let shape = Shape::log(1, 3, 1).line(&format!("hints_directory: {}", directory.path().display()));
    let Some(mut cluster) = start(shape.line("read_consistency: dc_quorum").line("write_consistency: dc_quorum"))
    else {
        return;
    };
    let leader = cluster.until_led();
    let followers = [1, 2].map(|step| (leader + step) % 3);
    followers.iter().for_each(|at| configure(&cluster, *at, "ACL SETUSER default -sadd"));
    // The followers log the write, and apply it only when no copy can be had.
    followers.iter().for_each(|at| cluster.members[*at].datastore.as_ref().unwrap().pause());
    assert_eq!(cluster.client(leader).ask("SADD s a"), Value::Integer(1));
    cluster.members[leader].node.kill();
    followers.iter().for_each(|at| cluster.members[*at].datastore.as_ref().unwrap().resume());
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
        until("the log names the key", || node.log().contains("\"s\": NOPERM"));
        node.stop();
        node.restart();
    }
    check(&cluster);
}
