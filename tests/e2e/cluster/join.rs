//! A node whose datastore is filled from a replica while clients write.

mod load;
mod ranges;
mod replacement;

use std::thread;
use std::time::Duration;

use dynomite_tests::cluster::{Member, Placement, places, settings};
use dynomite_tests::until::holds_within;
use dynomite_tests::{Cluster, Datastore, Host, Kind, Node, NodeOptions, Shape, Value, until};

use self::load::under_load;

/// A cluster in which one node has lost its data. `None`: Redis is missing, which is reported.
fn cluster(datacenters: usize, racks: usize, emptied: usize, level: &str) -> Option<Cluster> {
    let shape =
        Shape::plain(datacenters, racks, 1).line("enable_gossip: true").line("gos_interval: 1000").line("workers: 2");
    let mut cluster = Cluster::start(shape.line(&format!("write_consistency: {level}")).line("timeout: 2000"))?;
    let mut client = cluster.client(0);
    for n in 0..2000 {
        assert_eq!(client.ask(&format!("SET old:{n} {n}")), Value::ok());
    }
    for mut datastore in cluster.datastores() {
        until("all have all", || datastore.ask("DBSIZE") == Value::Integer(2000));
    }
    let member = &mut cluster.members[emptied];
    member.datastore.as_mut().expect("it has one").restart();
    until("it has found its empty datastore", || member.node.serves());
    Some(cluster)
}

/// Racks of one node. The last one has lost its keys unnoticed, and needs seconds to copy them.
fn slow_cluster(racks: usize) -> Option<Cluster> {
    let cluster =
        Cluster::start(Shape::plain(1, racks, 1).line("enable_gossip: true").line("heal_keys_per_second: 500"))?;
    set_keys(&cluster, 2000);
    cluster.until_equal();
    assert_eq!(cluster.datastores()[racks - 1].ask("FLUSHALL"), Value::ok());
    Some(cluster)
}

fn is_normal(node: &Node) -> bool {
    node.get("/state/get_state") == "State: NORMAL\n"
}

#[test]
fn a_node_is_filled_while_clients_write() {
    // Other datacenters send their writes to one node, which distributes them.
    for (datacenters, racks) in [(1, 3), (2, 2)] {
        let emptied = racks - 1;
        // Two racks have no quorum without one of them.
        let level = if racks > 2 { "dc_quorum" } else { "dc_one" };
        let Some(mut cluster) = cluster(datacenters, racks, emptied, level) else { return };
        check_filling(&mut cluster, emptied);
    }
}

fn check_filling(cluster: &mut Cluster, emptied: usize) {
    let all: Vec<usize> = (0..cluster.members.len()).collect();
    under_load(cluster, &all, emptied, |cluster| {
        let joining = &cluster.members[emptied].node;
        crate::assert_started(&joining.post("/v1/join"));
        assert!(joining.post("/v1/join").contains("being filled already"));
        until("it is not read", || joining.get("/state/get_state") == "State: RESUMING\n");
        let has_joined = holds_within(Duration::from_secs(30), || is_normal(joining) && joining.stat("filling") == 0);
        assert!(has_joined, "{}", joining.log());
        assert_eq!(joining.stat("fills"), 1, "{}", joining.log());
    });
    assert_eq!(cluster.client(emptied).ask("GET old:7").text(), "7");
    // No datastore keeps a marker key.
    assert!(cluster.datastores().iter_mut().all(|datastore| datastore.ask("KEYS dyn_o_mite*").elements().is_empty()));
}

/// The source dies, then the node that is being filled. Each time it goes on by itself.
#[test]
fn filling_goes_on_after_a_kill() {
    let Some(mut cluster) = slow_cluster(3) else { return };
    under_load(&mut cluster, &[1], 2, |cluster| {
        let [first, _, joining] = &mut cluster.members[..] else { panic!("three members") };
        crate::assert_started(&joining.node.post("/v1/join"));
        until("it copies", || joining.node.stat("keys_healed") > 0);
        first.node.kill();
        first.datastore.as_mut().expect("it has one").kill();
        let copied = joining.node.stat("keys_healed");
        until("it has another source", || joining.node.stat("keys_healed") > copied + 100);
        joining.node.kill();
        joining.node.launch();
        let has_joined = holds_within(Duration::from_secs(30), || {
            joining.node.try_stat("fills") == Some(1) && is_normal(&joining.node)
        });
        assert!(has_joined, "{}", joining.node.log());
    });
}

