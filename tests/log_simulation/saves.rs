//! All datastores go back to their RDB files: the log restores the writes since then, or reports their loss.

use dynomite_log::rules::Rule;

use crate::datastore::Datastore;
use crate::faults::YEAR;
use crate::histories::{QUORUM, cluster, isolate, resolve_losses, status, values, with_and_without};
use crate::shards::{HALF, ask, keys, start};
use crate::world::World;

/// Returns three racks whose datastores have save points.
fn saving_cluster() -> World {
    let mut world = cluster(&[3], false);
    for at in 0..3 {
        world.nodes[at].datastore.saved_at = Some(0);
        world.disconnect(at);
    }
    world.run(1000);
    world
}

fn save(world: &mut World, at: usize) -> Datastore {
    world.nodes[at].datastore.saved_at = Some(world.now);
    world.nodes[at].datastore.save()
}

/// Each round adds 2 to the counter `n`, and about 40 KB to the log.
fn write(world: &mut World, rounds: usize) {
    for round in 0..rounds {
        assert!(ask(world, round % 3, 5, &format!("INCR n;SET filler {}", "x".repeat(40_000))).ends_with("+OK\r\n"));
        assert!(ask(world, 0, 6, &format!("{QUORUM};INCR n")).starts_with("+OK\r\n:"));
    }
}

/// Only the datastores restart, unless the hosts lose their power.
fn restart(world: &mut World, saves: Vec<Datastore>, loses_power: bool) {
    world.run(1100);
    for (at, saved) in saves.into_iter().enumerate() {
        if loses_power {
            world.kill(at, false);
            world.lose_files(at, true);
        }
        world.disconnect(at);
        world.nodes[at].datastore = saved;
    }
    (0..world.nodes.len()).for_each(|at| world.start(at));
    let orders = resolve_losses(world);
    keys(world);
    assert!(orders == 0 || has_loss(world).contains(&true), "only a loss needs an operator");
}

fn has_loss(world: &World) -> Vec<bool> {
    world.members().into_iter().map(|at| status(world, at).loss.entries > 0).collect()
}

fn accept(world: &mut World, at: usize) {
    world.nodes[at].writer.as_mut().unwrap().accept_losses();
    world.nodes[at].has_news = true;
    world.run(500);
}

#[test]
fn the_files_restore_every_write_since_the_last_save() {
    for (loses_power, has_saved) in [(true, true), (false, true), (true, false)] {
        let case = || {
            let mut world = saving_cluster();
            let mut saves = vec![world.nodes[0].datastore.save(); 3];
            saves.iter_mut().for_each(|one| one.flush(None));
            for (at, saved) in saves.iter_mut().enumerate() {
                write(&mut world, 2);
                if has_saved {
                    *saved = save(&mut world, at);
                }
            }
            write(&mut world, 5);
            // The knowledge of the files outlives the process.
            world.kill(2, true);
            world.start(2);
            world.run(2000);
            write(&mut world, 5);
            restart(&mut world, saves, loses_power);
            (values(&mut world, "n") == ["32"; 3], has_loss(&world))
        };
        let expected = [(true, vec![false; 3]), (false, vec![true; 3])];
        assert_eq!(with_and_without(Rule::Archive, case), expected, "{loses_power} {has_saved}");
    }
}

#[test]
fn the_files_serve_a_second_restart_from_the_same_save() {
    let mut world = saving_cluster();
    let saves: Vec<_> = (0..3).map(|at| save(&mut world, at)).collect();
    write(&mut world, 12);
    restart(&mut world, saves.clone(), false);
    write(&mut world, 3);
    restart(&mut world, saves, true);
    assert_eq!((values(&mut world, "n"), has_loss(&world)), (vec!["30".to_owned(); 3], vec![false; 3]));
}

#[test]
fn files_are_kept_only_for_a_save_and_within_the_limit() {
    let mut world = saving_cluster();
    world.nodes[2].datastore.saved_at = None;
    world.disconnect(2);
    for _ in 0..20 {
        write(&mut world, 2);
        save(&mut world, 1);
    }
    let kilobytes = [0, 1, 2].map(|at| world.nodes[at].files.bytes() >> 10);
    assert!((700..1024).contains(&kilobytes[0]) && kilobytes[1] < 500 && kilobytes[2] < 400, "{kilobytes:?}");
    let first = status(&world, 0);
    assert!(first.bytes < 250 << 10 && !first.is_full && first.counts.entries_overflowed == 0, "{first:?}");
}

