//! Timestamps, the choice of the newest reply, and the requests that repairs cause.

mod write_order;

use std::time::Duration;

use dynomite_base::Stat;
use dynomite_protocol::Fault;
use dynomite_protocol::resp::encode;
use dynomite_ring::ConsistencyLevel;

use super::*;
use crate::coordinator::effects::{ClientId, Leg};
use crate::coordinator::plan::route::RouteSettings;
use crate::coordinator::testing::{self, Recorder};
use crate::coordinator::{Coordinator, Requester};

/// Replies are written as `E5a`: exists since 5 with the value a; `R5`: removed; `X` or `Xa`: unknown; `+`: another
/// reply.
fn answer(text: &str) -> Vec<u8> {
    if text == "+" {
        return b"+OK\r\n".to_vec();
    }
    let digits = text[1..].bytes().take_while(u8::is_ascii_digit).count();
    let (time, value) = text[1..].split_at(digits);
    let mut frame = format!("*3\r\n$1\r\n{}\r\n", &text[..1]).into_bytes();
    if text.starts_with('X') {
        frame.extend_from_slice(b":0\r\n");
    } else {
        encode::bulk(time.as_bytes(), &mut frame);
    }
    match value {
        "" => frame.extend_from_slice(b"$-1\r\n"),
        value => encode::bulk(value.as_bytes(), &mut frame),
    }
    frame
}

/// The choice with a quorum of 2, while more replies are possible and when none are.
#[track_caller]
fn check_newest(answers: &str, early: Option<&str>, last: Option<&str>) {
    let frames: Vec<_> = answers.split(' ').map(answer).collect();
    let frames: Vec<&[u8]> = frames.iter().map(Vec::as_slice).collect();
    for (is_last, expected) in [(false, early), (true, last)] {
        let taken = newest(&frames, 2, is_last).map(|at| frames[at].to_vec());
        assert_eq!(taken, expected.map(answer), "{answers}, last: {is_last}");
    }
}

#[test]
fn the_newest_is_taken() {
    check_newest("E5a E4b", Some("E5a"), Some("E5a"));
    check_newest("E4b E5a", Some("E5a"), Some("E5a"));
    check_newest("E4b E4b E5a", Some("E5a"), Some("E5a"));
    check_newest("R5 E4b", Some("R5"), Some("R5"));
    check_newest("R4 E5a E4b", Some("E5a"), Some("E5a"));
    // Without a contradiction the majority decides, or a replica with a recorded time.
    check_newest("E5a E5a", None, None);
    check_newest("X X E5a", None, None);
    check_newest("X E5a", None, Some("E5a"));
    check_newest("Xa Xb", None, None);
    check_newest("X E4b E5a", Some("E5a"), Some("E5a"));
    check_newest("+ +", None, None);
    check_newest("+ E5a E4a", Some("E5a"), Some("E5a"));
}

#[test]
fn equal_times_are_decided_by_majority_or_deterministically() {
    check_newest("E5a E5b", None, Some("E5b"));
    check_newest("E5b E5a", None, Some("E5b"));
    check_newest("E5a E5a E5b", Some("E5a"), Some("E5a"));
    check_newest("E5a E5b E4c", None, Some("E5b"));
    check_newest("R5 E5a", None, Some("R5"));
}

/// A key expires, or is evicted, on one replica before the others.
#[test]
fn an_expired_value_beats_only_older_values() {
    check_newest("G5 E5a", Some("E5a"), Some("E5a"));
    check_newest("G5 G5 E5a", Some("E5a"), Some("E5a"));
    check_newest("G6 E5a E5a", Some("G6"), Some("G6"));
    check_newest("G5 E6a", Some("E6a"), Some("E6a"));
    check_newest("G5 R5", Some("R5"), Some("R5"));
}

const CLIENT: ClientId = ClientId(0);

