//! Nodes with several shards, and changes of the ring without a fault.

use dynomite_log::rules::{Rule, WITHOUT};
use dynomite_tests::resp::words;

use crate::world::World;

pub const HALF: u32 = 1 << 31;

/// Returns racks with these tokens, one for each node, and with a spare node.
pub fn start(racks: &[&[u32]]) -> World {
    let mut rack = racks.iter().map(|tokens| tokens.iter().map(|token| vec![*token]).chain([Vec::new()]).collect());
    let mut world = World::with_tokens(fastrand::Rng::with_seed(1), &[racks.len()], |_| rack.next().unwrap());
    world.run(4000);
    world
}

pub fn ask(world: &mut World, at: usize, client: usize, lines: &str) -> String {
    world.send(at, client, &lines.split(';').flat_map(words).collect::<Vec<u8>>());
    world.run(500);
    replies(world, client)
}

pub fn replies(world: &mut World, client: usize) -> String {
    let own = world.replies.extract_if(.., |(one, _)| *one == client);
    String::from_utf8(own.flat_map(|(_, bytes)| bytes).collect()).unwrap()
}

pub fn fill(world: &mut World) {
    let pairs: Vec<String> = (0..40).map(|key| format!("k{key} {key}")).collect();
    assert_eq!(ask(world, 0, 0, &format!("MSET {}", pairs.join(" "))), "+OK\r\n");
}

pub fn keys(world: &mut World) -> Vec<String> {
    assert!(world.rests_after(6000));
    let millis = world.wall_millis(0);
    world.equal_racks(millis, |_| Ok(())).unwrap().content(millis).into_iter().map(|(key, _)| key).collect()
}

#[test]
fn a_flush_of_each_shard_leaves_the_later_writes_of_the_others() {
    let mut world = start(&[&[0], &[0, HALF], &[HALF / 2, HALF, HALF + HALF / 2]]);
    fill(&mut world);
    let later = "SET k1 a;SET k2 a;SET k3 a;SET k4 a";
    assert_eq!(ask(&mut world, 2, 1, &format!("SET k9 b;FLUSHALL;{later}")), "+OK\r\n".repeat(6));
    assert_eq!(keys(&mut world), ["k1", "k2", "k3", "k4"]);
}

#[test]
fn a_flush_of_all_shards_of_a_node_lists_few_keys() {
    let mut world = start(&[&[0], &[0, HALF], &[0]]);
    let pairs: String = (0..25_000).map(|key| format!(" {{a}}{key:040} 1")).collect();
    assert_eq!(ask(&mut world, 0, 0, &format!("MSET{pairs}")), "+OK\r\n");
    fill(&mut world);
    world.run(3000);
    let rebuilds = |world: &World| [0, 2, 3, 5].map(|at| crate::histories::status(world, at).counts.rebuilds);
    let before = (world.nodes[0].work.bytes, rebuilds(&world));
    assert_eq!(ask(&mut world, 0, 0, "FLUSHALL;SET k1 a;SET k2 a;SET k3 a;SET k4 a"), "+OK\r\n".repeat(5));
    let bytes = world.nodes[0].work.bytes - before.0;
    // Two lists of all keys have over 2 500 000 bytes.
    assert!(bytes < 2_500_000, "the flush has taken {bytes} bytes");
    assert_eq!((keys(&mut world), rebuilds(&world)), (["k1", "k2", "k3", "k4"].map(String::from).to_vec(), before.1));
}

#[test]
fn a_flush_of_many_keys_takes_short_steps() {
    let mut world = start(&[&[0], &[0, HALF], &[0]]);
    world.nodes[0].datastore.limits.denies_flushdb = true;
    let pairs: String = (0..20_000).map(|key| format!(" {{a}}{key} 1")).collect();
    assert_eq!(ask(&mut world, 0, 0, &format!("MSET{pairs}")), "+OK\r\n");
    world.send(0, 0, &words("FLUSHALL"));
    let mut sizes = std::collections::BTreeSet::new();
    for _ in 0..20_000 {
        world.step();
        let millis = world.wall_millis(0);
        let size = dynomite_log::Value::of(&world.nodes[0].datastore.execute(&words("DBSIZE"), millis)).integer();
        sizes.extend(size);
    }
    assert!(sizes.iter().zip(sizes.iter().skip(1)).all(|(after, before)| before - after < 5100), "{sizes:?}");
    assert!(sizes.contains(&20_000) && keys(&mut world).is_empty());
}

#[test]
fn a_flush_lists_no_key_of_another_database() {
    let mut world = start(&[&[0], &[0, HALF], &[0]]);
    let pairs: String = (0..5000).map(|key| format!(" {{a}}{key:040} 1")).collect();
    assert_eq!(ask(&mut world, 0, 0, &format!("MSET{pairs};SELECT 2;SET k 1")), "+OK\r\n".repeat(3));
    world.run(3000);
    let before = world.nodes[0].work.bytes;
    assert_eq!(ask(&mut world, 0, 0, "FLUSHDB;EXISTS k"), "+OK\r\n:0\r\n");
    let bytes = world.nodes[0].work.bytes - before;
    // One list of the first database has over 200 000 bytes.
    assert!(bytes < 100_000, "the flush has taken {bytes} bytes");
    assert_eq!(keys(&mut world).len(), 5000);
}

