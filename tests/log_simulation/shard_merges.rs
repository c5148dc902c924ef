//! Shards with the same owners merge under writes, also when a node or a datastore fails at any step.

mod saves;

use dynomite_log::Writer;
use dynomite_log::message::MergeStep;
use dynomite_ring::ConsistencyLevel::{self, DcOne, DcQuorum};
use dynomite_tests::resp::words;

use crate::datastore::Datastore;
use crate::faults::{Fault, inject};
use crate::histories::{QUORUM, status};
use crate::shards::{HALF, ask, fill, keys, replies, start};
use crate::world::{World, settings};

const STEPS: [MergeStep; 6] =
    [MergeStep::Holding, MergeStep::Quiet, MergeStep::Level, MergeStep::Closed, MergeStep::Merged, MergeStep::Ready];
const QUARTER: u32 = HALF / 2;

#[derive(Clone, Copy, Debug)]
struct Shape {
    racks: &'static [usize],
    level: ConsistencyLevel,
    has_memcached: bool,
    loses_files: bool,
    has_save_points: bool,
}

const REDIS: Shape =
    Shape { racks: &[3], level: DcQuorum, has_memcached: false, loses_files: false, has_save_points: false };
const MEMCACHED: Shape = Shape { has_memcached: true, ..REDIS };
const DATACENTERS: Shape = Shape { racks: &[2, 1], level: DcOne, ..REDIS };
const WITHOUT_FILES: Shape = Shape { level: DcOne, loses_files: true, ..REDIS };

/// Returns a key in this quarter of the ring.
fn key_in(quarter: u32, name: &str) -> String {
    let mut keys = (0..1000).map(|number| format!("{name}:{number}"));
    keys.find(|key| settings().token(key.as_bytes()).0 / QUARTER == quarter).unwrap()
}

fn order_merge(world: &mut World, at: usize) -> usize {
    world.nodes[at].has_news = true;
    world.nodes[at].writer.as_mut().unwrap().merge_shards()
}

fn shards(world: &World) -> Vec<usize> {
    world.members().into_iter().map(|at| status(world, at).shards).collect()
}

/// A client that increments its own key.
#[derive(Debug, Default)]
struct Counter {
    node: usize,
    key: String,
    period: u64,
    is_waiting: bool,
    acknowledged: u64,
    acknowledged_at: Vec<u64>,
    /// The increments that have failed or got no reply.
    uncertain: u64,
}

struct Load {
    world: World,
    shape: Shape,
    counters: Vec<Counter>,
    before_growth: Vec<Datastore>,
}

impl Load {
    /// Returns a cluster that has grown by a node and shrunk back. Its two shards have advanced their common streams unequally.
    fn after_shrinking(shape: Shape, seed: u64) -> Load {
        let mut world = World::with_tokens(fastrand::Rng::with_seed(seed), shape.racks, |_| vec![vec![0], Vec::new()]);
        world.level = shape.level;
        world.jitter = 4;
        world.restart_all(|node| {
            node.loses_files = shape.loses_files;
            node.datastore.saved_at = shape.has_save_points.then_some(0);
        });
        if shape.has_memcached {
            world.use_memcached(shape.level);
        }
        world.run(2000);
        let mut counters = Vec::new();
        for node in world.members() {
            for (quarter, period) in [0, 2].into_iter().zip(if node == 0 { [20, 70] } else { [50, 30] }) {
                let key = key_in(quarter, &format!("n{node}"));
                if shape.has_memcached {
                    world.send(node, 99, format!("set {key} 0 0 1\r\n0\r\n").as_bytes());
                }
                counters.push(Counter { node, key, period, ..Counter::default() });
            }
        }
        world.run(300);
        world.deaths.clear();
        let mut load = Load { world, shape, counters, before_growth: Vec::new() };
        load.before_growth = load.snapshots();
        load.write_for(100);
        load.settle();
        load.world.join(0, vec![HALF]);
        load.settle();
        load.world.nodes[1].place.leaves = true;
        load.settle();
        load.write_for(300);
        assert_eq!(shards(&load.world), [2; 3]);
        load
    }

    fn snapshots(&self) -> Vec<Datastore> {
        self.world.nodes.iter().map(|node| node.datastore.save()).collect()
    }

    fn step(&mut self, writes: bool) {
        let world = &mut self.world;
        for (client, counter) in self.counters.iter_mut().enumerate() {
            let reply = replies(world, client);
            if counter.is_waiting && (!reply.is_empty() || world.deaths.contains(&counter.node)) {
                counter.is_waiting = false;
                match reply.trim_start_matches(':').trim_end().parse::<u64>() {
                    Ok(_) => {
                        counter.acknowledged += 1;
                        counter.acknowledged_at.push(world.now);
                    }
                    Err(_) => counter.uncertain += 1,
                }
            }
            let is_due = writes && !counter.is_waiting && world.now.is_multiple_of(counter.period);
            if is_due && world.nodes[counter.node].worker.is_some() {
                counter.is_waiting = true;
                let request = match self.shape.has_memcached {
                    true => format!("incr {} 1\r\n", counter.key).into_bytes(),
                    false => words(&format!("INCR {}", counter.key)),
                };
                world.send(counter.node, client, &request);
            }
        }
        world.deaths.clear();
        world.step();
    }

