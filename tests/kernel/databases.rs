//! The kernel serves every database, and no client gets the keys of another one.

use dynomite_tests::resp::words;
use dynomite_tests::{Client, Node, Shape, Value, until};

use crate::local::{HOT, ask_until, node_with_local_replies};
use crate::{count, node, verdicts};

/// Selects a database, and stores its number there.
fn enter(mut client: Client, database: &str) -> Client {
    assert_eq!([client.call(["SELECT", database]), client.call(["SET", "k", database])], [Value::ok(), Value::ok()]);
    client
}

/// Reads until the kernel serves twenty requests in a row.
#[track_caller]
fn read_by_kernel(node: &Node, client: &mut Client, value: &str) {
    until("the kernel serves the reads", || {
        let routed = verdicts(node, "routed");
        for _ in 0..20 {
            assert_eq!(client.ask("GET k"), Value::bulk(value));
        }
        verdicts(node, "routed") == routed + 20
    });
}

#[test]
fn clients_of_a_cluster_read_their_own_databases() {
    let _alone = crate::alone();
    let Some(cluster) = crate::cluster(Shape::log(1, 2, 1).line("workers: 1")) else { return };
    let node = &cluster.members[0].node;
    for (mut client, database) in ["0", "1", "14"].map(|database| (enter(node.client(), database), database)) {
        read_by_kernel(node, &mut client, database);
    }
}

#[test]
fn a_flow_follows_the_database_of_its_client() {
    let _alone = crate::alone();
    let Some((_datastore, node)) = node(&[]) else { return };
    let mut others = ["0", "2"].map(|database| enter(node.client(), database));
    let adopted = || {
        let mut client = enter(node.client(), "1");
        read_by_kernel(&node, &mut client, "1");
        client
    };
    let mut client = enter(adopted(), "1");
    assert_eq!(client.ask("SET k written"), Value::ok());
    assert_eq!(others.each_mut().map(|other| other.ask("GET k")), ["0", "2"].map(Value::bulk));
    read_by_kernel(&node, &mut client, "written");
    assert_eq!(count(&node, "flows_released"), 0, "SELECT of the same database keeps the flow");

    for (lines, value) in [(&["SELECT 2"][..], "2"), (&["SELECT 0", "GET k"], "0"), (&["RESET", "GET k"], "0")] {
        let mut client = adopted();
        client.send(&lines.iter().flat_map(|line| words(line)).collect::<Vec<u8>>());
        for line in lines {
            assert!(!client.reply().is_error(), "{line}");
        }
        read_by_kernel(&node, &mut client, value);
    }
    let mut client = adopted();
    for line in ["SELECT 99", "GET k", "GET k"] {
        assert!(client.ask(line).is_error(), "{line}");
    }
}

#[test]
fn a_hot_key_answers_only_in_its_database() {
    let _alone = crate::alone();
    let Some((_datastore, node)) = node_with_local_replies(&[HOT]) else { return };
    let [mut first, mut second] = ["0", "1"].map(|name| enter(Client::connect_nonblocking(node.address()), name));
    ask_until(&node, &mut second, "GET k", "local_routed");
    // Each write makes the worker fill the kernel's table again, from the samples of both clients.
    for _ in 0..3 {
        assert_eq!(first.ask("SET k 0"), Value::ok());
        let before = verdicts(&node, "local_hot");
        until("the key is hot", || {
            for _ in 0..100 {
                assert_eq!([first.ask("GET k"), second.ask("GET k")], ["0", "1"].map(Value::bulk));
            }
            verdicts(&node, "local_hot") > before
        });
    }
}
