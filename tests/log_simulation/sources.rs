//! The choice of the datastore from which the others are rebuilt.

use dynomite_log::rules::Rule;
use dynomite_log::{Settings, first_marker};
use dynomite_ring::PeerId;
use dynomite_tests::resp::{request, words};

use crate::datastore::{OWN_DATABASE, Policy};
use crate::histories::{QUORUM, cluster, isolate, resolve_losses, status, stop, values, with_and_without};
use crate::host::Restored;
use crate::outages;
use crate::shards::{HALF, ask, keys};
use crate::world::World;

fn has_diverged(world: &World) -> bool {
    (0..world.nodes.len()).any(|at| !status(world, at).diverged_from.is_empty())
}

#[test]
fn two_datacenters_that_lose_their_markers_choose_one_source() {
    for delay in (0..40).step_by(4) {
        let mut world = cluster(&[1, 1], false);
        assert_eq!(ask(&mut world, 0, 0, "MSET a 1 b 1"), "+OK\r\n");
        (0..2).for_each(|at| world.flush_markers_twice(at));
        // Each write finds the marker missing, and leaves a datastore that ranks higher than its node has reported.
        world.send(0, 1, &words("SET c 1"));
        world.run(delay);
        world.send(1, 2, &words("MSET d 1 e 1"));
        world.run(5000);
        assert!(!has_diverged(&world) && world.is_settled(true), "after {delay} ms");
    }
}

/// The node returns with its datastore and without its log, when the messages on its links are lost.
fn return_without_log(world: &mut World, at: usize) {
    world.kill(at, false);
    world.lose_files(at, false);
    world.run(2500);
    world.cuts.clear();
    world.start(at);
}

#[test]
fn a_datastore_with_decisions_that_the_leader_has_only_proposed_does_not_become_the_source() {
    let mut world = cluster(&[2], false);
    let leader = world.leader().unwrap();
    let follower = 1 - leader;
    // The follower commits the first decision, and the leader does not learn of that.
    world.cuts.insert((follower, leader));
    world.send(leader, 0, &[words(QUORUM), words("SET first 1")].concat());
    world.run(50);
    isolate(&mut world, follower);
    world.send(leader, 1, &[words(QUORUM), words("SET second 1")].concat());
    world.run(50);
    let rebuilds = status(&world, leader).counts.rebuilds;
    return_without_log(&mut world, follower);
    assert_eq!(keys(&mut world), ["first", "second"]);
    assert_eq!(status(&world, leader).counts.rebuilds, rebuilds);
}

/// A plain cluster changes to the log, and the only replica of one key is killed before a comparison has spread that key.
fn keys_after_change(policy: Policy) -> Vec<String> {
    let mut world = cluster(&[3], true);
    (0..3).for_each(|at| world.kill(at, true));
    for at in 0..3 {
        world.empty_datastore(at);
        let [field, marker] = first_marker(&world.topology(at).owned_tokens(true)[&PeerId::SELF], 1);
        let [markers, _] = Settings::default().own_keys();
        let (millis, node) = (world.wall_millis(at), &mut world.nodes[at]);
        let note = request([&b"HSET"[..], markers.as_bytes(), &field, &marker]);
        node.datastore.serve(&mut OWN_DATABASE.into(), &note, millis);
        node.datastore.serve(&mut 0, &words(["MSET all 1 gone 1", "MSET all 1 gone 1 stray 1"][at / 2]), millis);
        node.policy = policy;
        world.start(at);
    }
    world.run(4000);
    assert_eq!(ask(&mut world, 0, 0, "INCR all"), ":2\r\n");
    world.kill(2, true);
    assert_eq!(ask(&mut world, 0, 0, "DEL gone"), ":1\r\n");
    world.start(2);
    keys(&mut world)
}

#[test]
fn a_rebuild_after_the_change_to_the_log_keeps_a_key_that_no_other_replica_has() {
    assert_eq!(keys_after_change(Policy::NoEviction), ["all", "stray"]);
    assert_eq!(keys_after_change(Policy::AllKeys), ["all"]);
}

#[test]
fn the_only_replica_reports_no_loss_after_a_flush_of_its_marker() {
    let mut world = crate::histories::cluster(&[1], false);
    assert_eq!(ask(&mut world, 0, 0, "INCR n"), ":1\r\n");
    world.run(5000);
    world.flush_markers_twice(0);
    assert_eq!(ask(&mut world, 0, 0, "INCR n"), ":2\r\n");
    world.run(3000);
    assert_eq!(ask(&mut world, 0, 0, "INCR n"), ":3\r\n");
    assert_eq!(outages::lost(&world), 0);
}

