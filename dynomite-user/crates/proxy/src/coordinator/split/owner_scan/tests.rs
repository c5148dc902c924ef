//! Reads of every owner in rings with failed nodes.

use super::*;
use crate::coordinator::Requester;
use crate::coordinator::plan::route::RouteSettings;
use crate::coordinator::testing::{Recorder, ask_in, coordinator};

const CLIENT: ClientId = ClientId(0);

/// Each node's datastore holds the key `k<node>`. The datastores in `dead` are down, although their nodes are up.
struct World {
    coordinator: Coordinator,
    dead: Vec<u32>,
    down: Vec<u32>,
    c_nodes: Vec<u32>,
}

impl World {
    fn new(topology: &str, route: RouteSettings) -> World {
        let coordinator = coordinator(topology, route);
        World { coordinator, dead: Vec::new(), down: Vec::new(), c_nodes: Vec::new() }
    }

    /// Returns the nodes that were asked, and the client's reply with `|` for CR LF.
    fn ask(&mut self, line: &str) -> (Vec<u32>, String) {
        let (down, c_nodes) = (self.down.clone(), self.c_nodes.clone());
        let recorder = Recorder { down, c_nodes, datastore_is_down: self.down.contains(&0), ..Recorder::default() };
        let mut recorder = ask_in(&mut self.coordinator, recorder, line, |coordinator, request, recorder| {
            coordinator.connect(CLIENT, Requester::Client, Moment(0));
            coordinator.on_request(CLIENT, request, Moment(0), recorder);
        });
        let mut asked = Vec::new();
        while let Some(said) = recorder.said.get(asked.len()).filter(|said| !said.starts_with('=')).cloned() {
            let (peer, frame) = said.split_once(':').unwrap_or(("0", &said));
            let peer: u32 = peer.parse().unwrap();
            let leg = recorder.legs[asked.len()];
            asked.push(peer);
            let reply = self.answer(peer, frame);
            let reply = Reply { frame: reply.as_bytes(), is_error: reply.starts_with('-') };
            self.coordinator.on_reply(leg, reply, Moment(0), &mut recorder);
        }
        assert_eq!(self.coordinator.in_flight(), 0, "{line}");
        (asked, String::from_utf8_lossy(&recorder.client_output).replace("\r\n", "|"))
    }

    /// A SCAN returns the key in its first step, and the end in its second.
    fn answer(&self, peer: u32, frame: &str) -> String {
        let words: Vec<&str> = frame.split(' ').collect();
        if self.dead.contains(&peer) {
            return "-ERR Storage: Datastore refused connection\r\n".to_owned();
        }
        match words[0] {
            "dbsize" => format!(":{}\r\n", 10_u32.pow(peer)),
            "keys" => format!("*1\r\n$2\r\nk{peer}\r\n"),
            "scan" if words[1] == "0" => format!("*2\r\n$1\r\n7\r\n*1\r\n$2\r\nk{peer}\r\n"),
            "scan" => "*2\r\n$1\r\n0\r\n*0\r\n".to_owned(),
            _ => panic!("{frame}"),
        }
    }

    /// Makes one step. Returns the nodes that were asked, the keys, and the next cursor.
    #[track_caller]
    fn scan(&mut self, cursor: &str) -> (Vec<u32>, String, String) {
        let (asked, client_output) = self.ask(&format!("scan {cursor}"));
        let words: Vec<&str> = client_output.split('|').collect();
        assert_eq!(words[0], "*2", "{client_output}");
        (asked, words.get(5).copied().unwrap_or_default().to_owned(), words[2].to_owned())
    }
}

#[track_caller]
fn check(topology: &str, setup: impl FnOnce(&mut World), line: &str, asked: &[u32], client_output: &str) {
    let mut world = World::new(topology, RouteSettings::default());
    setup(&mut world);
    assert_eq!(world.ask(line), (asked.to_vec(), client_output.to_owned()), "{topology} {line}");
}

const ALIKE: &str = "a/r1:9 a/r1:99 a/r2:9 a/r2:99";
const UNLIKE: &str = "a/r1:9 a/r1:99 a/r2:50 a/r2:99 a/r3:1";

#[test]
fn an_owner_fails_over_where_racks_have_equal_ranges() {
    check(ALIKE, |_| (), "dbsize", &[0, 1], ":11|");
    check(ALIKE, |world| world.dead = vec![1], "dbsize", &[0, 1, 3], ":1001|");
    check(ALIKE, |world| world.dead = vec![0, 3], "keys *", &[0, 1, 2], "*2|$2|k2|$2|k1|");
    check(ALIKE, |world| world.down = vec![1], "dbsize", &[2, 3], ":1100|");
    check(ALIKE, |world| world.down = vec![1, 2], "dbsize", &[0, 3], ":1001|");
    let lost = "-ERR Storage: Datastore refused connection (no rack could answer for all keys)|";
    check(ALIKE, |world| world.dead = vec![1, 3], "dbsize", &[0, 1, 3], lost);
}

#[test]
fn the_scan_restarts_where_racks_have_different_ranges() {
    check(UNLIKE, |world| world.dead = vec![1], "dbsize", &[0, 1, 2, 3], ":1100|");
    check(UNLIKE, |world| world.dead = vec![0, 3], "dbsize", &[0, 1, 2, 3, 4], ":10000|");
    check(UNLIKE, |world| world.down = vec![0, 3], "keys *", &[4], "*1|$2|k4|");
}