struct World {
    coordinator: Coordinator,
    recorder: Recorder,
    /// Replicas that were asked and have not answered, in order.
    asked: Vec<(u32, Leg)>,
    now: Moment,
}

impl World {
    fn new(topology: &str, level: ConsistencyLevel) -> World {
        let mut coordinator = testing::coordinator(topology, RouteSettings::default());
        coordinator.control.switches.set_read_consistency(level);
        coordinator.control.switches.set_write_consistency(level);
        coordinator.control.switches.set_read_repairs(true);
        coordinator.connect(CLIENT, Requester::Client, Moment(0));
        for peer in 0..9 {
            Script::ALL
                .into_iter()
                .for_each(|script| coordinator.flight.repair_state.known.learn(PeerId(peer), script));
        }
        World { coordinator, recorder: Recorder::default(), asked: Vec::new(), now: Moment(0) }
    }

    fn quorum() -> World {
        World::new("a/r1:0 a/r2:0 a/r3:0", ConsistencyLevel::DcQuorum)
    }

    /// Describes the effects. Scripts have their names, and times are relative to the clock.
    fn client_output(&mut self) -> String {
        let mut legs = self.recorder.legs.drain(..);
        let mut client_output = Vec::new();
        for line in self.recorder.said.drain(..) {
            if !line.starts_with('=') {
                let who = line.split_once([':', '>']).and_then(|(who, _)| who.parse().ok()).unwrap_or(0);
                self.asked.push((who, legs.next().unwrap()));
            }
            let words = line.split(' ').map(|word| match wire::Script::of_sha(word.as_bytes()) {
                Some(script) => format!("{script:?}"),
                None => word.to_owned(),
            });
            let line = words.collect::<Vec<_>>().join(" ").replace("EVALSHA ", "");
            let text = wire::Script::ALL.into_iter().find(|script| line.contains(&format!("EVAL {} ", script.text())));
            client_output.push(match text {
                Some(script) => line.replace(script.text(), &format!("{script:?}")),
                None => line,
            });
        }
        client_output.join(" | ").replace("._add-set ._rem-set", "+-").replace("._rem-set ._add-set", "-+")
    }

    fn ask(&mut self, line: &str) -> String {
        let (client, now) = (CLIENT, self.now);
        let recorder = std::mem::take(&mut self.recorder);
        self.recorder = testing::ask_in(&mut self.coordinator, recorder, line, |coordinator, request, recorder| {
            coordinator.on_request(client, request, now, recorder);
        });
        self.client_output()
    }

    fn reply(&mut self, who: u32, frame: &[u8]) -> String {
        let at = self.asked.iter().position(|(asked, _)| *asked == who).expect("nobody was asked");
        let (_, leg) = self.asked.remove(at);
        let reply = Reply { frame, is_error: frame.starts_with(b"-") };
        self.coordinator.on_reply(leg, reply, self.now, &mut self.recorder);
        self.client_output()
    }

    fn lose(&mut self, who: u32) -> String {
        let at = self.asked.iter().position(|(asked, _)| *asked == who).expect("nobody was asked");
        let (_, leg) = self.asked.remove(at);
        self.coordinator.on_lost(leg, Fault::PeerLost, self.now, &mut self.recorder);
        self.client_output()
    }

    /// All replicas that were asked send this reply.
    fn all(&mut self, frame: &[u8]) -> String {
        let count = self.asked.len();
        let client_output: Vec<_> = (0..count)
            .map(|_| self.reply(self.asked[0].0, frame))
            .filter(|client_output| !client_output.is_empty())
            .collect();
        client_output.join(" | ")
    }

    fn wait(&mut self, seconds: u64) -> String {
        self.now = self.now + Duration::from_secs(seconds);
        self.coordinator.on_wake(self.now, &mut self.recorder);
        self.client_output()
    }