#[test]
fn a_loss_is_reported_through_restarts_until_an_operator_accepts_it() {
    let mut world = saving_cluster();
    write(&mut world, 1);
    let saves: Vec<_> = (0..3).map(|at| save(&mut world, at)).collect();
    write(&mut world, 30);
    restart(&mut world, saves, true);
    assert_eq!(ask(&mut world, 1, 1, &format!("{QUORUM};INCR m")), "+OK\r\n:1\r\n");
    for is_reported in [true, false] {
        (0..3).for_each(|at| world.kill(at, true));
        (0..3).for_each(|at| world.start(at));
        world.run(3000);
        assert_eq!(has_loss(&world), [is_reported; 3]);
        world.kill(2, true);
        accept(&mut world, 1);
        world.start(2);
        world.run(1000);
        assert_eq!(has_loss(&world), [false; 3]);
    }
    write(&mut world, 8);
    restart(&mut world, vec![Datastore::default(); 3], false);
    assert_eq!(has_loss(&world), [true; 3]);
}

#[test]
fn one_acceptance_reaches_the_replicas_of_all_shards() {
    let mut world = start(&[&[0, HALF], &[0, HALF], &[0, HALF]]);
    crate::shards::fill(&mut world);
    world.run(4000);
    world.members().into_iter().for_each(|at| world.empty_datastore(at));
    assert_eq!((resolve_losses(&mut world), keys(&mut world).len(), has_loss(&world)), (2, 0, vec![true; 6]));
    accept(&mut world, 0);
    assert_eq!(has_loss(&world), [false; 6]);
}

#[test]
fn no_loss_is_reported_while_one_datastore_has_the_writes() {
    type Event = fn(&mut World, usize);
    let events: [Event; 3] = [
        |world, at| world.flush_datastore(at, Some(15)),
        |world, at| (at > 0).then_some(at).into_iter().for_each(|at| world.empty_datastore(at)),
        |world, at| world.kill(at, true),
    ];
    for (number, event) in events.into_iter().enumerate() {
        let mut world = cluster(&[3], true);
        write(&mut world, 2);
        world.run(4000);
        (0..3).for_each(|at| event(&mut world, at));
        (0..3).for_each(|at| world.start(at));
        assert_eq!((keys(&mut world).len(), has_loss(&world)), (2, vec![false; 3]), "event {number}");
    }
}

#[test]
fn a_rebuild_starts_again_if_a_power_failure_leaves_files_from_before_it() {
    let mut world = cluster(&[3], false);
    assert_eq!(ask(&mut world, 0, 0, "SET old 1"), "+OK\r\n");
    world.run(30_000);
    // The sources give no keys for now.
    for at in [0, 1] {
        world.nodes[at].datastore_paused_until = world.now + 500;
    }
    world.empty_datastore(2);
    world.run(100);
    assert!(status(&world, 2).is_rebuilding && world.has_marker(2, |marker| !marker.is_whole));
    world.kill(2, false);
    world.lose_files(2, true);
    world.start(2);
    assert_eq!(keys(&mut world), ["old"]);
    assert_eq!(values(&mut world, "old"), ["1"; 3]);
}

#[test]
fn a_replay_keeps_the_keys_that_were_extended_in_time() {
    let case = || {
        let mut world = saving_cluster();
        let saves = (0..3).map(|at| save(&mut world, at)).collect();
        ask(&mut world, 0, 0, "SET n 5 PX 1200;SET sliding 1 PX 800;SET ended 1 PX 800");
        ask(&mut world, 1, 1, "INCR n;PEXPIRE sliding 800;PEXPIRE ended 800");
        ask(&mut world, 2, 2, "PERSIST n;INCR n;PEXPIRE sliding 600000");
        restart(&mut world, saves, true);
        (["n", "sliding", "ended"].map(|key| values(&mut world, key).concat()), has_loss(&world).contains(&true))
    };
    let expected = [(["777", "111", ""], false), (["111", "", ""], true)];
    assert_eq!(with_and_without(Rule::Replay, case), expected.map(|(all, lost)| (all.map(str::to_owned), lost)));
}

#[test]
fn a_datastore_that_was_away_needs_no_other_one_for_a_key_that_was_extended_meanwhile() {
    let case = || {
        let mut world = cluster(&[3], false);
        world.nodes[2].datastore_paused_until = world.now + 1200;
        world.disconnect(2);
        assert_eq!(ask(&mut world, 0, 0, "SET k 1 PX 150;PEXPIRE k 600000"), "+OK\r\n:1\r\n");
        (0..2).for_each(|at| world.kill(at, false));
        world.run(3000);
        values(&mut world, "k").concat()
    };
    assert_eq!(with_and_without(Rule::Replay, case), ["111", "11"]);
}

#[test]
fn a_datastore_that_has_lost_only_its_marker_is_preferred_to_one_that_no_replay_reaches() {
    let mut world = cluster(&[2], false);
    ask(&mut world, 0, 0, "MSET a 1 b 1 c 1");
    let old = world.nodes[0].datastore.save();
    (0..4).for_each(|_| _ = ask(&mut world, 0, 0, "INCR n"));
    world.run(8000);
    world.disconnect(0);
    world.nodes[0].datastore = old;
    world.flush_markers_twice(1);
    keys(&mut world);
    assert_eq!((values(&mut world, "n").concat(), has_loss(&world)), ("44".to_owned(), vec![false; 2]));
}

