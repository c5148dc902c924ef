//! Decisions that become void, because the leader is cut off or its datastore has not answered them.

use dynomite_log::rules::{Rule, WITHOUT};
use dynomite_tests::resp::words;

use crate::datastore::{Datastore, texts};
use crate::histories::{QUORUM, cluster, isolate, values, with_and_without};
use crate::shards::{ask, fill, replies};
use crate::votes::at_quorum;
use crate::world::World;

type Exchange = (&'static [&'static str], &'static str);

/// The next leader repeats these writes.
const REPEATED: Exchange = (&["INCR n", "RPUSH list b"], ":2\r\n:2\r\n");
/// The time of this wait is over before there is a next leader, but the list was never empty.
const OVERDUE: Exchange = (&["BLPOP list 0.3"], "*2\r\n$4\r\nlist\r\n$1\r\na\r\n");

fn replies_of(world: &World) -> String {
    String::from_utf8(world.replies.iter().flat_map(|(_, bytes)| bytes.clone()).collect()).unwrap()
}

fn send(world: &mut World, entry: usize, lines: &[&str]) {
    world.replies.clear();
    world.send(entry, 0, &lines.iter().flat_map(|line| words(line)).collect::<Vec<u8>>());
}

/// Returns a cluster with two keys, its leader, and the node of its client.
fn start(seed: u64, racks: usize) -> (World, usize, usize) {
    let mut world = World::new(fastrand::Rng::with_seed(seed), &[racks]);
    world.run(5000);
    let leader = world.leader().unwrap();
    let entry = (leader + seed as usize) % racks;
    send(&mut world, entry, &["DYNO_CONFIG:CONN_CONSISTENCY dc_quorum", "INCR n", "RPUSH list a"]);
    world.run(2500);
    assert_eq!(replies_of(&world), "+OK\r\n:1\r\n:1\r\n", "seed {seed}");
    (world, leader, entry)
}

/// The leader's datastore pauses before a client's requests, which get these replies.
fn values_after_losses(seed: u64, racks: usize, (requests, replies): Exchange) -> Vec<String> {
    let (mut world, leader, entry) = start(seed, racks);
    world.nodes[leader].datastore_paused_until = world.now + 3000;
    send(&mut world, entry, requests);
    world.run(2500);
    assert_eq!(replies_of(&world), replies, "seed {seed}");
    values_of_survivor(world, leader, seed)
}

/// The same with two racks, but the other host is lost in the moment of the acknowledgement.
fn values_after_acknowledgement(seed: u64) -> Vec<String> {
    let (mut world, leader, entry) = start(seed, 2);
    world.nodes[leader].datastore_paused_until = world.now + 2500;
    send(&mut world, entry, REPEATED.0);
    let end = world.now + 4000;
    while world.replies.is_empty() && world.now < end {
        world.step();
    }
    assert_eq!(replies_of(&world), REPEATED.1, "seed {seed}");
    values_of_survivor(world, leader, seed)
}

/// Every host but the first leader loses its log and its data. Returns the values that each replica has in the end.
fn values_of_survivor(mut world: World, leader: usize, seed: u64) -> Vec<String> {
    let racks = world.nodes.len();
    let others = || (0..racks).filter(|at| *at != leader);
    for at in others() {
        world.kill(at, true);
        world.lose_files(at, false);
        world.nodes[at].datastore = Datastore::new(seed);
    }
    world.run(1000);
    others().for_each(|at| world.start(at));
    world.run(10_000);
    assert!(world.is_settled(true), "seed {seed}");
    let values = |at: usize| {
        let (millis, datastore) = (world.wall_millis(at), &mut world.nodes[at].datastore);
        [datastore.ask(&[b"GET", b"n"], millis), datastore.ask(&[b"LRANGE", b"list", b"0", b"-1"], millis)]
            .concat()
            .join(" ")
    };
    (0..racks).map(values).collect()
}

#[test]
fn a_void_write_does_not_count_if_only_its_leader_survives() {
    for (seed, racks) in (0..4).flat_map(|seed| [(seed, 2), (seed, 3)]) {
        assert_eq!(values_after_losses(seed, racks, REPEATED), vec!["2 a b"; racks], "seed {seed}");
        assert_eq!(values_after_losses(seed, racks, OVERDUE), vec!["1"; racks], "seed {seed}");
    }
}

/// The keys that a script has not declared get no images either.
#[test]
fn without_the_images_the_acknowledgement_waits_for_the_copy() {
    WITHOUT.set(Some(Rule::Suspects));
    for seed in 0..4 {
        assert_eq!(values_after_acknowledgement(seed), ["2 a b"; 2], "seed {seed}");
    }
    assert_eq!(values_after_losses(0, 2, (REPEATED.0, "")), ["3 a b b"; 2]);
}

