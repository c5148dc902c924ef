//! One node's trouble makes only that node unready, and the first log leaves the databases of other programs alone.

use dynomite_tests::site::command;
use dynomite_tests::{Client, Cluster, Datastore, Node, Shape, Value, until};

use super::log_choice::{add, gossiping, restart_as_auto, restart_as_plain, start, state};

/// Waits until `admin check` at the first member names this trouble of the last one. The other members must have kept the log.
#[track_caller]
fn until_unready(cluster: &Cluster, why: &str) {
    let (last, others) = cluster.members.split_last().unwrap();
    let finding = format!("PROBLEM  {}: the node cannot join the log of its cluster: {why}", last.node.peer_address());
    let file = others[0].node.write_configuration();
    until(&finding, || {
        String::from_utf8_lossy(&command(&file, "admin check").output().unwrap().stdout).contains(&finding)
    });
    assert!(last.node.http("GET", "/readyz", "").1.contains(why));
    assert_eq!(cluster.client(0).ask("SET during 1"), Value::ok());
    others.iter().for_each(|other| assert!(!other.node.log().contains("plain replication"), "{}", other.node.log()));
}

/// Starts a cluster whose nodes know that all of them have the log.
fn start_with_files(shape: Shape) -> Option<(Cluster, tempfile::TempDir)> {
    let directory = tempfile::tempdir().unwrap();
    let cluster = start(shape.line(&format!("hints_directory: {}", directory.path().display())))?;
    let notes =
        || directory.path().read_dir().unwrap().filter(|log| log.as_ref().unwrap().path().join("all-members").exists());
    until("all members have met", || notes().count() == cluster.members.len());
    Some((cluster, directory))
}

#[test]
fn a_node_whose_seed_provider_fails_is_unready_until_it_has_its_ring() {
    let Some((mut cluster, directory)) = start_with_files(Shape::log(1, 3, 1)) else { return };
    let (path, seeds): (_, String) =
        (directory.path().join("seeds"), cluster.members.iter().map(|member| member.place.seed() + "\n").collect());
    let node = &mut cluster.members[2].node;
    assert_eq!(node.stop(), Some(0));
    node.settings.lines.retain(|line| line != "dyn_seeds:" && !line.starts_with("- "));
    node.settings
        .lines
        .extend(["dyn_seed_provider: file_provider".into(), format!("dyn_seed_file: {}", path.display())]);
    node.launch();
    until_unready(&cluster, "its ring has one rack");
    assert!(state(&cluster.members[2].node).contains("its ring has one rack"));
    std::fs::write(&path, seeds).unwrap();
    cluster.until_led();
    cluster.until_equal();
    assert_eq!(cluster.datastores()[2].ask("GET during").text(), "1");
}

/// Starts the last member anew without its files, its keys and its seeds, and lets it take writes. Then gives it its seeds.
fn write_alone_and_meet(shape: Shape, lines: &[&str]) -> Option<(Cluster, tempfile::TempDir)> {
    let (mut cluster, directory) = start_with_files(shape.line("cluster_name: one"))?;
    assert_eq!(cluster.client(0).ask("MSET old 1 same 1"), Value::ok());
    cluster.until_equal();
    let (path, seeds): (_, String) =
        (directory.path().join("seeds"), cluster.members.iter().map(|member| member.place.seed() + "\n").collect());
    let (last, others) = cluster.members.split_last_mut()?;
    // A member that runs would call the node at once.
    others.iter_mut().for_each(|other| assert_eq!(other.node.stop(), Some(0)));
    last.node.kill();
    last.datastore.as_mut()?.restart();
    let is_kept = |line: &String| !["dyn_seeds:", "- ", "hints_directory"].iter().any(|start| line.starts_with(start));
    last.node.settings.lines.retain(is_kept);
    last.node.settings.lines.push("dyn_seed_provider: file_provider".into());
    last.node.settings.lines.push(format!("dyn_seed_file: {}", path.display()));
    last.node.restart();
    until("the node serves alone", || last.node.client().ask("SET same 1") == Value::ok());
    let mut client = last.node.client();
    lines.iter().for_each(|line| assert!(!client.ask(line).is_error(), "{line}"));
    others.iter_mut().for_each(|other| other.node.restart());
    until("the node has met the log", || last.node.log().contains("ends its plain replication"));
    std::fs::write(&path, seeds).unwrap();
    Some((cluster, directory))
}

#[test]
fn an_empty_node_that_has_served_alone_gives_the_cluster_its_keys() {
    let sets: Vec<String> = (0..20).map(|key| format!("SET k{key} v")).collect();
    let lines = sets.iter().map(String::as_str).chain(["RPUSH list a b", "SET timed v EX 900", "SELECT 1", "INCR n"]);
    let Some((cluster, _directory)) = write_alone_and_meet(Shape::log(1, 3, 2), &lines.collect::<Vec<_>>()) else {
        return;
    };
    cluster.until_led();
    cluster.until_equal();
    let mut client = cluster.client(0);
    assert_eq!([client.ask("DBSIZE"), client.ask("LLEN list")], [Value::Integer(24), Value::Integer(2)]);
    assert!(client.ask("TTL timed").integer() > Some(800));
    assert_eq!(in_second_database(client, "GET n"), "1");
}

