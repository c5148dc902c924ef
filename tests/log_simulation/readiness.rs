//! A node is not ready if others serve more, a shared fault leaves it ready, and each error names its cause.

use dynomite_log::NodeFacts;

use crate::histories::{QUORUM, cluster, isolate, status};
use crate::shards::{ask, replies};
use crate::world::World;

const AT_QUORUM: NodeFacts =
    NodeFacts { needs_leader: true, denies_commands: false, avoids_lead: false, has_no_readers: false };
const HALF: u32 = u32::MAX / 2;
const DISK: &str = "the log's file cannot be written";

fn set_facts(world: &mut World, at: usize, facts: NodeFacts) {
    world.nodes[at].writer.as_mut().unwrap().set_facts(facts);
}

/// Returns `ready`, or the cause behind `shared: ` or `unready: `.
fn readiness(world: &World, at: usize) -> String {
    status(world, at).impairment.map_or("ready".to_owned(), |one| {
        format!("{}: {}", if one.readiness.is_some() { "shared" } else { "unready" }, one.cause)
    })
}

/// Returns the reply to one request, which may take its whole timeout.
fn reply(world: &mut World, at: usize, level: &str, line: &str) -> String {
    assert_eq!(ask(world, at, at, &format!("DYNO_CONFIG:CONN_CONSISTENCY {level}")), "+OK\r\n");
    let early = ask(world, at, at, line);
    world.run(3000);
    early + &replies(world, at)
}

/// Three racks of two nodes. Returns a key, its owners, and a node without a replica of it.
fn with_two_shards() -> (World, Vec<usize>, usize) {
    let mut world = World::with_tokens(fastrand::Rng::with_seed(1), &[3], |_| vec![vec![0], vec![HALF]]);
    world.run(4000);
    assert_eq!(ask(&mut world, 0, 9, "SET k 1"), "+OK\r\n");
    let values = crate::histories::values(&mut world, "k");
    let (owners, others): (Vec<usize>, Vec<usize>) = (0..6).partition(|at| values[*at] == "1");
    (world, owners, others[0])
}

fn fill_disks(world: &mut World, nodes: &[usize]) {
    for at in nodes {
        world.nodes[*at].is_disk_full = true;
        ask(world, *at, 10 + at, "SET k 2");
    }
    world.run(3000);
}

#[test]
fn full_disks_make_nodes_unready_only_while_another_replica_serves() {
    let (mut world, owners, other) = with_two_shards();
    fill_disks(&mut world, &owners[..2]);
    let states = |world: &World| owners.iter().map(|at| readiness(world, *at)).collect::<Vec<_>>();
    assert_eq!(states(&world)[..2], [0, 1].map(|_| format!("unready: {DISK}")));
    assert!(states(&world)[2].starts_with("shared: the node reaches no majority"));
    for at in [owners[0], owners[2], other] {
        assert!(reply(&mut world, at, "dc_quorum", "SET k 3").contains("log cannot be written"), "node {at}");
    }
    fill_disks(&mut world, &owners[2..]);
    assert_eq!(states(&world), [0, 1, 2].map(|_| format!("shared: {DISK}")));
    for (at, level) in [(owners[0], "dc_one"), (other, "dc_one"), (other, "dc_quorum")] {
        assert!(reply(&mut world, at, level, "SET k 3").contains("log cannot be written, so nothing"), "{at} {level}");
    }
    // A process that has never served must hold up a rolling restart.
    world.kill(owners[0], true);
    world.start(owners[0]);
    world.run(3000);
    assert!(readiness(&world, owners[0]).starts_with("unready"));
    world.nodes.iter_mut().for_each(|node| node.is_disk_full = false);
    world.run(5000);
    assert_eq!(states(&world), ["ready"; 3]);
}

#[test]
fn a_replica_that_gets_no_write_notices_that_it_shares_a_full_disk() {
    let mut world = cluster(&[3], false);
    fill_disks(&mut world, &[0, 1]);
    world.run(5000);
    world.nodes[2].is_disk_full = true;
    world.run(1000);
    assert_eq!([0, 1, 2].map(|at| readiness(&world, at)), [0, 1, 2].map(|_| format!("shared: {DISK}")));
}

#[test]
fn a_datacenter_without_disks_is_unready_while_another_one_serves() {
    let mut world = cluster(&[2, 1], false);
    fill_disks(&mut world, &[0, 1]);
    assert_eq!(readiness(&world, 0), format!("unready: {DISK}"));
    fill_disks(&mut world, &[2]);
    assert_eq!(readiness(&world, 0), format!("shared: {DISK}"));
}

