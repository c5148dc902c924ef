//! One node's trouble makes only that node unready, and the first log leaves the databases of other programs alone.

use dynomite_tests::cluster::Member;
use dynomite_tests::node::AS_IN_C;
use dynomite_tests::site::command;
use dynomite_tests::{Client, Cluster, Datastore, Lan, Node, Shape, Value, until};

use super::log_choice::{add, gossiping, restart_as_auto, start, start_plain, state};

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
    let cluster = start(shape.line(&format!("state_directory: {}", directory.path().display())))?;
    until_all_have_met(&cluster, &directory);
    Some((cluster, directory))
}

fn until_all_have_met(cluster: &Cluster, directory: &tempfile::TempDir) {
    let notes =
        || directory.path().read_dir().unwrap().filter(|log| log.as_ref().unwrap().path().join("all-members").exists());
    until("all members have met", || notes().count() == cluster.members.len());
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
    let (mut cluster, directory) = write_alone(shape, lines)?;
    meet(&mut cluster, &directory);
    Some((cluster, directory))
}

fn write_seeds(cluster: &Cluster, directory: &tempfile::TempDir) {
    let seeds: String = cluster.members.iter().map(|member| member.place.seed() + "\n").collect();
    std::fs::write(directory.path().join("seeds"), seeds).unwrap();
}

fn meet(cluster: &mut Cluster, directory: &tempfile::TempDir) {
    let (last, others) = cluster.members.split_last_mut().unwrap();
    others.iter_mut().for_each(|other| other.node.restart());
    until("the node has met the log", || last.node.log().contains("ends its plain replication"));
    write_seeds(cluster, directory);
}

/// Makes a node start anew without its files, its keys and its seeds.
fn begin_alone(last: &mut Member, directory: &tempfile::TempDir) {
    last.node.kill();
    last.datastore.as_mut().expect("it has one").restart();
    let is_kept = |line: &String| !["dyn_seeds:", "- ", "state_directory"].iter().any(|start| line.starts_with(start));
    last.node.settings.lines.retain(is_kept);
    last.node.settings.lines.push("dyn_seed_provider: file_provider".into());
    last.node.settings.lines.push(format!("dyn_seed_file: {}", directory.path().join("seeds").display()));
    last.node.restart();
    until("the node serves alone", || last.node.client().ask("EXISTS old") == Value::Integer(0));
}

fn write_alone(shape: Shape, lines: &[&str]) -> Option<(Cluster, tempfile::TempDir)> {
    let (mut cluster, directory) = start_with_files(shape.line("cluster_name: one"))?;
    assert_eq!(cluster.client(0).ask("MSET old 1 same 1"), Value::ok());
    assert_eq!(cluster.client(0).ask("EXPIRE same 600"), Value::Integer(1));
    cluster.until_equal();
    let (last, others) = cluster.members.split_last_mut()?;
    // A member that runs would call the node at once.
    others.iter_mut().for_each(|other| assert_eq!(other.node.stop(), Some(0)));
    begin_alone(last, &directory);
    let mut client = last.node.client();
    ["SET same 1"].iter().chain(lines).for_each(|line| assert!(!client.ask(line).is_error(), "{line}"));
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
    assert_eq!(client.ask("TTL same"), Value::Integer(-1));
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
    assert!(check(&cluster).contains("has not taken its values of these keys: 'old';"));
    let values = |at: usize| ["old", "new"].map(|key| cluster.datastores()[at].call(["GET", key]).text());
    until("each side has its value", || [values(0), values(2)] == [["1", "2"], ["2", "2"]]);
}

