//! Clients that wait in a blocking command cost nothing meanwhile, and the same for each one however many there are.

use dynomite_tests::resp::words;

use crate::histories::{cluster, status, values};
use crate::shards::{ask, replies};
use crate::world::World;

const FIRST_CLIENT: usize = 100;

/// Returns how often all routers have looked at a call, the batches of all nodes, and their messages.
fn counts(world: &World) -> [u64; 3] {
    let of_node = |at: usize| {
        let counts = status(world, at).counts;
        [counts.calls_examined, counts.batches, world.nodes[at].sent.0]
    };
    (0..world.nodes.len()).map(of_node).fold([0; 3], |sum, one| [0, 1, 2].map(|at| sum[at] + one[at]))
}

fn cost(world: &mut World, work: impl FnOnce(&mut World)) -> [u64; 3] {
    let before = counts(world);
    work(world);
    let after = counts(world);
    [0, 1, 2].map(|at| after[at] - before[at])
}

/// Returns the costs of the arrival of so many clients at a node that is no owner, of one idle second, and of their end.
fn costs(clients: usize) -> [[u64; 3]; 3] {
    let mut world = World::with_tokens(fastrand::Rng::with_seed(1), &[2], |_| vec![vec![0], vec![u32::MAX / 2]]);
    world.jitter = 1;
    world.run(4000);
    assert_eq!(ask(&mut world, 0, 0, "SET {q}owner 1"), "+OK\r\n");
    let at = values(&mut world, "{q}owner").iter().position(String::is_empty).unwrap();
    let arrival = cost(&mut world, |world| {
        for client in 0..clients {
            world.send(at, FIRST_CLIENT + client, &words(if client % 2 == 0 { "BLPOP q 0" } else { "BLPOP q 999" }));
            world.step();
        }
        world.run(200);
    });
    let idle = cost(&mut world, |world| world.run(1000));
    let end = cost(&mut world, |world| {
        for client in 0..clients {
            world.send(at, 1, &words(&format!("RPUSH q {client}")));
            while !world.replies.iter().any(|(one, _)| *one >= FIRST_CLIENT) {
                world.step();
            }
            let (served, reply) = world.replies.drain(..).find(|(one, _)| *one >= FIRST_CLIENT).unwrap();
            assert!(served == FIRST_CLIENT + client && reply.ends_with(format!("\n{client}\r\n").as_bytes()));
        }
    });
    [arrival, idle, end]
}

#[test]
fn many_elements_reach_as_many_clients_of_a_follower_in_order_and_in_a_few_round_trips() {
    let mut world = World::new(fastrand::Rng::with_seed(1), &[3]);
    world.run(8000);
    for client in FIRST_CLIENT..FIRST_CLIENT + 300 {
        world.send(2, client, &words("BLPOP q 0"));
        world.run(10);
    }
    // The first attempt of the last client must not meet the push.
    world.run(100);
    let elements: String = (FIRST_CLIENT..FIRST_CLIENT + 300).map(|element| format!(" {element}")).collect();
    assert_eq!(ask(&mut world, 0, 0, &format!("RPUSH q{elements}")), ":300\r\n");
    world.run(500);
    assert_eq!(world.replies.len(), 300);
    assert!(world.replies.iter().all(|(client, reply)| reply.ends_with(format!("\n{client}\r\n").as_bytes())));
}

#[test]
fn the_cost_of_a_waiting_client_does_not_grow_with_their_number() {
    let ([few_arrival, few_idle, few_end], [arrival, idle, end]) = (costs(250), costs(1000));
    assert_eq!(idle[0], 0, "calls that were examined in an idle second");
    for at in 0..3 {
        assert!(idle[at] <= few_idle[at] + few_idle[at] / 10 + 2, "{few_idle:?} {idle:?}");
        assert!(arrival[at] <= 5 * few_arrival[at], "{few_arrival:?} {arrival:?}");
        assert!(end[at] <= 5 * few_end[at], "{few_end:?} {end:?}");
    }
}

#[test]
fn a_relay_that_dies_leaves_no_blocking_command_without_a_reply() {
    let mut world = cluster(&[3], false);
    assert_eq!(ask(&mut world, 0, 0, "RPUSH q a"), ":1\r\n");
    // Node 2 forwards its calls to node 0. It hears that node directly, and sends to it through node 1.
    world.nodes[2].is_datastore_up = false;
    world.disconnect(2);
    world.cuts.insert((2, 0));
    world.run(800);
    world.kill(1, false);
    world.send(2, 1, &words("BLPOP q 1"));
    world.run(50);
    world.cuts.clear();
    world.run(8000);
    assert_eq!(replies(&mut world, 1), "*2\r\n$1\r\nq\r\n$1\r\na\r\n");
}
