//! Datastores that lose keys: what the log restores, and what it reports.

use dynomite_tests::resp::words;
use dynomite_tests::site::run;
use dynomite_tests::{Cluster, Datastore, Shape, Value, until};

use super::log_choice::start;
use super::status::admin;

/// Returns a cluster whose writes have `dc_quorum`.
pub fn start_with_quorum(shape: Shape) -> Option<Cluster> {
    start(shape.line("write_consistency: dc_quorum"))
}

fn all(cluster: &Cluster, name: &str) -> Vec<Option<u64>> {
    let of = |info: String| serde_json::from_str::<serde_json::Value>(&info).ok()?["log"][name].as_u64();
    cluster.members.iter().map(|one| one.node.try_stat("uptime").and_then(|_| of(one.node.get("/info")))).collect()
}

fn sizes(cluster: &Cluster) -> Vec<i64> {
    cluster.datastores().iter_mut().map(|datastore| datastore.ask("DBSIZE").integer().unwrap_or(-1)).collect()
}

fn write(cluster: &Cluster, prefix: &str, count: usize, value: &str) {
    let mut client = cluster.client(0);
    client.send(&(0..count).flat_map(|key| words(&format!("SET {prefix}{key} {value}"))).collect::<Vec<u8>>());
    (0..count).for_each(|_| assert_eq!(client.reply(), Value::ok()));
    cluster.until_equal();
}

fn until_dropped(cluster: &Cluster) {
    until("the memory has no entry", || all(cluster, "bytes") == [Some(0); 3]);
}

fn restart_datastores(cluster: &mut Cluster) {
    cluster.members.iter_mut().filter_map(|member| member.datastore.as_mut()).for_each(Datastore::kill);
    cluster.members.iter_mut().filter_map(|member| member.datastore.as_mut()).for_each(Datastore::restart);
}

#[test]
fn a_flushed_datastore_gets_its_keys_back_and_check_warns() {
    let Some(cluster) = start_with_quorum(Shape::log(1, 3, 1)) else { return };
    write(&cluster, "k", 1000, "1");
    assert_eq!(cluster.datastores()[2].ask("FLUSHDB"), Value::ok());
    until("the keys are back", || sizes(&cluster) == [1000; 3] && all(&cluster, "shortfalls") == [0, 0, 1].map(Some));
    until("check warns", || {
        let (code, report, _) = admin(cluster.members[0].place.host, "check");
        code == Some(0) && report.contains("another client has flushed its datastore")
    });
}

#[test]
fn a_flush_of_the_database_with_the_positions_costs_nothing_and_flushall_causes_a_reload() {
    let Some(cluster) = start_with_quorum(Shape::log(1, 3, 1)) else { return };
    write(&cluster, "k", 100, "1");
    let repairs = || ["rebuilds", "reloads"].map(|name| all(&cluster, name));
    let before = repairs();
    let mut datastores = cluster.datastores();
    for datastore in &mut datastores {
        assert_eq!(["SELECT 15", "FLUSHDB"].map(|line| datastore.ask(line)), [Value::ok(), Value::ok()]);
    }
    assert_eq!(cluster.client(0).ask("INCR k0"), Value::Integer(2));
    until("the positions are back", || datastores.iter_mut().all(|one| one.ask("DBSIZE") == Value::Integer(1)));
    cluster.until_equal();
    assert_eq!(repairs(), before);
    assert_eq!(datastores[2].ask("FLUSHALL"), Value::ok());
    until("the keys are back", || sizes(&cluster) == [100; 3] && all(&cluster, "reloads") == [0, 0, 1].map(Some));
    assert_eq!(repairs()[0], before[0]);
    until("only the FLUSHALL is counted as a loss of keys", || all(&cluster, "shortfalls") == [0, 0, 1].map(Some));
}

