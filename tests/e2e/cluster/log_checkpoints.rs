//! The checkpoints of a store: a datastore without persistence gets its keys from its own host.

use std::path::PathBuf;
use std::time::Duration;

use dynomite_tests::boot::daemon_on_small_disk;
use dynomite_tests::datastore::with_newer;
use dynomite_tests::resp::words;
use dynomite_tests::{Client, Cluster, Datastore, Node, Shape, Value, until};

use super::log_choice::{start, state};
use super::log_rings::at_quorum;
use super::status::admin;

/// Returns a cluster whose nodes have checkpoints, and take the next ones after about 1 MB of writes.
fn start_store(shape: Shape) -> Option<Cluster> {
    let cluster = start(at_quorum(shape).line("log_bytes_max: 2MB").line("log_disk_bytes_max: 2MB"))?;
    cluster.until_checkpoints();
    Some(cluster)
}

fn figures(cluster: &Cluster, name: &str) -> Vec<u64> {
    cluster.members.iter().map(|member| member.node.log_figures()[name].as_u64().unwrap_or(0)).collect()
}

fn run_all(client: &mut Client, lines: impl Iterator<Item = String>) {
    let lines: Vec<String> = lines.collect();
    client.send(&lines.iter().flat_map(|line| words(line)).collect::<Vec<u8>>());
    lines.iter().for_each(|line| assert!(!client.reply().is_error(), "{line}"));
}

/// Writes until every node has a checkpoint that it has begun after this call.
fn renew_checkpoints(cluster: &Cluster) {
    let (before, mut client) = (figures(cluster, "checkpoints"), cluster.client(0));
    until("the nodes have new checkpoints", || {
        run_all(&mut client, (0..10).map(|_| format!("SET filler {}", "x".repeat(30_000))));
        figures(cluster, "checkpoints").iter().zip(&before).all(|(now, before)| *now > before + 1)
    });
    assert_eq!(client.ask("DEL filler"), Value::Integer(1));
}

fn restart_datastores(cluster: &mut Cluster) {
    cluster.members.iter_mut().filter_map(|member| member.datastore.as_mut()).for_each(Datastore::kill);
    cluster.members.iter_mut().filter_map(|member| member.datastore.as_mut()).for_each(Datastore::restart);
}

fn rdb_files(node: &Node) -> Vec<PathBuf> {
    let found = std::process::Command::new("find").arg(node.state_home()).args(["-name", "checkpoint-*.rdb"]).output();
    String::from_utf8(found.unwrap().stdout).unwrap().lines().map(PathBuf::from).collect()
}

#[test]
fn datastores_without_persistence_restart_and_lose_no_key() {
    with_newer(|| {
        let Some(mut cluster) = start_store(Shape::log(1, 3, 1)) else { return };
        run_all(&mut cluster.client(0), (0..2000).map(|key| format!("SET k{key} {key}")));
        renew_checkpoints(&cluster);
        run_all(&mut cluster.client(0), (1000..3000).map(|key| format!("INCR k{key}")));
        let copied = figures(&cluster, "keys_copied");
        restart_datastores(&mut cluster);
        until("the datastores are reloaded", || figures(&cluster, "reloads") == [1; 3]);
        cluster.until_led();
        assert_eq!(["DBSIZE", "INCR k1999"].map(|line| cluster.client(1).ask(line)), [3000, 2001].map(Value::Integer));
        cluster.until_equal();
        assert_eq!((figures(&cluster, "keys_copied"), figures(&cluster, "lost_entries")), (copied, vec![0; 3]));
        for (member, mut datastore) in cluster.members.iter().zip(cluster.datastores()) {
            let settings =
                ["masterauth", "repl-diskless-load"].map(|name| datastore.ask(&format!("CONFIG GET {name}")));
            assert_eq!(settings.map(|reply| reply.elements()[1].text()), ["", "disabled"]);
            until("only the last checkpoint stays", || rdb_files(&member.node).len() == 1);
        }
        until("the cluster is healthy", || admin(cluster.members[0].place.host, "check").0 == Some(0));
    });
}

