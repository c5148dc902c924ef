//! Datastores that keep their marker and lose keys, and counts that differ without a flush.

mod flushes;

use dynomite_log::rules::Rule;
use dynomite_tests::resp::words;

use crate::datastore::Policy;
use crate::histories::{QUORUM, cluster, isolate, status, with_and_without};
use crate::shards::{HALF, ask, keys, replies, start};
use crate::world::World;

/// Writes keys, each with these options of SET.
fn write(world: &mut World, prefix: &str, count: usize, options: &str) {
    let lines: Vec<String> = (0..count).map(|key| format!("SET {prefix}{key} 1{options}")).collect();
    assert_eq!(ask(world, 0, 0, &lines.join(";")), "+OK\r\n".repeat(count));
}

/// Sends writes whose reply is OK, and lets no more time pass than they need.
fn write_quickly(world: &mut World, at: usize, lines: Vec<String>) {
    world.send(at, 0, &lines.iter().flat_map(|line| words(line)).collect::<Vec<u8>>());
    let (mut all, started) = (String::new(), world.now);
    while all != "+OK\r\n".repeat(lines.len()) {
        assert!(world.now < started + 5000, "{all}");
        world.step();
        all += &replies(world, 0);
    }
}

fn sets(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|key| format!("SET {prefix}{key} 1")).collect()
}

fn write_directly(world: &mut World, at: usize, prefix: &str, count: usize) {
    let millis = world.wall_millis(at);
    for key in 0..count {
        world.nodes[at].datastore.ask(&[b"SET", format!("{prefix}{key}").as_bytes(), b"1"], millis);
    }
}

fn counts(world: &mut World) -> Vec<usize> {
    let millis = world.wall_millis(0);
    world.members().into_iter().map(|at| world.nodes[at].datastore.keys(millis).len()).collect()
}

fn shortfalls(world: &World) -> Vec<u64> {
    world.members().into_iter().map(|at| status(world, at).counts.shortfalls).collect()
}

#[test]
fn the_only_rack_of_a_datacenter_serves_during_its_catch_up_if_it_has_started_before_the_outage() {
    let mut world = World::new(fastrand::Rng::with_seed(1), &[1, 1]);
    world.run(2000);
    isolate(&mut world, 1);
    write(&mut world, &"k".repeat(2000), 200, "");
    world.run(4000);
    world.nodes[0].bandwidth = Some(50_000);
    world.cuts.clear();
    for _ in 0..40 {
        world.send(1, 1, &words("SET own 1"));
        world.run(100);
        assert_eq!(replies(&mut world, 1), "+OK\r\n");
    }
    assert!(counts(&mut world)[1] < 200, "the catch-up lasts");
}

#[test]
fn counts_that_differ_for_other_reasons_start_no_rebuild() {
    type Event = fn(&mut World);
    let events: [(&str, Event); 7] = [
        ("flush", |world| assert_eq!(ask(world, 0, 0, "FLUSHALL"), "+OK\r\n")),
        ("expiry", |world| write(world, "k", 40, " PX 1700")),
        ("unreclaimed keys", |world| (1..3).for_each(|at| world.nodes[at].datastore.unreclaimed = Some(5000))),
        ("foreign keys", |world| write_directly(world, 2, "foreign", 500)),
        ("slow datastore", |world| {
            world.nodes[2].datastore_paused_until = world.now + 3000;
            write(world, "new", 200, "");
        }),
        ("clock", |world| {
            world.nodes[2].skew = 5000;
            write(world, "k", 40, " PX 4900");
        }),
        ("few keys", |world| {
            assert_eq!(ask(world, 0, 0, "FLUSHALL"), "+OK\r\n");
            write(world, "k", 9, "");
            world.delete_directly(1, Some(0));
        }),
    ];
    for (name, event) in events {
        let mut world = cluster(&[3], false);
        write(&mut world, "k", 40, "");
        world.run(1500);
        event(&mut world);
        world.run(3000);
        world.restart_datastore(0);
        world.run(4000);
        assert!(shortfalls(&world) == [0; 3] && world.is_settled(true), "{name}: {:?}", shortfalls(&world));
    }
}

