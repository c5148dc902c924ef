//! The batches of a follower under a steady load.

use dynomite_tests::resp::words;

use crate::shards::replies;
use crate::votes::at_quorum;
use crate::world::World;

#[test]
fn a_follower_that_collects_entries_applies_all_and_reads_its_own_writes() {
    let (mut world, leader, [idle, follower]) = at_quorum();
    let count = |world: &mut World, at: usize, key: &[u8]| {
        let millis = world.wall_millis(at);
        world.nodes[at].datastore.ask(&[b"GET", key], millis).concat()
    };
    let mut own = 0;
    world.send(follower, follower, &words("INCR own"));
    for step in 0..1000 {
        world.send(leader, 10 + step % 20, &words("INCR steady"));
        world.step();
        if !replies(&mut world, follower).is_empty() {
            own += 1;
            assert_eq!(count(&mut world, follower, b"own"), own.to_string());
            world.send(follower, follower, &words("INCR own"));
        }
    }
    world.run(100);
    assert!(own > 10, "{own} writes");
    assert_eq!(count(&mut world, idle, b"steady"), "1000");
}