#[test]
fn sessions_that_were_renewed_after_the_last_save_outlive_the_death_of_all_processes() {
    with_newer(|| {
        let Some(mut cluster) = start_store(Shape::log(1, 3, 1)) else { return };
        let mut client = cluster.client(0);
        let has_fields = !cluster.datastores()[0].ask("HPERSIST none FIELDS 1 f").is_error();
        let now = |client: &mut Client| client.ask("TIME").elements()[0].text().parse::<u64>().unwrap();
        let end = now(&mut cluster.datastores()[0]) + 12;
        let create = |prefix: &'static str| {
            let fields = [format!("HSET {prefix} f 1 g 2"), format!("HEXPIREAT {prefix} {end} FIELDS 2 f g")];
            (0..100)
                .map(move |key| format!("SET {prefix}{key} 1 EXAT {end}"))
                .chain(fields.into_iter().filter(|_| has_fields))
        };
        run_all(&mut client, ["SELECT 3".to_owned()].into_iter().chain(create("saved")));
        renew_checkpoints(&cluster);
        cluster.datastores().iter_mut().for_each(|datastore| datastore.save());
        run_all(&mut client, create("later"));
        for prefix in ["saved", "later"] {
            (1..100).for_each(|key| assert_eq!(client.ask(&format!("EXPIRE {prefix}{key} 3600")), Value::Integer(1)));
            run_all(&mut client, has_fields.then(|| format!("HPERSIST {prefix} FIELDS 1 f")).into_iter());
        }
        cluster.members.iter_mut().for_each(|member| member.node.kill());
        until("the old deadline has passed", || now(&mut cluster.datastores()[0]) > end);
        restart_datastores(&mut cluster);
        cluster.members.iter_mut().for_each(|member| member.node.launch());
        cluster.until_connected();
        cluster.until_led();
        for mut client in cluster.datastores().into_iter().chain([cluster.client(2)]) {
            assert_eq!(client.ask("SELECT 3"), Value::ok());
            for prefix in ["saved", "later"] {
                let left = (0..100).map(|key| client.ask(&format!("TTL {prefix}{key}")).integer().unwrap());
                let left: Vec<i64> = left.collect();
                assert!(left[0] == -2 && left[1..].iter().all(|left| (3500..=3600).contains(left)), "{left:?}");
                let fields: Vec<String> =
                    client.ask(&format!("HKEYS {prefix}")).elements().iter().map(Value::text).collect();
                assert_eq!(fields, ["f"][..usize::from(has_fields)], "{prefix}");
            }
        }
        assert_eq!(figures(&cluster, "lost_entries"), [0; 3]);
    });
}

#[test]
fn a_flush_of_all_datastores_is_undone() {
    let Some(cluster) = start_store(Shape::log(1, 3, 1)) else { return };
    run_all(&mut cluster.client(0), (0..100).map(|key| format!("SET k{key} {key}")));
    for (flush, reloads) in [("FLUSHDB", 1), ("FLUSHALL", 2)] {
        cluster.until_equal();
        cluster.datastores().iter_mut().for_each(|datastore| assert_eq!(datastore.ask(flush), Value::ok()));
        until("the datastores are reloaded", || figures(&cluster, "reloads") == [reloads; 3]);
        cluster.until_led();
        assert_eq!(
            (cluster.client(0).ask("DBSIZE"), figures(&cluster, "lost_entries")),
            (Value::Integer(100), vec![0; 3])
        );
    }
}

#[test]
fn a_node_that_dies_during_a_reload_ends_it_and_the_port_serves_no_other_client() {
    let Some(mut cluster) = start_store(Shape::redis(1, 1, 1).line("replication: log")) else { return };
    run_all(&mut cluster.client(0), (0..300).map(|key| format!("SET k{key} {key}")));
    renew_checkpoints(&cluster);
    // The datastore takes three seconds for the file, and answers meanwhile.
    let slow = ["--key-load-delay", "10000", "--loading-process-events-interval-bytes", "1024"];
    cluster.members[0].datastore.as_mut().unwrap().restart_with(&slow);
    let mut master = None;
    until("the datastore loads the checkpoint", || {
        let info = cluster.datastores()[0].ask("INFO").text();
        let value = |name| dynomite_protocol::resp::info_fields::value_of(&info, name);
        master = value("master_host").zip(value("master_port")).filter(|_| info.contains("\nloading:1"));
        master.is_some()
    });
    let (host, port) = master.unwrap();
    if let Ok(mut stranger) = Client::try_connect(format!("{host}:{port}").parse().unwrap()) {
        stranger.send(&words("PSYNC ? -1"));
        std::thread::sleep(Duration::from_millis(100));
        cluster.members[0].node.kill();
        assert!(stranger.try_reply().is_err());
    }
    cluster.members[0].node.restart();
    cluster.until_led();
    until("the node takes writes", || cluster.client(0).ask("INCR k299") == Value::Integer(300));
    assert_eq!(cluster.client(0).ask("DBSIZE"), Value::Integer(300));
    assert_eq!(cluster.datastores()[0].ask("CONFIG GET masterauth").elements()[1].text(), "");
}

