//! Cases of seeds and gossip, each with the members that follow from it.

use dynomite_ring::topology::{sketch, sketch_node};

use super::*;

/// The hosts of the nodes that work. Names that differ only in case lead to the same host.
struct Up(&'static [&'static str]);

impl Observed for Up {
    fn is_up(&self, peer: &Node) -> bool {
        self.0.contains(&peer.host.as_str())
    }
    fn can_be_asked(&self, _: &Node) -> bool {
        false
    }
    fn is_found(&self, host: &str) -> bool {
        host != "unknown"
    }
    fn is_same_host(&self, one: &str, other: &str) -> bool {
        one.eq_ignore_ascii_case(other)
    }
}

/// `host=datacenter/rack:tokens`
fn seeds(text: &str) -> Vec<Node> {
    let node = |word: &str| {
        let (host, place) = word.split_once('=').unwrap();
        Node { host: host.to_owned(), name: host.to_owned(), ..sketch_node(0, place) }
    };
    text.split_whitespace().map(node).collect()
}

/// The hosts of the peers.
fn hosts(membership: &Membership) -> String {
    let hosts: Vec<&str> = membership.topology().nodes().skip(1).map(|(_, node)| node.host.as_str()).collect();
    hosts.join(" ")
}

const PEER: &str = "127.0.0.2";

/// Starts with this node and `PEER`.
fn check(steps: &[(&str, &'static [&'static str], &str, usize)]) -> Membership {
    let mut membership = Membership::new(Arc::new(sketch("a/r:1 a/s:1")), ("127.0.0.1".to_owned(), 8101));
    for (list, up, expected, refused) in steps {
        let refusals = match *list {
            "retry" => membership.retry(1, &Up(up)),
            list => membership.on_seeds(seeds(list), 1, &Up(up)),
        };
        assert_eq!((hosts(&membership).as_str(), refusals.len()), (*expected, *refused), "{list}: {refusals:?}");
    }
    membership
}

#[test]
fn new_nodes_are_added_and_missing_ones_stay() {
    let membership = check(&[
        ("x=a/r:5 y=b/r:1", &[PEER], "127.0.0.2 x y", 0),
        ("y=b/r:1", &[PEER], "127.0.0.2 x y", 0),
        ("127.0.0.2=a/s:1 other-name-of-this-node=a/r:1", &[PEER], "127.0.0.2 x y", 0),
    ]);
    assert_eq!(membership.topology().epoch(), 3);
    assert_eq!(
        [1, 2].map(|id| membership.record(PeerId(id)).source),
        [MemberOrigin::Configuration, MemberOrigin::Seeds]
    );
}

#[test]
fn a_node_is_replaced_once_it_is_gone() {
    check(&[
        ("x=a/s:1", &[PEER], "127.0.0.2", 1),
        ("retry", &[PEER], "127.0.0.2", 1),
        ("retry", &[], "x", 0),
        // The list has not changed, so it does not undo what was learned since.
        ("x=a/s:1", &[], "x", 0),
    ]);
}

#[test]
fn another_name_of_the_same_host_is_no_replacement() {
    check(&[("x=a/s:1", &[], "x", 0), ("X=a/s:1", &[], "x", 0)]);
}

#[test]
fn two_nodes_with_one_token_are_refused_with_both_names() {
    let mut membership = check(&[("x=a/r:5 y=a/r:5", &[], "127.0.0.2", 2), ("x=a/r:5", &[], "127.0.0.2 x", 0)]);
    let refusals = membership.on_seeds(seeds("x=a/r:5 y=a/r:5"), 1, &Up(&["x"]));
    assert_eq!(refusals.len(), 1);
    let text = refusals[0].to_string();
    assert!(text.contains("x:8101") && text.contains("y:8101") && text.contains("token 5"), "{text}");
    assert_eq!(hosts(&membership), "127.0.0.2 x");
}

#[test]
fn a_node_may_move_to_another_place() {
    check(&[
        ("127.0.0.2=a/s:9", &[PEER], "127.0.0.2", 0),
        ("x=a/r:5", &[], "127.0.0.2 x", 0),
        // It has the place of the other one, which is gone. Its former place stays in the ring.
        ("x=a/s:9", &[], "x 127.0.0.2", 0),
    ]);
    check(&[("127.0.0.1=a/s:1", &[], "127.0.0.2", 1)]);
}