    fn write_for(&mut self, millis: u64) {
        for _ in 0..millis {
            self.step(true);
        }
    }

    #[track_caller]
    fn settle(&mut self) {
        for _ in 0..100 {
            for _ in 0..200 {
                self.step(false);
            }
            let is_merging =
                self.world.nodes.iter().flat_map(|node| &node.writer).any(|one| one.merge_step().is_some());
            if !is_merging && self.world.is_settled(true) && self.counters.iter().all(|counter| !counter.is_waiting) {
                return;
            }
        }
        let all: Vec<_> = self.world.members().into_iter().map(|at| status(&self.world, at)).collect();
        panic!("the cluster does not settle: {all:?}");
    }

    /// Begins a merge. The first node at the step has not sent its notice far, and the others are still before that step.
    fn merge_until(&mut self, step: MergeStep) {
        assert_eq!(order_merge(&mut self.world, 0), 1);
        let has_reached = |writer: &Writer| writer.merge_step() >= Some(step);
        let deadline = self.world.now + 1000;
        while !self.world.nodes.iter().flat_map(|node| &node.writer).any(has_reached) {
            assert!(self.world.now < deadline, "no node reaches the step");
            self.step(true);
        }
    }

    /// Merges the shards. No request may fail, and every node must stay readable and ready.
    fn merge_without_fault(&mut self) {
        let troubles = |load: &Load| {
            let rebuilds = load.world.members().into_iter().map(|at| status(&load.world, at).counts.rebuilds);
            (rebuilds.sum::<u64>(), load.counters.iter().map(|counter| counter.uncertain).sum::<u64>())
        };
        let before = troubles(self);
        order_merge(&mut self.world, 2);
        for _ in 0..60 {
            self.write_for(10);
            let mut writers = self.world.nodes.iter().flat_map(|node| &node.writer);
            assert!(writers.all(|writer| writer.is_readable() && writer.status().impairment.is_none()));
        }
        assert_eq!(order_merge(&mut self.world, 2), 0);
        self.settle();
        assert_eq!((shards(&self.world), troubles(self)), (vec![1; 3], before));
    }

    /// Every datastore must have each acknowledged increment once.
    fn check(&mut self) {
        let world = &mut self.world;
        for counter in &self.counters {
            let members = world.members().into_iter();
            let read = |at: usize| {
                let (now, millis) = (world.now, world.wall_millis(at));
                let text = if self.shape.has_memcached {
                    let reply = world.memcached(at).serve(format!("get {}\r\n", counter.key).as_bytes(), now);
                    String::from_utf8(reply).unwrap().lines().nth(1).unwrap_or_default().to_owned()
                } else {
                    world.nodes[at].datastore.ask(&[b"GET", counter.key.as_bytes()], millis).concat()
                };
                text.trim().parse().unwrap_or(0)
            };
            let values: Vec<u64> = members.map(read).collect();
            let allowed = counter.acknowledged.max(1)..=counter.acknowledged + counter.uncertain;
            assert!(allowed.contains(&values[0]) && values == [values[0]; 3], "{values:?} for {counter:?}");
        }
        assert!(world.members().into_iter().all(|at| status(world, at).loss.entries == 0));
    }
}

/// Injects a fault when a node has reached a step, and then repeats the merge. The first fault strikes at each step, and the
/// others at the steps that delete logs or markers.
fn check_faults(shape: Shape, faults: &[Fault]) {
    for (fault, first_seed) in faults.iter().zip(0..) {
        for (step, seed) in STEPS.into_iter().zip(first_seed..) {
            if *fault != faults[0] && !matches!(step, MergeStep::Closed | MergeStep::Merged) {
                continue;
            }
            let mut load = Load::after_shrinking(shape, seed);
            let victim = load.world.members()[seed as usize % 3];
            println!("{fault:?} at node {victim} in step {step:?}");
            load.merge_until(step);
            inject(*fault, victim, &mut load.world);
            // Both sides of a partition write after the attempt has timed out.
            load.write_for(if *fault == Fault::Isolate { 3500 } else { 200 });
            load.world.cuts.clear();
            for at in load.world.members() {
                inject(Fault::Start, at, &mut load.world);
            }
            load.write_for(500);
            load.settle();
            load.check();
            load.merge_without_fault();
            load.check();
        }
    }
}

#[test]
fn a_merge_fails_no_request_and_outlasts_a_crash_of_all_nodes() {
    for shape in [REDIS, MEMCACHED, DATACENTERS] {
        let mut load = Load::after_shrinking(shape, 1);
        load.merge_without_fault();
        load.world.restart_all(|_| {});
        load.write_for(500);
        load.settle();
        load.check();
        assert_eq!(shards(&load.world), [1; 3], "{shape:?}");
    }
}

