//! Large values and bursts on links of 10 Mbit/s cause no election, and their bytes are sent once.

use std::ops::RangeInclusive;

use dynomite_log::rules::Rule;
use dynomite_tests::resp::request;

use crate::histories::{status, values, with_and_without};
use crate::outages::{self, LARGE_DISK, count_keys, cut};
use crate::shards::{ask, replies};
use crate::world::World;

const BYTES_A_MILLISECOND: usize = 1250;

fn narrow(racks: &[usize], level: &str) -> World {
    let mut world = World::new(fastrand::Rng::with_seed(1), racks);
    (world.bytes_max, world.jitter) = (256 << 20, 1);
    for at in 0..world.nodes.len() {
        world.nodes[at].bandwidth = Some(1000 * BYTES_A_MILLISECOND as u64);
        world.kill(at, true);
        world.start(at);
    }
    world.run(4000);
    (0..world.nodes.len()).for_each(|at| _ = ask(&mut world, at, at, &format!("DYNO_CONFIG:CONN_CONSISTENCY {level}")));
    world
}

/// Returns the bytes that all nodes have sent, and the elections that they have won.
fn totals(world: &World) -> (usize, u64) {
    let won = (0..world.nodes.len()).map(|at| status(world, at).counts.terms_won);
    (world.nodes.iter().map(|node| node.sent.1 as usize).sum(), won.sum())
}

/// Runs until all replicas have every entry. Returns the bytes beyond those of an idle cluster, and the elections, since `before`.
fn settle(world: &mut World, before: (u64, (usize, u64))) -> (usize, u64) {
    world.run(1000);
    while (world.has_unsent() || !world.is_settled(true)) && world.now < 400_000 {
        world.run(500);
    }
    world.run(500);
    let (elapsed, (bytes, won)) = ((world.now - before.0) as usize, totals(world));
    world.run(1000);
    let idle = (totals(world).0 - bytes) * elapsed / 1000;
    ((bytes - before.1.0).saturating_sub(idle), won - before.1.1)
}

/// Writes one value through the leader. Returns the bytes in percent of what the other replicas need, and the elections.
fn cost_of_value(racks: &[usize], level: &str, bytes: usize) -> (usize, u64) {
    let mut world = narrow(racks, level);
    let (leader, before) = (world.leader().unwrap(), (world.now, totals(&world)));
    world.send(leader, leader, &request(["SET", "k", &"x".repeat(bytes)]));
    let (sent, elections) = settle(&mut world, before);
    assert!(values(&mut world, "k").iter().all(|value| value.len() == bytes) || elections > 0);
    (100 * sent / (bytes * (world.nodes.len() - 1)), elections)
}

#[test]
fn a_large_value_is_sent_once_and_causes_no_election() {
    for (racks, level, megabytes) in [
        (&[3][..], "dc_quorum", 50),
        (&[5], "dc_quorum", 3),
        (&[2, 2], "dc_quorum", 3),
        (&[3], "dc_one", 8),
        (&[3, 1], "dc_one", 3),
    ] {
        let (percent, elections) = cost_of_value(racks, level, megabytes * 1_000_000);
        assert!(percent <= 105 && elections == 0, "{racks:?} at {level}: {percent} %, {elections} elections");
    }
    let [right, wrong] = with_and_without(Rule::Heartbeat, || cost_of_value(&[3], "dc_quorum", 1_500_000).1);
    assert!(right == 0 && wrong > 0);
}

#[test]
fn decisions_that_wait_for_a_large_entry_of_another_node_are_sent_once() {
    let mut world = narrow(&[5], "dc_quorum");
    let leader = world.leader().unwrap();
    let (other, before) = ((leader + 1) % 5, (world.now, totals(&world)));
    // One follower gets the entry much later than the leader does.
    world.nodes[other].bandwidth = Some(4_000_000);
    world.send(other, 9, &request(["SET", "first", &"x".repeat(3_000_000)]));
    for _ in 0..20 {
        world.send(leader, leader, &request(["SET", "second", &"x".repeat(50_000)]));
        world.run(300);
    }
    let (sent, elections) = settle(&mut world, before);
    assert!(sent <= 4 * 4_200_000 && elections == 0, "{sent} bytes, {elections} elections");
}