/// Each step: `host=datacenter/rack:tokens@stamp,state`, with `!` after the stamp if the node says so itself; the hosts that work, the expected hosts and refusals.
fn check_gossip(steps: &[(&str, &'static [&'static str], &str, usize)]) -> Membership {
    let mut membership = Membership::new(Arc::new(sketch("a/r:1 a/s:1")), ("127.0.0.1".to_owned(), 8101));
    for (text, up, expected, refused) in steps {
        let (node, said) = text.split_once('@').unwrap();
        let (stamp, state) = said.split_once(',').unwrap();
        let state = NodeState::ALL.into_iter().find(|known| known.name() == state).unwrap();
        let node = seeds(node).remove(0);
        let (stamp, is_own) = (stamp.trim_end_matches('!'), stamp.ends_with('!'));
        let announced =
            Announcement { node, release: None, is_complete: true, state, stamp: stamp.parse().unwrap(), is_own };
        let refusals = membership.merge(vec![announced], 100, &Up(up));
        assert_eq!((hosts(&membership).as_str(), refusals.len()), (*expected, *refused), "{text}: {refusals:?}");
    }
    membership
}

#[test]
fn the_newest_state_counts() {
    let peer = |steps: &[&str]| {
        let steps: Vec<_> = steps.iter().map(|said| format!("{PEER}=a/s:1@{said}")).collect();
        let steps: Vec<_> = steps.iter().map(|step| (step.as_str(), &[][..], PEER, 0)).collect();
        let record = check_gossip(&steps).record(PeerId(1));
        (record.state, record.stamp)
    };
    assert_eq!(peer(&[]), (NodeState::Normal, 0));
    assert_eq!(peer(&["5,STANDBY"]), (NodeState::Standby, 5));
    assert_eq!(peer(&["5,STANDBY", "4,NORMAL"]), (NodeState::Standby, 5));
    assert_eq!(peer(&["5,STANDBY", "6,NORMAL"]), (NodeState::Normal, 6));
    // Others may not reach it, but this node may.
    assert_eq!(peer(&["5,STANDBY", "6,DOWN"]), (NodeState::Standby, 5));
    // A clock that is ahead.
    assert_eq!(peer(&["999,STANDBY"]), (NodeState::Standby, 100 + SKEW_MAX));
}

#[test]
fn a_node_says_where_its_clients_reach_it() {
    let mut membership = Membership::new(Arc::new(sketch("a/r:1 a/s:1")), ("127.0.0.1".to_owned(), 8101));
    let mut say = |port: Option<u16>, stamp| {
        let clients = port.map(|port| ("x".to_owned(), port));
        let node = Node { clients, ..seeds(&format!("{PEER}=a/s:1")).remove(0) };
        let announced =
            Announcement { node, release: None, is_complete: true, state: NodeState::Normal, stamp, is_own: false };
        assert_eq!(membership.merge(vec![announced], 100, &Up(&[PEER])), []);
        let topology = membership.topology();
        (topology.epoch(), topology.node(PeerId(1)).and_then(|node| node.clients.clone()).map(|(_, port)| port))
    };
    let (first, port) = say(None, 5);
    assert_eq!(port, None);
    assert_eq!(say(Some(7), 6), (first + 1, Some(7)));
    // Nothing new, old news, and a node that does not know it.
    assert_eq!([say(Some(7), 7), say(Some(8), 6), say(None, 9)], [(first + 1, Some(7)); 3]);
}

#[test]
fn a_node_replaced_at_another_address_is_followed() {
    let membership = check_gossip(&[
        (&format!("{PEER}=a/s:1@5,NORMAL"), &[PEER], PEER, 0),
        // Two nodes with one token: the one that works stays.
        ("x=a/s:1@6,NORMAL", &[PEER], PEER, 1),
        ("unknown=a/s:1@6,NORMAL", &[], PEER, 0),
        ("x=a/s:1@6,NORMAL", &[], "x", 0),
        // Another node has not learned of it yet.
        (&format!("{PEER}=a/s:1@5,NORMAL"), &[], "x", 0),
        (&format!("{PEER}=a/s:1@9,DOWN"), &[], "x", 0),
    ]);
    assert_eq!(membership.record(membership.topology().find("x", 8101).unwrap()).stamp, 6);
}

