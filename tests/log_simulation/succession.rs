//! Each shard has a preferred leader, and the lead moves there without an error.

use dynomite_log::NodeFacts;
use dynomite_tests::resp::words;

use crate::histories::{QUORUM, status};
use crate::outages::{count_keys, cut};
use crate::shards::{ask, replies, start};
use crate::world::World;

pub fn avoid_lead(world: &mut World, at: usize, avoids_lead: bool) {
    world.nodes[at].writer.as_mut().unwrap().set_facts(NodeFacts { avoids_lead, ..NodeFacts::default() });
}

fn shards_led(world: &World) -> Vec<usize> {
    let led = |at: usize| world.nodes[at].writer.as_ref().map_or(0, |writer| writer.status().shards_led);
    (0..3).map(|rack| (0..world.nodes.len()).filter(|at| world.nodes[*at].place.rack == rack).map(led).sum()).collect()
}

fn six_shards() -> World {
    let tokens = [1, 2, 3, 4, 5, 6].map(|number| number * (u32::MAX / 6));
    start(&[&tokens, &tokens, &tokens])
}

#[test]
fn the_leaders_return_to_their_racks_after_a_rolling_restart() {
    let mut world = six_shards();
    world.run(6000);
    assert_eq!(shards_led(&world), [2, 2, 2]);
    for rack in 0..3 {
        let nodes: Vec<usize> = world.members().into_iter().filter(|at| world.nodes[*at].place.rack == rack).collect();
        nodes.iter().for_each(|at| world.kill(*at, true));
        world.run(2000);
        assert_eq!(shards_led(&world), [0, 1, 2].map(|other| if other == rack { 0 } else { 3 }));
        nodes.iter().for_each(|at| world.start(*at));
        world.run(7000);
        assert_eq!(shards_led(&world), [2, 2, 2]);
    }
}

#[test]
fn a_full_datastore_leads_only_if_the_others_are_full_too() {
    let mut world = World::new(fastrand::Rng::with_seed(1), &[3]);
    let mut leader_with = |full: [bool; 3]| {
        world.nodes.iter_mut().zip(full).for_each(|(node, is_full)| node.datastore.is_full = is_full);
        world.run(8000);
        world.leader()
    };
    let cases = [[false; 3], [true, false, false], [true; 3], [true, true, false], [false; 3]];
    assert_eq!(cases.map(&mut leader_with), [0, 1, 1, 2, 0].map(Some));
}

/// Clients of all nodes compete for one lock after the other.
#[test]
fn a_planned_change_of_the_leader_fails_no_request_and_gives_no_lock_twice() {
    for (seed, level) in (0..6).flat_map(|seed| [(seed, QUORUM), (seed, "PING")]) {
        let mut world = World::new(fastrand::Rng::with_seed(seed), &[3]);
        world.run(8000);
        (0..6).for_each(|client| _ = ask(&mut world, client % 3, client, level));
        let (mut next, mut granted) = ([0; 6], vec![0; 20_000]);
        (0..6).for_each(|client| world.send(client % 3, client, &words("SET lock0 held NX")));
        for step in 0..12_000 {
            if [1000, 4000].contains(&step) {
                assert_eq!(world.leader() == Some(0), step == 1000);
                avoid_lead(&mut world, 0, step == 1000);
            }
            world.step();
            for client in 0..6 {
                match replies(&mut world, client).as_str() {
                    "" => continue,
                    reply @ ("+OK\r\n" | "$-1\r\n") => granted[next[client]] += usize::from(reply == "+OK\r\n"),
                    other => panic!("seed {seed}, {level}: {other}"),
                }
                next[client] = next.iter().max().unwrap() + usize::from(client % 3 == step % 3);
                world.send(client % 3, client, &words(&format!("SET lock{} held NX", next[client])));
            }
        }
        assert!(next[0] > 100 && granted.iter().all(|count| *count <= 1), "seed {seed}, {level}: {next:?}");
        let void: u64 = (0..3).map(|at| status(&world, at).counts.decisions_void).sum();
        assert_eq!((world.leader(), void), (Some(0), 0), "seed {seed}, {level}");
    }
}

#[test]
fn a_node_that_avoids_the_lead_takes_it_if_no_other_one_wants_it() {
    let mut world = World::new(fastrand::Rng::with_seed(1), &[3]);
    world.run(8000);
    (0..3).for_each(|at| avoid_lead(&mut world, at, true));
    world.run(3000);
    assert_eq!((world.leader(), status(&world, 0).counts.terms_won), (Some(0), 1));
    world.kill(0, true);
    assert_eq!(ask(&mut world, 1, 1, &format!("{QUORUM};INCR n")), "+OK\r\n:1\r\n");
}

#[test]
fn a_leader_that_is_slower_with_the_backlog_of_another_datacenter_keeps_the_lead() {
    let mut world = World::new(fastrand::Rng::with_seed(1), &[3, 1]);
    world.bytes_max = 64 << 20;
    world.restart_all(|_| {});
    world.run(8000);
    cut(&mut world, 3);
    for round in 0..30 {
        let lines: Vec<String> = (0..1000).map(|number| format!("INCR k{round}:{number}")).collect();
        assert_eq!(ask(&mut world, 3, 3, &lines.join(";")), ":1\r\n".repeat(1000));
    }
    let terms = |world: &World| [0, 1, 2].map(|at| status(world, at).counts.terms_won);
    let before = terms(&world);
    let leader = (0..3).find(|at| status(&world, *at).shards_led == 1).unwrap();
    world.nodes[leader].slowness.micros_per_command = 100;
    world.cuts.clear();
    world.run(10_000);
    assert_eq!((terms(&world), count_keys(&mut world, leader)), (before, 30_000));
}
