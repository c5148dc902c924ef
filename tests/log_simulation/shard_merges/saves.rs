//! Datastores restart from saves that are older than a merge or a division of their shard.

use dynomite_log::message::MergeStep;
use dynomite_log::rules::Rule;

use super::{DATACENTERS, HALF, Load, REDIS, STEPS, Shape, key_in, order_merge, shards};
use crate::datastore::Datastore;
use crate::histories::{status, values, with_and_without};
use crate::shards::ask;

const SAVING: Shape = Shape { has_save_points: true, ..REDIS };
/// A file is synced within so many milliseconds.
const SYNC_PERIOD: u64 = 1000;

impl Load {
    fn save(&mut self) -> Vec<Datastore> {
        for node in &mut self.world.nodes {
            node.datastore.saved_at = Some(self.world.now);
        }
        self.snapshots()
    }

    /// All hosts restart with the synced part of their files. Only the increments of the last `lag` may be lost.
    fn lose_power(&mut self, saves: &[Datastore], lag: u64) {
        for at in self.world.members() {
            self.world.kill(at, false);
            self.world.lose_files(at, true);
            self.world.nodes[at].datastore = saves[at].clone();
        }
        self.step(false);
        for counter in &mut self.counters {
            let recent = counter.acknowledged_at.drain(..).filter(|at| at + lag + 2 >= self.world.now).count() as u64;
            counter.acknowledged -= recent;
            counter.uncertain += recent;
        }
        for at in self.world.members() {
            self.world.start(at);
        }
        self.settle();
    }

    fn lose_power_after_sync(&mut self, saves: &[Datastore]) {
        self.write_for(300);
        for _ in 0..SYNC_PERIOD + 200 {
            self.step(false);
        }
        self.lose_power(saves, 0);
    }

    fn count_rebuilds(&self) -> u64 {
        self.world.members().into_iter().map(|at| status(&self.world, at).counts.rebuilds).sum()
    }

    /// Adds about 40 KB to the log of each part in each round.
    fn write_fillers(&mut self, rounds: usize) {
        let [one, other] = [0, 2].map(|quarter| key_in(quarter, "filler"));
        for _ in 0..rounds {
            let value = "x".repeat(40_000);
            let replies = ask(&mut self.world, 0, 98, &format!("SET {one} {value};SET {other} {value}"));
            assert_eq!(replies, "+OK\r\n+OK\r\n");
            self.write_for(100);
        }
    }
}

#[test]
fn a_power_failure_at_any_step_of_a_merge_loses_only_the_last_second() {
    for (shape, delay) in [(SAVING, 0), (SAVING, 15), (Shape { has_save_points: true, ..DATACENTERS }, 400)] {
        for (step, seed) in STEPS.into_iter().zip(delay..) {
            println!("{shape:?}, {delay} ms after {step:?}");
            let mut load = Load::after_shrinking(shape, seed);
            let saves = load.save();
            load.write_for(2000);
            load.merge_until(step);
            load.write_for(delay);
            load.lose_power(&saves, SYNC_PERIOD);
            load.check();
            load.merge_without_fault();
            load.lose_power_after_sync(&saves);
            load.check();
        }
    }
}

#[test]
fn a_part_that_all_its_owners_have_copied_before_their_saves_is_replayed_too() {
    let mut load = Load::after_shrinking(SAVING, 1);
    for beside in [2, 4] {
        load.world.join(beside, vec![HALF]);
        load.settle();
        load.write_for(4000);
        load.world.nodes[beside + 1].place.leaves = true;
        load.settle();
    }
    let saves = load.save();
    load.write_for(2000);
    load.merge_without_fault();
    load.lose_power_after_sync(&saves);
    load.check();
}

#[test]
fn a_save_at_any_step_of_a_merge_and_the_files_have_every_write() {
    for (step, seed) in STEPS.into_iter().zip(0..) {
        println!("{step:?}");
        let mut load = Load::after_shrinking(SAVING, seed);
        load.merge_until(step);
        let saves = load.save();
        load.write_for(4000);
        load.lose_power_after_sync(&saves);
        load.check();
    }
}