#[test]
fn a_node_that_leaves_is_forgotten() {
    let peer = |said: &str| format!("{PEER}=a/s:1@{said}");
    let membership = check_gossip(&[
        (&peer("5,NORMAL"), &[PEER], PEER, 0),
        // Another one says so, and an old message arrives late.
        (&peer("6,LEFT"), &[PEER], PEER, 0),
        (&peer("4!,LEFT"), &[PEER], PEER, 0),
        (&peer("6!,LEFT"), &[PEER], "", 0),
        // Others remember it, with and without a link.
        (&peer("5,NORMAL"), &[PEER], "", 0),
        (&peer("6,DOWN"), &[], "", 0),
        ("x=a/s:1@3,NORMAL", &[], "x", 0),
        ("x=a/s:1@4,LEFT", &[], "", 0),
    ]);
    let own = entry(membership.topology().own());
    let announced: Vec<_> =
        membership.entries(own, &Up(&[])).into_iter().map(|entry| (entry.host, entry.state)).collect();
    assert_eq!(announced[1..], [(PEER.to_owned(), NodeState::Left), ("x".to_owned(), NodeState::Left)]);
    // The other one was never configured.
    let expected: Vec<String> = membership.expected().into_iter().map(|node| node.host).collect();
    assert_eq!(expected, [PEER]);
    // It comes back.
    check_gossip(&[(&peer("6!,LEFT"), &[], "", 0), (&peer("7,NORMAL"), &[], PEER, 0)]);
}

#[test]
fn members_that_are_down_are_members_too() {
    check_gossip(&[("x=a/r:9@0,DOWN", &[], "127.0.0.2 x", 0), ("y=b/r:9@5,NORMAL", &[], "127.0.0.2 x y", 0)]);
}

#[test]
fn other_nodes_cannot_change_this_node() {
    let own = "127.0.0.1=a/r:1";
    check_gossip(&[
        (&format!("{own}@50,STANDBY"), &[], PEER, 0),
        ("x=a/r:1@50,DOWN", &[], PEER, 0),
        ("x=a/r:1@50,NORMAL", &[], PEER, 1),
        ("127.0.0.1=a/r:7@50,NORMAL", &[], PEER, 1),
    ]);
}

#[test]
fn c_nodes_send_no_port() {
    let mut membership = Membership::new(Arc::new(sketch("a/r:1 a/s:1")), ("127.0.0.1".to_owned(), 8101));
    let mut say = |host: &str, stamp| {
        let node = Node { port: 9, ..seeds(&format!("{host}=a/s:1")).remove(0) };
        let announced =
            Announcement { node, release: None, is_complete: false, state: NodeState::Joining, stamp, is_own: false };
        assert_eq!(membership.merge(vec![announced], 100, &Up(&[])), []);
        (hosts(&membership), membership.topology().nodes().nth(1).map(|(_, node)| node.port))
    };
    assert_eq!(say(PEER, 5), (PEER.to_owned(), Some(8101)));
    assert_eq!(say("x", 6), ("x".to_owned(), Some(8101)));
}

/// The places of the peers, as `host=rack:token`.
fn places(membership: &Membership) -> Vec<String> {
    let place = |(_, node): (_, &Node)| format!("{}={}:{}", node.host, node.rack, node.tokens[0].0);
    membership.topology().nodes().skip(1).map(place).collect()
}