#[test]
fn an_image_in_a_void_decision_is_logged_again() {
    let (mut world, leader, followers) = at_quorum();
    // Only the leader notices that this key differs.
    let millis = world.wall_millis(leader);
    world.nodes[leader].datastore.ask(&[b"SET", b"n", b"5"], millis);
    world.send(followers[0], 9, &words("INCR n"));
    world.run(100);
    world.cuts.extend(followers.iter().flat_map(|at| [(leader, *at), (*at, leader)]));
    world.send(leader, leader, &words("INCR open"));
    world.run(8000);
    world.cuts.clear();
    world.run(5000);
    assert_eq!(world.nodes[leader].writer.as_ref().unwrap().status().counts.decisions_void, 2);
    for node in &mut world.nodes {
        assert_eq!(node.datastore.ask(&[b"GET", b"n"], millis), ["6"]);
    }
}

/// Cuts off a leader, which then executes three decisions. Its files are not synced since.
fn with_open_decisions() -> (World, usize, [usize; 2]) {
    let (mut world, leader, followers) = at_quorum();
    world.run(2001 - (world.now + 1000 - 100 * leader as u64) % 1000);
    world.cuts.extend(followers.iter().flat_map(|at| [(leader, *at), (*at, leader)]));
    for (client, key) in (10..).zip(["a", "b", "c"]) {
        world.send(leader, client, &words("DYNO_CONFIG:CONN_CONSISTENCY dc_quorum"));
        world.send(leader, client, &words(&format!("INCR {key}")));
        world.run(10);
    }
    assert_eq!(void_keys(&mut world, leader), 3);
    (world, leader, followers)
}

/// The same, and the others go on without that leader.
fn with_void_decisions() -> (World, usize) {
    let (mut world, leader, followers) = with_open_decisions();
    world.run(8000);
    (0..20).for_each(|_| assert_eq!(ask(&mut world, followers[0], followers[0], "SET other 1"), "+OK\r\n"));
    assert_eq!(void_keys(&mut world, leader), 3);
    (world, leader)
}

fn void_keys(world: &mut World, at: usize) -> usize {
    let millis = world.wall_millis(at);
    [b"a", b"b", b"c"].into_iter().filter(|key| world.nodes[at].datastore.ask(&[b"GET", *key], millis) == ["1"]).count()
}

#[test]
fn void_writes_are_undone_wherever_a_full_disk_cuts_the_records() {
    for room in (0..2000).step_by(100) {
        let (mut world, leader) = with_void_decisions();
        world.nodes[leader].disk_room = Some(room);
        world.cuts.clear();
        world.run(3000);
        assert!(std::mem::take(&mut world.nodes[leader].is_disk_full), "{room} bytes");
        world.run(5000);
        assert_eq!(void_keys(&mut world, leader), 0, "{room} bytes");
    }
}

#[test]
fn a_new_incarnation_undoes_all_void_writes_of_the_previous_one() {
    let (unsynced, leader, _) = with_open_decisions();
    for (mut world, leader) in [with_void_decisions(), (unsynced, leader)] {
        world.kill(leader, true);
        world.lose_files(leader, true);
        world.start(leader);
        world.run(3000);
        world.cuts.clear();
        world.run(5000);
        assert_eq!(void_keys(&mut world, leader), 0);
    }
}

#[test]
fn the_only_replica_of_a_datacenter_needs_no_other_one_after_a_decision_that_it_has_not_logged() {
    let faults: [fn(&mut World); 3] =
        [|world| world.nodes[0].is_disk_full = true, |world| world.disconnect(0), |world| world.kill(0, true)];
    for (number, fault) in faults.into_iter().enumerate() {
        let mut world = cluster(&[1, 1], false);
        assert_eq!(ask(&mut world, 0, 0, &format!("{QUORUM};INCR n")), "+OK\r\n:1\r\n");
        isolate(&mut world, 0);
        world.send(0, 0, &words("INCR n"));
        while !world.nodes[0].to_datastore.iter().any(|batch| batch.windows(4).any(|word| word == b"INCR")) {
            world.step();
        }
        world.nodes[0].paused_until = world.now + 21;
        world.run(20);
        let millis = world.wall_millis(0);
        assert_eq!(world.nodes[0].datastore.ask(&[b"GET", b"n"], millis), ["2"]);
        fault(&mut world);
        world.run(500);
        world.nodes[0].is_disk_full = false;
        if world.nodes[0].writer.is_none() {
            world.start(0);
        }
        world.run(1500);
        assert!(!replies(&mut world, 0).starts_with(':'), "fault {number}");
        assert_eq!(ask(&mut world, 0, 1, &format!("{QUORUM};INCR n")), "+OK\r\n:3\r\n", "fault {number}");
        world.cuts.clear();
        assert!(world.rests_after(2000), "fault {number}");
        assert_eq!(world.nodes[1].datastore.ask(&[b"GET", b"n"], millis), ["3"], "fault {number}");
    }
}