#[test]
fn a_blocked_client_waits_through_a_join_and_keeps_its_time_limit() {
    let mut world = start(&[&[0], &[0], &[0]]);
    for client in 0..8 {
        assert_eq!(ask(&mut world, client % 3 * 2, client, &format!("BLPOP q{client} {}", client % 2 * 12)), "");
    }
    world.join(0, vec![HALF]);
    assert!(keys(&mut world).is_empty() && world.replies.is_empty());
    for client in [0, 2, 4, 6] {
        assert_eq!(ask(&mut world, 1, 9, &format!("RPUSH q{client} a")), ":1\r\n");
        assert_eq!(replies(&mut world, client), format!("*2\r\n$2\r\nq{client}\r\n$1\r\na\r\n"));
    }
    world.run(4000);
    assert_eq!([1, 3, 5, 7].map(|client| replies(&mut world, client)), ["*-1\r\n"; 4]);
}

#[test]
fn new_owners_in_all_racks_get_the_keys_of_the_previous_ones() {
    let mut world = start(&[&[0], &[0], &[0]]);
    fill(&mut world);
    [0, 2, 4].into_iter().for_each(|beside| world.join(beside, vec![HALF]));
    assert_eq!(keys(&mut world).len(), 40);
}

#[test]
fn keys_of_shards_that_a_removal_has_reunited_are_used_together() {
    let mut world = start(&[&[0, HALF], &[0], &[0]]);
    fill(&mut world);
    world.remove(1);
    assert_eq!(keys(&mut world).len(), 40);
    let all: Vec<String> = (0..40).map(|key| format!("k{key}")).collect();
    assert_eq!(ask(&mut world, 0, 0, &format!("DEL {};INCR k1;INCR k2", all.join(" "))), ":40\r\n:1\r\n:1\r\n");
}

#[test]
fn quorum_levels_work_after_a_move_while_another_replica_is_down() {
    let mut world = start(&[&[0, HALF], &[0, HALF], &[0, HALF]]);
    fill(&mut world);
    world.kill(7, true);
    world.nodes[4].place.leaves = true;
    world.run(3000);
    assert!(world.members().contains(&4), "the others have no majority without it");
    world.nodes[4].place.leaves = false;
    world.begin_to_move(1, vec![HALF / 2]);
    world.run(5000);
    let writes: Vec<String> = (0..40).map(|key| format!("INCRBY k{key} -{key}").replace("-0", "0")).collect();
    let replies = ask(&mut world, 0, 0, &format!("DYNO_CONFIG:CONN_CONSISTENCY dc_quorum;{}", writes.join(";")));
    assert_eq!(replies, format!("+OK\r\n{}", ":0\r\n".repeat(40)));
}

#[test]
fn the_blocked_clients_of_a_node_keep_waiting_while_it_moves() {
    let mut world = start(&[&[0, HALF], &[0, HALF], &[0]]);
    (0..8).for_each(|client| assert_eq!(ask(&mut world, 1, client, &format!("BLPOP q{client} 0")), ""));
    world.begin_to_move(1, vec![HALF + HALF / 2]);
    assert!(keys(&mut world).is_empty() && world.replies.is_empty());
    for client in 0..8 {
        assert_eq!(ask(&mut world, 3, 9, &format!("RPUSH q{client} a")), ":1\r\n");
        assert!(replies(&mut world, client).ends_with("\r\na\r\n"));
    }
}

#[test]
fn blocked_clients_keep_waiting_when_the_owner_in_their_rack_is_killed() {
    for is_noticed in [true, false] {
        let mut world = start(&[&[0, HALF], &[0], &[0]]);
        (0..8).for_each(|client| assert_eq!(ask(&mut world, 0, client, &format!("BLPOP q{client} 0")), ""));
        world.kill(1, is_noticed);
        world.run(4000);
        assert_eq!(world.replies, [] as [(usize, Vec<u8>); 0]);
        for client in 0..8 {
            assert_eq!(ask(&mut world, 3, 9, &format!("RPUSH q{client} a b")), ":2\r\n");
            assert!(replies(&mut world, client).ends_with("\r\na\r\n"));
            assert_eq!(ask(&mut world, 3, 9, &format!("LLEN q{client}")), ":1\r\n");
        }
    }
}

#[test]
fn the_previous_owner_keeps_its_keys_until_the_new_one_has_them() {
    let kept = |without, reboots| {
        WITHOUT.set(without);
        let mut world = start(&[&[0], &[0], &[0], &[0]]);
        world.restart_all(|node| node.is_relaxed = true);
        world.run(3000);
        fill(&mut world);
        world.nodes[1].is_datastore_up = false;
        world.join(0, vec![HALF]);
        world.run(3000);
        // A relaxed previous owner loses its vote in a reboot, so only the rule keeps its keys.
        if reboots {
            world.kill(0, true);
            world.lose_files(0, true);
            world.start(0);
        }
        world.run(6000);
        let millis = world.wall_millis(0);
        world.nodes[0].datastore.content(millis).len()
    };
    assert_eq!([false, true].map(|reboots| kept(None, reboots)), [40, 40]);
    assert!(kept(Some(Rule::Successors), true) < 40);
}