#[test]
fn a_hash_tag_and_a_move_start_no_rebuild() {
    let mut world = start(&[&[0], &[0, HALF], &[HALF / 2, HALF, HALF + HALF / 2]]);
    write(&mut world, "{tag}", 200, " EX 1000");
    write(&mut world, "k", 40, "");
    world.run(3000);
    world.begin_to_move(3, vec![HALF / 4]);
    world.join(0, vec![HALF]);
    world.run(6000);
    assert_eq!((keys(&mut world).len(), shortfalls(&world).iter().sum::<u64>()), (240, 0));
}

/// The leader's datastore evicts everything so long after a request, or before it if that is negative. Returns the replies.
fn replies_after_eviction(policies: [Policy; 2], evicts_at: i64) -> String {
    let mut world = cluster(&[3], true);
    world.nodes.iter_mut().for_each(|node| node.policy = policies[0]);
    world.run(1500);
    let leader = world.leader().unwrap();
    assert_eq!(ask(&mut world, leader, 0, &format!("{QUORUM};SET n 100;SET lock first")), "+OK\r\n".repeat(3));
    for now in evicts_at.min(0)..3000 {
        if now == evicts_at {
            world.delete_directly(leader, None);
            world.nodes[leader].policy = policies[1];
        }
        if now == 0 {
            world.send(leader, 0, &[words("INCR n"), words("SETNX lock second")].concat());
        }
        world.step();
    }
    replies(&mut world, 0)
}

#[test]
fn a_leader_that_has_evicted_everything_resets_no_counter_and_frees_no_lock() {
    use Policy::{AllKeys, Unlimited};
    let cases: [([Policy; 2], &[i64]); 3] = [
        // The eviction comes between the search for the keys and the decision.
        ([AllKeys, AllKeys], &[-2000, 0, 1, 2, 3, 4, 5, 6]),
        // The limit is lifted afterwards, or has held only for a moment.
        ([AllKeys, Unlimited], &[-2000, -1]),
        ([Unlimited, Unlimited], &[-2000, -1]),
    ];
    for (policies, times) in cases {
        let case = || times.iter().map(|at| replies_after_eviction(policies, *at)).collect::<Vec<_>>();
        let [right, wrong] = with_and_without(Rule::Evicted, case);
        assert!(right.iter().all(|one| one == ":101\r\n:0\r\n") && wrong != right, "{policies:?}: {right:?} {wrong:?}");
    }
}

#[test]
fn replicas_give_each_other_keys_while_only_a_distant_datacenter_has_far_more() {
    let mut world = crate::outages::start(&[3, 3], crate::outages::LARGE_DISK);
    world.bytes_max = 64 << 20;
    world.restart_all(|_| {});
    world.run(4000);
    crate::outages::cut(&mut world, 3);
    write_quickly(&mut world, 3, (0..60).map(|key| format!("SET large{key} {}", "x".repeat(40_000))).collect());
    write_quickly(&mut world, 3, (0..30).map(|key| format!("SET distant{key} 1 EX 900")).collect());
    write(&mut world, "short", 30, " PX 4000");
    write(&mut world, "counter", 1, " EX 900");
    world.run(2000);
    for node in &mut world.nodes {
        node.bandwidth = Some(150_000);
        node.has_fast_local_links = true;
    }
    world.cuts.clear();
    world.run(4000);
    let leader = (0..3).find(|at| status(&world, *at).shards_led > 0).unwrap();
    let (follower, millis) = ((leader + 1) % 3, world.wall_millis(leader));
    world.nodes[leader].datastore.ask(&[b"DEL", b"counter0"], millis);
    world.send(follower, 7, &words("INCR counter0"));
    world.run(100);
    world.send(leader, 8, &[words(QUORUM), words("GET counter0")].concat());
    world.run(200);
    assert_eq!([7, 8].map(|client| replies(&mut world, client)), [":2\r\n", "+OK\r\n$1\r\n2\r\n"]);
}
