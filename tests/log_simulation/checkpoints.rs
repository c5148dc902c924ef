//! Nodes that keep a checkpoint: their datastores need no persistence, and no other replica.

use dynomite_log::rules::Rule;

use crate::datastore::{Datastore, Policy};
use crate::histories::{QUORUM, cluster, isolate, resolve_losses, status, values, with_and_without};
use crate::shards::{HALF, ask, fill, keys, start};
use crate::world::World;

pub fn with_checkpoints(mut world: World) -> World {
    world.restart_all(|node| node.takes_checkpoints = true);
    world.run(4000);
    assert!(world.members().into_iter().all(|at| world.nodes[at].has_checkpoint()));
    world
}

fn take_checkpoints(world: &mut World) {
    let before = count(world, |counts| counts.checkpoints);
    world.nodes.iter_mut().flat_map(|node| &mut node.writer).for_each(|writer| writer.order_checkpoint());
    world.run(1500);
    assert_eq!(count(world, |counts| counts.checkpoints), before + world.members().len() as u64);
}

fn count(world: &World, of: fn(dynomite_log::Counts) -> u64) -> u64 {
    world.members().into_iter().map(|at| of(status(world, at).counts)).sum()
}

pub fn has_loss(world: &World) -> bool {
    world.members().into_iter().any(|at| status(world, at).loss.entries > 0)
}

/// Each round adds 1 to the counter `n`, and 40 KB to the log.
fn write(world: &mut World, rounds: usize) {
    for _ in 0..rounds {
        let reply = ask(world, 0, 6, &format!("{QUORUM};INCR n;SET filler {}", "x".repeat(40_000)));
        assert!(reply.starts_with("+OK\r\n:") && reply.ends_with("+OK\r\n"), "{reply}");
    }
}

/// All hosts are without power for this time. Their datastores restart from these files, or else empty.
fn black_out(world: &mut World, millis: u64, mut saves: Vec<Datastore>) {
    for at in world.members() {
        world.kill(at, false);
        world.tear_files(at);
        world.nodes[at].datastore = saves.pop().unwrap_or_default();
    }
    world.run(millis);
    world.members().into_iter().for_each(|at| world.start(at));
}

fn save(world: &World) -> Vec<Datastore> {
    world.members().into_iter().rev().map(|at| world.nodes[at].datastore.save()).collect()
}

#[test]
fn datastores_that_all_restart_empty_get_their_keys_from_their_own_hosts() {
    for (racks, loses_power) in [(1, false), (3, false), (3, true)] {
        let case = || {
            let mut world = with_checkpoints(cluster(&[racks], false));
            fill(&mut world);
            write(&mut world, 60);
            assert!(count(&world, |counts| counts.checkpoints) > 2 * racks as u64, "the log has grown");
            let copied = if loses_power { 0 } else { count(&world, |counts| counts.keys_copied) };
            match loses_power {
                true => black_out(&mut world, 100, Vec::new()),
                false => (0..racks).for_each(|at| world.empty_datastore(at)),
            }
            let is_whole = resolve_losses(&mut world) == 0
                && keys(&mut world).len() == 42
                && values(&mut world, "n") == vec!["60"; racks];
            (is_whole, has_loss(&world), count(&world, |counts| counts.keys_copied) == copied)
        };
        let [with, without] = with_and_without(Rule::Reload, case);
        assert_eq!((with, without.0), ((true, false, true), false), "{racks} racks");
    }
}

#[test]
fn the_files_stay_until_the_next_checkpoint_and_no_longer() {
    let mut world = with_checkpoints(cluster(&[3], false));
    write(&mut world, 100);
    let kilobytes = [0, 1, 2].map(|at| world.nodes[at].files.bytes() >> 10);
    assert!(kilobytes.iter().all(|size| *size < 1500), "{kilobytes:?}");
    assert!(world.nodes.iter().all(|node| node.files.rdb_files.len() <= 2));
}

#[test]
fn writes_fail_when_the_files_that_a_checkpoint_needs_fill_their_room() {
    let mut world = cluster(&[3], false);
    world.nodes.iter_mut().for_each(|node| node.room = Some(2 << 20));
    let mut world = with_checkpoints(world);
    world.nodes.iter_mut().for_each(|node| node.refuses_checkpoints = true);
    let line = format!("{QUORUM};SET filler {}", "x".repeat(100_000));
    let accepted = (0..40).take_while(|client| ask(&mut world, 0, *client, &line) == "+OK\r\n+OK\r\n").count();
    let kilobytes = world.nodes[0].files.bytes() >> 10;
    assert!(accepted < 40 && status(&world, 0).is_full && (2048..2400).contains(&kilobytes), "{accepted} {kilobytes}");
    assert_eq!(status(&world, 0).checkpoint.trouble.unwrap(), "no checkpoint can be taken: it cannot fork");
    world.nodes.iter_mut().for_each(|node| node.refuses_checkpoints = false);
    world.run(8000);
    assert_eq!(ask(&mut world, 0, 99, &format!("{QUORUM};INCR n")), "+OK\r\n:1\r\n");
}

