//! A rolling upgrade to the newest version of the log's forms.

use dynomite_log::Version;

use crate::histories::{QUORUM, status, values};
use crate::shards::{ask, keys};
use crate::world::World;

fn restart(world: &mut World, at: usize, version_max: Version) {
    world.kill(at, true);
    world.nodes[at].version_max = Some(version_max);
    world.start(at);
    world.run(3000);
}

fn versions(world: &World) -> Vec<u8> {
    (0..world.nodes.len()).map(|at| status(world, at).version.number()).collect()
}

#[test]
fn the_version_rises_after_the_last_upgrade() {
    let (old, new) = (Version::OLDEST, Version::NEWEST);
    let mut world = World::new(fastrand::Rng::with_seed(1), &[3, 1]);
    world.restart_all(|node| node.version_max = Some(old));
    world.run(4000);
    let rebuilds = |world: &World, at| status(world, at).counts.rebuilds;
    let steps = [(0, new), (1, new), (0, old), (2, new), (0, new), (3, new)];
    for (number, (at, version_max)) in steps.into_iter().enumerate() {
        assert_eq!(versions(&world), [old.number(); 4]);
        assert!((0..4).all(|at| status(&world, at).is_relaxed));
        restart(&mut world, at, version_max);
        assert_eq!(ask(&mut world, at, at, &format!("{QUORUM};INCR n")), format!("+OK\r\n:{}\r\n", number + 1));
        assert_eq!(rebuilds(&world, at), 0);
    }
    assert_eq!(versions(&world), [new.number(); 4]);
    assert!((0..4).all(|at| !status(&world, at).is_relaxed));
    assert_eq!((keys(&mut world), values(&mut world, "n")), (vec!["n".to_owned()], vec!["6".to_owned(); 4]));
}

#[test]
fn a_node_that_cannot_read_the_version_in_use_gets_no_entry() {
    let mut world = crate::histories::cluster(&[3], true);
    (0..3).for_each(|at| restart(&mut world, at, Version::NEWEST));
    assert_eq!(versions(&world), [Version::NEWEST.number(); 3]);
    world.kill(2, true);
    world.lose_files(2, false);
    restart(&mut world, 2, Version::OLDEST);
    assert_eq!(ask(&mut world, 0, 0, &format!("{QUORUM};INCR n")), "+OK\r\n:1\r\n");
    world.run(2000);
    assert!(status(&world, 2).obstacle.is_some() && values(&mut world, "n") == ["1", "1", ""]);
    restart(&mut world, 2, Version::NEWEST);
    assert_eq!(keys(&mut world), ["n"]);
}
