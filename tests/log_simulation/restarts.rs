//! The streams of nodes that restart, with their files or without.

use dynomite_log::Settings;
use dynomite_tests::resp::words;

use crate::datastore::OWN_DATABASE;
use crate::histories::{QUORUM, cluster, isolate, status, stop, values};
use crate::shards::{ask, keys};
use crate::world::World;

#[derive(Clone, Copy, Debug)]
enum Restart {
    Stop,
    Kill,
    KillDuringWrite,
    KillWithDatastore,
}

fn restart(world: &mut World, at: usize, kind: Restart) {
    match kind {
        Restart::Stop => {
            (world.nodes[at].is_stopping, world.nodes[at].has_news) = (true, true);
            world.run(1000);
            assert!(world.nodes[at].writer.is_none());
        }
        Restart::Kill => world.kill(at, true),
        Restart::KillDuringWrite => {
            let before = values(world, "unanswered");
            world.send(at, 9, &words("INCR unanswered"));
            while values(world, "unanswered") == before {
                world.step();
            }
            world.kill(at, true);
        }
        Restart::KillWithDatastore => {
            world.kill(at, true);
            world.empty_datastore(at);
        }
    }
    world.start(at);
    world.run(2500);
    assert!(world.is_settled(true), "{kind:?}");
}

/// Returns the bytes of a SET's entry, those that an idle node sends for each report, and those of its markers.
fn sizes(world: &mut World) -> [u64; 3] {
    // The lead returns to the preferred replica, and a report is longer until the disk has that decision.
    world.run(8000);
    let at = (world.leader().unwrap() + 1) % 3;
    let [idle, busy] = [0, 50].map(|sets| {
        let before = world.nodes[at].sent.1;
        for step in 0..100 {
            if step < sets {
                world.send(at, 8, &words("SET k v"));
            }
            world.run(20);
        }
        (world.nodes[at].sent.1 - before) / 2
    });
    // Only the marker of a leader names its last decision.
    let at = world.leader().unwrap();
    ask(world, at, 7, &format!("{QUORUM};SET k v"));
    let ([markers, _], millis) = (Settings::default().own_keys(), world.wall_millis(at));
    let lines = format!("SELECT {OWN_DATABASE};HSTRLEN {markers} 0-{}", u32::MAX);
    let reply = world.nodes[at].datastore.execute(&lines.split(';').flat_map(words).collect::<Vec<_>>(), millis);
    let marker = String::from_utf8_lossy(&reply[6..]).trim().parse().unwrap();
    [(busy - idle) / 50, idle / 20, marker]
}

/// Returns the sizes after 3 and after 40 restarts. Each process writes at both levels.
fn growth(kind: Restart) -> [[u64; 3]; 2] {
    let (mut world, mut count) = (cluster(&[3], false), 0);
    let mut write = |world: &mut World, at: usize| {
        count += 2;
        let replies = ask(world, at, 100 + count, &format!("INCR n;{QUORUM};INCR n"));
        assert_eq!(replies, format!(":{}\r\n+OK\r\n:{count}\r\n", count - 1), "{kind:?}");
    };
    (0..3).for_each(|at| write(&mut world, at));
    [0..3, 3..40].map(|restarts| {
        for number in restarts {
            restart(&mut world, number % 3, kind);
            write(&mut world, number % 3);
        }
        sizes(&mut world)
    })
}

#[test]
fn entries_reports_and_markers_do_not_grow_with_restarts() {
    for kind in [Restart::Stop, Restart::Kill, Restart::KillDuringWrite, Restart::KillWithDatastore] {
        let [early, late] = growth(kind);
        println!("{kind:?}: {early:?} {late:?}");
        // Counters gain a digit. A stream takes over ten bytes in each vector.
        assert!(
            early.iter().zip(late).all(|(early, late)| *early > 0 && late < early + 10),
            "{kind:?}: {early:?} {late:?}"
        );
    }
}

#[test]
fn the_only_replica_of_a_datacenter_seals_no_decision_that_the_others_lack() {
    for is_cut_off in [false, true] {
        let mut world = cluster(&[1, 1], true);
        if is_cut_off {
            isolate(&mut world, 0);
        }
        assert_eq!(ask(&mut world, 0, 0, &format!("{QUORUM};INCR n")), "+OK\r\n:1\r\n");
        world.run(1500);
        stop(&mut world, 0);
        assert_eq!(world.has_marker(0, |marker| marker.is_sealed), !is_cut_off);
        let rebuilds = status(&world, 1).counts.rebuilds;
        world.cuts.clear();
        world.start(0);
        world.run(5000);
        assert_eq!((world.resolve(0), keys(&mut world).len()), (is_cut_off, 1));
        let rebuilt = status(&world, 1).counts.rebuilds - rebuilds;
        assert_eq!((values(&mut world, "n").concat(), rebuilt), ("11".to_owned(), is_cut_off.into()));
    }
}