#[test]
fn a_burst_waits_for_the_links_and_what_has_waited_too_long_is_not_executed() {
    let mut world = narrow(&[3], "dc_quorum");
    let (leader, clients) = (world.leader().unwrap(), 10..310);
    for client in clients.clone() {
        world.send(leader, client, &request(["DYNO_CONFIG:CONN_CONSISTENCY", "dc_quorum"]));
    }
    world.run(100);
    let before = (world.now, totals(&world));
    for client in clients.clone() {
        world.send(leader, client, &request(["SET", &format!("k{client}"), &"x".repeat(100_000)]));
        world.run(2);
    }
    let (sent, elections) = settle(&mut world, before);
    let mut executed = 0;
    for client in clients {
        let is_refused = replies(&mut world, client).contains("busy with earlier writes");
        let has_key = values(&mut world, &format!("k{client}")).iter().all(|value| !value.is_empty());
        assert_eq!(has_key, !is_refused, "client {client}");
        executed += usize::from(has_key);
    }
    assert!((20..100).contains(&executed), "{executed} writes");
    assert!(sent <= executed * 2 * 105_000 && elections == 0, "{sent} bytes, {elections} elections");
}

#[test]
fn a_datacenter_that_catches_up_on_a_slow_link_shows_that_at_each_replica() {
    let mut world = narrow(&[1, 2], "dc_one");
    world.cuts.extend([(0, 1), (1, 0), (0, 2), (2, 0)]);
    world.run(3000);
    for key in 0..200 {
        world.send(0, 0, &request(["SET", &format!("k{key}"), &"x".repeat(10_000)]));
        world.run(5);
    }
    world.nodes[0].bandwidth = Some(125_000);
    world.cuts.clear();
    world.run(4000);
    for _ in 0..3 {
        let before = [1, 2].map(|at| status(&world, at).counts.entries_fetched);
        world.run(2000);
        for at in [1, 2] {
            let status = status(&world, at);
            assert!(status.inflow.is_some_and(|inflow| inflow.is_catching_up && inflow.entries_missing > 0), "{at}");
            assert!(status.counts.entries_fetched > before[at - 1], "{at}");
        }
    }
}

/// Returns two datacenters just after a cut, during which the second one has written ten values of 100 KB.
fn after_outage(bandwidth: u64, bytes_max: usize) -> World {
    let mut world = outages::start(&[3, 3], LARGE_DISK);
    world.bytes_max = bytes_max;
    world.restart_all(|_| {});
    world.run(4000);
    cut(&mut world, 3);
    for key in 0..10 {
        world.send(3, 3, &request(["SET", &key.to_string(), &"x".repeat(100_000)]));
        world.run(500);
        assert_eq!(replies(&mut world, 3), "+OK\r\n");
    }
    for node in &mut world.nodes {
        node.bandwidth = Some(bandwidth);
        node.has_fast_local_links = true;
    }
    world.cuts.clear();
    world
}

/// Returns how many values have crossed the distance when all replicas have them, or after a minute.
fn values_sent(mut world: World) -> u64 {
    let limit = world.now + 60_000;
    while (0..3).any(|at| count_keys(&mut world, at) < 10) && world.now < limit {
        world.run(500);
    }
    world.nodes[3..].iter().map(|node| node.sent_afar).sum::<u64>() / 100_000
}

/// Each replica may fetch the first and the last value itself, while none reports that it catches up.
const VALUES_SENT: RangeInclusive<u64> = 10..=14;

#[test]
fn the_entries_of_an_outage_cross_a_very_slow_link_once() {
    // The link has a megabit a second, or a third of that if three connections share it. The smaller memory needs the files.
    for (bandwidth, bytes_max) in [(125_000, 256 << 10), (40_000, 64 << 20)] {
        let sent = values_sent(after_outage(bandwidth, bytes_max));
        assert!(VALUES_SENT.contains(&sent), "{sent} values at {bandwidth} bytes a second");
    }
    let [right, wrong] = with_and_without(Rule::SlowPiece, || values_sent(after_outage(40_000, 256 << 10)));
    assert!(VALUES_SENT.contains(&right) && wrong > right, "{right} and {wrong}");
    // Each of three replicas repeats its request up to four times, and each repetition costs one value.
    assert!(wrong <= 10 + 3 * 4, "a repeated request has doubled the later replies, too: {wrong} values");
}
