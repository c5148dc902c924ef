//! A store keeps every write for a datacenter that is cut off, and refuses new ones when its disk has no more room.

use dynomite_log::rules::Rule;
use dynomite_tests::resp::words;

use crate::checkpoints::{has_loss, with_checkpoints};
use crate::faults::{Fault, inject};
use crate::histories::{QUORUM, cluster, isolate, status, with_and_without};
use crate::shards::{ask, keys};
use crate::world::World;

/// Returns two datacenters that are cut off from each other, and whose files have a limit of 1 MB.
fn parted(racks: usize, room: Option<u64>) -> World {
    let mut world = cluster(&[racks, racks], false);
    world.nodes.iter_mut().for_each(|node| node.room = room);
    let mut world = with_checkpoints(world);
    inject(Fault::CutDatacenter, 0, &mut world);
    world
}

/// Writes a field and 100 KB. Returns false if the node does not accept that.
fn write(world: &mut World, at: usize, round: usize) -> bool {
    let line = format!("{QUORUM};HSET h f{at}-{round} 1;SET filler{at} {}", "x".repeat(100_000));
    ask(world, at, 100 * at + round, &line) == "+OK\r\n:1\r\n+OK\r\n"
}

#[test]
fn a_partition_that_outlasts_the_limit_of_the_files_loses_no_write() {
    for (racks, restarts) in [(1, false), (3, false), (3, true)] {
        let case = || {
            let mut world = parted(racks, None);
            for round in 0..20 {
                [0, racks].into_iter().for_each(|at| _ = write(&mut world, at, round));
                if restarts && round == 15 {
                    world.restart_all(|_| ());
                    (0..2 * racks).for_each(|at| world.empty_datastore(at));
                    world.run(5000);
                }
            }
            world.cuts.clear();
            world.run(5000);
            keys(&mut world);
            (ask(&mut world, 0, 9999, "HLEN h"), has_loss(&world))
        };
        // With three racks, the smaller side keeps its files in any case.
        let [with, without] = with_and_without(Rule::Datacenters, case);
        assert!(
            with == (":40\r\n".to_owned(), false) && (without != with || racks > 1),
            "{racks} racks: {with:?} {without:?}"
        );
    }
}

#[test]
fn writes_fail_at_the_end_of_the_room_until_the_datacenter_returns_or_is_removed() {
    for returns in [true, false] {
        let mut world = parted(1, Some(6 << 20));
        assert!((0..15).all(|round| write(&mut world, 0, round)));
        let early = status(&world, 0);
        assert!(
            early.full_in.is_some_and(|time| time.as_secs() < 60) && (20..60).contains(&early.backlog_percent),
            "{early:?}"
        );
        let accepted = 15 + (15..99).take_while(|round| write(&mut world, 0, *round)).count();
        assert!(accepted < 70 && status(&world, 0).is_full, "{accepted}");
        world.run(6000);
        if returns {
            world.cuts.clear();
        } else {
            world.kill(1, true);
            world.nodes[1].place.has_left = true;
            world.set_tokens(1, Vec::new());
        }
        world.run(6000);
        assert!(write(&mut world, 0, 99) && status(&world, 0).full_in.is_none(), "{returns}");
        assert_eq!((ask(&mut world, 0, 9999, "HLEN h"), has_loss(&world)), (format!(":{}\r\n", accepted + 1), false));
    }
}

#[test]
fn one_absent_rack_of_another_datacenter_stops_no_write() {
    let mut world = parted(3, Some(3 << 20));
    world.cuts.clear();
    world.kill(5, true);
    assert!((0..60).all(|round| write(&mut world, 0, round)));
}

#[test]
fn a_datacenter_that_loses_its_power_fetches_the_entries_again_that_it_had_not_synced() {
    let case = || {
        let mut world = with_checkpoints(cluster(&[1, 1], false));
        world.nodes[1].sync_millis = 4000;
        for key in 0..7 {
            world.send(0, 0, &words(&format!("SET k{key} {}", "x".repeat(100_000))));
            world.run(100);
        }
        world.run(500);
        world.kill(1, false);
        world.lose_files(1, true);
        world.empty_datastore(1);
        inject(Fault::Start, 1, &mut world);
        assert_eq!(keys(&mut world).len(), 7);
        let counts = status(&world, 1).counts;
        (counts.rebuilds, counts.keys_copied)
    };
    let [with, without] = with_and_without(Rule::SyncedFloor, case);
    assert!(with == (0, 0) && without != with, "{with:?} {without:?}");
}

#[test]
fn a_rack_that_is_cut_off_refuses_writes_before_they_could_replace_quorum_writes() {
    let case = || {
        let mut world = with_checkpoints(cluster(&[3], false));
        isolate(&mut world, 2);
        world.run(2500);
        assert_eq!(ask(&mut world, 0, 0, &format!("{QUORUM};HSET h quorum 1")), "+OK\r\n:1\r\n");
        assert_eq!(ask(&mut world, 2, 2, "HSET h one 1"), ":1\r\n");
        for at in [0, 2] {
            let line = format!("SET filler{at} {}", "x".repeat(100_000));
            (0..40).take_while(|round| ask(&mut world, at, 100 * at + 10 + round, &line) == "+OK\r\n").count();
        }
        world.cuts.clear();
        world.run(5000);
        keys(&mut world);
        (ask(&mut world, 0, 9999, "HLEN h"), has_loss(&world))
    };
    let expected = [(":2\r\n".to_owned(), false), (":1\r\n".to_owned(), true)];
    assert_eq!(with_and_without(Rule::MinorityFiles, case), expected);
}
