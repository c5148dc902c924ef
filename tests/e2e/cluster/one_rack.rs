//! Nodes that join, move and leave in a cluster with one rack, where every key has a single copy.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use dynomite_tests::address::{Host, PEER_PORT};
use dynomite_tests::cluster::Placement;
use dynomite_tests::until::SetOnDrop;
use dynomite_tests::{Client, Cluster, Datastore, Node, Shape, Value, until};

use super::join::{newcomer, set_keys, until_job};

const KEYS: usize = 40;

fn cluster(keys: usize) -> Option<Cluster> {
    let cluster = Cluster::start(Shape::redis(1, 1, 2).line("enable_gossip: true").line("workers: 2"))?;
    set_keys(&cluster, keys);
    Some(cluster)
}

fn check_keys(node: &Node, count: usize) {
    let values = node.client().ask(&(0..count).fold("MGET".to_owned(), |line, key| line + &format!(" old:{key}")));
    assert!(values.elements().iter().map(Value::text).eq((0..count).map(|key| key.to_string())), "{values:?}");
}

/// Writes until it is stopped, and then each key once more. Every reply shows whether each earlier write was executed exactly once.
fn count(name: usize, mut client: Client, stop: &AtomicBool) {
    for round in 1.. {
        let is_last = stop.load(Ordering::Relaxed);
        for key in (0..KEYS).map(|key| format!("{name}:{key}")) {
            for line in [format!("INCR n:{key}"), format!("APPEND s:{key} x"), format!("LPUSH l:{key} x")] {
                assert_eq!(client.ask(&line), Value::Integer(round), "{line}");
            }
            let line = if round % 2 == 1 { format!("SETNX d:{key} x") } else { format!("DEL d:{key}") };
            assert_eq!(client.ask(&line), Value::Integer(1), "{line}");
        }
        if is_last {
            return;
        }
    }
}

#[test]
fn a_node_joins_moves_and_leaves_while_clients_count() {
    let Some(cluster) = cluster(500) else { return };
    let (stop, first) = (AtomicBool::new(false), &cluster.members[0]);
    let mut blocked: Vec<Client> = (0..KEYS).map(|_| cluster.client(0)).collect();
    blocked.iter_mut().enumerate().for_each(|(key, client)| client.send(format!("BLPOP q:{key} 0\r\n").as_bytes()));
    thread::scope(|scope| {
        for member in 0..2 {
            let (client, stop) = (cluster.client(member), &stop);
            scope.spawn(move || count(member, client, stop));
        }
        let _stop = SetOnDrop(&stop);
        let Some(new) = newcomer(&cluster, Placement { token: 1 << 30, ..first.place.clone() }, "") else { return };
        until("it runs", || new.node.try_stat("fills").is_some());
        for (command, job) in [("", "join"), ("move?tokens=3000000000", "move"), ("leave?when=now", "leave")] {
            assert!(command.is_empty() || new.node.post(&format!("/v1/{command}")).contains("true"));
            until_job(&new.node, job, "done");
            check_keys(&first.node, 500);
            let held: usize = cluster.datastores().iter_mut().map(|one| one.ask("KEYS old:*").elements().len()).sum();
            assert_eq!(held < 500, job != "leave", "{job}: {held}");
        }
    });
    for (key, mut client) in blocked.into_iter().enumerate() {
        assert_eq!(cluster.client(1).ask(&format!("LPUSH q:{key} x")), Value::Integer(1));
        assert_eq!(client.try_reply().expect("it has followed its key").elements()[1].text(), "x");
    }
}

#[test]
fn a_restart_never_gives_a_node_a_range_without_its_keys() {
    let Some(cluster) = cluster(3000) else { return };
    let first = &cluster.members[0];
    let place = Placement { token: 1 << 30, ..first.place.clone() };
    let Some(mut new) = newcomer(&cluster, place, "heal_keys_per_second: 10") else { return };
    let node = &mut new.node;
    until("it has some keys", || node.try_stat("fill_keys") > Some(0));
    node.kill();
    check_keys(&first.node, 3000);
    node.settings.lines.pop();
    node.restart();
    until_job(node, "join", "done");
    check_keys(&first.node, 3000);

    // Its file keeps the old token.
    node.post("/v1/move?tokens=3000000000");
    until_job(node, "move", "done");
    node.restart();
    until("it is back", || node.stat("peers_up") == 2 && node.get("/state/get_state").contains("NORMAL"));
    check_keys(node, 3000);

    node.post("/v1/leave?when=now");
    until_job(node, "leave", "done");
    node.restart();
    until("it stays outside", || node.get("/state/get_state").contains("LEFT"));
    assert_eq!(first.node.client().ask("FLUSHALL"), Value::ok());
    node.post("/v1/join");
    until_job(node, "join", "done");
    assert_eq!(node.client().ask("DBSIZE"), Value::Integer(0));
}

