//! `dynomite admin`: what an operator sees of a cluster, and changes.

use std::process::Command;

use dynomite_tests::address::STATS_PORT;
use dynomite_tests::node::dynomite;
use dynomite_tests::{Cluster, Host, Shape, Value, until};

/// Returns the exit code, standard output and standard error.
pub fn admin(host: Host, words: &str) -> (Option<i32>, String, String) {
    let (host, port) = (host.0.to_string(), STATS_PORT.to_string());
    let words = ["admin", "-a", &host, "-s", &port].into_iter().chain(words.split_whitespace());
    let output = Command::new(dynomite()).args(words).output().expect("started");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    (output.status.code(), text(output.stdout), text(output.stderr))
}

#[test]
fn an_operator_sees_every_member() {
    let mut cluster = Cluster::start(Shape::embedded(1, 3, 1)).expect("embedded datastores are always there");
    let hosts: Vec<Host> = cluster.members.iter().map(|member| member.place.host).collect();
    assert_eq!(admin(hosts[1], "state standby"), (Some(0), "state  STANDBY\n".to_owned(), String::new()));
    assert_eq!(admin(hosts[1], "state --json").1, "{\"state\":\"STANDBY\"}\n");
    assert_eq!(admin(hosts[1], "readyz").0, Some(1));
    for (words, wanted, error) in [
        ("state sleep", 2, "dynomite: 'sleep' is not valid for 'state': use dynomite admin state <standby|"),
        ("state", 0, ""),
        ("stat", 2, "dynomite: there is no command 'stat'; there are status, "),
        ("owners", 2, "dynomite: use dynomite admin owners <KEY>"),
    ] {
        let (code, _, said) = admin(hosts[1], words);
        assert!(code == Some(wanted) && said.starts_with(error), "{words}: {code:?} {said}");
    }
    let (_, owners, _) = admin(hosts[0], "owners foo");
    assert!(owners.starts_with("key    foo\ntoken  3303027599\n\nowners\nDATACENTER  RACK"), "{owners}");
    assert_eq!(
        owners.lines().filter(|line| line.contains("  yes  NORMAL") || line.contains("  yes  STANDBY")).count(),
        3,
        "{owners}"
    );

    cluster.members[2].node.kill();
    dynomite_tests::until("the loss is noticed", || cluster.members[0].node.stat("peers_down") == 1);
    let (code, table, _) = admin(hosts[0], "status");
    assert_eq!(code, Some(0), "{table}");
    for (host, letters) in hosts.iter().zip(["UN", "US", "D?"]) {
        let line = table.lines().find(|line| line.contains(&host.0.to_string())).expect("a line for each");
        assert!(line.starts_with(letters) && line.contains("100.0%"), "{letters}: {table}");
    }
    let json: serde_json::Value = serde_json::from_str(&admin(hosts[0], "status --json").1).expect("JSON");
    assert_eq!((json.as_array().map(Vec::len), json[1]["state"].as_str()), (Some(3), Some("STANDBY")));
    assert_eq!(admin(hosts[2], "status").0, Some(3), "it is gone");
}

#[test]
fn a_node_that_was_removed_is_no_peer_any_more() {
    let Some(mut cluster) = Cluster::start(Shape::plain(1, 3, 1).line("enable_gossip: true")) else { return };
    cluster.members[2].node.kill();
    let (host, node) = (cluster.members[0].place.host, &cluster.members[0].node);
    until("a peer is down", || node.stat("peers_up") == 1);
    assert_eq!(node.client().ask("SET k v"), Value::ok());
    until("there is a hint for it", || node.get("/v1/peers").contains("\"hints_pending\":1"));
    assert_eq!(admin(host, &format!("remove {}", cluster.members[2].node.peer_address())).0, Some(0));
    until("it is no member", || !node.get("/v1/ring").contains("rack2"));
    // `top` and the page show the overview. An alert for a replica that is behind reads the metrics.
    for shown in [admin(host, "peers").1, node.get("/v1/overview"), node.get("/metrics")] {
        assert!(shown.contains("rack1") && !shown.contains("rack2"), "{shown}");
    }
}

#[test]
fn the_removal_of_a_lost_majority_is_not_advised_says_what_it_loses_and_ends_the_wait() {
    let shape = Shape::log(1, 3, 1).line("enable_gossip: true").line("write_consistency: dc_quorum");
    let Some(mut cluster) = Cluster::start(shape) else { return };
    cluster.until_led();
    let (host, mut client) = (cluster.members[0].place.host, cluster.client(0));
    assert_eq!(client.ask("INCR n").integer(), Some(1));
    cluster.until_equal();
    let lost: Vec<String> = cluster.members.drain(1..).map(|member| member.node.peer_address().to_string()).collect();
    let command = format!("remove {}", lost.join(","));
    let waiting = format!("NO LEADER without {}", lost.join(", "));
    until("status names the replicas", || admin(host, "status").1.contains(&waiting));
    let status = admin(host, "status").1;
    assert!(status.contains("docs/recovery.md") && !status.contains("admin remove"), "{status}");
    for (command, why) in [
        (command.clone(), "nothing was removed"),
        (format!("decommission {}", lost.join(",")), "nothing was removed"),
        (format!("remove {}", lost[0]), "reaches no quorum"),
        (format!("decommission {}", lost[0]), "reaches no quorum"),
    ] {
        let (code, _, error) = admin(host, &command);
        assert!(code == Some(1) && error.contains(why), "{command}: {error}");
    }
    let (code, _, error) = admin(host, &format!("remove {},127.0.0.1:1", lost[0]));
    assert!(code == Some(1) && error.contains("no other member has this address"), "{error}");
    assert!(admin(host, "status").1.contains(&waiting));
    let (code, _, warning) = admin(host, &format!("{command} --force"));
    assert!(code == Some(0) && warning.contains("replicas for 100 % of the keys"), "{warning}");
    until("the members are removed", || cluster.members[0].node.log().contains("the cluster has 1 nodes now"));
    assert_eq!(client.ask("INCR n"), Value::Integer(2));
}