#[test]
fn a_saved_key_that_expires_before_the_replay_of_its_extension_is_reported() {
    let mut world = saving_cluster();
    ask(&mut world, 0, 0, "SET k 1 PX 1000");
    let saves = (0..3).map(|at| save(&mut world, at)).collect();
    assert_eq!(ask(&mut world, 0, 0, "PERSIST k"), ":1\r\n");
    restart(&mut world, saves, true);
    assert_eq!((values(&mut world, "k").concat(), has_loss(&world)), (String::new(), vec![true; 3]));
}

#[test]
fn damage_is_reported_as_a_loss_unless_one_log_is_intact() {
    for (damaged, lost, has_saved) in
        [(1, 0, true), (3, 0, true), (1, 0, false), (2, 0, false), (3, 0, false), (1, 2, false)]
    {
        let mut world = saving_cluster();
        let saves = (0..3).map(|at| if has_saved { save(&mut world, at) } else { Datastore::new(1) }).collect();
        write(&mut world, 2);
        (0..damaged).for_each(|at| world.nodes[at].files.damage());
        for at in damaged..damaged + lost {
            world.kill(at, false);
            world.lose_files(at, false);
        }
        restart(&mut world, saves, true);
        let (is_whole, case) = (damaged + lost < 3, (damaged, lost, has_saved));
        assert_eq!((values(&mut world, "n") == ["4"; 3], has_loss(&world)), (is_whole, vec![!is_whole; 3]), "{case:?}");
    }
}

#[test]
fn damage_is_reported_if_the_intact_logs_lack_the_writes_behind_it() {
    for (writers, level) in [(1, "PING"), (2, QUORUM)] {
        let case = || {
            let mut world = saving_cluster();
            let saves: Vec<Datastore> = (0..writers).map(|at| save(&mut world, at)).collect();
            isolate(&mut world, if writers == 1 { 0 } else { 2 });
            world.run(2500);
            ask(&mut world, 0, 0, level);
            (0..8).for_each(|key| assert_eq!(ask(&mut world, 0, 0, &format!("SET k{key} {key:05000}")), "+OK\r\n"));
            for (at, saved) in saves.into_iter().enumerate() {
                world.kill(at, false);
                world.nodes[at].files.damage();
                world.nodes[at].datastore = saved;
            }
            world.cuts.clear();
            (0..writers).for_each(|at| world.start(at));
            (keys(&mut world).len() < 8, has_loss(&world))
        };
        let [right, wrong] = with_and_without(Rule::Unread, case);
        assert_eq!((right, wrong), ((true, vec![true; 3]), (true, vec![false; 3])), "{writers}");
    }
}

#[test]
fn a_file_that_was_saved_while_the_clock_was_ahead_is_reported_if_it_is_the_only_one() {
    let mut world = saving_cluster();
    let mut saves: Vec<_> = (0..3).map(|_| Datastore::new(1)).collect();
    ask(&mut world, 0, 0, "SET timed 1 EX 600;SET kept 1");
    world.nodes[0].jump = YEAR;
    world.run(100);
    saves[0] = save(&mut world, 0);
    world.nodes[0].jump = 0;
    keys(&mut world);
    restart(&mut world, saves, true);
    assert_eq!(has_loss(&world), [values(&mut world, "timed") != ["1"; 3]; 3]);
}

#[test]
fn the_only_source_serves_the_rebuilds_although_its_clock_was_ahead() {
    let mut world = saving_cluster();
    ask(&mut world, 0, 0, "SET timed 1 EX 600;SET kept 1");
    world.nodes[0].jump = YEAR;
    world.run(100);
    (1..3).for_each(|at| world.flush_markers_twice(at));
    world.run(1500);
    world.nodes[0].jump = 0;
    assert_eq!((keys(&mut world), has_loss(&world)), (vec!["kept".to_owned()], vec![true; 3]));
}

#[test]
fn a_restart_from_before_a_range_has_moved_in_every_rack_is_reported() {
    let mut world = start(&[&[0, HALF], &[0, HALF], &[0, HALF]]);
    crate::shards::fill(&mut world);
    world.run(5000);
    let saves: Vec<_> = (0..world.nodes.len()).map(|at| save(&mut world, at)).collect();
    for at in [1, 4, 7] {
        world.nodes[at].place.leaves = true;
        world.run(5000);
    }
    assert_eq!((world.members(), keys(&mut world).len()), (vec![0, 3, 6], 40));
    restart(&mut world, saves, true);
    assert!(keys(&mut world).len() < 40);
    assert_eq!(has_loss(&world), [true; 3]);
}