#[test]
fn a_new_node_copies_by_default_and_takes_no_range_without_a_whole_join() {
    let Some(mut cluster) = cluster(3000) else { return };
    cluster.shape = cluster.shape.clone().line("heal_keys_per_second: 10");
    let node = super::log_choice::add(&mut cluster, (0, 1 << 30), Datastore::redis().unwrap());
    until("it has some keys", || node.try_stat("fill_keys") > Some(0));
    assert!(node.get("/v1/jobs").contains(r#""unit":"keys""#));
    let assert_refused = |advice| {
        for state in ["normal", "standby"] {
            let reply = node.post(&format!("/v1/state?state={state}"));
            assert!(reply.contains(&format!("without the keys: {advice}")), "{reply}");
        }
    };
    assert_refused("wait for the join");
    node.post("/v1/jobs?action=cancel&job=1");
    until_job(node, "join", "cancelled");
    assert_refused("run `dynomite admin join`");
    check_keys(&cluster.members[0].node, 3000);
}

#[test]
fn a_move_or_a_leave_that_a_change_of_state_ends_leaves_no_copies() {
    for (job, route, state) in
        [("move", "/v1/move?tokens=3000000000", "standby"), ("leave", "/v1/leave?when=now", "normal")]
    {
        let shape = Shape::redis(1, 1, 2).line("enable_gossip: true").line("heal_keys_per_second: 10");
        let Some(cluster) = Cluster::start(shape) else { return };
        set_keys(&cluster, 3000);
        let held = || cluster.datastores().iter_mut().filter_map(|one| one.ask("DBSIZE").integer()).sum::<i64>();
        let node = &cluster.members[0].node;
        node.post(route);
        until("some keys are copied", || held() > 3000);
        node.post(&format!("/v1/state?state={state}"));
        until_job(node, job, "failed");
        assert_eq!(held(), 3000, "{job}");
    }
}

#[test]
fn the_ring_survives_a_restart_of_all_nodes_with_their_old_files() {
    let directory = tempfile::tempdir().expect("a directory");
    let shape = Shape::redis(1, 1, 3).line("enable_gossip: true");
    let Some(mut cluster) = Cluster::start(shape.line(&format!("state_directory: {}", directory.path().display())))
    else {
        return;
    };
    set_keys(&cluster, 200);
    for (member, command, job) in [(0, "move?tokens=500000000", "move"), (2, "leave?when=now", "leave")] {
        cluster.members[member].node.post(&format!("/v1/{command}"));
        until_job(&cluster.members[member].node, job, "done");
    }
    cluster.members.iter_mut().for_each(|member| member.node.kill());
    for member in [2, 1, 0] {
        cluster.members[member].node.restart();
    }
    for node in cluster.members[..2].iter().map(|member| &member.node) {
        until("it reaches the other member", || !node.client().ask("DBSIZE").is_error());
        check_keys(node, 200);
    }
    assert!(cluster.members[2].node.get("/state/get_state").contains("LEFT"));
}

#[test]
fn a_client_that_blocked_at_the_only_node_keeps_waiting() {
    let Some(cluster) = Cluster::start(Shape::redis(1, 1, 1).line("enable_gossip: true")) else { return };
    set_keys(&cluster, 10);
    let mut blocked = cluster.client(0);
    blocked.send(b"BLPOP q 0\r\n");
    until("it is blocked", || cluster.datastores()[0].ask("INFO clients").text().contains("blocked_clients:1"));
    let Some(new) = newcomer(&cluster, Placement { token: 1 << 30, ..cluster.members[0].place.clone() }, "") else {
        return;
    };
    until("it has joined", || new.node.try_stat("fills") == Some(1));
    assert_eq!(cluster.client(0).ask("RPUSH q job"), Value::Integer(1));
    assert_eq!(blocked.reply().elements()[1].text(), "job");
}

/// Sends `dyno_transfer` as a driver does, and returns the reply.
fn drive(node: &Node, words: &str) -> Value {
    let words: Vec<&str> = ["dyno_transfer", "7"].into_iter().chain(words.split(' ')).collect();
    let frame = words
        .iter()
        .fold(format!("*{}\r\n", words.len()), |frame, word| frame + &format!("${}\r\n{word}\r\n", word.len()));
    let mut peer = Client::connect(node.peer_address());
    peer.send(format!("   $2014$ 1 3 0 1 1 *1 d *{}\r\n{frame}", frame.len()).as_bytes());
    peer.try_line().and_then(|_| peer.try_reply()).expect("a header and a reply")
}

#[test]
fn keys_whose_driver_is_lost_at_the_switch_are_refused_until_it_is_removed() {
    let Some(cluster) = cluster(50) else { return };
    let (driver, first) = (Host::fresh().0, &cluster.members[0]);
    for node in cluster.members.iter().map(|member| &member.node) {
        let ring = drive(node, "status").elements()[0].text();
        assert!(!drive(node, &format!("begin {ring} {driver} {PEER_PORT} - {}", first.place.token - 1)).is_error());
        assert!(!drive(node, "fence").is_error());
    }
    let key_of =
        |owner| (0..50).map(|key| format!("k:{key}")).find(|key| cluster.owners(key) == [owner]).expect("a key");
    let mut client = cluster.client(1);
    assert_eq!(client.ask(&format!("INCR {}", key_of(1))), Value::Integer(1));
    assert!(client.ask(&format!("INCR {}", key_of(0))).text().contains("is moving"));
    assert!(first.node.post(&format!("/v1/remove?node={driver}")).contains("true"));
    until("it is served", || client.ask(&format!("INCR {}", key_of(0))) == Value::Integer(1));
}

#[test]
fn a_pipeline_that_begins_at_a_dead_owner_gets_the_replies_of_the_others() {
    let Some(mut cluster) = Cluster::start(Shape::redis(1, 1, 2)) else { return };
    let [own, lost] =
        [0, 1].map(|owner| (0..99).map(|key| format!("k{key}")).find(|key| cluster.owners(key) == [owner]).unwrap());
    cluster.members[1].node.kill();
    let mut client = cluster.client(0);
    until("the owner is down", || {
        client.ask(&format!("GET {lost}")).is_error() && cluster.members[0].node.stat("peers_down") == 1
    });
    client.send(&[&lost, &own, &lost, &own].map(|key| dynomite_tests::resp::request(["INCR", key])).concat());
    assert_eq!([(); 4].map(|()| client.reply().integer()), [None, Some(1), None, Some(2)]);
}
