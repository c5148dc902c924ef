//! Greeting, dialect, proof, throttle and limits of a link between two nodes.

use dynomite_base::Stat;
use dynomite_protocol::Protocol;
use dynomite_protocol::peer::{DecodedRequest, PeerServerCodec};
use dynomite_proxy::connection::memory::{Input, StreamId, StreamOutput};
use dynomite_proxy::connection::peer_server::Role;
use dynomite_proxy::connection::worker::WorkerSettings;
use dynomite_proxy::coordinator::{Dialect, Effects, Requester};
use dynomite_ring::PeerId;

use super::{Rig, words};

const PEER: PeerId = PeerId(1);
/// The peer owns the key `foo`.
const ONE_RACK: &str = "a/r:1 a/r:4000000000";

/// A node with a client, and the peer at the other end of its link.
struct Pair {
    node: Rig,
    client: StreamId,
    link: StreamId,
    peer: Rig,
    accepted: StreamId,
    peer_datastore: StreamId,
}

impl Pair {
    /// The greeting is written and not delivered yet.
    fn connected(topology: &str, change: impl FnOnce(&mut WorkerSettings)) -> Pair {
        Pair::with_peer_at(topology, topology.split(' ').nth(1).expect("two nodes"), change)
    }

    fn with_peer_at(topology: &str, place: &str, change: impl FnOnce(&mut WorkerSettings)) -> Pair {
        let (mut node, mut peer) = (Rig::new(topology, change), Rig::new(place, |_| {}));
        let peer_datastore = peer.accept_datastore();
        node.accept_datastore();
        let link = node.peer_dials.pop_front().expect("the peer was dialled");
        node.input(link, Input::Connected);
        Pair { client: node.client(), node, link, accepted: peer.worker.connect(Requester::Peer), peer, peer_datastore }
    }

    fn up(topology: &str, change: impl FnOnce(&mut WorkerSettings)) -> Pair {
        let mut pair = Pair::connected(topology, change);
        assert_eq!([pair.exchange(), pair.exchange()], ["PING", ""]);
        pair
    }

    /// Delivers what the node has written, and then what the peer has written. Returns the former.
    fn exchange(&mut self) -> String {
        let requests = self.node.take(self.link);
        self.peer.input(self.accepted, Input::Bytes(&requests));
        self.node.input(self.link, Input::Bytes(&self.peer.take(self.accepted)));
        let (mut codec, mut rest, mut said) = (PeerServerCodec::new(Protocol::Resp), &requests[..], Vec::new());
        while !rest.is_empty() {
            rest = match codec.decode(rest, &Default::default()) {
                DecodedRequest::HelloWanted => rest,
                DecodedRequest::Generation { consumed, .. } | DecodedRequest::Hello { consumed, .. } => {
                    &rest[consumed..]
                }
                DecodedRequest::Request { consumed, request, .. } => {
                    said.push(words(request.frame));
                    &rest[consumed..]
                }
                other => panic!("{other:?}"),
            };
        }
        said.join(" ")
    }

    /// Answers as a C node, which does not mark its messages.
    fn answer_greeting(&mut self, reply: &str) {
        let greeting = String::from_utf8(self.node.take(self.link)).expect("text");
        let id = greeting.split_whitespace().nth(1).expect("a message id");
        self.node.send(self.link, &format!("   $2014$ {id} 5 0 1 1 *1 d *{}\r\n{reply}", reply.len()));
    }

    fn is_up(&self) -> bool {
        self.node.worker.io.is_up(PEER)
    }
}

#[test]
fn a_peer_gets_requests_only_after_it_has_answered_the_greeting() {
    let mut pair = Pair::connected(ONE_RACK, |_| {});
    pair.node.send(pair.client, "GET foo\r\n");
    assert!(pair.node.words(pair.client).starts_with('-') && !pair.is_up());
    assert_eq!(pair.exchange(), "PING");
    pair.node.send(pair.client, "GET foo\r\n");
    pair.exchange();
    assert_eq!(pair.peer.words(pair.peer_datastore), "GET foo");
    pair.peer.send(pair.peer_datastore, "+A\r\n");
    pair.exchange();
    assert_eq!(pair.node.words(pair.client), "+A");
}

#[test]
fn the_reply_to_the_greeting_shows_the_dialect() {
    assert_eq!(Pair::up(ONE_RACK, |_| {}).node.worker.io.dialect(PEER, 0), Dialect::Native);
    let mut pair = Pair::connected(ONE_RACK, |_| {});
    pair.answer_greeting("+PONG\r\n");
    assert_eq!((pair.is_up(), pair.node.worker.io.dialect(PEER, 0)), (true, Dialect::CDynomite));
}

#[test]
fn a_peer_of_another_protocol_is_closed() {
    let mut pair = Pair::connected(ONE_RACK, |_| {});
    pair.answer_greeting("ERROR\r\n");
    assert_eq!((pair.is_up(), pair.node.ends.get(&pair.link)), (false, Some(&StreamOutput::Reset)));
}

