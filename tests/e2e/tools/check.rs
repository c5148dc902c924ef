//! `dynomite admin check` and `rolling-restart`.

use dynomite_tests::{Cluster, Shape, until};

use super::{command, run};

#[test]
fn a_check_names_what_is_down_and_a_rolling_restart_needs_a_healthy_cluster() {
    let Some(mut cluster) = Cluster::start(Shape::log(1, 3, 1)) else { return };
    let file = cluster.members[0].node.write_configuration();
    let check = run(&file, "admin check --wait", 0);
    assert!(check.ends_with("The cluster is healthy: 3 members, 0 problems, 1 warning.\n"), "{check}");
    assert!(check.contains("cluster_name"), "{check}");
    let finds = |member: &std::net::SocketAddr, finding: &str| {
        until(finding, || {
            let output = command(&file, "admin check").output().unwrap();
            let line = format!("PROBLEM  {member}: {finding}");
            output.status.code() == Some(1) && String::from_utf8_lossy(&output.stdout).contains(&line)
        });
    };
    let addresses: Vec<_> = cluster.members.iter().map(|member| member.node.peer_address()).collect();
    cluster.members[1].datastore.as_mut().unwrap().kill();
    finds(&addresses[1], "its datastore is down");
    cluster.members[2].node.kill();
    finds(&addresses[2], "the node is down");
    assert!(run(&file, "admin check", 1).ends_with("All keys are served.\n"), "one replica suffices for dc_one");
    assert!(run(&file, "admin rolling-restart", 1).contains("no node was restarted"));
    let json: serde_json::Value = serde_json::from_str(&run(&file, "admin check --json", 1)).unwrap();
    assert_eq!((&json["healthy"], &json["findings"][0]["level"]), (&false.into(), &"problem".into()));
    cluster.members[1].datastore.as_mut().unwrap().restart();
    cluster.members[2].node.launch();
    run(&file, "admin check --wait", 0);

    let mut client = cluster.client(0);
    client.ask("MSET a 1 b 2");
    cluster.until_equal();
    let by_address = format!("admin status --json -a {}", cluster.members[2].node.stats_address());
    let status: Vec<serde_json::Value> = serde_json::from_str(&run(&file, &by_address, 0)).unwrap();
    let shown: Vec<_> = status.iter().map(|member| format!("{} {}", member["rack"], member["keys"])).collect();
    assert_eq!(shown, [r#""rack0" 2"#, r#""rack1" 2"#, r#""rack2" 2"#]);

    let pids = || cluster.members.iter().map(|member| member.node.get("/v1/server"));
    let pids = || pids().map(|server| serde_json::from_str::<serde_json::Value>(&server).unwrap()["pid"].take());
    let before: Vec<_> = pids().collect();
    assert_eq!(run(&file, "admin rolling-restart", 0).matches("is restarted").count(), 3);
    assert!(pids().all(|pid| !before.contains(&pid)));
    assert_eq!(client.ask("INCR a").integer(), Some(2));
}

#[test]
fn a_check_names_two_nodes_that_use_the_same_redis() {
    let Some(mut cluster) = Cluster::start(Shape::log(1, 3, 1)) else { return };
    let file = cluster.members[0].node.write_configuration();
    run(&file, "admin check --wait", 0);
    let [one, other] = [1, 2].map(|at| cluster.members[at].node.peer_address());
    cluster.restart_with_datastore(2, 1);
    until("the check names only the cause", || {
        let findings = String::from_utf8(command(&file, "admin check").output().unwrap().stdout).unwrap();
        findings.starts_with(&format!("PROBLEM  {one}: it has the same datastore as {other};"))
            && findings.matches("PROBLEM").count() == 1
    });
    cluster.restart_with_datastore(2, 2);
    run(&file, "admin check --wait", 0);
}