#[test]
fn a_rebuild_from_a_former_leader_gets_the_key_that_a_void_decision_has_deleted_there() {
    for deletion in ["DEL k", "FLUSHDB"] {
        let mut world = cluster(&[3], false);
        let former = world.leader().unwrap();
        assert_eq!(ask(&mut world, former, 0, &format!("{QUORUM};SET k 1")), "+OK\r\n+OK\r\n");
        world.run(5000);
        isolate(&mut world, former);
        world.send(former, 0, &words(deletion));
        world.run(2500);
        let leader = (0..3).find(|at| *at != former && status(&world, *at).shards_led == 1).unwrap();
        let rebuilt = 3 - former - leader;
        world.kill(rebuilt, false);
        world.lose_files(rebuilt, false);
        world.empty_datastore(rebuilt);
        world.cuts.clear();
        isolate(&mut world, leader);
        world.start(rebuilt);
        world.run(1500);
        world.cuts.clear();
        assert_eq!(keys(&mut world), ["k"], "{deletion}");
        assert_eq!(values(&mut world, "k"), ["1"; 3], "{deletion}");
    }
}

#[test]
fn a_datastore_with_more_entries_and_a_gap_does_not_become_the_source() {
    let case = || {
        let mut world = cluster(&[1, 1], false);
        outages::cut(&mut world, 1);
        assert_eq!(ask(&mut world, 1, 1, "SET dropped earlier"), "+OK\r\n");
        assert_eq!(ask(&mut world, 0, 0, "SET dropped 1"), "+OK\r\n");
        crate::histories::overflow(&mut world, 0);
        for _ in 0..20 {
            ask(&mut world, 1, 1, "INCR n");
        }
        for at in 0..2 {
            world.flush_datastore(at, Some(7));
        }
        world.run(1000);
        world.cuts.clear();
        resolve_losses(&mut world);
        world.run(4000);
        assert_eq!(values(&mut world, "n"), ["20"; 2]);
        values(&mut world, "dropped") == ["1"; 2] && outages::lost(&world) == 0
    };
    for rule in [Rule::GapRank, Rule::SourceStamps] {
        assert_eq!(with_and_without(rule, case), [true, false], "{rule:?}");
    }
}

#[test]
fn a_key_that_only_a_rebuilt_replica_has_kept_is_not_reported_as_lost() {
    let case = || {
        let mut world = cluster(&[2], false);
        assert_eq!(ask(&mut world, 0, 0, "SET k 1 PX 1500"), "+OK\r\n");
        let snapshot = world.snapshot(0);
        assert_eq!(ask(&mut world, 0, 0, "EXPIRE k 1000"), ":1\r\n");
        world.kill(1, true);
        world.lose_files(1, false);
        world.run(1500);
        world.restore(0, &snapshot, Restored::Datastore);
        world.run(500);
        world.start(1);
        assert_eq!(keys(&mut world), ["k"]);
        outages::lost(&world)
    };
    assert_eq!(with_and_without(Rule::Survivor, case), [0, 1]);
}

/// The empty replicas begin a cluster. Then those of `late` start, each with a key. `write` comes before them.
fn start_late_with_keys(late: &[usize], write: Option<&str>) -> World {
    let mut world = cluster(&[3], true);
    for at in 0..3 {
        world.kill(at, true);
    }
    world.run(2500);
    for at in 0..3 {
        world.empty_datastore(at);
        if !late.contains(&at) {
            world.start(at);
        }
    }
    world.run(10_000);
    if let Some(line) = write {
        assert_eq!(ask(&mut world, 1, 1, line), "+OK\r\n");
    }
    for &at in late {
        let millis = world.wall_millis(at);
        world.nodes[at].datastore.serve(&mut 0, &words(&format!("SET old{at} 1")), millis);
        world.start(at);
        world.run(4000);
    }
    world
}

#[test]
fn a_cluster_without_a_write_adopts_the_keys_of_late_replicas() {
    assert_eq!(keys(&mut start_late_with_keys(&[0], None)), ["old0"]);
    assert_eq!(keys(&mut start_late_with_keys(&[2], None)), ["old2"]);
    assert_eq!(keys(&mut start_late_with_keys(&[2, 0], None)), ["old0", "old2"]);
    let mut world = start_late_with_keys(&[0], Some("SET new 1"));
    assert!(status(&world, 0).has_foreign_keys);
    assert_eq!([values(&mut world, "old0"), values(&mut world, "new")], [["1", "", ""], ["", "1", "1"]]);
}