#[test]
fn no_failure_of_a_node_during_a_merge_loses_a_write() {
    check_faults(REDIS, &[Fault::Kill, Fault::KillAll, Fault::PowerFailure, Fault::DiskFull, Fault::Isolate]);
}

#[test]
fn no_failure_of_a_datastore_during_a_merge_loses_a_write() {
    check_faults(
        REDIS,
        &[Fault::DatastoreDown, Fault::DatastoreRollback, Fault::DatastoreEmptied, Fault::DatastoreRefuses],
    );
}

#[test]
fn no_failure_during_a_merge_loses_an_item_of_memcached() {
    check_faults(MEMCACHED, &[Fault::Kill, Fault::KillAll, Fault::LostConnection, Fault::DatastoreEmptied]);
}

#[test]
fn no_failure_during_a_merge_loses_a_write_of_two_datacenters() {
    check_faults(DATACENTERS, &[Fault::Kill, Fault::Isolate, Fault::DatastoreRollback]);
}

#[test]
fn no_failure_during_a_merge_loses_a_write_of_nodes_without_files() {
    check_faults(WITHOUT_FILES, &[Fault::Kill, Fault::LostConnection, Fault::Isolate]);
}

#[test]
fn a_node_that_stays_down_stops_only_quorum_requests_and_only_after_the_logs_have_ended() {
    for (step, has_leader) in [(MergeStep::Quiet, true), (MergeStep::Closed, false)] {
        let mut load = Load::after_shrinking(Shape { level: DcOne, ..REDIS }, 1);
        load.merge_until(step);
        let world = &mut load.world;
        let has_reached = |at: &usize| world.nodes[*at].writer.as_ref().unwrap().merge_step() >= Some(step);
        let survivor = world.members().into_iter().find(has_reached).unwrap();
        let victim = if survivor == 0 { 2 } else { 0 };
        world.kill(victim, true);
        world.run(5000);
        assert_eq!(ask(world, survivor, 97, "INCR plain"), ":1\r\n");
        let reply = ask(world, survivor, 98, &format!("{QUORUM};INCR decided"));
        assert_eq!(reply == "+OK\r\n:1\r\n", has_leader, "{step:?}: {reply}");
        world.start(victim);
        world.run(5000);
        assert_eq!(ask(world, survivor, 96, &format!("{QUORUM};INCR later")), "+OK\r\n:1\r\n");
    }
}

#[test]
fn a_former_owner_keeps_its_blocked_clients_and_does_not_divide_the_merged_shard() {
    let mut world = start(&[&[0, QUARTER][..]; 3]);
    fill(&mut world);
    for at in [1, 4, 7] {
        world.begin_to_move(at, vec![HALF]);
        assert_eq!(keys(&mut world).len(), 40);
    }
    let [one, other] = [0, 1].map(|quarter| key_in(quarter, "list"));
    let push = format!("MULTI;RPUSH {one} a;RPUSH {other} b;EXEC");
    assert!(ask(&mut world, 0, 0, &push).contains("different shards"));
    assert_eq!(ask(&mut world, 0, 1, &format!("BLPOP {one} 0")), "");
    assert_eq!(ask(&mut world, 4, 2, &format!("BLPOP {other} 0")), "");
    assert_eq!(order_merge(&mut world, 1), 1);
    world.run(1000);
    assert!(world.replies.is_empty() && ask(&mut world, 0, 0, &push).ends_with("*2\r\n:1\r\n:1\r\n"));
    assert!(replies(&mut world, 1).ends_with("\r\na\r\n") && replies(&mut world, 2).ends_with("\r\nb\r\n"));
    // This datastore still has the empty marker of the second quarter.
    world.restart_datastore(0);
    world.run(1000);
    assert!(ask(&mut world, 0, 0, &push).ends_with("*2\r\n:1\r\n:1\r\n"));
    assert_eq!((keys(&mut world).len(), shards(&world)), (42, vec![1; 6]));

    for at in [1, 4, 7] {
        world.begin_to_move(at, vec![QUARTER / 2]);
        assert_eq!(keys(&mut world).len(), 42);
    }
    assert_eq!(order_merge(&mut world, 0), 1);
    world.run(1000);
    world.restart_all(|_| {});
    assert_eq!((keys(&mut world).len(), shards(&world)), (42, vec![1; 6]));
}

#[test]
fn shards_do_not_merge_while_a_member_is_down() {
    let mut racks = [vec![vec![0], vec![HALF]], vec![vec![0]], vec![vec![0]]].into_iter();
    let mut world = World::with_tokens(fastrand::Rng::with_seed(1), &[3], |_| racks.next().unwrap());
    world.run(4000);
    fill(&mut world);
    world.remove(1);
    let begins = |world: &mut World| {
        world.run(6000);
        assert_eq!(order_merge(world, 0), 1);
        world.nodes[0].writer.as_ref().unwrap().merge_step().is_some()
    };
    world.run(6000);
    world.kill(3, true);
    assert!(!begins(&mut world));
    world.start(3);
    assert!(begins(&mut world));
    assert_eq!((keys(&mut world).len(), shards(&world)), (40, vec![1; 3]));
}
