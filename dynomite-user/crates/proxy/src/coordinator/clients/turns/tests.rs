//! Many clients of one worker send costly requests.

use std::ops::Range;

use super::*;
use crate::coordinator::testing::{Dialogue, ask_in};

/// The `timeout` of a `Dialogue` is one second.
fn new_node(topology: &str) -> Dialogue {
    let mut node = Dialogue::new(topology, ConsistencyLevel::DcOne);
    for client in 1..100 {
        node.coordinator.connect(ClientId(client), Requester::Client, Moment(0));
    }
    node
}

/// Each queue of this node has eight turns.
fn node(topology: &str) -> Dialogue {
    let mut node = new_node(topology);
    node.coordinator.turns.queues.resize_with(8, || Queue { limit: 8, ..Queue::default() });
    node
}

/// Lets each client send the request. Returns how many requests are accepted.
fn send(node: &mut Dialogue, clients: impl IntoIterator<Item = u32>, line: &str) -> usize {
    let (mut accepted, now) = (0, node.now);
    for client in clients {
        let recorder = std::mem::take(&mut node.recorder);
        node.recorder = ask_in(&mut node.coordinator, recorder, line, |coordinator, request, recorder| {
            let admission = coordinator.on_request(ClientId(client), request, now, recorder);
            accepted += usize::from(admission == Admission::Accepted);
        });
    }
    accepted
}

/// Answers these requests at this time. Returns the clients that are resumed.
fn answer(node: &mut Dialogue, legs: Range<usize>, millis: u64) -> Vec<u32> {
    node.at(millis);
    for leg in legs {
        node.answer(leg, "*0");
    }
    node.at(millis);
    std::mem::take(&mut node.recorder.resumed)
}

#[test]
fn the_first_requests_measure_the_cost_for_a_wave() {
    for (millis, turns) in [(1, 16), (400, 2)] {
        let mut node = new_node("a/r1:0");
        assert_eq!(send(&mut node, 0..100, "smembers k"), 2);
        assert_eq!(answer(&mut node, 0..2, millis).len(), turns);
    }
}

#[test]
fn the_number_of_turns_follows_their_time_and_clients_keep_their_order() {
    for (millis, turns) in [(1, 64), (40, 25), (100, 20), (500, 4), (990, 2)] {
        let mut node = node("a/r1:0");
        assert_eq!(send(&mut node, 0..100, "smembers k"), 8);
        assert_eq!(answer(&mut node, 0..8, millis), (8..8 + turns).collect::<Vec<u32>>());
        assert_eq!(send(&mut node, 0..8, "smembers k"), 0);
        assert_eq!(send(&mut node, 8..8 + turns, "smembers k"), turns as usize);
    }
}

#[test]
fn other_requests_pass_the_waiting_clients() {
    let mut node = node("a/r1:2147483648 a/r1:4294967295");
    let owner = |key: &String| snitch::near(node.coordinator.topology(), node.coordinator.token(key.as_bytes())).next();
    let other = (0..).map(|number| format!("{number}k")).find(|key| owner(key) != owner(&"k".to_owned())).unwrap();
    assert_eq!(send(&mut node, 0..20, "smembers k"), 8);
    for (client, line) in (20..).zip(["get k", "ping", "lrem k 0 a", &format!("smembers {other}")]) {
        assert_eq!(send(&mut node, [client], line), 1, "{line}");
    }
    assert_eq!(send(&mut node, [0], "smembers k"), 1, "the pipeline of a client that has its turn");
}

#[test]
fn reads_take_turns_while_their_replies_are_long() {
    for (bytes, accepted) in [(100, 12), (600_000, 8)] {
        let mut node = node("a/r1:0");
        assert_eq!(send(&mut node, 0..12, "get k"), 12);
        for leg in 0..12 {
            node.answer(leg, &format!("${bytes}\r\n{}", "v".repeat(bytes)));
        }
        assert_eq!(send(&mut node, 0..12, "get k"), accepted);
    }
}

#[test]
fn a_read_that_has_waited_takes_its_turn_although_the_replies_have_become_short() {
    let mut node = node("a/r1:0");
    for _ in 0..3 {
        send(&mut node, [9], "get k");
    }
    node.answer(0, &format!("$600000\r\n{}", "v".repeat(600_000)));
    send(&mut node, 0..8, "smembers k");
    assert_eq!(send(&mut node, [9], "get k"), 0);
    assert_eq!(answer(&mut node, 1..11, 1), [9]);
    assert_eq!(send(&mut node, [9], "get k"), 1);
    node.answer_last("$-1");
    assert_eq!(client_mut(&mut node.coordinator.clients, ClientId(9)).unwrap().turn, Turn::None);
}

#[test]
fn a_timeout_beside_good_replies_fails_no_waiting_client() {
    let mut node = node("a/r1:0");
    send(&mut node, 0..100, "smembers k");
    assert_eq!(answer(&mut node, 0..4, 900), [] as [u32; 0]);
    node.at(1000);
    assert_eq!(node.recorder.resumed, [8, 9]);
}

#[test]
fn a_client_that_disconnects_or_is_not_read_holds_up_no_other_one() {
    let mut node = node("a/r1:0");
    send(&mut node, 0..11, "smembers k");
    for client in [8, 0] {
        node.coordinator.disconnect(ClientId(client));
    }
    node.at(1);
    assert_eq!(node.recorder.resumed, [9]);
    node.at(1);
    assert_eq!(node.recorder.resumed, [9, 10]);
    node.at(1);
    assert_eq!(node.coordinator.turns.wakes_at(), None);
}

#[test]
fn an_outage_fails_the_waiting_clients_without_executing_their_requests() {
    let mut node = node("a/r1:0");
    send(&mut node, 0..100, "smembers k");
    node.at(1000);
    assert_eq!(node.recorder.resumed, (8..100).collect::<Vec<u32>>());
    assert_eq!(send(&mut node, 8..100, "smembers k"), 92);
    assert_eq!(node.recorder.said, vec![format!("=-ERR {}", Fault::Busy.text()); 92]);
}
