//! Nodes that find each other by gossip, with each other and with C nodes.

mod cutover;

use std::time::{Duration, Instant};

use dynomite_tests::address::{Host, PEER_PORT};
use dynomite_tests::cluster::{Placement, places, settings};
use dynomite_tests::peer::{FakePeer, PeerAnswer};
use dynomite_tests::until::holds_within;
use dynomite_tests::{Client, Cluster, Node, NodeOptions, Shape, Value, until};

/// A node whose only seed is `seed`.
fn node(place: &Placement, seed: &Placement, interval: u32) -> NodeOptions {
    let shape = Shape::embedded(1, 1, 1).line("enable_gossip: true").line(&format!("gos_interval: {interval}"));
    settings(&shape, place, &[place.clone(), seed.clone()], None)
}

/// Returns how many nodes a node knows, and how many peers of them it reaches.
fn seen(node: &Node) -> (usize, usize) {
    let cluster = node.get("/cluster_describe");
    (cluster.matches("\"token\"").count(), cluster.matches("\"state\":\"UP\"").count())
}

fn gossip(payload: &str) -> Vec<u8> {
    format!("   $2014$ 0 7 0 1 1 *1 a *{}\r\n{payload}", payload.len()).into_bytes()
}

#[test]
fn nodes_with_one_seed_each_find_each_other_and_follow_a_replaced_one() {
    let mut places = places(&Shape::embedded(2, 3, 1));
    // The last ones first, and the one that all others know in the middle.
    let order = [5, 4, 0, 3, 1, 2];
    let mut nodes: Vec<Option<Node>> = places.iter().map(|_| None).collect();
    for number in order {
        let seed = usize::from(number == 0);
        nodes[number] = Some(Node::start_unchecked(node(&places[number], &places[seed], 1000)));
    }
    let mut nodes: Vec<Node> = nodes.into_iter().flatten().collect();
    until("the last one serves", || nodes.iter().all(Node::serves));
    let started = Instant::now();
    until("all know all", || nodes.iter().all(|node| seen(node) == (6, 5)));
    println!("all know all {:?} after the last start", started.elapsed());

    // A node refuses to forward the writes of another datacenter until it knows the ring, which is after its links are up.
    // An embedded datastore never gets a write that it has missed.
    for node in &nodes {
        node.until_ready();
    }

    // They agree about the ring.
    let mut client = nodes[2].client();
    assert_eq!(client.ask("SET k v"), Value::ok());
    for node in &nodes {
        until("the write has come", || node.client().ask("GET k").text() == "v");
    }

    nodes[4].kill();
    let others = [0, 1, 2, 3, 5];
    let sees_it_down = |node: &Node| node.get("/cluster_describe").matches("\"state\":\"DOWN\"").count() == 1;
    assert!(holds_within(Duration::from_secs(10), || others.iter().all(|number| sees_it_down(&nodes[*number]))));

    // Its place is taken by a node at another address.
    let gone = places[4].host.0.to_string();
    places[4].host = Host::fresh();
    nodes[4] = Node::start(node(&places[4], &places[0], 1000));
    until("all follow", || nodes.iter().all(|node| seen(node) == (6, 5)));
    assert!(nodes.iter().all(|node| !node.get("/cluster_describe").contains(&gone)));
    until("it is written to", || client.ask("SET k w") == Value::ok() && nodes[4].client().ask("GET k").text() == "w");

    // Another one with its token is refused, with both names, and stops.
    let rival = Placement { host: Host::fresh(), ..places[4].clone() };
    let mut rival_node = Node::start_unchecked(node(&rival, &places[0], 1000));
    let names = [rival.host.0.to_string(), places[4].host.0.to_string()];
    let is_reported = |node: &Node| {
        node.log()
            .lines()
            .any(|line| line.contains("is not taken as a member") && names.iter().all(|name| line.contains(name)))
    };
    until("both names are in the log", || is_reported(&rival_node));
    assert_eq!(rival_node.ended(), Some(1));
    assert!(nodes[0].get("/v1/ring").matches(env!("CARGO_PKG_VERSION")).count() >= 6);
    assert!(nodes.iter().all(|node| seen(node) == (6, 5)));
}