#[test]
fn a_client_of_such_a_node_finds_its_key_at_every_moment() {
    let sets: Vec<String> = (0..2000).map(|key| format!("SET k{key} v")).collect();
    let lines: Vec<&str> = sets.iter().map(String::as_str).chain(["SET n 100"]).collect();
    let Some((cluster, _directory)) = write_alone_and_meet(Shape::log(1, 3, 1), &lines) else { return };
    let (node, mut last) = (&cluster.members[2].node, 100);
    let mut client = node.client();
    until("the node has joined the log", || {
        for _ in 0..20 {
            // A request fails if the change takes over four seconds.
            let Some(count) = client.ask("INCR n").integer() else { continue };
            assert!(std::mem::replace(&mut last, count) < count);
        }
        node.log().contains("has got all keys")
    });
    cluster.until_led();
    cluster.until_equal();
    assert_eq!(cluster.datastores()[0].ask("GET n").text(), last.to_string());
}

#[test]
fn a_key_that_both_sides_have_written_waits_for_the_operator() {
    let Some((cluster, _directory)) = write_alone_and_meet(Shape::log(1, 3, 1), &["MSET old 2 new 2"]) else { return };
    until_unready(&cluster, "its datastore has other keys");
    assert!(cluster.members[2].node.log().contains("value of 'old'"));
    let values = |at: usize| ["old", "new"].map(|key| cluster.datastores()[at].call(["GET", key]).text());
    until("each side has its value", || [values(0), values(2)] == [["1", "2"], ["2", "2"]]);
}

#[test]
fn a_datastore_with_other_keys_makes_only_its_node_unready() {
    let Some((mut cluster, _directory)) = start_with_files(gossiping(2, 1)) else { return };
    let datastore = Datastore::redis().unwrap();
    datastore.client().ask("SET foreign 1");
    add(&mut cluster, (2, u32::MAX), datastore);
    until_unready(&cluster, "its datastore has other keys");
    assert_eq!(cluster.datastores()[2].ask("KEYS *"), Value::Array(vec![Value::bulk("foreign")]));
    assert!(cluster.members[2].node.http("POST", "/v1/rebuild", "").0 < 300);
    cluster.until_equal();
    assert_eq!(cluster.datastores()[2].ask("KEYS *"), Value::Array(vec![Value::bulk("during")]));
}

fn in_second_database(mut client: Client, line: &str) -> String {
    let selected = client.ask("SELECT 1");
    if selected.is_error() { selected.text() } else { client.ask(line).text() }
}

#[test]
fn the_first_log_leaves_databases_with_keys_alone_until_the_option_is_set() {
    let Some(mut cluster) = Cluster::start(Shape::redis(1, 2, 1)) else { return };
    for (number, datastore) in cluster.datastores().into_iter().enumerate() {
        in_second_database(datastore, &format!("SET other {number}"));
    }
    cluster.members.iter_mut().for_each(|member| restart_as_auto(&mut member.node));
    cluster.until_led();
    let is_spared = |node: &Node| in_second_database(node.client(), "GET other").contains("`databases` is not set");
    assert!(cluster.members.iter().all(|one| is_spared(&one.node) && one.node.log().contains("leaves them alone")));
    // Without files the next process rebuilds its datastore.
    cluster.members[1].node.kill();
    assert_eq!(cluster.client(0).ask("SET k v"), Value::ok());
    cluster.members[1].node.restart();
    cluster.until_led();
    until("the rebuild has ended", || cluster.datastores()[1].ask("GET k").text() == "v");
    until("the node spares them again", || is_spared(&cluster.members[1].node));
    let held: Vec<String> = cluster.datastores().into_iter().map(|one| in_second_database(one, "GET other")).collect();
    assert_eq!(held, ["0", "1"]);
    let node = &mut cluster.members[0].node;
    node.settings.lines.push("databases: 15".into());
    assert_eq!(node.stop(), Some(0));
    node.restart();
    until("the option counts", || in_second_database(node.client(), "GET other") == "0");
}

#[test]
fn the_next_log_serves_the_databases_that_an_earlier_one_has_written() {
    let Some(mut cluster) = start(Shape::log(1, 2, 1)) else { return };
    assert_eq!(in_second_database(cluster.client(0), "INCR n"), "1");
    until("both have the key", || cluster.datastores().into_iter().all(|one| in_second_database(one, "GET n") == "1"));
    assert_eq!(cluster.members[1].node.stop(), Some(0));
    restart_as_plain(&mut cluster.members[1].node);
    until("the log has ended", || state(&cluster.members[0].node).starts_with("off"));
    restart_as_auto(&mut cluster.members[1].node);
    cluster.until_led();
    assert_eq!(in_second_database(cluster.client(1), "INCR n"), "2");
}