#[test]
fn datastores_that_are_all_down_are_named_and_leave_no_node_ready() {
    let (mut world, owners, other) = with_two_shards();
    for at in &owners {
        world.nodes[*at].is_datastore_up = false;
        world.disconnect(*at);
    }
    for (at, level) in [(owners[1], "dc_one"), (owners[1], "dc_quorum"), (other, "dc_one"), (other, "dc_quorum")] {
        assert!(reply(&mut world, at, level, "INCR k").contains("no datastore of the key answers"), "{at} {level}");
    }
    assert_eq!(readiness(&world, owners[0]), "unready: the log has no connection to the datastore");
    assert_eq!(readiness(&world, other), "ready");
}

#[test]
fn a_node_without_a_majority_is_unready_only_if_its_clients_need_one_that_may_exist() {
    let mut world = cluster(&[3], false);
    isolate(&mut world, 0);
    world.run(4000);
    assert!(readiness(&world, 0).starts_with("shared: the node reaches no majority"));
    (0..3).for_each(|at| set_facts(&mut world, at, AT_QUORUM));
    assert!(readiness(&world, 0).starts_with("unready: the node reaches no majority"));
    assert_eq!([1, 2].map(|at| readiness(&world, at)), ["ready"; 2]);
    assert!(reply(&mut world, 0, "dc_quorum", "GET k").contains("have no leader"));
    // One node alone is no majority.
    let stopped = world.id(1);
    world.nodes[0].writer.as_mut().unwrap().on_refused(stopped);
    assert!(readiness(&world, 0).starts_with("shared"));
    world.cuts.clear();
    world.run(1000);
    assert_eq!(readiness(&world, 0), "ready");
}

#[test]
fn an_election_makes_no_node_unready() {
    let mut world = cluster(&[3], false);
    (0..3).for_each(|at| set_facts(&mut world, at, AT_QUORUM));
    let leader = world.leader().unwrap();
    world.kill(leader, false);
    for _ in 0..500 {
        world.run(10);
        (0..3).filter(|at| *at != leader).for_each(|at| assert_eq!(readiness(&world, at), "ready"));
    }
}

/// Writes different keys until the node refuses them.
fn fill_log(world: &mut World, at: usize) {
    for round in 0..100 {
        let pairs: Vec<String> = (0..500).map(|key| format!("{round:0100}{key:0100} 1")).collect();
        if ask(world, at, 20, &format!("MSET {}", pairs.join(" "))) != "+OK\r\n" {
            world.run(3000);
            return assert!(replies(world, 20).contains("log is full"));
        }
    }
    panic!("the log does not become full");
}

#[test]
fn a_full_log_makes_a_node_unready_only_if_its_datacenter_may_take_writes_elsewhere() {
    let mut world = cluster(&[3], false);
    isolate(&mut world, 2);
    fill_log(&mut world, 2);
    assert_eq!([0, 2].map(|at| readiness(&world, at)), ["ready", "unready: the log is full"]);

    let mut world = cluster(&[3, 2], false);
    world.cuts.extend((0..3).flat_map(|near| [(near, 3), (3, near), (near, 4), (4, near)]));
    fill_log(&mut world, 3);
    for at in [3, 4] {
        assert_eq!(readiness(&world, at), "shared: the log is full");
        assert!(reply(&mut world, at, "dc_quorum", "SET k 1").contains("log is full"), "node {at}");
        assert_eq!(reply(&mut world, at, "dc_quorum", "GET k"), "$-1\r\n");
    }
}

#[test]
fn denied_commands_make_a_node_unready_unless_all_datastores_deny_them() {
    let mut world = cluster(&[2], false);
    for (at, expected) in [(0, "unready"), (1, "shared")] {
        set_facts(&mut world, at, NodeFacts { denies_commands: true, ..AT_QUORUM });
        world.run(300);
        assert!(readiness(&world, 0).starts_with(expected));
    }
    assert_eq!(ask(&mut world, 0, 0, &format!("{QUORUM};INCR n")), "+OK\r\n:1\r\n");
}

#[test]
fn congested_links_are_named_and_leave_the_node_ready() {
    let mut world = cluster(&[2], false);
    let peer = world.id(1);
    world.nodes[0].writer.as_mut().unwrap().set_load(peer, dynomite_log::outbox::Load::Congested);
    assert!(reply(&mut world, 0, "dc_one", "SET k 1").contains("links to the replicas are busy"));
    assert!(readiness(&world, 0).starts_with("shared: the links"));
}
