//! Events that no client may notice: planned changes of the cluster, and links that are reset.

use dynomite_tests::resp::words;

use crate::shards::{HALF, ask, replies};
use crate::votes::at_quorum;
use crate::world::World;

/// Three racks have the nodes 0 and 1, 3 and 4, 6 and 7. Returns the first wrong reply to a client of the first five.
fn first_error(seed: u64, is_busy: bool, event: fn(&mut World)) -> Option<String> {
    let mut world = World::with_tokens(fastrand::Rng::with_seed(seed), &[3], |_| vec![vec![0], vec![HALF], Vec::new()]);
    let (nodes, level) = ([0, 1, 3, 4, 6], ["dc_one", "dc_quorum"][seed as usize % 2]);
    world.run(3000);
    nodes.into_iter().for_each(|at| world.send(at, at, &words(&format!("DYNO_CONFIG:CONN_CONSISTENCY {level}"))));
    let (event_at, mut awaited) = (world.random.u64(..500), nodes.len());
    for step in 0..12_000 {
        if step == event_at {
            event(&mut world);
        }
        // A busy host leaves a process waiting now and then.
        if is_busy && world.random.u8(..100) == 0 {
            let node = &mut world.nodes[world.random.usize(..9)];
            if node.paused_until + 50 < world.now {
                node.paused_until = world.now + world.random.u64(..150);
            }
        }
        world.step();
        for at in nodes {
            match replies(&mut world, at).as_str() {
                "" => {}
                "+OK\r\n" | ":1\r\n" if step >= 3000 => awaited -= 1,
                "+OK\r\n" | ":1\r\n" => world.send(at, at, &words(&format!("INCR k{step}-{at}"))),
                other => return Some(format!("seed {seed}, node {at}, {} ms: {other}", world.now)),
            }
        }
        if awaited == 0 {
            return None;
        }
    }
    Some(format!("seed {seed}: a reply is missing"))
}

fn assert_unnoticed(is_busy: bool, event: fn(&mut World)) {
    let errors: String = (0..4).filter_map(|seed| first_error(seed, is_busy, event)).collect();
    assert!(errors.is_empty(), "{errors}");
}

#[test]
fn a_move_fails_no_request() {
    assert_unnoticed(true, |world| {
        let token = [HALF / 2, HALF + HALF / 2][world.random.usize(..2)];
        world.begin_to_move(1, vec![token]);
    });
}

#[test]
fn a_join_fails_no_request() {
    assert_unnoticed(true, |world| world.join(0, vec![HALF / 2]));
}

#[test]
fn a_stop_fails_no_request() {
    assert_unnoticed(true, |world| world.nodes[7].is_stopping = true);
}

#[test]
fn a_reset_of_the_links_fails_no_request() {
    assert_unnoticed(false, |world| world.drop_links(1));
}

#[test]
fn a_node_that_moves_before_it_has_its_answer_repeats_no_write() {
    let (mut world, leader, [mover, other]) = at_quorum();
    world.cuts.extend([(leader, mover), (other, mover)]);
    assert_eq!(ask(&mut world, mover, mover, "INCR n"), "");
    world.begin_to_move(mover, vec![HALF]);
    world.run(2100);
    world.cuts.clear();
    world.run(4000);
    assert_eq!(ask(&mut world, leader, leader, "GET n"), "$1\r\n1\r\n");
}
