//! Handshakes on loopback, with virtual time. The test plays the other node.

use std::io::Write as _;
use std::net::{TcpListener, TcpStream};

use dynomite_log::Settings;
use mio::{Events, Poll};

use super::*;

const OTHER: NodeId = NodeId(2);

struct Rig {
    links: Links,
    writer: Writer,
    poll: Poll,
}

fn at(millis: u64) -> Moment {
    Moment(0) + Duration::from_millis(millis)
}

impl Rig {
    fn new() -> Rig {
        let mut links = Links::default();
        links.dials.insert(OTHER, Dials::new(at(0)));
        Rig { links, writer: Writer::new(Settings::default(), NodeId(1), 0), poll: Poll::new().unwrap() }
    }

    /// Adds a link, and returns its other end.
    fn connect(&mut self, dialled: Option<NodeId>, now: Moment) -> TcpStream {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let own = mio::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        self.links.add(Stream::Tcp(own), dialled, Vec::new(), self.poll.registry(), now);
        listener.accept().unwrap().0
    }

    /// Sends the other node's preamble, and lets this node read it.
    fn greet(&mut self, other: &mut TcpStream, now: Moment) {
        other.write_all(&preamble(&Writer::new(Settings::default(), OTHER, 0))).unwrap();
        let mut events = Events::with_capacity(4);
        loop {
            self.poll.poll(&mut events, Some(Duration::from_secs(20))).unwrap();
            assert!(!events.is_empty(), "the preamble does not arrive");
            if let Some(event) = events.iter().find(|event| event.is_readable()) {
                return self.links.on_event(event.token().0 - FIRST_TOKEN, false, &mut self.writer, now);
            }
        }
    }

    fn count_at(&mut self, now: Moment) -> usize {
        self.links.close_silent(&mut self.writer, now);
        self.links.links.len()
    }
}

#[test]
fn each_handshake_that_times_out_gives_the_next_one_more_time() {
    let mut rig = Rig::new();
    for (start, millis) in [(0, 2000), (10_000, 4000), (20_000, 8000), (30_000, 8000)] {
        let _silent = rig.connect(Some(OTHER), at(start));
        rig.links.on_event(0, false, &mut rig.writer, at(start));
        assert_eq!([rig.count_at(at(start + millis)), rig.count_at(at(start + millis + 1))], [1, 0]);
    }
    let mut slow = rig.connect(Some(OTHER), at(40_000));
    assert_eq!(rig.count_at(at(47_000)), 1);
    rig.greet(&mut slow, at(47_000));
    assert!(rig.links.by_peer.contains_key(&OTHER));
    assert_eq!([rig.count_at(at(49_000)), rig.count_at(at(49_001))], [1, 0]);
}

#[test]
fn a_handshake_that_advances_while_this_node_stalls_is_kept() {
    let mut rig = Rig::new();
    let _other = rig.connect(Some(OTHER), at(0));
    assert_eq!(rig.count_at(at(5000)), 1);
}

#[test]
fn slow_nodes_that_dial_at_once_keep_the_same_link() {
    let mut rig = Rig::new();
    let (mut dialled, mut accepted) = (rig.connect(Some(OTHER), at(0)), rig.connect(None, at(0)));
    rig.greet(&mut dialled, at(100));
    rig.greet(&mut accepted, at(1500));
    assert_eq!(rig.links.links[rig.links.by_peer[&OTHER]].dialled, Some(OTHER));
}