/// By default Redis listens for its own machine only. Here it has nothing but a unix socket.
#[test]
fn a_datastore_is_filled_through_the_nodes() {
    let shape = Shape::plain(1, 2, 1).line("enable_gossip: true").line("gos_interval: 1000");
    let (places, directory) = (places(&shape), tempfile::tempdir().expect("a directory"));
    let socket = directory.path().join("redis").display().to_string();
    let mut members = Vec::new();
    for place in &places {
        let options = if members.is_empty() { &["--unixsocket", &socket][..] } else { &[] };
        let Some(datastore) = Datastore::start_with(Kind::Redis, options) else { return };
        let mut settings = settings(&shape, place, &places, Some(&datastore));
        if members.is_empty() {
            settings.server = format!("{socket}:1");
            assert_eq!(datastore.client().ask("CONFIG SET port 0"), Value::ok());
        }
        members.push(Member {
            place: place.clone(),
            node: Node::start_unchecked(settings),
            datastore: Some(datastore),
        });
    }
    let cluster = Cluster { shape, members };
    cluster.until_connected();
    let (mut client, joining) = (cluster.client(0), &cluster.members[1]);
    let mut empty = joining.datastore.as_ref().expect("it has one").client();
    let large = "x".repeat(1 << 20);
    for n in 0..20 {
        assert_eq!(client.call([b"SET", format!("large:{n}").as_bytes(), large.as_bytes()]), Value::ok());
    }
    until("both get writes", || empty.ask("DBSIZE") == Value::Integer(20));
    assert_eq!(empty.ask("FLUSHALL"), Value::ok());
    crate::assert_started(&joining.node.post("/v1/join"));
    let has_joined = holds_within(Duration::from_secs(30), || joining.node.stat("fills") == 1);
    assert!(has_joined, "{}\n{}", joining.node.log(), cluster.members[0].node.log());
    assert_eq!(empty.ask("GET large:7").text(), large);
    assert_eq!(client.ask("SET k v"), Value::ok());
    until("it gets writes", || empty.ask("GET k").text() == "v");
}

/// Each is the only source of the other one.
#[test]
fn of_two_nodes_that_join_at_once_one_keeps_its_data() {
    let Some(cluster) = Cluster::start(Shape::plain(1, 2, 1).line("enable_gossip: true")) else { return };
    assert_eq!(cluster.client(0).ask("SET k v"), Value::ok());
    let mut datastores = cluster.datastores();
    for datastore in &mut datastores {
        until("both have it", || datastore.ask("GET k").text() == "v");
    }
    thread::scope(|scope| {
        for member in &cluster.members {
            scope.spawn(|| crate::assert_started(&member.node.post("/v1/join")));
        }
    });
    for member in &cluster.members {
        let is_done = || member.node.stat("filling") == 0 && is_normal(&member.node);
        assert!(holds_within(Duration::from_secs(30), is_done), "{}", member.node.log());
    }
    assert_eq!(cluster.client(0).ask("SET k w"), Value::ok());
    datastores.iter_mut().for_each(|datastore| until("both take writes", || datastore.ask("GET k").text() == "w"));
}