#[test]
fn a_node_leaves_and_may_come_back() {
    let shape = Shape::embedded(1, 3, 1).line("enable_gossip: true").line("gos_interval: 1000");
    let mut cluster = Cluster::start(shape).expect("embedded datastores are always there");
    assert_eq!(cluster.client(0).ask("SET k v"), Value::ok());
    let (others, leaving) = cluster.members.split_at_mut(2);
    let leaving = &mut leaving[0].node;
    crate::assert_started(&leaving.post("/v1/leave?when=now"));
    assert_eq!(leaving.get("/state/get_state"), "State: LEFT\n");
    until("the others have two members", || others.iter().all(|member| seen(&member.node) == (2, 1)));
    // It serves its clients from the other racks until it is stopped.
    assert_eq!(leaving.client().ask("GET k").text(), "v");
    leaving.kill();
    // The other nodes tell each other of it, and a node that starts with it in its file does not take it back.
    others[1].node.restart();
    until("the restarted node has heard of it", || others.iter().all(|member| seen(&member.node) == (2, 1)));
    leaving.restart();
    until("it is back", || others.iter().all(|member| seen(&member.node) == (3, 2)));
}

/// Its first stamps are not above that of its departure.
#[test]
fn a_node_that_returns_right_after_it_has_left_waits_for_no_gossip_interval() {
    let shape = Shape::embedded(1, 3, 1).line("enable_gossip: true").line("gos_interval: 600000");
    let mut cluster = Cluster::start(shape).expect("embedded datastores are always there");
    let (others, leaving) = cluster.members.split_at_mut(2);
    crate::assert_started(&leaving[0].node.post("/v1/leave?when=now"));
    until("the others have two members", || others.iter().all(|member| seen(&member.node) == (2, 1)));
    leaving[0].node.restart();
    until("it is back", || others.iter().all(|member| seen(&member.node) == (3, 2)));
}

#[test]
fn a_leaving_node_serves_until_the_others_have_their_data() {
    let cluster = Cluster::start(Shape::embedded(1, 2, 1).line("enable_gossip: true")).expect("embedded datastores");
    let (leaving, other) = (&cluster.members[0].node, &cluster.members[1].node);
    assert_eq!(leaving.client().ask("SET k v"), Value::ok());
    other.get("/state/resuming");
    until("it knows that the other one copies", || leaving.get("/cluster_describe").contains("RESUMING"));
    crate::assert_started(&leaving.post("/v1/leave?when=now"));
    until("the other one knows it", || other.get("/cluster_describe").contains("LEAVING"));
    assert!(leaving.get("/metrics").contains("state=\"LEAVING\"} 1"));
    assert_eq!(other.client().ask("GET k").text(), "v");
    other.get("/state/normal");
    until("it has left", || seen(other) == (1, 0));
}

/// Its address stays, and the files of the others still have the old token.
#[test]
fn a_node_with_another_token_is_followed() {
    let shape = Shape::embedded(1, 2, 1).line("enable_gossip: true").line("gos_interval: 1000");
    let mut cluster = Cluster::start(shape).expect("embedded datastores are always there");
    let [first, second] = &mut cluster.members[..] else { panic!("two members") };
    let tokens = second.node.settings.lines.iter_mut().find(|line| line.starts_with("tokens:")).expect("it has tokens");
    *tokens = "tokens: '77'".to_owned();
    second.node.restart();
    until("the other one has heard of it", || first.node.get("/cluster_describe").contains("\"token\":77"));
    assert_eq!(seen(&first.node).0, 2);
    first.node.restart();
    until("it hears of it again", || first.node.get("/cluster_describe").contains("\"token\":77"));
    until("they are connected", || seen(&first.node) == (2, 1) && seen(&second.node) == (2, 1));
}

#[test]
fn a_node_whose_neighbours_lack_its_keys_leaves_only_by_force() {
    let cluster = Cluster::start(Shape::embedded(1, 1, 2).line("enable_gossip: true")).expect("embedded datastores");
    let node = &cluster.members[0].node;
    assert!(node.post("/v1/leave?when=now").contains("would get the range of this node without its keys"));
    crate::assert_started(&node.post("/v1/leave?when=force"));
    until("the other one is alone", || seen(&cluster.members[1].node) == (1, 0));
}