#[test]
fn keys_that_were_renewed_after_the_last_save_outlive_their_old_deadlines() {
    for (has_saves, rounds) in [(true, 0), (false, 0), (true, 9), (false, 9)] {
        let case = || {
            let mut world = with_checkpoints(cluster(&[3], false));
            let timed = "SET kept 1 PX 9000;SET sliding 1 PX 9000;SET ended 1 PX 9000;SET source1 1 PX 9000";
            ask(&mut world, 0, 0, &format!("{QUORUM};{timed};SET again 5 PX 1800"));
            take_checkpoints(&mut world);
            let saves = if has_saves { save(&world) } else { Vec::new() };
            ask(&mut world, 0, 0, "SET late 1 PX 9000;INCR again;PEXPIRE again 9000");
            write(&mut world, rounds);
            ask(&mut world, 0, 0, "PERSIST kept;PEXPIRE sliding 9000;PEXPIRE sliding 600000;PEXPIRE ended 9000");
            ask(&mut world, 0, 0, "PERSIST late;PERSIST again;COPY source1 copy;PERSIST copy");
            black_out(&mut world, 20_000, saves);
            keys(&mut world);
            let names = ["kept", "sliding", "late", "again", "copy", "ended", "source1"];
            (names.map(|key| values(&mut world, key).concat()), has_loss(&world))
        };
        let [with, without] = with_and_without(Rule::Revival, case);
        assert_eq!(
            with,
            (["111", "111", "111", "111", "111", "", ""].map(String::from), false),
            "{has_saves} {rounds}"
        );
        assert_eq!(without.0[..3], ["", "", "111"], "{has_saves} {rounds}");
    }
}

#[test]
fn an_extension_is_found_behind_more_entries_than_the_memory_holds() {
    let mut world = cluster(&[3], false);
    world.disk_factor = 100;
    let mut world = with_checkpoints(world);
    ask(&mut world, 0, 0, &format!("{QUORUM};SET k 1 PX 50000"));
    write(&mut world, 80);
    assert_eq!(ask(&mut world, 0, 0, "PERSIST k"), ":1\r\n");
    write(&mut world, 10);
    black_out(&mut world, 60_000, Vec::new());
    assert_eq!(keys(&mut world), ["filler", "k", "n"]);
    assert_eq!(ask(&mut world, 1, 1, "TTL k;GET n"), ":-1\r\n$2\r\n90\r\n");
}

#[test]
fn a_datastore_that_restarts_from_a_save_without_deadlines_needs_no_reload() {
    let mut world = with_checkpoints(cluster(&[3], false));
    write(&mut world, 2);
    let saves = save(&world);
    write(&mut world, 3);
    black_out(&mut world, 100, saves);
    keys(&mut world);
    assert_eq!((values(&mut world, "n").concat(), count(&world, |counts| counts.reloads)), ("555".to_owned(), 0));
}

#[test]
fn a_flush_of_all_datastores_is_undone() {
    for (racks, database) in [(3, None), (3, Some(0)), (1, None), (1, Some(0))] {
        let mut world = with_checkpoints(cluster(&[racks], false));
        fill(&mut world);
        world.run(4000);
        (0..racks).for_each(|at| world.flush_datastore(at, database));
        assert_eq!((keys(&mut world).len(), has_loss(&world)), (40, false), "{racks} racks, {database:?}");
    }
}

#[test]
fn a_key_that_is_copied_during_a_checkpoint_is_right_after_a_reload() {
    let case = || {
        let mut world = with_checkpoints(cluster(&[3], false));
        let leader = world.leader().unwrap();
        let late = (leader + 1) % 3;
        ask(&mut world, leader, 0, "SET k 1 PX 1200");
        isolate(&mut world, late);
        assert_eq!(ask(&mut world, leader, 0, "PERSIST k"), ":1\r\n");
        world.run(1000);
        world.nodes[late].checkpoint_millis = 1500;
        world.nodes[late].writer.as_mut().unwrap().order_checkpoint();
        while world.nodes[late].files.rdb_files.len() < 2 {
            world.step();
        }
        world.cuts.clear();
        assert_eq!((keys(&mut world), status(&world, late).counts.checkpoints), (vec!["k".to_owned()], 2));
        isolate(&mut world, late);
        world.empty_datastore(late);
        world.run(3000);
        values(&mut world, "k").concat()
    };
    assert_eq!(with_and_without(Rule::CheckpointImage, case), ["111", "11"]);
}