    #[track_caller]
    fn ends(&self, stats: &[(Stat, u64)]) {
        assert_eq!(self.coordinator.in_flight(), 0, "something is still outstanding");
        assert_eq!(self.coordinator.flight.repair_state.background_tasks, 0);
        for (stat, count) in stats {
            assert_eq!(self.coordinator.stats.get(*stat), *count, "{stat:?}");
        }
    }
}

fn more(text: &str, ttl: i64, changed: u64) -> Vec<u8> {
    let mut frame = answer(text);
    frame[1] = b'5';
    encode::integer(ttl, &mut frame);
    encode::bulk(changed.to_string().as_bytes(), &mut frame);
    frame
}

fn late(time: u64) -> Vec<u8> {
    let mut frame = b"*2\r\n$1\r\nO\r\n".to_vec();
    encode::bulk(time.to_string().as_bytes(), &mut frame);
    frame
}

#[test]
fn a_write_gets_a_timestamp_and_its_usual_reply() {
    let mut world = World::quorum();
    let set = "Set 3 k +- SET 0 1000 v";
    assert_eq!(world.ask("set k v"), format!("{set} | 1:{set} | 2:{set}"));
    assert_eq!(world.reply(0, b"+OK\r\n"), "");
    assert_eq!(world.reply(2, b"+OK\r\n"), "=+OK");
    assert_eq!(world.reply(1, b"+OK\r\n"), "");
    let set = "Set 3 k +- SET 0 1001 w";
    assert_eq!(world.ask("set k w"), format!("{set} | 1:{set} | 2:{set}"));
    world.all(b"+OK\r\n");
    world.ends(&[(Stat::quorum_mismatches, 0)]);
}

#[test]
fn requests_of_one_batch_have_times_of_their_own() {
    let mut world = World::quorum();
    for (line, time) in [("set k 1", 1000), ("append k 2", 1001), ("del k", 1002), ("mset j 1 k 2", 1003)] {
        let client_output = world.ask(line);
        assert!(client_output.contains(&format!(" {time}")), "{client_output}");
    }
}

#[test]
fn the_newest_value_is_returned_and_sent_to_the_other_replicas() {
    let mut world = World::quorum();
    let get = "Get 3 k +- GET 0 1000";
    assert_eq!(world.ask("get k"), format!("{get} | 1:{get} | 2:{get}"));
    assert_eq!(world.reply(1, &answer("E4old")), "");
    // Two replies are enough, and their times show which is newer.
    assert_eq!(world.reply(2, &answer("E5new")), "2:Get 3 k +- GET 0 1000 more | =$3\r\nnew");
    assert_eq!(world.reply(2, &more("E5new", 250, 0)), "1:Set 3 k +- SET 0 5 new PX 250");
    // Our own reply arrives late and differs as well.
    assert_eq!(world.reply(0, &answer("E3older")), "2:Get 3 k +- GET 0 1000 more");
    assert_eq!(world.reply(2, &more("E6newer", -1, 0)), "Set 3 k +- SET 0 6 newer");
    assert_eq!(world.all(b"+OK\r\n"), "");
    world.ends(&[(Stat::read_repairs, 2), (Stat::read_repairs_failed, 0), (Stat::quorum_mismatches, 1)]);
}

#[test]
fn a_late_answer_that_is_newer_repairs_the_majority() {
    let mut world = World::quorum();
    world.ask("hget h f");
    assert_eq!(world.reply(0, &answer("E4old")), "");
    assert_eq!(world.reply(1, &answer("E4old")), "=$3\r\nold");
    assert_eq!(world.reply(2, &answer("R5")), "2:GetField 3 h +- HGET 1 1000 f more");
    let hdel = "RemoveFields 3 h -+ HDEL 1 5 f";
    assert_eq!(world.reply(2, &more("R5", -2, 0)), format!("{hdel} | 1:{hdel}"));
    assert_eq!(world.reply(0, b":1\r\n"), "");
    assert_eq!(world.reply(1, b"-WRONGTYPE no\r\n"), "");
    world.ends(&[(Stat::read_repairs, 1), (Stat::read_repairs_failed, 1)]);
}