#[test]
fn a_member_whose_address_another_one_has_taken_keeps_its_range() {
    let membership = check_gossip(&[
        ("x=a/r:5@5,NORMAL", &[], "127.0.0.2 x", 0),
        ("y=a/r:9@5,NORMAL", &[], "127.0.0.2 x y", 0),
        ("y=a/r:5@6!,NORMAL", &[], "127.0.0.2 y x", 0),
        // Old news.
        ("y=a/r:9@5,NORMAL", &[], "127.0.0.2 y x", 0),
        ("z=a/r:9@6!,NORMAL", &["y"], "127.0.0.2 y z", 0),
    ]);
    assert_eq!(places(&membership)[1..], ["y=r:5", "z=r:9"]);
}

#[test]
fn a_member_is_followed_into_another_rack_only_after_other_members() {
    let [own, down, up] = ["6!,NORMAL", "6,DOWN", "6,NORMAL"].map(|said| format!("{PEER}=a/t:1@{said}"));
    assert_eq!(places(&check_gossip(&[(&own, &[], PEER, 1), (&down, &[], PEER, 1)])), ["127.0.0.2=s:1"]);
    assert_eq!(places(&check_gossip(&[(&up, &[], PEER, 0)])), ["127.0.0.2=t:1"]);
}

#[test]
fn a_node_at_the_address_of_another_member_keeps_its_tokens_unless_it_has_no_state_for_them() {
    for (is_doubted, token, unconfirmed) in [(false, 1, vec!["x"]), (true, 9, vec![])] {
        let mut membership = Membership::new(Arc::new(sketch("a/r:1 a/r:5")), ("127.0.0.1".to_owned(), 8101));
        if is_doubted {
            membership.doubt_own_place();
        }
        let nodes = seeds("127.0.0.2=a/r:5 x=a/r:1 127.0.0.1=a/r:9");
        let announce = |(number, node): (usize, &Node)| {
            let (is_own, state) = (number == 0, if number == 0 { NodeState::Normal } else { NodeState::Down });
            Announcement { node: node.clone(), is_complete: true, state, stamp: 5, is_own, release: None }
        };
        membership.on_table(&nodes[0], nodes.iter().enumerate().map(announce).collect(), 100, &Up(&[PEER]));
        assert_eq!(membership.remembered_tokens(), Some(vec![Token(token)]));
        assert_eq!(membership.unconfirmed().map(|node| node.host.as_str()).collect::<Vec<_>>(), unconfirmed);
    }
}

#[test]
fn a_removal_prevails_over_a_stamp_from_a_clock_that_was_ahead() {
    // A node that works, or whose stamp no clock explains, has joined again.
    for (stamp, state, expected) in
        [(105, NodeState::Down, 106), (105, NodeState::Normal, 101), (900, NodeState::Down, 101)]
    {
        let mut membership = check_gossip(&[("x=a/r:5@99!,NORMAL", &[], "127.0.0.2 x", 0)]);
        let [node, witness] = seeds("x=a/r:5 127.0.0.2=a/s:1").try_into().unwrap();
        membership.decide(OperatorDecision::Remove(node.clone()), 100, &Up(&[])).unwrap();
        let announced = Announcement { node, release: None, is_complete: true, state, stamp, is_own: false };
        membership.on_table(&witness, vec![announced], 101, &Up(&[]));
        let entries = membership.entries(entry(membership.topology().own()), &Up(&[]));
        assert_eq!(entries.iter().find(|entry| entry.state == NodeState::Left).unwrap().stamp, expected);
    }
}

#[test]
fn a_node_with_an_advertised_name_does_not_take_its_former_place_for_a_peer() {
    let mut membership = Membership::new(Arc::new(sketch("a/r:1 a/s:1")), ("own".to_owned(), 8101));
    membership.decide(OperatorDecision::Move(vec![Token(7)]), 100, &Up(&[])).unwrap();
    for witness in seeds("127.0.0.2=a/s:1 x=a/t:1") {
        let (node, state) = (seeds("own=a/r:1").remove(0), NodeState::Normal);
        let former = Announcement { node, is_complete: true, state, stamp: 99, is_own: false, release: None };
        assert_eq!(membership.on_table(&witness, vec![former], 100, &Up(&[])).len(), 0);
    }
    membership.on_seeds(seeds("own=a/r:1"), 100, &Up(&[]));
    assert_eq!((hosts(&membership).as_str(), membership.unconfirmed().len()), (PEER, 0));
}
