//! A cluster never leaves the log. The only way back to plain replication or C Dynomite is `dynomite detach`.

use dynomite_tests::cluster::Member;
use dynomite_tests::peer::{EXECUTE, FakePeer, PeerAnswer, message};
use dynomite_tests::resp::words;
use dynomite_tests::site::command;
use dynomite_tests::{Cluster, Node, Shape, Value, until};

use super::log_choice::{restart_as_auto, start, start_plain, state, stop_and_detach, until_plain, while_counting};

const NEVER_LEFT: &str = "the cluster has the log, and never leaves it";

/// Starts three racks, and waits until each node has noted that all of them have the log.
fn start_noted(shape: Shape, has_directory: bool) -> Option<(Cluster, tempfile::TempDir)> {
    let (directory, mut shape) = (tempfile::tempdir().unwrap(), shape);
    shape.lines.extend(has_directory.then(|| format!("state_directory: {}", directory.path().display())));
    let cluster = start(shape)?;
    until_noted(&cluster);
    Some((cluster, directory))
}

fn until_noted(cluster: &Cluster) {
    for mut datastore in cluster.datastores() {
        datastore.ask("SELECT 15");
        until("the note is saved", || datastore.ask("HEXISTS dyn_o_mite:log:0:notes all-members") == Value::Integer(1));
    }
}

#[track_caller]
fn assert_refused_as_plain(node: &mut Node) {
    node.settings.lines.push("replication: plain".into());
    node.launch();
    assert_eq!(node.ended(), Some(1));
    assert!(node.log().contains(NEVER_LEFT), "{}", node.log());
    node.settings.lines.pop();
}

#[track_caller]
fn assert_log_has_stayed(members: &[Member]) {
    for Member { node, .. } in members {
        assert!(node.has_log() && !node.log().contains("plain replication"), "{}", node.log());
    }
}

/// Plays a C node in the place of a stopped member. It has an outdated value of every key.
fn c_node(member: &Member) -> FakePeer {
    FakePeer::start(member.place.host, |asked| {
        PeerAnswer::Reply(match asked.payload.elements()[0].text().to_ascii_lowercase().as_str() {
            "ping" => b"+PONG\r\n".to_vec(),
            "get" => b"$3\r\nold\r\n".to_vec(),
            _ => b"+OK\r\n".to_vec(),
        })
    })
}

