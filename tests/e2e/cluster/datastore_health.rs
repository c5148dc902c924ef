//! A node reads its datastore, and is ready, only while that datastore has what the node's clients have written.

use std::time::Duration;

use dynomite_tests::cluster::{Member, places, settings};
use dynomite_tests::resp::words;
use dynomite_tests::{Client, Cluster, Datastore, Node, Shape, Value, until};

const KEYS: i64 = 2000;

fn is_ready(node: &Node) -> bool {
    node.get("/readyz").starts_with("OK")
}

/// Three racks whose datastores all have `k` with the value `old`.
fn three_racks(lines: &[&str]) -> Option<Cluster> {
    let cluster = Cluster::start(lines.iter().fold(Shape::plain(1, 3, 1), |shape, line| shape.line(line)))?;
    let line = (1..KEYS).fold("MSET k old".to_owned(), |line, key| line + &format!(" {key} {key}"));
    for mut datastore in cluster.datastores() {
        assert_eq!(datastore.ask(&line), Value::ok());
    }
    Some(cluster)
}

#[test]
fn a_rolling_restart_that_obeys_readyz_keeps_every_key() {
    let Some(mut cluster) = three_racks(&[]) else { return };
    for member in &mut cluster.members {
        let (node, datastore) = (&member.node, member.datastore.as_mut().expect("its own"));
        datastore.kill();
        until("the node is not ready without its datastore", || !is_ready(node));
        // The healer fails in this time, and pauses before its next round.
        std::thread::sleep(Duration::from_millis(1300));
        datastore.restart();
        until("the node is ready", || is_ready(node));
        assert_eq!(datastore.client().ask("DBSIZE"), Value::Integer(KEYS), "{}", node.log());
    }
}

#[test]
fn a_node_whose_datastore_was_emptied_waits_for_a_replica_that_is_down() {
    let Some(mut cluster) = three_racks(&[]) else { return };
    let [emptied, others @ ..] = &mut cluster.members[..] else { panic!("three members") };
    others.iter_mut().for_each(|other| assert_eq!(other.node.stop(), Some(0)));
    let datastore = emptied.datastore.as_mut().expect("its own");
    datastore.restart();
    until("the node has checked the restart", || {
        let is_noticed = emptied.node.log().contains("the datastore was restarted, or has no data");
        is_noticed && !emptied.node.get("/readyz").contains("not checked yet")
    });
    assert!(!is_ready(&emptied.node));
    others.iter_mut().for_each(|other| other.node.launch());
    until("the node is ready", || is_ready(&emptied.node));
    assert_eq!(datastore.client().ask("DBSIZE"), Value::Integer(KEYS), "{}", emptied.node.log());
}

#[test]
fn nodes_whose_datastores_restart_together_with_their_keys_do_not_wait_for_a_source() {
    let Some(mut cluster) = three_racks(&[]) else { return };
    cluster.datastores().iter_mut().for_each(|datastore| datastore.save());
    cluster.members.iter_mut().filter_map(|member| member.datastore.as_mut()).for_each(Datastore::kill);
    cluster.members.iter().for_each(|member| until("the node is not ready", || !is_ready(&member.node)));
    cluster.members.iter_mut().filter_map(|member| member.datastore.as_mut()).for_each(Datastore::restart);
    for Member { node, .. } in &cluster.members {
        until("the node is ready", || is_ready(node));
        assert!(!node.log().contains("this node compares its keys with all of them"), "{}", node.log());
    }
}

#[test]
fn a_restart_that_the_node_has_slept_through_gives_no_wrong_answer() {
    let Some(mut cluster) = three_racks(&["workers: 1"]) else { return };
    let member = &mut cluster.members[0];
    let mut clients =
        ["GET k", "EVAL_RO return(redis.call('get',KEYS[1])) 1 k"].map(|line| (member.node.client(), line));
    for (client, line) in &mut clients {
        assert_eq!(client.ask(line).text(), "old");
    }
    member.node.process().pause();
    clients.iter_mut().for_each(|(client, line)| client.send(&words(line)));
    member.datastore.as_mut().expect("its own").restart();
    member.node.process().resume();
    for (client, line) in &mut clients {
        assert_eq!(client.reply().text(), "old", "{line}");
    }
}

#[test]
fn a_hot_key_is_not_answered_from_memory_while_writes_miss_the_datastore() {
    let Some(cluster) = three_racks(&["workers: 1", "hot_keys: {mode: auto, lease: 60s}"]) else { return };
    let (node, mut operator) = (&cluster.members[0].node, cluster.datastores().remove(0));
    let mut client = node.client();
    until("the key is in memory", || {
        (0..200).for_each(|_| assert_eq!(client.ask("GET k").text(), "old"));
        node.stat("hot_key_hits") > 0
    });
    assert_eq!(operator.ask("CONFIG SET maxclients 1"), Value::ok());
    let listed = operator.ask("CLIENT LIST").text();
    for line in listed.lines().filter(|line| line.contains(" flags=N ")) {
        let id = line.split([' ', '=']).nth(1).expect("an id");
        operator.ask(&format!("CLIENT KILL ID {id} SKIPME yes"));
    }
    until("the node has lost its connection", || node.stat("server_ejects") > 0 || !is_ready(node));
    assert_eq!(client.ask("SET k new"), Value::ok());
    assert_eq!(client.ask("GET k").text(), "new");
    assert!(!is_ready(node));

    assert_eq!(operator.ask("CONFIG SET maxclients 1000"), Value::ok());
    until("the node is ready", || {
        assert_eq!(client.ask("GET k").text(), "new");
        is_ready(node)
    });
    assert_eq!(operator.ask("GET k").text(), "new");
}