/// A replica without the key gets it if most replicas have it. If only one has it, that one may have missed the
/// removal.
#[test]
fn a_replica_without_the_key_gets_the_value_of_the_majority() {
    let mut world = World::quorum();
    world.ask("get k");
    world.reply(0, &answer("E5v"));
    assert_eq!(world.reply(1, &answer("E5v")), "=$1\r\nv");
    assert_eq!(world.reply(2, &answer("X")), "Get 3 k +- GET 0 1000 more");
    assert_eq!(world.reply(0, &more("E5v", -1, 0)), "2:Set 3 k +- SET 0 5 v");
    world.all(b"+OK\r\n");
    world.ask("hget h f");
    world.reply(0, &answer("X"));
    assert_eq!(world.reply(1, &answer("X")), "=$-1");
    assert_eq!(world.reply(2, &answer("E5v")), "", "its removal was forgotten, or it alone was written");
    // Only replicas that have a value get the removal.
    for (answered, client_output) in [("X", ""), ("Xold", "Get 3 j +- GET 0 1000 more")] {
        world.ask("get j");
        world.reply(0, &answer("R5"));
        world.reply(1, &answer("R5"));
        assert_eq!(world.reply(2, &answer(answered)), client_output);
    }
    assert_eq!(world.reply(0, &more("R5", -2, 0)), "2:Remove 3 j -+ DEL 0 5");
    world.all(b":1\r\n");
    world.ends(&[(Stat::read_repairs, 2)]);
}

/// Two datacenters were disconnected from each other, and each is consistent in itself. A read through either of them
/// repairs the one that missed a write, whether it has an older value or none.
#[test]
fn a_datacenter_that_missed_a_write_gets_it() {
    for missed in ["E4old", "X"] {
        for (near, far, source, set) in [("E5new", missed, "", ["2:", "3:"]), (missed, "E5new", "2:", ["", "1:"])] {
            let mut world = World::new("a/r1:0 a/r2:0 b/x:0 b/y:0", ConsistencyLevel::DcEachSafeQuorum);
            world.ask("get k");
            assert_eq!([0, 1].map(|who| world.reply(who, &answer(near))), ["", ""]);
            assert_eq!(world.reply(2, &answer(far)), "");
            let client_output = format!("{source}Get 3 k +- GET 0 1000 more | =$3\r\nnew");
            assert_eq!(world.reply(3, &answer(far)), client_output, "{near} here, {far} there");
            let set = set.map(|who| format!("{who}Set 3 k +- SET 0 5 new")).join(" | ");
            assert_eq!(world.all(&more("E5new", -1, 0)), set);
            world.all(b"+OK\r\n");
            world.ends(&[(Stat::read_repairs, 2)]);
        }
    }
}