#[test]
fn a_damaged_checkpoint_is_not_loaded_and_the_datastore_is_rebuilt() {
    let Some(mut cluster) = start_store(Shape::log(1, 3, 1)) else { return };
    run_all(&mut cluster.client(0), (0..100).map(|key| format!("SET k{key} {key}")));
    let [path] = &rdb_files(&cluster.members[2].node)[..] else { panic!("the node has one checkpoint") };
    let mut bytes = std::fs::read(path).unwrap();
    bytes[20] ^= 1;
    std::fs::write(path, bytes).unwrap();
    cluster.members[2].datastore.as_mut().unwrap().restart();
    until("the node names the file", || {
        cluster.members[2].node.log().contains(&format!("{} is damaged", path.display()))
    });
    cluster.until_equal();
    cluster.until_checkpoints();
    assert_eq!(
        (figures(&cluster, "reloads"), cluster.datastores()[2].ask("DBSIZE")),
        (vec![0; 3], Value::Integer(100))
    );
    until("the warning ends", || !admin(cluster.members[0].place.host, "check").1.contains("the reload has failed"));
}

#[test]
fn a_small_disk_has_a_small_reserve_and_gets_checkpoints() {
    let Some(mut cluster) = start_store(Shape::log(1, 3, 1)) else { return };
    let node = &mut cluster.members[2].node;
    assert_eq!(node.stop(), Some(0));
    std::fs::remove_file(&rdb_files(node)[0]).unwrap();
    node.settings.program = daemon_on_small_disk(&node.state_home());
    node.restart();
    until("the node has a new checkpoint", || figures(&cluster, "checkpoints")[2] > 0);
}

#[test]
fn check_names_the_nodes_that_can_keep_no_checkpoint_and_no_reload_takes_foreign_keys() {
    let Some(mut cluster) = start_store(Shape::log(1, 3, 1).line("databases: 1")) else { return };
    run_all(&mut cluster.client(0), (0..100).map(|key| format!("SET k{key} {key}")));
    cluster.until_equal();
    let mut datastores = cluster.datastores();
    run_all(&mut datastores[0], ["SELECT 5", "SET theirs 1", "SELECT 0", "FLUSHDB"].map(String::from).into_iter());
    until("the keys are back", || datastores[0].ask("DBSIZE") == Value::Integer(100));
    assert_eq!(["SELECT 5", "EXISTS theirs"].map(|line| datastores[0].ask(line)), [Value::ok(), Value::Integer(1)]);
    assert_eq!(datastores[1].ask("ACL SETUSER default -psync"), Value::ok());
    cluster.members[1].node.stop();
    std::fs::remove_file(&rdb_files(&cluster.members[1].node)[0]).unwrap();
    cluster.members[1].node.launch();
    until("check warns of both nodes", || {
        let (code, report, _) = admin(cluster.members[2].place.host, "check");
        let report = report.split_whitespace().collect::<Vec<_>>().join(" ");
        code == Some(0) && report.contains("keys of another program in database 5") && report.contains("refuses PSYNC")
    });
}

#[test]
fn a_plain_cluster_without_room_for_checkpoints_stays_plain() {
    let Some(mut cluster) = Cluster::start(at_quorum(Shape::redis(1, 3, 1)).line("replication: plain")) else { return };
    assert!(!cluster.client(0).ask("SETRANGE long 6000000 x").is_error());
    cluster.until_equal();
    let small = daemon_on_small_disk(&cluster.members[2].node.state_home());
    cluster.members[2].node.settings.program = small;
    for member in &mut cluster.members {
        assert_eq!(member.node.stop(), Some(0));
        member.node.settings.lines.retain(|line| !line.starts_with("replication:"));
        member.node.settings.lines.push("replication: auto".to_owned());
        member.node.restart();
    }
    let cause = "the checkpoints of the datastore need";
    until("the node says why it is plain", || state(&cluster.members[2].node).contains(cause));
    until("check says it", || admin(cluster.members[0].place.host, "check").1.contains(cause));
    assert_eq!(cluster.client(2).ask("STRLEN long"), Value::Integer(6_000_001));
    assert!(cluster.members.iter().all(|member| !member.node.has_log()));
}
