//! New owners of one range in all racks, and new clusters. Neither can tell by itself which of the two it is.

use dynomite_log::rules::{Rule, WITHOUT};
use dynomite_tests::resp::words;

use crate::histories::{QUORUM, status};
use crate::shards::{HALF, ask, fill, keys, replies, start};
use crate::world::World;

const OLD: [usize; 3] = [0, 2, 4];
const NEW: [usize; 3] = [1, 3, 5];

/// Returns the world, and whether new owners serve their range while all its previous owners are down.
fn join_while_owners_are_down() -> (World, bool) {
    let mut world = start(&[&[0, HALF], &[0, HALF]]);
    fill(&mut world);
    [1, 4].into_iter().for_each(|owner| world.kill(owner, true));
    [0, 3].into_iter().for_each(|beside| world.join(beside, vec![HALF / 2]));
    world.run(8000);
    let serves = [2, 5].iter().any(|new| world.nodes[*new].writer.as_ref().unwrap().is_readable());
    (world, serves)
}

#[test]
fn new_owners_wait_for_the_previous_ones_that_are_down() {
    let (mut world, serves) = join_while_owners_are_down();
    assert!(!serves);
    [1, 4].into_iter().for_each(|owner| world.start(owner));
    assert_eq!(keys(&mut world).len(), 40);
    WITHOUT.set(Some(Rule::Witnesses));
    assert!(join_while_owners_are_down().1);
}

/// Writes eight keys through a new owner. Returns those that were acknowledged.
fn write(world: &mut World, level: &str, prefix: &str) -> Vec<String> {
    let key = |client: usize| format!("{prefix}{client}");
    for client in 0..8 {
        let lines = [format!("DYNO_CONFIG:CONN_CONSISTENCY {level}"), format!("SET {} 1", key(client))];
        world.send(NEW[1], client, &lines.map(|line| words(&line)).concat());
    }
    world.run(3500);
    (0..8).filter(|client| replies(world, *client) == "+OK\r\n+OK\r\n").map(key).collect()
}

/// Returns a cluster with 40 keys, and with new owners of one range that no older node reaches or knows.
fn apart() -> World {
    let mut world = start(&[&[HALF + 1][..]; 3]);
    fill(&mut world);
    world.bytes_max = 1 << 20;
    OLD.into_iter().for_each(|old| world.kill(old, true));
    OLD.into_iter().for_each(|old| world.start(old));
    world.run(5000);
    world.cuts.extend(OLD.into_iter().flat_map(|old| NEW.into_iter().flat_map(move |new| [(old, new), (new, old)])));
    OLD.into_iter().for_each(|beside| world.join(beside, vec![1]));
    OLD.into_iter().for_each(|old| world.nodes[old].place.learns_at = Some(u64::MAX));
    world.run(5000);
    world
}

/// These new owners reach the older nodes, which add them to their rings a little later.
fn meet(world: &mut World, new: &[usize]) {
    world.cuts.retain(|(from, to)| !new.contains(from) && !new.contains(to));
    OLD.into_iter().for_each(|old| world.nodes[old].place.learns_at = Some(world.now + 300));
    world.run(4000);
}

/// Lets the nodes meet, and returns the keys that stay. The older ones must be among them.
fn keys_after_meeting(mut world: World) -> Vec<String> {
    meet(&mut world, &NEW);
    world.run(4000);
    let kept = keys(&mut world);
    assert_eq!(kept.iter().filter(|key| key.starts_with('k')).count(), 40);
    kept
}

/// The new owners take writes, and restart without their logs in these groups. Returns the acknowledged keys from before and
/// after the restarts.
fn restart_while_apart(restarts: &[&[usize]], is_killed: bool) -> (World, Vec<String>) {
    let mut world = apart();
    let before = write(&mut world, "dc_one", "before");
    // These entries outnumber those of the older nodes.
    (0..20).for_each(|_| assert_eq!(ask(&mut world, NEW[1], 9, &format!("SET {} 1", before[0])), "+OK\r\n"));
    for group in restarts {
        for at in *group {
            (world.nodes[*at].is_stopping, world.nodes[*at].has_news) = (!is_killed, true);
        }
        world.run(3000);
        for at in *group {
            world.kill(*at, true);
            world.lose_files(*at, false);
        }
        group.iter().for_each(|at| world.start(*at));
        world.run(6000);
    }
    let after = write(&mut world, "dc_one", "after");
    assert!(!after.is_empty() && write(&mut world, "dc_quorum", "after").is_empty(), "{restarts:?}");
    (world, [before, after].concat())
}