#[test]
fn forged_gossip_changes_nothing_and_is_counted() {
    let places = places(&Shape::embedded(1, 2, 1));
    let nodes = [0, 1].map(|number| Node::start_unchecked(node(&places[number], &places[1 - number], 300)));
    until("they serve", || nodes.iter().all(Node::serves));
    until("they are connected", || nodes.iter().all(|node| seen(node) == (2, 1)));
    let before = nodes[0].get("/cluster_describe");
    let place = |number: usize| format!("dc0$rack{}${}", places[number].rack, places[number].token);
    let elsewhere = Host::fresh().0;
    let (own, peer) = (places[0].host.0, places[1].host.0);
    for payload in [
        // Another address for a member, another state, an invented node, this node itself.
        format!("{},4102444800,4,{elsewhere}", place(1)),
        format!("{},4102444800,1,{peer}", place(1)),
        format!("dc0$rack9$5,4102444800,4,{elsewhere}"),
        format!("{},4102444800,1,{own}|{},4102444800,4,{elsewhere}", place(0), place(0)),
        "*2\r\n$3\r\nGET\r\n$1\r\nk\r\n".to_owned(),
        "|".repeat(20_000),
    ] {
        let refused = nodes[0].stat("gossip_refused");
        Client::connect(nodes[0].peer_address()).send(&gossip(&payload));
        until("it is counted", || nodes[0].stat("gossip_refused") > refused);
    }
    // Longer than any table.
    let garbage = nodes[0].stat("peer_garbage_bytes");
    Client::connect(nodes[0].peer_address()).send(&gossip(&"x".repeat(100_000)));
    until("it is dropped", || nodes[0].stat("peer_garbage_bytes") >= garbage + 100_000);
    // An introduction: there is no node at this address.
    let failures = nodes[0].stat("gossip_failures");
    let entry = format!("dc0$rack9$5,4102444800,4,{elsewhere}:{PEER_PORT}");
    let introduction = format!("   $2014$ 0 9 0 2 1 *1 a *{}\r\n{entry}", entry.len());
    Client::connect(nodes[0].peer_address()).send(introduction.as_bytes());
    until("it was asked in vain", || nodes[0].stat("gossip_failures") > failures);
    assert_eq!(nodes[0].get("/cluster_describe"), before);
}

#[test]
fn gossip_is_exchanged_with_c_nodes() {
    let places = places(&Shape::embedded(1, 3, 1));
    let answer = |_: &_| PeerAnswer::Reply(b"+PONG\r\n".to_vec());
    let c_node = FakePeer::start(places[1].host, answer);
    let ours = Node::start(node(&places[0], &places[1], 300));
    until("they are connected", || seen(&ours) == (2, 1));
    let (own, known) = (places[0].host.0, places[1].host.0);
    until("it hears of both", || {
        let table = c_node.gossip().last().cloned().unwrap_or_default();
        let entries: Vec<&str> = table.split('|').collect();
        matches!(entries[..], [first, second]
            if first.starts_with("dc0$rack0$4294967295,") && first.ends_with(&format!(",4,{own}"))
                && second == format!("dc0$rack1$4294967295,0,4,{known}"))
    });

    // It names a third node, and says that it is joining itself.
    let third = FakePeer::start(places[2].host, answer);
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("after 1970").as_secs();
    let say = |state: u8, now: u64| {
        let text =
            format!("dc0$rack1$4294967295,{now},{state},{known}|dc0$rack2$4294967295,{now},4,{}", places[2].host.0);
        Client::connect_from(known, ours.peer_address()).send(&gossip(&text));
    };
    say(7, now);
    until("it is a member, and the other one joins", || {
        seen(&ours) == (3, 1) && ours.get("/cluster_describe").contains("\"state\":\"JOINING\"")
    });
    assert_eq!(third.host, places[2].host);
    say(4, now + 1);
    until("it has joined", || seen(&ours) == (3, 2));

    // One that starts only connects. It must get gossip before it announces itself.
    let starting = FakePeer::start(Host::fresh(), answer);
    let mut link = Client::connect_from(starting.host.0, ours.peer_address());
    until("it is told of this node", || !starting.gossip().is_empty());
    // The announcement may be a head alone.
    until("it is told again", || {
        link.send(b"   $2014$ 0 7 0 1 1 *1 a *33\r\n");
        starting.gossip().len() > 1
    });

    // An operator's state wins over any gossip.
    ours.get("/state/standby");
    let heard = ours.stat("gossip_received");
    say(4, now + 2);
    until("it was heard", || ours.stat("gossip_received") > heard);
    assert_eq!(ours.get("/state/get_state"), "State: STANDBY\n");
}