#[test]
fn a_peer_at_another_place_gets_no_request_and_both_ends_know_why() {
    let mut pair = Pair::with_peer_at(ONE_RACK, "a/r:7", |_| {});
    pair.node.worker.io.peers.links[0].peer_status.expect();
    pair.node.send(pair.client, "SET foo 1\r\n");
    assert_eq!([pair.exchange(), pair.exchange()], ["PING", ""]);
    assert_eq!(pair.peer.ends.get(&pair.accepted), Some(&StreamOutput::Close));
    assert_eq!(pair.peer.words(pair.peer_datastore), "");
    pair.node.input(pair.link, Input::Closed);
    assert!(pair.node.words(pair.client).starts_with('-') && !pair.is_up());
    for rig in [&pair.node, &pair.peer] {
        let refusals = rig.worker.control.members.verifier.refusals(rig.worker.io.now);
        assert!(refusals[0].mismatch.to_string().contains("127.0.0.2:8101 has datacenter a, rack r, tokens 7"));
    }
}

#[test]
fn an_idle_link_is_tested_and_given_up_without_a_reply() {
    let mut pair = Pair::up(ONE_RACK, |_| {});
    pair.node.pass(1900);
    assert_eq!(pair.exchange(), "");
    pair.node.pass(100);
    assert_eq!(pair.exchange(), "PING");
    pair.node.pass(3900);
    assert!(pair.is_up());
    pair.node.pass(100);
    assert_eq!((pair.is_up(), pair.node.stat(Stat::peer_timedout)), (false, 1));
}

#[test]
fn attempts_to_connect_back_off() {
    let mut rig = Rig::new(ONE_RACK, |_| {});
    for pause in [100, 200, 400, 800, 1600, 2000, 2000] {
        let link = rig.peer_dials.pop_front().expect("dialled");
        rig.input(link, Input::Reset);
        rig.pass(pause - 100);
        assert!(rig.peer_dials.is_empty(), "{pause}");
        rig.pass(100);
    }
}

#[test]
fn only_links_to_other_datacenters_are_throttled() {
    for (topology, at_once, later) in [("a/r:1 b/r:1", 10, 3), ("a/r:1 a/s:1", 20, 0)] {
        let mut pair = Pair::up(topology, |settings| settings.io.peers.far_messages_per_second = 10);
        pair.node.send(pair.client, &"SET foo 1\r\n".repeat(20));
        assert_eq!(pair.node.words(pair.link).matches("SET").count(), at_once, "{topology}");
        pair.node.pass(300);
        assert_eq!(pair.node.words(pair.link).matches("SET").count(), later, "{topology}");
    }
}

#[test]
fn requests_beyond_the_queue_limit_are_refused_and_the_others_fail_with_the_link() {
    let mut pair = Pair::up(ONE_RACK, |settings| settings.io.peers.queue_max = 10);
    pair.node.input(pair.link, Input::Window(0));
    pair.node.send(pair.client, &"GET foo\r\n".repeat(3));
    assert_eq!([Stat::peer_in_queue, Stat::peer_shed].map(|stat| pair.node.stat(stat)), [1, 2]);
    pair.node.input(pair.link, Input::Reset);
    assert_eq!(pair.node.words(pair.client).matches("-ERR").count(), 3);
    assert_eq!([Stat::peer_in_queue, Stat::peer_connections].map(|stat| pair.node.stat(stat)), [0, 0]);
}

#[test]
fn after_a_farewell_requests_wait_for_the_next_connection() {
    let mut pair = Pair::up(ONE_RACK, |_| {});
    pair.node.send(pair.client, "SET foo 1\r\n");
    pair.exchange();
    let farewell = pair.peer.worker.io.clients.iter().find_map(|(_, client)| match &client.role {
        Role::Peer(peer) => peer.farewell(),
        Role::Client => None,
    });
    pair.node.input(pair.link, Input::Bytes(&farewell.expect("the node understands it")));
    pair.node.send(pair.client, "SET foo 2\r\n");
    pair.peer.send(pair.peer_datastore, "+OK\r\n");
    assert_eq!([pair.exchange(), pair.node.words(pair.client)], ["", "+OK"]);
    (pair.link, pair.accepted) = (pair.node.peer_dials[0], pair.peer.worker.connect(Requester::Peer));
    pair.node.input(pair.link, Input::Connected);
    assert_eq!([pair.exchange(), pair.exchange()], ["PING", "SET foo 2"]);
}

#[test]
fn a_write_that_arrives_after_the_next_connection_is_not_executed() {
    for (topology, rate) in [(ONE_RACK, 0), ("a/r:1 b/r:1", 100)] {
        let mut pair = Pair::up(topology, |settings| settings.io.peers.far_messages_per_second = rate);
        pair.node.send(pair.client, "SET foo 1\r\n");
        let (old, late) = (pair.accepted, pair.node.take(pair.link));
        while pair.node.peer_dials.is_empty() {
            pair.node.pass(100);
        }
        (pair.link, pair.accepted) = (pair.node.peer_dials[0], pair.peer.worker.connect(Requester::Peer));
        pair.node.input(pair.link, Input::Connected);
        assert_eq!([pair.exchange(), pair.exchange()], ["PING", ""]);
        pair.peer.input(old, Input::Bytes(&late));
        assert_eq!((pair.peer.words(pair.peer_datastore), pair.peer.stat(Stat::links_superseded)), (String::new(), 1));
    }
}