/// With two racks there is no majority against a value that one of them has. A read returns it, so the other rack gets
/// it.
#[test]
fn of_two_racks_one_that_has_nothing_gets_what_the_other_has() {
    let two = || World::new("a/r1:0 a/r2:0", ConsistencyLevel::DcQuorum);
    for (read, get, put) in [
        ("get k", "Get 3 k +- GET 0 1000 more", "1:Set 3 k +- SET 0 5 v"),
        ("hget h f", "GetField 3 h +- HGET 1 1000 f more", "1:Put 3 h +- HSET 0 1 5 0 f v"),
        ("zscore z m", "GetField 3 z +- ZSCORE 1 1000 m more", "1:Put 3 z +- ZADD 0 1 5 0 v m"),
    ] {
        let mut world = two();
        world.ask(read);
        world.reply(0, &answer("E5v"));
        assert_eq!(world.reply(1, &answer("X")), format!("{get} | =$1\r\nv"));
        assert_eq!(world.reply(0, &more("E5v", -1, 0)), put);
        world.all(b"+OK\r\n");
        world.ends(&[(Stat::read_repairs, 1)]);
    }
    // Not while a replica has not replied that may know of a removal.
    let mut world = World::new("a/r1:0 a/r2:0 a/r3:0 b/x:0", ConsistencyLevel::DcEachSafeQuorum);
    world.ask("get k");
    world.reply(0, &answer("E5v"));
    world.reply(1, &answer("E5v"));
    world.lose(2);
    assert_eq!(world.reply(3, &answer("X")), "=$1\r\nv");
    // A key that is about to expire is not copied to replicas where it has already expired.
    let mut world = two();
    world.ask("get k");
    world.reply(0, &answer("E5v"));
    assert_eq!(world.reply(1, &answer("G5")), "Get 3 k +- GET 0 1000 more | =$1\r\nv");
    assert_eq!(world.reply(0, &more("E5v", 300, 0)), "");
    world.ends(&[(Stat::read_repairs, 0), (Stat::read_repairs_failed, 0)]);
}

/// A replica that missed EXPIRE would keep the value forever.
#[test]
fn an_expired_key_is_removed_at_other_replicas() {
    let mut world = World::quorum();
    world.ask("get k");
    world.reply(0, &answer("E5v"));
    assert_eq!(world.reply(1, &answer("G6")), "1:Get 3 k +- GET 0 1000 more | =$-1");
    assert_eq!(world.reply(2, &answer("G6")), "");
    assert_eq!(world.reply(1, &more("G6", -2, 0)), "Remove 3 k -+ DEL 0 6");
    world.all(b":1\r\n");
    world.ends(&[(Stat::read_repairs, 1)]);
}

#[test]
fn a_repair_that_cannot_be_made() {
    let mut world = World::quorum();
    world.ask("get k");
    world.reply(1, &answer("E4old"));
    world.reply(2, &answer("E5new"));
    assert_eq!(world.lose(2), "", "who has the newest is gone");
    assert_eq!(world.reply(0, &answer("E5new")), "");
    world.ends(&[(Stat::read_repairs, 0), (Stat::read_repairs_failed, 1)]);
    // Removed meanwhile, and replaced by a newer write.
    world.ask("get k");
    world.reply(1, &answer("E4old"));
    world.reply(0, &answer("E5new"));
    assert_eq!(world.reply(0, &more("X", -2, 0)), "");
    assert_eq!(world.reply(2, &answer("E4old")), "Get 3 k +- GET 0 1000 more");
    assert_eq!(world.reply(0, &more("E7x", -1, 0)), "2:Set 3 k +- SET 0 7 x");
    assert_eq!(world.reply(2, &late(9)), "");
    world.ends(&[(Stat::read_repairs, 0), (Stat::read_repairs_failed, 1)]);
}

#[test]
fn a_read_modify_write_is_repaired_when_it_has_settled() {
    let mut world = World::quorum();
    world.ask("get k");
    world.reply(0, &answer("E900six"));
    assert_eq!(world.reply(1, &answer("E4five")), "Get 3 k +- GET 0 1000 more | =$3\r\nsix");
    assert_eq!(world.reply(0, &more("E900six", -1, 900)), "");
    assert_eq!(world.reply(2, &answer("E4five")), "Get 3 k +- GET 0 1000 more");
    assert_eq!(world.reply(0, &more("E900six", -1, 900)), "");
    // Only once, although several reads have detected it.
    let get = "Get 3 k +- GET 0 1000";
    assert_eq!(world.wait(1), "");
    assert_eq!(world.wait(1), format!("{get} | 1:{get} | 2:{get}"));
    world.recorder.epoch_micros = 9_000_000;
    world.reply(0, &answer("E900six"));
    world.reply(1, &answer("E900six"));
    assert_eq!(world.reply(2, &answer("E4five")), "Get 3 k +- GET 0 1000 more");
    assert_eq!(world.reply(0, &more("E900six", -1, 900)), "2:Set 3 k +- SET 0 900 six");
    world.all(b"+OK\r\n");
    world.ends(&[(Stat::read_repairs, 1)]);
}

