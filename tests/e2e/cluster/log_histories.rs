//! The data that count after nodes have lost their logs, and what an operator sees and decides.

use dynomite_tests::{Cluster, Shape, Value, until};

use super::log_choice::{start, state};
use super::status::admin;

fn sizes(cluster: &Cluster) -> Vec<i64> {
    cluster.datastores().iter_mut().map(|datastore| datastore.ask("DBSIZE").integer().unwrap()).collect()
}

fn write(cluster: &Cluster, member: usize, level: &str, prefix: &str, count: usize) {
    let mut client = cluster.client(member);
    assert_eq!(client.ask(&format!("DYNO_CONFIG:CONN_CONSISTENCY {level}")), Value::ok());
    (0..count).for_each(|key| assert_eq!(client.ask(&format!("SET {prefix}{key} 1")), Value::ok()));
}

#[test]
fn killed_nodes_that_lose_their_directories_keep_what_a_stopped_one_has_missed_until_an_operator_decides() {
    let Some(mut cluster) = start(Shape::log(1, 3, 1)) else { return };
    write(&cluster, 0, "dc_quorum", "old", 20);
    cluster.until_equal();
    assert_eq!(cluster.members[2].node.stop(), Some(0));
    write(&cluster, 0, "dc_quorum", "new", 50);
    cluster.members[..2].iter_mut().for_each(|member| member.node.kill());
    cluster.members.iter().for_each(|member| member.node.lose_state());
    cluster.members.iter_mut().rev().for_each(|member| member.node.launch());
    cluster.members.iter().for_each(|member| until("the node answers", || member.node.try_stat("uptime").is_some()));
    let host = cluster.members[0].place.host;
    until("check asks for a decision", || admin(host, "check").1.contains("dynomite admin resolve"));
    assert_eq!(sizes(&cluster), [70, 70, 20]);
    until("the node takes the order", || admin(host, "resolve").0 == Some(0));
    cluster.until_led();
    cluster.until_equal();
    assert_eq!(sizes(&cluster), [70; 3]);
}

#[test]
fn check_names_both_sides_of_a_divergence_and_resolve_decides() {
    let Some(mut cluster) = start(Shape::log(1, 3, 1).line("log_bytes_max: 1MB")) else { return };
    write(&cluster, 0, "dc_quorum", "old", 20);
    cluster.until_equal();
    cluster.members.iter_mut().for_each(|member| assert_eq!(member.node.stop(), Some(0)));
    cluster.members[..2].iter_mut().for_each(|member| member.datastore.as_mut().unwrap().restart());
    cluster.members.iter().for_each(|member| member.node.lose_state());
    cluster.members[..2].iter_mut().for_each(|member| member.node.launch());
    for member in &cluster.members[..2] {
        until("the empty nodes begin a cluster", || {
            member.node.try_stat("uptime").is_some() && state(&member.node) == "ready"
        });
    }
    let mut client = cluster.client(0);
    (0..16).for_each(|key| assert_eq!(client.call(["SET", &key.to_string(), &"x".repeat(100_000)]), Value::ok()));
    until("entries are dropped", || (0..2).all(|member| cluster.members[member].node.stat("entries_overflowed") > 0));
    // Each side now has its writes only in its datastores.
    for member in &mut cluster.members[..2] {
        assert_eq!(member.node.stop(), Some(0));
        member.node.lose_state();
    }
    cluster.members[..2].iter_mut().for_each(|member| member.node.launch());
    cluster.members[..2].iter().for_each(|member| until("it is ready", || member.node.try_stat("ready") == Some(1)));
    cluster.members[2].node.launch();
    let hosts: Vec<_> = cluster.members.iter().map(|member| member.place.host).collect();
    until("the third node is set aside", || {
        let (code, report, _) = admin(hosts[0], "check");
        let finding = report.lines().find(|line| line.contains("each have writes")).unwrap_or_default();
        let names_all = hosts.iter().all(|host| finding.contains(&format!("{}:", host.0)));
        code == Some(1) && names_all && report.contains("dynomite admin resolve")
    });
    assert_eq!(cluster.members[0].node.stat("has_leader"), 0);
    write(&cluster, 2, "dc_one", "served", 1);
    until("the majority has the write", || sizes(&cluster) == [17, 17, 20]);
    let [own, other] =
        ["diverged_own_entries", "diverged_other_entries"].map(|name| cluster.members[2].node.stat(name));
    assert!((20..30).contains(&own) && (16..26).contains(&other), "{own} {other}");
    assert!(admin(hosts[0], "check").1.contains(&format!("and there {own} of this node's")));
    assert_eq!(admin(hosts[0], "resolve").0, Some(0));
    let (code, _, error) = admin(hosts[2], "resolve");
    assert!(code == Some(1) && error.contains("has just got the same order"), "{error}");
    until("the cluster is healthy", || admin(hosts[0], "check").0 == Some(0));
    assert_eq!(sizes(&cluster), [17; 3]);
    let (code, _, error) = admin(hosts[0], "resolve");
    assert!(code == Some(1) && error.contains("no replica that has diverged"), "{error}");
}