/// Starts a node with 40 keys and two shards. The other owners of one shard have begun without it, and may be out of reach.
fn start_late_for_one_shard(cuts: &[(usize, usize)]) -> World {
    let mut world = crate::shards::start(&[&[0], &[0, HALF], &[0, HALF]]);
    let members = world.members();
    for &at in &members {
        world.kill(at, true);
    }
    world.run(2500);
    for &at in &members {
        world.lose_files(at, false);
        world.empty_datastore(at);
    }
    // The owners of one half begin without the first rack, and those of the other half start with it.
    for at in [2, 5] {
        world.start(at);
    }
    world.run(10_000);
    let millis = world.wall_millis(0);
    for key in 0..40 {
        world.nodes[0].datastore.serve(&mut 0, &words(&format!("SET old{key} 1")), millis);
    }
    world.cuts.extend(cuts);
    for at in [0, 3, 6] {
        world.start(at);
    }
    world.run(5000);
    world.cuts.clear();
    world.run(10_000);
    world
}

#[test]
fn a_node_that_is_late_for_one_of_its_shards_deletes_no_key() {
    for cuts in [&[][..], &[(0, 2), (2, 0), (0, 5), (5, 0)]] {
        let mut world = start_late_for_one_shard(cuts);
        let millis = world.wall_millis(0);
        assert_eq!(world.nodes[0].datastore.keys(millis).len(), 40, "{cuts:?}");
        assert!(status(&world, 0).has_foreign_keys, "{cuts:?}");
        // The cluster must take the import of those keys.
        assert_eq!(ask(&mut world, 0, 0, QUORUM), "+OK\r\n");
        crate::shards::fill(&mut world);
    }
}

#[test]
fn the_pop_of_an_element_whose_push_is_lost_is_no_double_pop() {
    let mut world = cluster(&[3], false);
    assert_eq!(ask(&mut world, 0, 0, "SET old 1"), "+OK\r\n");
    let snapshots = [0, 1, 2].map(|at| world.snapshot(at));
    assert_eq!(ask(&mut world, 0, 0, "RPUSH queue a b c"), ":3\r\n");
    // The logs drop the push, and keep the pop.
    for _ in 0..8 {
        assert_eq!(ask(&mut world, 0, 0, &format!("SET old {}", "x".repeat(400_000))), "+OK\r\n");
        world.run(2200);
    }
    world.send(0, 0, &words("LPOP queue"));
    world.run(50);
    for at in 0..3 {
        world.kill(at, false);
    }
    for (at, snapshot) in snapshots.iter().enumerate() {
        world.restore(at, snapshot, Restored::Datastore);
        world.start(at);
    }
    assert_eq!((resolve_losses(&mut world), keys(&mut world)), (1, vec!["old".to_owned()]));
    assert!(outages::lost(&world) > 0);
    assert_eq!([0, 1, 2].map(|at| status(&world, at).counts.double_pops.count), [0; 3]);
}

#[test]
fn a_replay_does_not_count_a_double_pop_again() {
    let mut world = cluster(&[1, 1], false);
    assert_eq!(ask(&mut world, 0, 0, "RPUSH queue a b c"), ":3\r\n");
    let snapshot = world.snapshot(0);
    outages::cut(&mut world, 1);
    for at in 0..2 {
        assert_eq!(ask(&mut world, at, at, "LPOP queue"), "$1\r\na\r\n");
    }
    world.cuts.clear();
    let double_pops = |world: &World| status(world, 0).counts.double_pops.count;
    while double_pops(&world) == 0 {
        assert!(world.now < 60_000);
        world.run(10);
    }
    world.restore(0, &snapshot, Restored::Datastore);
    assert_eq!(keys(&mut world), ["queue"]);
    assert_eq!((double_pops(&world), status(&world, 0).counts.rebuilds), (1, 0));
}

#[test]
fn a_datastore_from_before_a_flush_is_reported_in_a_replay_and_in_a_rebuild() {
    for (millis, rebuilds) in [(0, 0), (10_000, 1)] {
        let mut world = cluster(&[3], true);
        crate::shards::fill(&mut world);
        let snapshot = world.snapshot(2);
        assert_eq!(ask(&mut world, 0, 0, "FLUSHALL"), "+OK\r\n");
        world.run(millis);
        // No file has the flush after these restarts.
        for at in (0..3).filter(|_| rebuilds > 0) {
            stop(&mut world, at);
            world.start(at);
            world.run(3000);
        }
        let before = status(&world, 2).counts.rebuilds;
        world.restore(2, &snapshot, Restored::Datastore);
        world.restart_datastore(1);
        assert_eq!(keys(&mut world), [] as [String; 0]);
        assert_eq!(status(&world, 2).counts.rebuilds - before, rebuilds);
        assert_eq!([0, 1, 2].map(|at| status(&world, at).counts.flushes_repeated), [0, 0, 1]);
    }
}