#[test]
fn different_values_with_equal_times_are_read_again() {
    let mut world = World::quorum();
    world.ask("get k");
    world.reply(0, &answer("E5five"));
    assert_eq!(world.reply(1, &answer("E5six")), "", "the third one decides");
    assert_eq!(world.reply(2, &answer("E5six")), "=$3\r\nsix");
    let get = "Get 3 k +- GET 0 1000";
    assert_eq!(world.wait(2), format!("{get} | 1:{get} | 2:{get}"));
    world.reply(0, &answer("E5five"));
    world.reply(1, &answer("E5six"));
    assert_eq!(world.reply(2, &answer("E5six")), "1:Get 3 k +- GET 0 1000 more");
    assert_eq!(world.reply(1, &more("E5six", -1, 0)), "Set 3 k +- SET 0 5 six");
    world.all(b"+OK\r\n");
    world.ends(&[(Stat::read_repairs, 1)]);
}

#[test]
fn a_write_that_comes_too_late_is_sent_again() {
    let mut world = World::quorum();
    world.ask("set k v");
    assert_eq!(world.reply(1, &late(5000)), "");
    let again = "Set 3 k +- SET 0 5001 v";
    assert_eq!(world.reply(2, &late(5000)), format!("{again} | 1:{again} | 2:{again}"));
    assert_eq!(world.reply(0, b"+OK\r\n"), "", "the first round's");
    assert_eq!(world.reply(0, b"+OK\r\n"), "");
    assert_eq!(world.reply(1, b"+OK\r\n"), "=+OK");
    assert_eq!(world.reply(2, b"+OK\r\n"), "");
    let next = "Set 3 k +- SET 0 5002 w";
    assert_eq!(world.ask("set k w"), format!("{next} | 1:{next} | 2:{next}"), "the key's next write is ahead at once");
    world.all(b"+OK\r\n");
    world.ends(&[(Stat::write_retries, 1)]);
    // Most replicas have accepted the write. One of them has a newer value, which does not matter.
    world.ask("set j v");
    world.reply(1, &late(5000));
    world.reply(0, b"+OK\r\n");
    assert_eq!(world.reply(2, b"+OK\r\n"), "=+OK");
    // One replica accepted it, one skipped it, one is down: the write must not be acknowledged.
    world.ask("set i v");
    world.reply(1, &late(4000));
    world.lose(2);
    let again = "Set 3 i +- SET 0 4001 v";
    assert_eq!(world.reply(0, b"+OK\r\n"), format!("{again} | 1:{again} | 2:{again}"));
    world.all(b"+OK\r\n");
    world.ends(&[(Stat::write_retries, 2)]);
}

#[test]
fn retries_of_a_write_are_limited() {
    let mut world = World::quorum();
    world.ask("set k v");
    for round in 1..u64::from(TRIES_MAX) {
        world.reply(0, &late(round * 10_000));
        assert!(world.reply(1, &late(round * 10_000)).starts_with("Set"));
        world.reply(2, &late(round * 10_000));
    }
    world.reply(0, &late(90_000));
    let error = "=-ERR Dynomite: Failed to achieve Quorum: newer writes of the key";
    assert_eq!(world.reply(1, &late(90_000)), error);
    world.all(&late(90_000));
    world.ends(&[(Stat::write_retries, u64::from(TRIES_MAX) - 1), (Stat::quorum_lost, 1)]);
}