#[test]
fn no_worker_reads_past_a_write_that_a_busy_datastore_has_not_executed() {
    let Some(cluster) = three_racks(&["workers: 4", "write_consistency: dc_quorum", "timeout: 30000"]) else { return };
    let mut pool: Vec<Client> = (0..16).map(|_| cluster.client(0)).collect();
    pool.iter_mut().for_each(|client| assert_eq!(client.ask("GET k").text(), "old"));
    // Redis holds writes back, and answers reads on its other connections.
    assert_eq!(cluster.datastores()[0].ask("CLIENT PAUSE 30000 WRITE"), Value::ok());
    assert_eq!(pool[0].ask("SET k new"), Value::ok());
    pool.iter_mut().for_each(|client| client.send(&words("GET k")));
    pool.iter_mut().for_each(|client| assert_eq!(client.reply().text(), "new"));
}

#[test]
fn a_read_waits_for_slow_replicas_while_the_own_datastore_lacks_its_write() {
    for slow_replicas in [2, 1] {
        let lines = ["workers: 4", "write_consistency: dc_quorum", "timeout: 30000"];
        let Some(mut cluster) = three_racks(&lines) else { return };
        let (mut pool, mut datastores): (Vec<Client>, _) =
            ((0..16).map(|_| cluster.client(0)).collect(), cluster.datastores());
        pool.iter_mut().for_each(|client| assert_eq!(client.ask("GET k").text(), "old"));
        assert_eq!(datastores[0].ask("CLIENT PAUSE 30000 WRITE"), Value::ok());
        assert_eq!(pool[0].ask("SET k new"), Value::ok());
        cluster.members[1 + slow_replicas..].iter_mut().for_each(|member| member.datastore.as_mut().unwrap().kill());
        datastores[1..=slow_replicas]
            .iter_mut()
            .for_each(|slow| assert_eq!(slow.ask("CLIENT PAUSE 1500"), Value::ok()));
        // The first reads find that the replicas are slow, and the later ones know it.
        for client in &mut pool {
            client.send(&words("GET k"));
            std::thread::sleep(Duration::from_millis(50));
        }
        // One worker reads on the connection that has the write.
        assert_eq!(datastores[0].ask("CLIENT UNPAUSE"), Value::ok());
        pool.iter_mut().for_each(|client| assert_eq!(client.reply().text(), "new", "{slow_replicas} slow"));
    }
}

#[test]
fn a_node_is_not_ready_while_its_datastore_loads() {
    let Some(mut datastore) = Datastore::start_with(
        dynomite_tests::Kind::Redis,
        &["--key-load-delay", "20000", "--loading-process-events-interval-bytes", "1024", "--rdbcompression", "no"],
    ) else {
        return;
    };
    let node = Node::before(&datastore);
    let line = (0..150).fold("MSET".to_owned(), |line, key| line + &format!(" {key} {}", "v".repeat(1024)));
    let mut direct = datastore.client();
    assert_eq!(direct.ask(&line), Value::ok());
    direct.save();
    datastore.kill();
    until("the node is not ready without its datastore", || !is_ready(&node));
    datastore.restart();
    until("the node is ready", || is_ready(&node));
    assert_eq!(datastore.client().ask("DBSIZE"), Value::Integer(150));
}

/// Returns the rules of the ACL line in the manual.
fn documented_rules() -> &'static str {
    let manual = include_str!("../../../docs/datastore.md");
    let line = manual.lines().find(|line| line.starts_with("user dynomite on >secret ")).expect("the ACL line");
    line.trim_start_matches("user dynomite on >secret ")
}

#[test]
fn commands_that_the_datastore_denies_are_named_until_it_allows_them() {
    let Some(mut cluster) = three_racks(&[]) else { return };
    let mut operator = cluster.datastores().remove(0);
    assert_eq!(operator.ask("ACL SETUSER dynomite on >secret ~* &* +@all -@dangerous"), Value::ok());
    let node = &mut cluster.members[0].node;
    assert_eq!(node.stop(), Some(0));
    node.settings.lines.extend(["datastore_user: dynomite", "requirepass: secret"].map(str::to_owned));
    node.launch();
    until("the log names them", || node.log().contains("the datastore denies INFO, RESTORE"));
    until("/readyz names them", || node.get("/readyz").contains("the datastore denies INFO RESTORE"));
    let mut status = std::process::Command::new(&node.settings.program);
    let status = status.args(["admin", "status", "-c"]).arg(node.write_configuration()).output().expect("it runs");
    let status = String::from_utf8_lossy(&status.stdout);
    assert!(status.contains("denies INFO, RESTORE"), "{status}");

    assert_eq!(operator.ask(&format!("ACL SETUSER dynomite {}", documented_rules())), Value::ok());
    until("the node is ready", || is_ready(node));
    assert!(node.log().contains("the datastore allows every command"), "{}", node.log());
}

#[test]
fn keys_of_a_neighbour_are_no_sign_of_a_loss() {
    let shape = Shape::plain(1, 1, 2);
    let places = places(&shape);
    let (Some(first), Some(second)) = (Datastore::redis(), Datastore::redis()) else { return };
    assert_eq!(first.client().ask("SET k v"), Value::ok());
    let _neighbour = Node::start(settings(&shape, &places[0], &places, Some(&first)));
    let node = Node::start(settings(&shape, &places[1], &places, Some(&second)));
    node.until_confirmed();
    assert!(!node.log().contains("has no data"), "{}", node.log());
}