#[test]
fn a_reload_that_is_cut_short_begins_again() {
    for (delay, kills_node) in (0..700).step_by(50).flat_map(|delay| [(delay, false), (delay, true)]) {
        let mut world = with_checkpoints(cluster(&[1], false));
        ask(&mut world, 0, 0, "SET k 1 PX 2500");
        take_checkpoints(&mut world);
        assert_eq!(ask(&mut world, 0, 0, "PERSIST k;INCR k"), ":1\r\n:2\r\n");
        world.run(2000);
        world.empty_datastore(0);
        while !world.nodes[0].checkpointer.is_reloading() {
            world.step();
        }
        world.run(delay);
        if kills_node {
            world.restart_all(|_| ());
        } else {
            world.restart_datastore(0);
        }
        keys(&mut world);
        assert_eq!(ask(&mut world, 0, 1, "TTL k;INCR k"), ":-1\r\n:3\r\n", "after {delay} ms, {kills_node}");
    }
}

#[test]
fn a_datastore_that_cannot_be_reloaded_is_rebuilt_and_without_a_source_it_waits() {
    let mut world = with_checkpoints(cluster(&[3], false));
    fill(&mut world);
    world.nodes.iter_mut().for_each(|node| node.refuses_reloads = true);
    world.empty_datastore(2);
    assert_eq!((keys(&mut world).len(), count(&world, |counts| counts.reloads)), (40, 0));
    (0..3).for_each(|at| world.empty_datastore(at));
    world.run(20_000);
    assert!((0..3).all(|at| status(&world, at).checkpoint.is_reloading) && !has_loss(&world));
    assert_eq!(status(&world, 0).checkpoint.trouble.unwrap(), "the reload has failed: it cannot dial");
    world.nodes[1].refuses_reloads = false;
    world.run(6000);
    assert_eq!((keys(&mut world).len(), has_loss(&world)), (40, false));
}

#[test]
fn an_operator_can_give_up_checkpoints_that_no_datastore_can_get() {
    let mut world = with_checkpoints(cluster(&[3], false));
    fill(&mut world);
    write(&mut world, 40);
    world.nodes.iter_mut().for_each(|node| node.refuses_reloads = true);
    (0..3).for_each(|at| world.empty_datastore(at));
    world.run(2000);
    assert!(world.nodes.iter_mut().all(|node| node.writer.as_mut().unwrap().resolve()));
    assert_eq!(resolve_losses(&mut world), 1);
    assert_eq!((keys(&mut world).contains(&"k1".to_owned()), has_loss(&world)), (false, true));
}

#[test]
fn keys_that_have_moved_in_every_rack_survive_a_restart_of_all_datastores() {
    let case = || {
        let mut world = with_checkpoints(start(&[&[0], &[0], &[0]]));
        fill(&mut world);
        world.run(5000);
        world.nodes.iter_mut().for_each(|node| node.checkpoint_millis = 3000);
        [0, 2, 4].into_iter().for_each(|at| world.join(at, vec![HALF]));
        while [0, 2, 4]
            .iter()
            .any(|at| status(&world, *at).counts.keys_deleted == 0 || status(&world, *at).shards_held > 0)
        {
            world.run(20);
        }
        world.run(200);
        world.nodes.iter_mut().for_each(|node| node.checkpoint_millis = 0);
        black_out(&mut world, 100, Vec::new());
        world.run(6000);
        resolve_losses(&mut world);
        keys(&mut world).len()
    };
    let [with, without] = with_and_without(Rule::SavedSuccessor, case);
    assert!(with == 40 && without < 40, "{with} {without}");
}

#[test]
fn a_checkpoint_from_before_a_merge_of_shards_is_reloaded() {
    let mut world = with_checkpoints(start(&[&[0, HALF], &[0, HALF], &[0, HALF]]));
    fill(&mut world);
    for at in [1, 4, 7] {
        world.nodes[at].place.leaves = true;
        world.run(6000);
    }
    world.nodes.iter_mut().for_each(|node| node.refuses_checkpoints = true);
    ask(&mut world, 0, 0, "INCR k1;INCR k2;SET timed 1 PX 6000");
    assert_eq!(world.nodes[0].writer.as_mut().unwrap().merge_shards(), 1);
    world.run(3000);
    assert_eq!(status(&world, 0).shards, 1);
    assert_eq!(ask(&mut world, 0, 0, &format!("{QUORUM};INCR k1;PERSIST timed")), "+OK\r\n:3\r\n:1\r\n");
    black_out(&mut world, 8000, Vec::new());
    assert_eq!((keys(&mut world).len(), has_loss(&world)), (41, false));
    assert_eq!(ask(&mut world, 0, 1, "INCR k1;INCR k2"), ":4\r\n:4\r\n");
}

#[test]
fn a_cache_keeps_no_checkpoint() {
    let mut world = with_checkpoints(cluster(&[3], false));
    world.nodes.iter_mut().for_each(|node| node.policy = Policy::AllKeys);
    write(&mut world, 30);
    assert!(world.nodes.iter().all(|node| node.files.manifest.is_none() && node.files.rdb_files.is_empty()));
    assert_eq!(status(&world, 0).checkpoint, Default::default());
}