#[test]
fn a_replica_without_the_script_gets_its_text() {
    let mut world = World::quorum();
    world.ask("set k v");
    let noscript = b"-NOSCRIPT No matching script. Please use EVAL.\r\n";
    assert_eq!(world.reply(1, noscript), "1:EVAL Set 3 k +- SET 0 1000 v");
    world.reply(0, b"+OK\r\n");
    assert_eq!(world.reply(1, b"+OK\r\n"), "=+OK");
    assert_eq!(world.reply(2, noscript), "2:EVAL Set 3 k +- SET 0 1000 v", "also when all is decided");
    assert_eq!(world.reply(2, b"+OK\r\n"), "");
    world.ask("get k");
    world.reply(0, &answer("E5a"));
    world.reply(1, &answer("E4b"));
    assert_eq!(world.reply(0, noscript), "EVAL Get 3 k +- GET 0 1000 more");
    assert_eq!(world.reply(0, &more("E5a", -1, 0)), "1:Set 3 k +- SET 0 5 a");
    assert_eq!(world.reply(1, noscript), "1:EVAL Set 3 k +- SET 0 5 a");
    world.reply(1, b"+OK\r\n");
    world.reply(2, &answer("E5a"));
    world.ends(&[(Stat::read_repairs, 1)]);
}

/// A request sent by digest could be overtaken by one sent with the text. So a replica that has lost one script gets
/// only texts.
#[test]
fn scripts_that_were_not_seen_to_run_go_as_text() {
    let mut world = World::new("a/r1:0 a/r2:0", ConsistencyLevel::DcQuorum);
    world.coordinator.flight.repair_state.known = LoadedScripts::default();
    let (set, get) = ("Set 3 k +- SET 0 1000 v", "Get 3 k +- GET 0 1000");
    assert_eq!(world.ask("set k v"), format!("EVAL {set} | 1:EVAL {set}"));
    world.all(b"+OK\r\n");
    let set = "Set 3 k +- SET 0 1001 w";
    assert_eq!(world.ask("set k w"), format!("{set} | 1:{set}"));
    assert_eq!(world.ask("get k"), format!("EVAL {get} | 1:EVAL {get}"));
    assert_eq!(world.reply(1, b"-NOSCRIPT\r\n"), format!("1:EVAL {set}"));
    let set = "Set 3 k +- SET 0 1002 x";
    assert_eq!(world.ask("set k x"), format!("{set} | 1:EVAL {set}"));
}

#[test]
fn c_nodes_and_other_datacenters_get_the_text() {
    let mut world = World::new("a/r1:0 a/r2:0 a/r3:0 b/x:0 b/y:0", ConsistencyLevel::DcQuorum);
    world.recorder.c_nodes = vec![1];
    let (sha, text) = ("Set 3 k +- SET 0 1000 v", "EVAL Set 3 k +- SET 0 1000 v");
    assert_eq!(world.ask("set k v"), format!("{sha} | 1:{text} | 2:{sha} | 3>{text}"));
    // Inside a script, commands that a C node does not know are no problem, but long keys are.
    world.recorder.c_nodes = vec![1];
    assert!(world.ask("getex k ex 5").contains("1:EVAL Run 3 k +- GETEX"));
    let mut world = World::quorum();
    world.recorder.c_nodes = vec![1];
    let client_output = world.ask(&format!("set {} v", "k".repeat(20_000)));
    assert!(client_output.starts_with("=-ERR Dynomite: 'set' was not sent"), "{client_output}");
}

#[test]
fn a_removal_that_all_have_seen_is_forgotten() {
    let mut world = World::new("a/r1:0 a/r2:0", ConsistencyLevel::DcQuorum);
    world.ask("del k");
    assert_eq!(world.all(b":1\r\n"), "=:1");
    assert_eq!(world.wait(1), "");
    let clean = "Clean 3 k +- CLEAN 0 1000";
    assert_eq!(world.wait(1), format!("{clean} | 1:{clean}"));
    world.all(b":1\r\n");
    world.ends(&[]);
    // Not if one replica did not confirm it.
    world.ask("hdel h f");
    world.reply(0, b":1\r\n");
    world.reply(1, b"-LOADING\r\n");
    world.ask("srem s m");
    world.reply(0, b":1\r\n");
    world.lose(1);
    assert_eq!(world.wait(5), "");
    world.ends(&[]);
}