#[test]
fn a_flushed_leader_keeps_counters_and_locks() {
    let Some(cluster) = start_with_quorum(Shape::log(1, 3, 1)) else { return };
    write(&cluster, "k", 100, "1");
    let mut client = cluster.client(0);
    assert_eq!(client.ask("MSET n 100 lock first"), Value::ok());
    cluster.until_equal();
    assert_eq!(cluster.datastores()[cluster.until_led()].ask("FLUSHDB"), Value::ok());
    assert_eq!(["SETNX lock second", "INCR n"].map(|line| client.ask(line)), [0, 101].map(Value::Integer));
    until("the keys are back", || sizes(&cluster) == [102; 3]);
}

#[test]
fn a_leader_keeps_counters_and_locks_while_a_flush_still_frees_memory() {
    dynomite_tests::datastore::with_newer(flush_a_leader_with_much_memory);
}

fn flush_a_leader_with_much_memory() {
    let Some(cluster) = start_with_quorum(Shape::log(1, 3, 1)) else { return };
    let mut client = cluster.client(0);
    assert_eq!(client.ask("MSET n 100 lock first"), Value::ok());
    let leader = cluster.until_led();
    let [mut flusher, mut watcher] = [0, 1].map(|_| cluster.datastores().remove(leader));
    for round in 0..20 {
        let fill = "for i = 1, 20000 do redis.call('HSET', 'ballast', ARGV[1] .. ':' .. i, i) end return 1";
        assert_eq!(flusher.call(["EVAL", fill, "0", &round.to_string()]), Value::Integer(1));
    }
    flusher.send(&words("FLUSHDB"));
    while watcher.ask("EXISTS ballast") == Value::Integer(1) {}
    assert_eq!(["SETNX lock second", "INCR n"].map(|line| client.ask(line)), [0, 101].map(Value::Integer));
}

#[test]
fn a_leader_that_has_evicted_everything_keeps_counters_and_locks() {
    let Some(cluster) = start_with_quorum(Shape::log(1, 3, 1)) else { return };
    let mut client = cluster.client(0);
    assert_eq!(client.ask("MSET n 100 lock first"), Value::ok());
    cluster.until_equal();
    let mut datastore = cluster.datastores().remove(cluster.until_led());
    assert_eq!(datastore.ask("CONFIG SET maxmemory-policy allkeys-lru maxmemory 1"), Value::ok());
    until("the keys are evicted", || datastore.ask("DBSIZE") == Value::Integer(0));
    assert_eq!(datastore.ask("CONFIG SET maxmemory 0"), Value::ok());
    assert_eq!(["INCR n", "SETNX lock second"].map(|line| client.ask(line)), [101, 0].map(Value::Integer));
}

#[test]
fn the_files_restore_the_writes_since_the_last_save_after_all_processes_have_died() {
    let directory = tempfile::tempdir().unwrap();
    let shape = Shape::log(1, 3, 1).without_checkpoints().line("log_bytes_max: 2MB").line("log_disk_bytes_max: 2MB");
    let Some(mut cluster) = start_with_quorum(shape.line(&format!("state_directory: {}", directory.path().display())))
    else {
        return;
    };
    write(&cluster, "old", 20, "1");
    cluster.datastores().iter_mut().for_each(|datastore| assert_eq!(datastore.ask("SAVE"), Value::ok()));
    // Each round fills a file, and the next one retires it.
    for round in 0..3 {
        write(&cluster, &format!("new{round}-"), 10, &"x".repeat(15_000));
        until_dropped(&cluster);
    }
    until("a file is kept only for the save", || {
        let found = std::process::Command::new("find").arg(directory.path()).args(["-name", "*.old"]).output();
        !found.unwrap().stdout.is_empty()
    });
    cluster.members.iter_mut().for_each(|member| member.node.kill());
    restart_datastores(&mut cluster);
    until("the datastores have loaded their files", || sizes(&cluster) == [20; 3]);
    cluster.members.iter_mut().for_each(|member| member.node.launch());
    until("the nodes are ready", || all(&cluster, "ready") == [Some(1); 3]);
    assert_eq!((sizes(&cluster), all(&cluster, "lost_entries")), (vec![50; 3], vec![Some(0); 3]));
}