#[test]
fn a_node_that_cannot_be_filled_serves_on() {
    let Some(cluster) = Cluster::start(Shape::plain(1, 2, 1).line("enable_gossip: true")) else { return };
    let joining = &cluster.members[1].node;
    assert_eq!(cluster.client(1).ask("SET k v"), Value::ok());
    cluster.members[0].node.get("/state/standby");
    until("the state of the source is known", || joining.get("/cluster_describe").contains("STANDBY"));
    crate::assert_started(&joining.post("/v1/join"));
    until("the reason is in the log", || joining.log().contains("the node stays as it is"));
    assert!(joining.log().contains("no replica can be the source"), "{}", joining.log());
    until_job(joining, "join", "failed");
    assert!(is_normal(joining) && cluster.client(1).ask("GET k").text() == "v");
}

#[test]
fn only_redis_behind_a_node_that_gossips_can_be_filled() {
    let node = Node::start(NodeOptions::embedded(dynomite_tests::datastore::Kind::Redis));
    assert!(node.post("/v1/join").starts_with(r#"{"error":"only a Redis datastore"#));
    assert!(is_normal(&node));
}

/// Starts a node with an empty datastore, whose only seed is the first member.
pub fn newcomer(cluster: &Cluster, place: Placement, line: &str) -> Option<Member> {
    let (datastore, place) = (Datastore::redis()?, Placement { host: Host::fresh(), ..place });
    let shape = cluster.shape.clone().line("fill_empty_datastore: true").line(line);
    let known = [place.clone(), cluster.members[0].place.clone()];
    let node = Node::start_unchecked(settings(&shape, &place, &known, Some(&datastore)));
    Some(Member { place, node, datastore: Some(datastore) })
}

pub fn set_keys(cluster: &Cluster, count: usize) {
    let line = (0..count).fold("MSET".to_owned(), |line, key| line + &format!(" old:{key} {key}"));
    assert_eq!(cluster.client(0).ask(&line), Value::ok());
}

#[test]
fn memcached_is_warmed_by_reads() {
    let Some(cluster) = Cluster::start(Shape::plain_memcached(1, 2, 1).line("enable_gossip: true")) else { return };
    let (mut datastores, joining) = (cluster.datastores(), &cluster.members[1].node);
    for key in ["k0", "k1", "unread"] {
        assert_eq!(datastores[0].memcache(&format!("set {key} 7 900 1\r\n5")), "STORED\r\n");
    }
    crate::assert_started(&joining.post("/v1/join"));
    until("it is not read", || !is_normal(joining));
    for member in [0, 1] {
        let (line, item) = (format!("get k{member}"), format!("VALUE k{member} 7 1\r\n5\r\nEND\r\n"));
        let mut client = cluster.client(member);
        until("it has the item", || {
            assert_eq!(client.memcache(&line), item);
            datastores[1].memcache(&line) == item
        });
    }
    assert_ne!(datastores[1].memcache("mg k0 t"), "HD t-1\r\n");
    assert_eq!(datastores[1].memcache("get unread"), "END\r\n");
    joining.get("/state/normal");
    until("it has ended", || joining.stat("fills") == 1);
}

pub fn until_job(node: &Node, name: &str, state: &str) {
    let is_so = || node.get("/v1/jobs").contains(&format!(r#""name":"{name}","state":"{state}""#));
    assert!(holds_within(Duration::from_secs(30), is_so), "{name} {state}: {}{}", node.get("/v1/jobs"), node.log());
}

#[test]
fn a_join_is_cancelled_and_begun_again() {
    let Some(cluster) = slow_cluster(2) else { return };
    let (node, mut datastores) = (&cluster.members[1].node, cluster.datastores());
    assert!(node.post("/v1/join").contains("\"job\":1"));
    until("it copies", || node.stat("keys_healed") > 0);
    node.post("/v1/jobs?action=cancel&job=1");
    until_job(node, "join", "cancelled");
    until_job(node, "fetch", "cancelled");
    assert_eq!(node.get("/state/get_state"), "State: STANDBY\n");
    assert!(node.post("/v1/join").contains("\"job\":3"));
    until_job(node, "join", "done");
    assert_eq!(datastores[1].ask("DBSIZE"), Value::Integer(2000));
    assert!(node.post("/v1/cleanup").contains("\"job\":5"));
    until_job(node, "cleanup", "done");
}
