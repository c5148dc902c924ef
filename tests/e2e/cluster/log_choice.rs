//! `replication: auto`: which clusters get the log, and how a cluster enters it without losing a write.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use dynomite_tests::cluster::{Member, Placement, places, settings};
use dynomite_tests::resp::words;
use dynomite_tests::site::run;
use dynomite_tests::{Client, Cluster, Datastore, Host, Kind, Node, SetOnDrop, Shape, Value, until};

const COUNTERS: usize = 32;

pub fn gossiping(racks: usize, nodes: usize) -> Shape {
    Shape::log(1, racks, nodes).line("enable_gossip: true").line("gos_interval: 200").line("fill_empty_datastore: true")
}

pub fn start(shape: Shape) -> Option<Cluster> {
    Cluster::start(shape).inspect(|cluster| _ = cluster.until_led())
}

pub fn state(node: &Node) -> String {
    let info: serde_json::Value = serde_json::from_str(&node.get("/info")).unwrap();
    info["log"]["state"].as_str().unwrap_or_default().to_owned()
}

#[track_caller]
pub fn until_plain<'a>(members: impl IntoIterator<Item = &'a Member>) {
    for Member { node, .. } in members {
        until("the node is plain", || state(node).starts_with("off, because"));
        node.until_ready();
    }
}

/// Starts another node, whose only seed is the first member.
pub fn add(cluster: &mut Cluster, (rack, token): (usize, u32), datastore: Datastore) -> &Node {
    let place = Placement { host: Host::fresh(), datacenter: 0, rack, token };
    let seeds = [cluster.members[0].place.clone(), place.clone()];
    let node = Node::start_unchecked(settings(&cluster.shape, &place, &seeds, Some(&datastore)));
    cluster.members.push(Member { place, node, datastore: Some(datastore) });
    let node = &cluster.members.last().unwrap().node;
    until("the node answers", || node.try_stat("uptime").is_some());
    node
}