#[test]
fn an_entry_whose_id_is_taken_leaves_room_for_the_next_ones() {
    let mut world = cluster(&[1, 1], false);
    for at in [0, 1] {
        world.send(at, at, &words(&format!("XADD s 5 f {at}")));
    }
    world.run(100);
    assert_eq!([0, 1].map(|at| replies(&mut world, at)), ["$3\r\n5-0\r\n"; 2]);
    assert_eq!(ask(&mut world, 0, 0, "XADD s 6 f next"), "$3\r\n6-0\r\n");
    assert!(world.rests_after(4000));
    assert_eq!(crate::outages::counts(&world, 1).effects_failed, 0);
    assert_eq!(ask(&mut world, 1, 1, "XLEN s"), ":3\r\n");
}

#[test]
fn a_void_entry_with_a_higher_id_keeps_no_later_entry_out_of_the_only_stream() {
    let mut world = cluster(&[3], true);
    let leader = world.leader().unwrap();
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    ask(&mut world, leader, 0, &format!("{QUORUM};XADD s 1 f first"));
    world.run(2500);
    isolate(&mut world, leader);
    world.send(leader, 0, &words("XADD s 9 f void"));
    world.run(2500);
    assert_eq!(ask(&mut world, others[0], 1, &format!("{QUORUM};XADD s 5 f next")), "+OK\r\n$3\r\n5-0\r\n");
    others.into_iter().for_each(|at| world.empty_datastore(at));
    world.cuts.clear();
    world.run(8000);
    assert!(ask(&mut world, leader, 2, "XRANGE s 5 5").contains("next"));
}

#[test]
fn the_image_of_an_unlogged_entry_of_a_stream_displaces_no_earlier_entry() {
    let [right, wrong] = with_and_without(Rule::ImageInsertion, || {
        let mut world = cluster(&[1, 1], false);
        ask(&mut world, 0, 0, &format!("{QUORUM};XADD s 1 f v"));
        isolate(&mut world, 0);
        assert_eq!(ask(&mut world, 1, 1, &format!("{QUORUM};XADD s 2 f v")), "+OK\r\n$3\r\n2-0\r\n");
        world.send(0, 0, &words("XADD s 3 f v"));
        while !world.nodes[0].to_datastore.iter().any(|batch| batch.windows(4).any(|word| word == b"XADD")) {
            world.step();
        }
        world.nodes[0].paused_until = world.now + 21;
        world.run(20);
        world.kill(0, true);
        world.start(0);
        world.run(2000);
        world.cuts.clear();
        assert!(world.rests_after(4000));
        let millis = world.wall_millis(0);
        let lengths = [0, 1].map(|at| world.nodes[at].datastore.execute(&words("XLEN s"), millis));
        assert!(lengths.iter().all(|length| length[..] == b":3\r\n"[..]), "{lengths:?}");
        crate::outages::counts(&world, 1).effects_failed
    });
    // An effect that fails depends on a copy from a replica that has it.
    assert_eq!((right, wrong), (0, 1));
}

#[test]
fn a_rebuild_restores_the_key_of_a_decision_that_is_committed_afterwards() {
    let [right, wrong] = with_and_without(Rule::RebuiltDecision, || {
        let mut world = cluster(&[3], false);
        let leader = world.leader().unwrap();
        ask(&mut world, leader, 0, &format!("{QUORUM};SET old 1"));
        let absent = (leader + 1) % 3;
        world.kill(absent, true);
        isolate(&mut world, leader);
        world.send(leader, 0, &words("SET new 1"));
        world.run(2500);
        let millis = world.wall_millis(0);
        assert_eq!(world.nodes[leader].datastore.execute(&words("DEL new"), millis)[..], b":1\r\n"[..]);
        world.cuts.clear();
        // The rebuild needs a source, and begins before the next election.
        let has_begun = (0..1000).any(|_| {
            world.run(1);
            world.rebuild(leader)
        });
        assert!(has_begun);
        world.run(3000);
        world.start(absent);
        world.run(3000);
        values(&mut world, "new").concat()
    });
    assert_eq!([right, wrong], ["111", "11"]);
}

/// Returns the cursor and the keys of a reply to SCAN.
fn page(reply: &str) -> (String, Vec<String>) {
    let mut texts = texts(reply.as_bytes());
    assert!(reply.starts_with("*2"), "{reply}");
    (texts.remove(0), texts)
}

#[test]
fn a_scan_at_a_quorum_level_misses_no_key_that_a_void_write_has_deleted() {
    let (mut world, leader, followers) = at_quorum();
    fill(&mut world);
    let (cursor, mut keys) = page(&ask(&mut world, leader, leader, "SCAN 0 COUNT 4"));
    world.cuts.extend(followers.iter().flat_map(|at| [(leader, *at), (*at, leader)]));
    let all: Vec<String> = (0..40).map(|key| format!("k{key}")).collect();
    world.send(leader, leader, &words(&format!("DEL {}", all.join(" "))));
    world.run(4000);
    assert!(replies(&mut world, leader).starts_with("-ERR"));
    assert_eq!(ask(&mut world, leader, leader, &format!("SCAN {cursor} COUNT 100")), "");
    world.cuts.clear();
    world.run(2000);
    let (cursor, more) = page(&replies(&mut world, leader));
    keys.extend(more);
    assert_eq!((&cursor[..], all.iter().find(|key| !keys.contains(key))), ("0", None));
}