fn check(cluster: &Cluster) -> String {
    let output = command(&cluster.members[0].node.write_configuration(), "admin check").output().unwrap();
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Returns the number of fields in the note of the last member's datastore.
fn noted(cluster: &Cluster) -> Option<i64> {
    let mut datastore = cluster.datastores().pop()?;
    datastore.ask("SELECT 15");
    datastore.ask("HLEN dyn_o_mite:log:0:alone").integer()
}

#[test]
fn a_node_that_has_served_alone_gives_the_cluster_its_keys_after_restarts() {
    let Some((mut cluster, directory)) = write_alone(Shape::log(1, 3, 1), &["SET first 1"]) else { return };
    cluster.members[2].node.restart();
    until("it serves alone again", || cluster.client(2).ask("SET second 1") == Value::ok());
    cluster.members[2].node.kill();
    cluster.members[..2].iter_mut().for_each(|member| member.node.restart());
    write_seeds(&cluster, &directory);
    cluster.members[2].node.restart();
    cluster.until_led();
    cluster.until_equal();
    assert_eq!(cluster.client(0).ask("EXISTS old same first second"), Value::Integer(4));
    until("the note is deleted", || noted(&cluster) == Some(0));
}

#[test]
fn its_deletions_reach_the_cluster_and_spare_later_writes() {
    for has_keys in [true, false] {
        let Some(lan) = Lan::new(3) else { return };
        let (directory, shape) = (tempfile::tempdir().unwrap(), Shape::log(1, 3, 1).line("cluster_name: one"));
        let shape = shape.line(&format!("state_directory: {}", directory.path().display()));
        let Some(mut cluster) = Cluster::start_on(shape, &lan) else { return };
        cluster.until_led();
        until_all_have_met(&cluster, &directory);
        assert_eq!(cluster.client(0).ask("MSET old 1 later 1 again 1 queued 1"), Value::ok());
        assert_eq!(cluster.client(0).ask("HSET hash field 1"), Value::Integer(1));
        cluster.until_equal();
        lan.split(&[2]);
        begin_alone(&mut cluster.members[2], &directory);
        let mut client = cluster.client(2);
        let lines = ["DEL old later absent", "UNLINK again", "HDEL hash field", "MULTI", "DEL queued", "DISCARD"];
        let lines = lines.into_iter().chain(has_keys.then_some("SET again 2"));
        lines.for_each(|line| assert!(!client.ask(line).is_error(), "{line}"));
        until("the deletions are saved", || noted(&cluster) == Some(7));
        until("the cluster takes a write", || cluster.client(0).ask("SET later 2") == Value::ok());
        cluster.members[2].node.restart();
        lan.heal();
        write_seeds(&cluster, &directory);
        until("only the doubtful ones are left", || noted(&cluster) == Some(2));
        cluster.until_led();
        cluster.until_equal();
        let values = ["old", "later", "again", "queued"].map(|key| cluster.client(0).call(["GET", key]));
        let again = if has_keys { Value::bulk("2") } else { Value::Null };
        assert_eq!(values, [Value::Null, Value::bulk("2"), again, Value::bulk("1")]);
        let node = &cluster.members[2].node;
        assert!(node.get("/info").contains("'hash', 'queued'"));
        node.post("/v1/accept-loss");
        until("the note is deleted", || noted(&cluster) == Some(0));
    }
}

#[test]
fn check_names_the_deletions_that_cannot_be_merged() {
    let lines = ["HDEL old field", "SELECT 1", "FLUSHDB"];
    let Some((mut cluster, _directory)) = write_alone_and_meet(Shape::log(1, 3, 1), &lines) else { return };
    let finding = "has not taken its deletions and updates: FLUSHDB of database 1, 'old';";
    until("the merge has ended", || noted(&cluster) == Some(2));
    cluster.members[2].node.restart();
    until(finding, || check(&cluster).contains(finding));
    assert_eq!(cluster.client(0).ask("GET old").text(), "1");
    cluster.members[2].node.post("/v1/accept-loss");
    assert!(!check(&cluster).contains("served alone"));
}

#[test]
fn check_names_an_increment_that_has_reached_the_value_of_the_cluster() {
    let Some((cluster, _directory)) = write_alone_and_meet(Shape::log(1, 3, 1), &["INCR old"]) else { return };
    until("check names the key", || check(&cluster).contains("deletions and updates: 'old';"));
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
    let Some(mut cluster) = Cluster::start(Shape::plain(1, 2, 1).line(AS_IN_C)) else { return };
    for (number, datastore) in cluster.datastores().into_iter().enumerate() {
        in_second_database(datastore, &format!("SET other {number}"));
    }
    cluster.members.iter_mut().for_each(|member| restart_as_auto(&mut member.node));
    cluster.until_led();
    let is_spared = |node: &Node| in_second_database(node.client(), "GET other").contains("`databases` is not set");
    assert!(
        cluster.members.iter().all(|one| is_spared(&one.node) && one.node.log().contains("serves only database 0"))
    );
    // Without files the next process rebuilds its datastore.
    cluster.members[1].node.kill();
    cluster.members[1].node.lose_state();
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
fn a_plain_cluster_with_the_notes_of_an_earlier_log_changes_to_the_log_and_serves_its_databases() {
    let Some(mut cluster) = start_plain(Shape::log(1, 2, 1).line(AS_IN_C)) else { return };
    cluster.members.iter_mut().for_each(|member| assert_eq!(member.node.stop(), Some(0)));
    let notes = "dyn_o_mite:log:0:positions:served 1 dyn_o_mite:log:0:positions:left 1";
    for mut datastore in cluster.datastores() {
        let lines = ["SELECT 1", "SET n 1", "SELECT 15", &format!("MSET {notes}")];
        lines.into_iter().for_each(|line| assert_eq!(datastore.ask(line), Value::ok()));
    }
    // The node that has ended that log has kept its marker, because it had no directory.
    let mut datastore = cluster.datastores().remove(1);
    datastore.ask("SELECT 15");
    assert_eq!(datastore.ask("HSET dyn_o_mite:log:0:positions field marker"), Value::Integer(1));
    cluster.members.iter_mut().rev().for_each(|member| member.node.restart());
    cluster.until_connected();
    restart_as_auto(&mut cluster.members[1].node);
    cluster.until_led();
    assert_eq!(in_second_database(cluster.client(1), "INCR n"), "2");
    assert_eq!(datastore.ask("KEYS *:positions:*"), Value::Array(Vec::new()));
}

#[test]
fn most_members_with_keys_and_no_position_are_unready_and_the_other_one_keeps_the_log() {
    let Some((mut cluster, _directory)) = start_with_files(Shape::log(1, 3, 1)) else { return };
    assert_eq!(cluster.client(0).ask("SET k v"), Value::ok());
    cluster.until_equal();
    for Member { node, .. } in &mut cluster.members[1..] {
        assert_eq!(node.stop(), Some(0));
        dynomite_tests::site::run(&node.write_configuration(), "detach", 0);
    }
    cluster.members[1..].iter_mut().for_each(|member| member.node.launch());
    until_unready(&cluster, "its datastore has other keys");
    for Member { node, .. } in &cluster.members[1..] {
        until("the rebuild is accepted", || node.http("POST", "/v1/rebuild", "").0 < 300);
    }
    cluster.until_led();
    cluster.until_equal();
    assert_eq!(cluster.datastores()[1].ask("EXISTS k during"), Value::Integer(2));
}

#[test]
fn an_unsuited_datastore_makes_only_its_node_unready() {
    let Some((mut cluster, _directory)) = start_with_files(gossiping(2, 1)) else { return };
    let datastore = Datastore::redis().unwrap();
    let mut direct = datastore.client();
    assert_eq!(direct.ask("ACL SETUSER default -restore"), Value::ok());
    add(&mut cluster, (2, u32::MAX), datastore);
    until_unready(&cluster, "the datastore refuses RESTORE");
    assert_eq!(direct.ask("ACL SETUSER default +restore"), Value::ok());
    cluster.until_led();
    cluster.until_equal();
    assert_eq!(direct.ask("GET during").text(), "1");
}