#[test]
fn new_owners_that_reach_no_older_node_lose_no_write_while_one_of_them_has_its_log() {
    let schedules: [&[&[usize]]; 5] = [&[], &[&[1]], &[&[3]], &[&[1, 5]], &[&[1], &[3], &[5]]];
    for (restarts, is_killed) in schedules.into_iter().flat_map(|restarts| [(restarts, false), (restarts, true)]) {
        let (world, written) = restart_while_apart(restarts, is_killed);
        let kept = keys_after_meeting(world);
        assert!(written.iter().all(|key| kept.contains(key)), "{restarts:?}, killed: {is_killed}");
    }
}

#[test]
fn the_older_keys_serve_and_none_is_deleted_if_all_new_owners_lose_their_logs() {
    for is_killed in [false, true] {
        let (mut world, written) = restart_while_apart(&[&NEW], is_killed);
        meet(&mut world, &NEW);
        world.run(4000);
        for at in NEW {
            let millis = world.wall_millis(at);
            let kept = world.nodes[at].datastore.keys(millis);
            assert!(written.iter().all(|key| kept.contains(key)) && !status(&world, at).diverged_from.is_empty());
        }
        let old: Vec<String> = (0..40).map(|key| format!("k{key}")).collect();
        let reads = format!("{QUORUM};EXISTS {}", old.join(" "));
        assert_eq!(ask(&mut world, NEW[0], 20, &reads), "+OK\r\n:40\r\n", "killed: {is_killed}");
        assert!(world.nodes[OLD[0]].writer.as_mut().unwrap().resolve());
        world.run(4000);
        assert_eq!(keys(&mut world).len(), 40);
    }
}

#[test]
fn new_owners_with_full_logs_drop_no_entry_when_they_meet_the_older_nodes() {
    for first_met in [&NEW[..], &NEW[..1], &NEW[2..]] {
        let mut world = apart();
        let written = write(&mut world, "dc_one", "early");
        let filler = format!("SET {} {}", written[0], "x".repeat(300_000));
        (0..4).for_each(|_| assert_eq!(ask(&mut world, NEW[1], 9, &filler), "+OK\r\n"));
        assert!(world.nodes[NEW[1]].writer.as_ref().unwrap().status().is_full);
        // An older node fetches a full log, and applies it late.
        assert_eq!(ask(&mut world, OLD[0], 9, "SET old 1"), "+OK\r\n");
        world.run(1700);
        OLD.into_iter().for_each(|old| world.nodes[old].datastore_paused_until = world.now + 900);
        meet(&mut world, first_met);
        let kept = keys_after_meeting(world);
        assert!(written.iter().all(|key| kept.contains(key)), "{first_met:?}: {written:?}");
    }
}

#[test]
fn a_cluster_that_restarts_without_its_logs_does_not_wait_for_the_owner_of_another_range() {
    let mut world = start(&[&[0, HALF], &[0, HALF], &[0, HALF]]);
    fill(&mut world);
    for at in world.members() {
        let node = &mut world.nodes[at];
        (node.is_stopping, node.forgets, node.has_news) = (true, true, true);
    }
    world.run(5000);
    [0, 3, 4, 6, 7].into_iter().for_each(|at| world.start(at));
    world.run(5000);
    assert!(world.nodes[0].writer.as_ref().unwrap().status().leader.is_some());
}

#[test]
fn a_new_cluster_elects_its_leaders_when_a_late_node_has_started() {
    for late in 1..4 {
        let mut world = World::with_tokens(fastrand::Rng::with_seed(1), &[2], |_| vec![vec![0], vec![HALF]]);
        world.kill(late, true);
        world.run(5000);
        fill(&mut world);
        world.start(late);
        assert_eq!(keys(&mut world).len(), 40, "node {late}");
    }
}