#[test]
fn another_datacenter_is_asked_where_that_may_be() {
    let topology = "a/r1:9 a/r1:99 b/x:9 b/x:99";
    let lost = "-ERR Storage: Datastore refused connection|";
    check(topology, |world| world.dead = vec![1], "dbsize", &[0, 1], lost);
    let far = |world: &mut World| {
        world.coordinator.settings.route.remote_reads = true;
        world.dead = vec![1];
    };
    check(topology, far, "dbsize", &[0, 1, 3], ":1001|");
    let stays = |world: &mut World| {
        world.coordinator.settings.route.reads_stay = true;
        world.dead = vec![1];
    };
    check(ALIKE, stays, "dbsize", &[0, 1], lost);
}

#[test]
fn c_nodes_are_asked_what_they_know() {
    check(ALIKE, |world| world.c_nodes = vec![1], "dbsize", &[2, 3], ":1100|");
    check(ALIKE, |world| world.c_nodes = vec![1], "keys *", &[0, 1], "*2|$2|k0|$2|k1|");
    let why = "-ERR Dynomite: 'dbsize' was not sent: 127.0.0.2:8101 in rack r1 of a runs C Dynomite, which has no such \
               command, or not with these arguments|";
    check(ALIKE, |world| world.c_nodes = vec![1, 3], "dbsize", &[], why);
}

/// Returns all keys of a whole SCAN. Nodes fail or come back before some of its steps.
#[track_caller]
fn scan(topology: &str, mut before: impl FnMut(usize, &mut World)) -> Result<String, String> {
    let mut world = World::new(topology, RouteSettings::default());
    let (mut cursor, mut keys) = ("0".to_owned(), Vec::new());
    for step in 0..40 {
        before(step, &mut world);
        let (_, client_output) = world.ask(&format!("scan {cursor}"));
        if client_output.starts_with('-') {
            return Err(client_output);
        }
        let words: Vec<&str> = client_output.split('|').collect();
        keys.extend(words.get(5).filter(|key| !key.is_empty()).map(|key| (*key).to_owned()));
        cursor = words[2].to_owned();
        if cursor == "0" {
            return Ok(keys.join(" "));
        }
    }
    Err("no end".to_owned())
}

#[test]
fn a_scan_goes_on_in_another_rack() {
    assert_eq!(scan(ALIKE, |_, _| ()), Ok("k0 k1".to_owned()));
    assert_eq!(scan(ALIKE, |_, world| world.dead = vec![1]), Ok("k0 k3".to_owned()));
    // A failure in the middle of an owner's keys: all of them are returned once more.
    assert_eq!(
        scan(ALIKE, |step, world| world.dead = if step == 1 { vec![0] } else { vec![] }),
        Ok("k0 k2 k3".to_owned())
    );
    assert_eq!(
        scan(ALIKE, |step, world| world.dead = if step > 2 { vec![1] } else { vec![] }),
        Ok("k0 k1 k3".to_owned())
    );
    // To the other rack and back.
    assert_eq!(scan(ALIKE, |_, world| world.dead = vec![0, 3]), Ok("k2 k1".to_owned()));
    let lost = "-ERR Storage: Datastore refused connection (no rack could answer for all keys)|";
    assert_eq!(scan(ALIKE, |_, world| world.dead = vec![1, 3]), Err(lost.to_owned()));
}

#[test]
fn a_scan_restarts_a_limited_number_of_times_where_racks_have_different_ranges() {
    assert_eq!(scan(UNLIKE, |_, world| world.dead = vec![1]), Ok("k0 k2 k3".to_owned()));
    assert_eq!(scan(UNLIKE, |_, world| world.dead = vec![1, 3]), Ok("k0 k2 k4".to_owned()));
    let two = "a/r1:9 a/r1:99 a/r2:50 a/r2:99";
    let lost = "-ERR Storage: Datastore refused connection (no rack could answer for all keys)|";
    assert_eq!(scan(two, |_, world| world.dead = vec![1, 3]), Err(lost.to_owned()));
}

#[test]
fn a_scan_restarts_only_when_the_tokens_of_its_rack_change() {
    for (ring, keys) in [
        ("a/r1:9 a/r2:9 a/r2:99", "k0 k0"),
        ("a/r1:50 a/r1:99 a/r2:9 a/r2:99", "k0 k0 k1"),
        ("a/r1:9 a/r1:99 a/r1:5 a/r2:9", "k0 k2 k0 k1"),
        ("a/r1:9 a/r1:99 a/r0:7 a/r2:50", "k0 k1"),
    ] {
        let change = |step, world: &mut World| {
            if step == 1 {
                *world = World::new(ring, RouteSettings::default());
            }
        };
        assert_eq!(scan(ALIKE, change), Ok(keys.to_owned()), "{ring}");
    }
}

#[test]
fn a_cursor_is_good_at_every_node() {
    // The same cluster, seen from two racks.
    let mut first = World::new("a/r1:9 a/r1:99 a/r2:50 a/r2:99", RouteSettings::default());
    let mut second = World::new("a/r2:99 a/r1:99 a/r1:9 a/r2:50", RouteSettings::default());
    let (asked, keys, cursor) = first.scan("0");
    assert_eq!((asked, keys.as_str()), (vec![0], "k0"));
    // Node 2 of the second view is node 0 of the first.
    let (asked, keys, cursor) = second.scan(&cursor);
    assert_eq!((asked, keys.as_str()), (vec![2], ""));
    let (asked, keys, cursor) = second.scan(&cursor);
    assert_eq!((asked, keys.as_str()), (vec![1], "k1"));
    let (asked, _, cursor) = first.scan(&cursor);
    assert_eq!((asked, cursor.as_str()), (vec![1], "0"));
}