#[test]
fn a_save_from_before_the_growth_or_none_at_all_suffices() {
    let mut empty = Datastore::new(1);
    empty.saved_at = Some(0);
    for has_saved in [true, false] {
        let mut load = Load::after_shrinking(SAVING, 1);
        let saves = if has_saved { load.before_growth.clone() } else { vec![empty.clone(); 6] };
        load.merge_without_fault();
        load.lose_power_after_sync(&saves);
        load.check();
    }
}

#[test]
fn a_power_failure_after_a_division_loses_no_write() {
    let mut load = Load::after_shrinking(SAVING, 1);
    load.merge_without_fault();
    let saves = load.save();
    load.write_for(5000);
    load.world.join(4, vec![HALF]);
    load.settle();
    load.lose_power_after_sync(&saves);
    load.world.nodes[5].place.leaves = true;
    load.settle();
    load.check();
}

#[test]
fn the_files_of_two_merges_serve_one_save_although_they_exceed_the_memory() {
    let mut load = Load::after_shrinking(SAVING, 1);
    (load.world.bytes_max, load.world.disk_factor) = (1 << 20, 16);
    load.world.restart_all(|_| {});
    load.settle();
    let saves = load.save();
    for _ in 0..2 {
        load.write_fillers(15);
        load.merge_without_fault();
        load.write_fillers(15);
        load.lose_power_after_sync(&saves);
        load.check();
        assert_eq!(load.count_rebuilds(), 0);
    }
}

#[test]
fn one_datastore_that_restarts_from_before_a_merge_needs_no_rebuild() {
    let case = || {
        let mut load = Load::after_shrinking(SAVING, 1);
        let saves = load.save();
        load.write_for(500);
        load.merge_without_fault();
        let before = load.count_rebuilds();
        load.world.disconnect(2);
        load.world.nodes[2].datastore = saves[2].clone();
        load.write_for(500);
        load.settle();
        load.check();
        assert_eq!(shards(&load.world), [2; 3]);
        load.merge_without_fault();
        load.count_rebuilds() - before
    };
    assert_eq!(with_and_without(Rule::Archive, case), [0, 2]);
}

#[test]
fn a_key_that_was_written_before_a_merge_and_extended_after_it_survives_the_replay() {
    let mut load = Load::after_shrinking(SAVING, 1);
    let saves = load.save();
    assert_eq!(ask(&mut load.world, 0, 98, "SET timed 1 PX 4000"), "+OK\r\n");
    load.merge_without_fault();
    assert_eq!(ask(&mut load.world, 0, 98, "PERSIST timed"), ":1\r\n");
    load.write_for(5000);
    load.lose_power_after_sync(&saves);
    load.check();
    assert_eq!(values(&mut load.world, "timed").concat(), "111");
}

#[test]
fn an_aof_that_lacks_the_last_second_before_a_merge_gets_it_from_the_files() {
    let mut load = Load::after_shrinking(REDIS, 1);
    let synced = load.snapshots();
    load.write_for(300);
    load.merge_until(MergeStep::Ready);
    load.write_for(500);
    for node in &mut load.world.nodes {
        node.files.sync();
    }
    load.lose_power(&synced, 0);
    load.check();
}

#[test]
fn the_files_of_the_parts_stay_only_until_the_next_save() {
    let mut load = Load::after_shrinking(SAVING, 1);
    (load.world.bytes_max, load.world.disk_factor) = (1 << 20, 16);
    load.world.restart_all(|_| {});
    load.settle();
    load.write_fillers(40);
    assert_eq!(order_merge(&mut load.world, 0), 1);
    load.write_for(2000);
    load.world.nodes[2].datastore.saved_at = Some(load.world.now);
    load.write_for(4000);
    let kilobytes = [0, 2].map(|at| load.world.nodes[at].files.bytes() >> 10);
    assert!(kilobytes[0] > 3200 && kilobytes[1] < 800, "{kilobytes:?}");
}