#[test]
fn lost_writes_need_a_decision_and_are_a_problem_until_a_restore_or_an_acceptance() {
    let Some(mut cluster) = start_with_quorum(Shape::log(1, 3, 1).without_checkpoints()) else { return };
    let (directory, file) = (tempfile::tempdir().unwrap(), cluster.members[0].node.write_configuration());
    let (path, host) = (directory.path().display(), cluster.members[1].place.host);
    let server = cluster.members[0].datastore.as_ref().unwrap().program().display().to_string();
    write(&cluster, "k", 20, "1");
    cluster
        .datastores()
        .iter_mut()
        .for_each(|one| _ = one.ask("CONFIG SET repl-diskless-sync yes repl-diskless-sync-delay 0"));
    run(&file, "admin check --wait", 0);
    run(&file, &format!("backup {path}"), 0);
    for (answer, size) in [(format!("restore {path} --server {server} --yes"), 20), ("admin accept-loss".into(), 0)] {
        until_dropped(&cluster);
        restart_datastores(&mut cluster);
        let mut waiting = None;
        until("a node waits for a decision", || {
            waiting = cluster.members.iter().find(|member| member.node.stat("diverged") == 1);
            waiting.is_some() && admin(host, "check").1.contains("no replica of a shard has all writes")
        });
        assert!(cluster.client(0).ask("GET k0").is_error());
        assert_eq!(admin(waiting.unwrap().place.host, "resolve").0, Some(0));
        until("the loss is the only problem", || {
            let (code, report, _) = admin(host, "check --json");
            let is_known = all(&cluster, "lost_entries").iter().all(|entries| *entries > Some(0));
            is_known && code == Some(1) && report.contains("accept-loss") && report.matches("\"problem\"").count() == 1
        });
        run(&file, &answer, 0);
        until("the cluster is healthy", || admin(host, "check").0 == Some(0) && sizes(&cluster) == [size; 3]);
    }
}

#[test]
fn an_emptied_cache_is_no_loss() {
    let Some(mut cluster) = start_with_quorum(Shape::log(1, 3, 1)) else { return };
    write(&cluster, "k", 20, "1");
    until_dropped(&cluster);
    cluster.members.iter().for_each(|member| member.node.process().pause());
    restart_datastores(&mut cluster);
    for mut datastore in cluster.datastores() {
        assert_eq!(datastore.ask("CONFIG SET maxmemory-policy allkeys-lru maxmemory 100mb"), Value::ok());
    }
    cluster.members.iter().for_each(|member| member.node.process().resume());
    until("an empty datastore becomes the source", || {
        cluster.members.iter().any(|member| member.node.log().contains("the other replicas are rebuilt from"))
    });
    until("the cluster is healthy", || admin(cluster.members[0].place.host, "check").0 == Some(0));
    write(&cluster, "k", 5, "2");
    assert_eq!((sizes(&cluster), all(&cluster, "lost_entries")), (vec![5; 3], vec![Some(0); 3]));
}

#[test]
fn a_failed_sync_is_reported_and_loses_no_write() {
    let directory = tempfile::tempdir().unwrap();
    let shape = Shape::log(1, 3, 1).line("log_bytes_max: 2MB").line("log_disk_bytes_max: 2MB");
    let Some(cluster) = start_with_quorum(shape.line(&format!("state_directory: {}", directory.path().display())))
    else {
        return;
    };
    let node = &cluster.members[2].node;
    // The log's next file begins under this name. A device takes every write, and refuses a sync.
    let next = directory.path().join(format!("log-dc0-rack2-{}/new", cluster.members[2].place.token));
    until("the next file is a device", || std::os::unix::fs::symlink("/dev/null", &next).is_ok());
    let mut rounds = 0;
    until("the node reports the failure", || {
        write(&cluster, &format!("k{rounds}-"), 10, &"x".repeat(15_000));
        rounds += 1;
        node.log().contains("a file cannot be synced")
    });
    until("the node does not trust its files", || node.log().contains("this node votes as a new replica"));
    cluster.until_led();
    write(&cluster, "after", 10, "1");
    assert_eq!(sizes(&cluster), [10 * rounds + 10; 3]);
}