/// Runs `change` while clients of these members increment counters. No request may fail, and every increment must count once.
#[track_caller]
pub fn while_counting(cluster: &mut Cluster, members: &[usize], change: impl FnOnce(&mut Cluster)) {
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let (is_stopped, count) = (AtomicBool::new(false), AtomicI64::new(0));
    let until_more = || {
        let before = count.load(Ordering::Relaxed);
        until("clients write", || count.load(Ordering::Relaxed) > before + 200);
    };
    std::thread::scope(|scope| {
        let _stop = Stop(&is_stopped);
        for mut client in members.iter().map(|member| cluster.client(*member)) {
            let (is_stopped, count) = (&is_stopped, &count);
            scope.spawn(move || {
                for key in (0..COUNTERS).cycle().take_while(|_| !is_stopped.load(Ordering::Relaxed)) {
                    let reply = client.ask(&format!("INCR n{key}"));
                    assert!(!reply.is_error(), "{}", reply.text());
                    count.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        until_more();
        change(cluster);
        until_more();
    });
    for member in &cluster.members {
        let mut client = member.node.client();
        let mut sum =
            || (0..COUNTERS).map(|key| client.ask(&format!("GET n{key}")).text().parse().unwrap_or(0)).sum::<i64>();
        until("every node reads all increments", || sum() == count.load(Ordering::Relaxed));
    }
}

#[test]
fn a_cluster_with_keys_begins_plain_and_so_does_a_node_that_is_replaced_in_it() {
    let Some(mut cluster) = Cluster::start(Shape::plain(1, 3, 1)) else { return };
    assert_eq!(cluster.client(0).ask("SET k v"), Value::ok());
    cluster.until_equal();
    cluster.members.iter_mut().for_each(|member| member.node.kill());
    cluster.members[2].datastore.as_mut().unwrap().restart();
    for member in cluster.members.iter_mut().rev() {
        member.node.settings.lines.push("replication: auto".into());
        member.node.restart();
        // The empty node is alone at first, and begins a log.
        assert!(!member.node.client().ask("SADD restarts 1").is_error());
    }
    until_plain(&cluster.members);
    cluster.until_equal();
    cluster.until_led();
    assert_eq!(cluster.datastores()[2].ask("EXISTS k restarts").integer(), Some(2));
}

/// Starts a cluster that is plain because of its last node.
pub fn start_plain(shape: Shape) -> Option<Cluster> {
    let (places, mut members) = (places(&shape), Vec::new());
    for place in places.iter().rev() {
        let datastore = shape.start_datastore()?;
        let mut settings = settings(&shape, place, &places, Some(&datastore));
        settings.lines.extend(members.is_empty().then(|| "replication: plain".into()));
        let node = Node::start_unchecked(settings);
        until("the node answers", || node.try_stat("uptime").is_some());
        members.insert(0, Member { place: place.clone(), node, datastore: Some(datastore) });
    }
    let cluster = Cluster { shape, members };
    cluster.until_connected();
    cluster.until_settled();
    let (last, others) = cluster.members.split_last()?;
    until_plain(others);
    let why = format!("off, because {} has no log", last.node.peer_address());
    until("the reason is shown", || state(&others[0].node) == why);
    Some(cluster)
}

pub fn restart_as_auto(node: &mut Node) {
    assert_eq!(node.stop(), Some(0));
    node.settings.lines.push("replication: auto".into());
    node.restart();
}

#[test]
fn clients_keep_waiting_and_counting_while_the_cluster_changes_to_the_log() {
    let Some(mut cluster) = start_plain(Shape::log(1, 3, 2).line("write_consistency: dc_quorum")) else { return };
    let (mut watcher, mut waiters) = (cluster.client(0), [1, 2, 3].map(|member| cluster.client(member)));
    assert_eq!(watcher.ask("XGROUP CREATE stream g $ MKSTREAM"), Value::ok());
    while_counting(&mut cluster, &[0, 1, 2, 3], |cluster| {
        restart_as_auto(&mut cluster.members[5].node);
        cluster.members[5].node.until_ready();
        let lines = ["BLPOP queue 0", "BLMOVE ring ring LEFT LEFT 50", "XREADGROUP GROUP g c BLOCK 0 STREAMS stream >"];
        waiters.iter_mut().zip(lines).for_each(|(waiter, line)| waiter.send(&[words(line), words("PING")].concat()));
        assert_eq!(watcher.ask("WATCH w"), Value::ok());
        assert!(state(&cluster.members[0].node).starts_with("off"));
        cluster.until_led();
    });
    for waiter in &mut waiters {
        assert!(waiter.is_silent(Duration::from_millis(20)), "{:?}", waiter.reply());
    }
    assert_eq!(["MULTI", "SET w 1", "EXEC"].map(|line| watcher.ask(line))[2], Value::Null);
    for (waiter, line) in waiters.iter_mut().zip(["RPUSH queue job", "RPUSH ring job", "XADD stream * f job"]) {
        assert!(!watcher.ask(line).is_error());
        assert!(format!("{:?}", waiter.reply()).contains("job") && waiter.reply().text() == "PONG", "{line}");
    }
    cluster.until_equal();
    assert_eq!(watcher.ask("EXISTS queue w").integer(), Some(0));
}

#[test]
fn a_cluster_changes_to_the_log_while_transactions_of_two_nodes_share_keys() {
    let Some(mut cluster) = start_plain(Shape::log(1, 3, 1)) else { return };
    let is_over = AtomicBool::new(false);
    let count: i64 = std::thread::scope(|scope| {
        let (end, is_over) = (SetOnDrop(&is_over), &is_over);
        let write = |mut client: Client| {
            let commit =
                |()| ["MULTI", "INCR n", "RPUSH last 1", "LTRIM last -1 -1", "EXEC"].map(|line| client.ask(line));
            let replies = std::iter::repeat(()).take_while(|()| !is_over.load(Ordering::Relaxed)).map(commit);
            replies.inspect(|replies| assert!(!replies[4].is_error(), "{replies:?}")).count() as i64
        };
        let writers = [0, 1].map(|member| cluster.client(member)).map(|client| scope.spawn(move || write(client)));
        restart_as_auto(&mut cluster.members[2].node);
        cluster.until_led();
        drop(end);
        writers.into_iter().map(|writer| writer.join().unwrap()).sum()
    });
    until("no node has a hint", || cluster.members.iter().all(|one| one.node.get("/v1/hints").contains("[]")));
    cluster.until_equal();
    assert_eq!(cluster.client(2).ask("GET n").text(), count.to_string());
}

#[test]
fn replicas_that_differ_become_equal_after_the_change_to_the_log() {
    let Some(mut cluster) = start_plain(Shape::log(1, 3, 1)) else { return };
    for (at, mut datastore) in cluster.datastores().into_iter().enumerate() {
        datastore.ask(&format!("MSET all {at} most {} only{at} 1", at.min(1)));
    }
    restart_as_auto(&mut cluster.members[2].node);
    cluster.until_led();
    cluster.until_equal();
    // Otherwise the odd replica could lead the log with its value.
    let said = cluster.members[0].node.log();
    assert!(said.find("were compared").is_some_and(|at| said[at..].contains("has changed from plain")), "{said}");
    let values = cluster.client(1).ask("MGET all most only0 only1 only2");
    assert_eq!(values.elements()[1..], [Value::bulk("1"), Value::Null, Value::Null, Value::Null]);
}

#[test]
fn a_datastore_that_restarts_after_the_change_to_the_log_is_rebuilt() {
    let Some(mut cluster) = start_plain(Shape::log(1, 3, 1)) else { return };
    assert_eq!(cluster.client(0).ask("SET k v"), Value::ok());
    restart_as_auto(&mut cluster.members[2].node);
    cluster.until_led();
    cluster.members[1].datastore.as_mut().unwrap().restart();
    cluster.until_equal();
    cluster.members[1].node.until_ready();
}

#[test]
fn a_replica_that_fails_to_begin_the_log_causes_no_error() {
    let shape = Shape::log(1, 3, 1).line("read_consistency: dc_quorum").line("write_consistency: dc_quorum");
    let Some(mut cluster) = start_plain(shape) else { return };
    // The node writes its first marker with this command, and does not try it before.
    assert_eq!(cluster.datastores()[1].ask("ACL SETUSER default -hset"), Value::ok());
    while_counting(&mut cluster, &[0], |cluster| {
        restart_as_auto(&mut cluster.members[2].node);
        until("the others have given up", || cluster.members[0].node.log().contains("gives up its provisional log"));
        until("the reason is shown", || state(&cluster.members[1].node).contains("the log cannot begin"));
    });
}

#[test]
fn a_node_with_the_files_of_an_earlier_log_is_rebuilt_and_changes_no_other_replica() {
    let directory = tempfile::tempdir().unwrap();
    let shape = Shape::log(1, 3, 1).line(&format!("state_directory: {}", directory.path().display()));
    let Some(mut cluster) = start(shape) else { return };
    assert_eq!(cluster.client(2).ask("MSET old 1 k 1"), Value::ok());
    until("the log has dropped its entries", || {
        cluster.members[2].node.get("/info").contains("\"bytes\":0,\n\"full\"")
    });
    let mut away = cluster.members.pop().unwrap();
    assert_eq!(away.node.stop(), Some(0));
    let reseed = |cluster: &mut Cluster, (from, to): (&str, &str)| {
        for Member { node, .. } in &mut cluster.members {
            node.settings.lines.iter_mut().for_each(|line| *line = line.replace(from, to));
            node.write_configuration();
            assert_eq!(node.http("POST", "/v1/reload", "").0, 200);
        }
    };
    let (listed, hidden) = (format!("- {}", away.place.seed()), format!("# {}", away.place.seed()));
    reseed(&mut cluster, (&listed, &hidden));
    stop_and_detach(&mut cluster);
    cluster.members.iter_mut().for_each(|member| member.node.launch());
    cluster.until_connected();
    cluster.until_led();
    assert_eq!(["DEL old", "INCR k"].map(|line| cluster.client(0).ask(line).integer()), [Some(1), Some(2)]);
    reseed(&mut cluster, (&hidden, &listed));
    away.node.restart();
    cluster.members.push(away);
    cluster.until_equal();
    assert_eq!(cluster.datastores()[2].ask("MGET old k"), Value::Array(vec![Value::Null, Value::bulk("2")]));
    // The writer publishes its counters periodically.
    until("the rebuild is counted", || cluster.members[2].node.stat("rebuilds") > 0);
    assert_eq!(cluster.members.iter().map(|member| member.node.stat("rebuilds")).collect::<Vec<_>>()[1..], [0, 1]);
}

#[test]
fn a_datastore_that_lacks_what_the_log_needs_makes_the_cluster_plain() {
    for (options, why) in
        [(&["--databases", "1"][..], "SELECT 15"), (&["--rename-command", "FUNCTION", ""], "FUNCTION")]
    {
        let shape = Shape::log(1, 2, 1);
        let (places, Some(datastore)) = (places(&shape), Datastore::start_with(Kind::Redis, options)) else { return };
        let node = Node::start(settings(&shape, &places[0], &places, Some(&datastore)));
        assert_eq!(node.client().ask("SET k v"), Value::ok());
        assert_eq!(state(&node), format!("off, because the datastore refuses {why}"));
    }
}

pub fn stop_and_detach(cluster: &mut Cluster) {
    cluster.members.iter_mut().for_each(|member| assert_eq!(member.node.stop(), Some(0)));
    cluster.members.iter().for_each(|member| _ = run(&member.node.write_configuration(), "detach", 0));
}

#[test]
fn the_log_stays_when_a_node_is_replaced_at_another_address() {
    let Some(mut cluster) = start(gossiping(2, 2)) else { return };
    assert_eq!(cluster.client(0).ask("MSET a 1 b 2 c 3 d 4"), Value::ok());
    cluster.until_equal();
    let mut old = cluster.members.pop().unwrap();
    assert_eq!(old.node.stop(), Some(0));
    let (place, datastore) = (Placement { host: Host::fresh(), ..old.place.clone() }, Datastore::redis());
    for Member { node, .. } in &mut cluster.members {
        node.settings.lines.iter_mut().for_each(|line| *line = line.replace(&old.place.seed(), &place.seed()));
        node.write_configuration();
        assert_eq!(node.http("POST", "/v1/reload", "").0, 200);
    }
    let all: Vec<_> = cluster.members.iter().map(|member| member.place.clone()).chain([place.clone()]).collect();
    let node = Node::start(settings(&cluster.shape, &place, &all, datastore.as_ref()));
    cluster.members.push(Member { place, node, datastore });
    cluster.until_equal();
    cluster.until_led();
}

#[test]
fn a_rack_with_the_same_tokens_joins_and_leaves_the_log() {
    let Some(mut cluster) = start(gossiping(3, 1)) else { return };
    while_counting(&mut cluster, &[0, 1, 2], |cluster| {
        let node = add(cluster, (3, u32::MAX), Datastore::redis().unwrap());
        node.until_ready();
    });
    cluster.until_equal();
    let leader = cluster.until_led();
    assert_eq!(cluster.members[leader].node.http("POST", "/v1/leave?when=now", "").0, 200);
    let left = cluster.members.remove(leader);
    until("it has left", || left.node.get("/state/get_state").contains("LEFT"));
    cluster.until_led();
    assert_eq!(left.node.client().ask("SET k v NX"), Value::ok());
    cluster.until_equal();
}

#[test]
fn a_required_log_neither_spreads_nor_deletes_the_keys_of_a_datastore_that_joins() {
    let mut shape = gossiping(2, 1);
    shape.lines[0] = "replication: log".into();
    let Some(mut cluster) = start(shape) else { return };
    assert_eq!(cluster.client(0).ask("SET k v"), Value::ok());
    let datastore = Datastore::redis().unwrap();
    datastore.client().ask("SET foreign 1");
    let node = add(&mut cluster, (2, u32::MAX), datastore);
    until("the node names the reason", || state(node).contains("keys that are not from this cluster"));
    assert_eq!([node.client().ask("GET k"), node.client().ask("GET foreign")], [Value::bulk("v"), Value::Null]);
    assert_eq!(cluster.datastores()[2].ask("KEYS *"), Value::Array(vec![Value::bulk("foreign")]));
    assert!(cluster.members[2].node.http("POST", "/v1/rebuild", "").0 < 300);
    cluster.until_equal();
    assert_eq!(cluster.datastores()[0].ask("KEYS *"), Value::Array(vec![Value::bulk("k")]));
}
