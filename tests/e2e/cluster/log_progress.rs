//! Operators see how far a copy of the log is.

use dynomite_tests::process::Process;
use dynomite_tests::site::{command, run};
use dynomite_tests::{Cluster, Datastore, Node, Shape, Value, until};

use super::join::set_keys;
use super::log_choice::add;
use super::log_rings::at_quorum;

fn first_job(node: &Node) -> serde_json::Value {
    serde_json::from_str::<Vec<_>>(&node.get("/v1/jobs")).unwrap().into_iter().next().unwrap_or_default()
}

#[test]
fn a_join_shows_its_percent_rate_and_time_left() {
    let shape = at_quorum(Shape::log(1, 3, 1)).line("enable_gossip: true").line("heal_keys_per_second: 100");
    let Some(mut cluster) = Cluster::start(shape) else { return };
    set_keys(&cluster, 20_000);
    // Otherwise the new node would get all keys from one entry.
    until("the logs have dropped the write", || {
        cluster.members.iter().all(|member| member.node.metric("dynomite_log_bytes").is_some_and(|bytes| bytes < 9999))
    });
    let file = cluster.members[0].node.write_configuration();
    cluster.shape = cluster.shape.clone().line("fill_empty_datastore: true");
    let new = add(&mut cluster, (0, 1 << 31), Datastore::redis().unwrap());
    until("the join advances", || first_job(new)["percent"].as_u64() >= Some(3));

    let server: serde_json::Value = serde_json::from_str(&new.get("/v1/server")).unwrap();
    let [done, percent, rate, left] =
        ["done", "percent", "per_second", "seconds_left"].map(|name| server["progress"][name].as_u64().unwrap());
    // The new node owns half of the keys.
    assert!(percent.abs_diff(done / 100) <= 1 && (done + rate * left).abs_diff(10_000) < 1000, "{server}");
    let metrics = new.get("/metrics");
    let ratio =
        metrics.lines().find(|line| line.starts_with("dynomite_fill_ratio")).and_then(|line| line.rsplit(' ').next());
    assert!((0.03..0.9).contains(&ratio.unwrap().parse::<f64>().unwrap()), "{ratio:?}");
    let job = first_job(new);
    assert!(job["name"] == "join" && job["unit"] == "keys" && job["seconds_left"].is_u64(), "{job}");
    assert!(new.post("/v1/jobs?action=cancel&job=0").contains("cannot be cancelled"));
    assert!(
        new.metric("dynomite_log_copy_rate") > Some(0) && new.metric("dynomite_log_copy_remaining_seconds") > Some(0)
    );

    let check = run(&file, "admin check", 1);
    assert!(check.starts_with(&format!("PROGRESS  {}: join at ", new.peer_address())), "{check}");
    assert!(check.contains("busy: 4 members, 0 problems") && check.ends_with("All keys are served.\n"), "{check}");
    assert!(run(&file, "admin status", 0).contains(&format!("Progress\n{}  join at ", new.peer_address())));
    let jobs = run(&file, "admin jobs", 0);
    assert!(jobs.contains(&format!("{}  join at ", new.peer_address())) && jobs.ends_with("s left\n"), "{jobs}");
    for line in ["admin check --wait", "admin rebalance --apply"] {
        let log = tempfile::NamedTempFile::new().unwrap();
        let process = Process::start(&command(&file, line), log.path()).unwrap();
        until(line, || process.log().contains("s left"));
        assert!(process.log().contains("join at ") && !process.log().contains("PROBLEM"), "{}", process.log());
    }
}

#[test]
fn a_rebuild_without_a_source_says_why_it_has_failed() {
    let Some(mut cluster) = Cluster::start(Shape::log(1, 2, 1)) else { return };
    cluster.members[1].node.stop();
    let node = &cluster.members[0].node;
    until("the node misses its peer", || node.get("/v1/ring").contains("\"up\":false"));
    let file = node.write_configuration();
    run(&file, "admin rebuild", 0);
    until("the job fails", || first_job(node)["state"] == "failed");
    assert!(run(&file, "admin jobs", 0).contains("no other replica is reachable and complete"));
}

#[test]
fn a_catch_up_after_a_long_outage_shows_its_progress() {
    let directory = tempfile::tempdir().unwrap();
    let shape = Shape::log(1, 3, 1)
        .line("log_bytes_max: 1048576")
        .line("log_disk_bytes_max: 1048576")
        .line("heal_keys_per_second: 20");
    let shape = shape.line(&format!("state_directory: {}", directory.path().display()));
    let Some(mut cluster) = Cluster::start(shape) else { return };
    set_keys(&cluster, 3000);
    until("the replica has the keys", || cluster.datastores()[2].ask("DBSIZE") == Value::Integer(3000));
    cluster.members[2].node.stop();
    let (mut client, value) = (cluster.client(0), "x".repeat(4000));
    for key in 0..1000 {
        assert_eq!(client.call(["SET", &format!("old:{key}"), &value]), Value::ok());
    }
    until("the files are deleted", || (0..2).all(|member| cluster.members[member].node.stat("overflowed") == 1));
    cluster.members[2].node.restart();
    let node = &cluster.members[2].node;
    until("the catch-up advances", || {
        let job = first_job(node);
        job["name"] == "catch-up" && job["percent"].as_u64() >= Some(5) && job["seconds_left"].is_u64()
    });
    let check = run(&node.write_configuration(), "admin check", 1);
    assert!(check.starts_with(&format!("PROGRESS  {}: catch-up at ", node.peer_address())), "{check}");
}