fn check(node: &Node) -> String {
    let output = command(&node.write_configuration(), "admin check").output().unwrap();
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn a_node_with_plain_replication_is_refused_and_catches_up_afterwards() {
    for (has_directory, is_emptied) in [(true, false), (false, false), (false, true)] {
        let Some((mut cluster, _directory)) = start_noted(Shape::log(1, 3, 1), has_directory) else { return };
        cluster.until_first_leads();
        while_counting(&mut cluster, &[0, 1], |cluster| {
            let Member { node, datastore, .. } = &mut cluster.members[2];
            assert_eq!(node.stop(), Some(0));
            datastore.iter_mut().filter(|_| is_emptied).for_each(|datastore| datastore.restart());
            assert_refused_as_plain(node);
            node.restart();
            node.until_ready();
        });
        cluster.until_equal();
        assert_log_has_stayed(&cluster.members[..2]);
        assert!(cluster.members[2].node.has_log());
    }
}

#[test]
fn a_node_that_required_the_log_refuses_a_hot_restart_as_plain_and_says_why() {
    let Some(mut cluster) = Cluster::start(Shape::redis(1, 3, 2).line("replication: log")) else { return };
    until_noted(&cluster);
    let node = &mut cluster.members[5].node;
    node.settings.lines.retain(|line| !line.starts_with("replication"));
    node.settings.lines.push("replication: plain".into());
    dynomite_tests::site::run(&node.write_configuration(), "admin restart", 1);
    assert!(node.log().contains(NEVER_LEFT), "{}", node.log());
    assert_eq!(node.client().ask("SET k v"), Value::ok());
}

#[test]
fn a_c_node_is_neither_read_nor_obeyed_also_after_a_restart_of_all_nodes() {
    let Some((mut cluster, _)) = start_noted(Shape::log(1, 2, 2), false) else { return };
    let key = (0..).map(|key| format!("k{key}")).find(|key| cluster.owners(key).contains(&3)).unwrap();
    assert_eq!(cluster.client(0).call(["SET", &key, "new"]), Value::ok());
    cluster.until_equal();
    assert_eq!(cluster.members[3].node.stop(), Some(0));
    let c_node = c_node(&cluster.members[3]);
    for restarts in [false, true] {
        if restarts {
            cluster.members[..3].iter_mut().for_each(|member| assert_eq!(member.node.stop(), Some(0)));
            cluster.members[..3].iter_mut().for_each(|member| member.node.launch());
            until("the nodes have chosen", || {
                cluster.members[..3].iter().all(|one| one.node.try_stat("uptime").is_some() && one.node.has_log())
            });
        }
        let node = &cluster.members[2].node;
        until("the reason is logged", || node.log().contains("runs C Dynomite, which cannot use the log"));
        until("check names the reason", || check(node).contains("runs C Dynomite"));
        let mut peer = node.connect(node.peer_address());
        peer.send(&message(EXECUTE, 1, true, &words("SET foreign 1")));
        assert!(peer.message().payload.text().contains("this node has the log"));
        assert_ne!(node.client().call(["GET", &key]).text(), "old");
        assert_log_has_stayed(&cluster.members[..3]);
    }
    drop(c_node);
    cluster.members[3].node.restart();
    cluster.until_led();
    cluster.until_connected();
    cluster.until_equal();
    assert_eq!(cluster.client(2).call(["GET", &key]).text(), "new");
}

#[test]
fn one_plain_node_keeps_the_way_back_to_c_dynomite_open() {
    let Some(mut cluster) = start_plain(Shape::log(1, 3, 1)) else { return };
    assert_eq!(cluster.members[1].node.stop(), Some(0));
    assert!(!cluster.datastores()[1].ask("INFO keyspace").text().contains("db15"));
    let c_node = c_node(&cluster.members[1]);
    until("the C node is connected", || cluster.members[0].node.stat("peers_up") == 2);
    // The C node alone keeps the cluster plain now.
    restart_as_auto(&mut cluster.members[2].node);
    let why = format!("off, because {} has no log", cluster.members[1].node.peer_address());
    until("the reason is shown", || [0, 2].iter().all(|at| state(&cluster.members[*at].node) == why));
    assert_eq!(cluster.client(0).ask("SET k v"), Value::ok());
    until("the C node gets the write", || c_node.heard().contains(&(EXECUTE, "SET k v".to_owned())));
}

#[test]
fn detached_datastores_serve_a_plain_cluster_which_can_change_to_the_log_again() {
    let Some((mut cluster, directory)) = start_noted(Shape::log(1, 3, 1), true) else { return };
    let (mut client, library) = (cluster.client(0), "#!lua name=l\nredis.register_function('f', function() end)");
    assert_eq!(client.call(["FUNCTION", "LOAD", library]).text(), "l");
    assert_eq!(client.call(["EVAL", "return redis.call('INCR', KEYS[1])", "1", "n"]), Value::Integer(1));
    cluster.until_equal();
    stop_and_detach(&mut cluster);
    for mut datastore in cluster.datastores() {
        assert_eq!(datastore.ask("FUNCTION LIST WITHCODE").elements()[0].elements()[7].text(), library);
        assert_eq!(datastore.ask("KEYS *"), Value::Array(vec![Value::bulk("n")]));
        assert_eq!([datastore.ask("SELECT 15"), datastore.ask("DBSIZE")], [Value::ok(), Value::Integer(0)]);
    }
    let mut names = directory.path().read_dir().unwrap().map(|file| file.unwrap().file_name().into_string().unwrap());
    assert_eq!(names.find(|name| name.starts_with("log-") || name.starts_with("holders-")), None);
    cluster.members[2].node.settings.lines.push("replication: plain".into());
    cluster.members.iter_mut().for_each(|member| member.node.launch());
    cluster.until_connected();
    until_plain(&cluster.members[..2]);
    assert_eq!(cluster.client(1).ask("INCR n"), Value::Integer(2));
    cluster.until_equal();
    restart_as_auto(&mut cluster.members[2].node);
    cluster.until_led();
    assert_eq!(cluster.client(2).ask("INCR n"), Value::Integer(3));
}

#[test]
fn a_node_that_was_not_detached_is_unready_and_does_not_stop_the_plain_cluster() {
    let Some((mut cluster, _directory)) = start_noted(Shape::log(1, 3, 1), true) else { return };
    assert_eq!(cluster.client(0).ask("SET k old"), Value::ok());
    cluster.until_equal();
    let mut late = cluster.members.pop().unwrap();
    assert_eq!(late.node.stop(), Some(0));
    stop_and_detach(&mut cluster);
    cluster.members[1].node.settings.lines.push("replication: plain".into());
    cluster.members.iter_mut().rev().for_each(|member| member.node.restart());
    until_plain(&cluster.members[..1]);
    assert_eq!(cluster.client(0).ask("SET k new"), Value::ok());
    late.node.launch();
    until("check names the reason", || check(&cluster.members[0].node).contains("most members use plain replication"));
    assert!(!late.node.is_ready() && late.node.client().ask("GET k").is_error());
    assert!(cluster.members.iter().all(|member| member.node.client().ask("GET k").text() == "new"));
    assert_eq!(late.node.stop(), Some(0));
    dynomite_tests::site::run(&late.node.write_configuration(), "detach", 0);
    late.node.restart();
    cluster.members.push(late);
    cluster.until_equal();
    assert_eq!(cluster.datastores()[2].ask("GET k").text(), "new");
}