/// That datacenter keeps its record, or still has the value.
#[test]
fn a_removal_is_not_forgotten_if_another_datacenter_gets_only_a_copy() {
    for answer in [&b":1\r\n"[..], b"-LOADING\r\n"] {
        let mut world = World::new("a/r1:0 a/r2:0 b/x:0 b/y:0", ConsistencyLevel::DcQuorum);
        world.ask("del k");
        world.reply(0, b":1\r\n");
        world.reply(1, b":1\r\n");
        world.all(answer);
        assert_eq!(world.wait(2), "");
    }
}

#[test]
fn a_connection_with_another_level() {
    let mut world = World::quorum();
    world.coordinator.clients[0].as_mut().unwrap().levels.read = ConsistencyLevel::DcOne;
    world.coordinator.clients[0].as_mut().unwrap().levels.write = ConsistencyLevel::DcOne;
    assert_eq!(world.ask("get k"), "get k");
    assert_eq!(world.reply(0, b"$1\r\nv\r\n"), "=$1\r\nv");
    // The other keys depend on its time.
    let incr = "Run 3 k +- INCR k 1000 0  0 k";
    assert_eq!(world.ask("incr k"), format!("{incr} | 1:{incr} | 2:{incr}"));
    assert_eq!(world.reply(0, b"$16\r\n9007199254740993\r\n"), "=:9007199254740993");
    world.all(b":1\r\n");
    assert!(world.ask("set k v").starts_with("Set 3 k +- SET"));
    assert!(world.reply(0, &late(5000)).starts_with("Set 3 k +- SET 0 5001"));
    world.asked.clear();
}

#[test]
fn the_time_of_a_command_that_no_script_can_run_is_recorded_afterwards() {
    let mut world = World::new("a/r1:0 a/r2:0 b/x:0", ConsistencyLevel::DcQuorum);
    let (eval, stamp) = ("eval x 1 k", "Stamp 3 k +- STAMP 0 1000");
    assert_eq!(world.ask("eval x 1 k"), format!("{eval} | 1:{eval} | 2>{eval} | {stamp} | 1:{stamp} | 2>EVAL {stamp}"));
    world.reply(0, b":1\r\n");
    assert_eq!(world.reply(1, b":1\r\n"), "=:1");
    assert_eq!(world.all(b"+OK\r\n"), "");
    world.ends(&[(Stat::late_replies, 0)]);
}

#[test]
fn keys_of_several_owners() {
    let mut world = World::new("a/r1:4294967295 a/r1:2147483648 a/r2:0", ConsistencyLevel::DcQuorum);
    let (foo, bar) = ("Remove 3 foo -+ DEL 0 1000", "Remove 3 bar -+ DEL 0 1000");
    assert_eq!(world.ask("del foo bar"), format!("{foo} | 2:{foo} | 1:{bar} | 2:{bar}"));
    assert_eq!(world.all(b":1\r\n"), "=:2");
}

#[test]
fn nothing_is_rewritten_where_nothing_can_be_repaired() {
    for (topology, client_output) in [("a/r1:0", "get bar"), ("a/r1:4294967295 a/r1:2147483648", "1:get bar")] {
        assert_eq!(World::new(topology, ConsistencyLevel::DcQuorum).ask("get bar"), client_output);
    }
    assert_eq!(World::new("a/r1:0 a/r2:0", ConsistencyLevel::DcOne).ask("set k v"), "set k v | 1:set k v");
    let mut world = World::quorum();
    world.coordinator.control.switches.set_read_repairs(false);
    assert_eq!(world.ask("get k"), "get k | 1:get k", "nor is anybody asked beyond a quorum");
}
