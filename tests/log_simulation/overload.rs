//! Healthy clusters with more load than they can take. Overload excuses no error and no election.

use dynomite_tests::resp::{request, words};

use crate::histories::{status, values};
use crate::shards::replies;
use crate::votes::at_quorum;
use crate::world::{Slowness, World};

/// The `timeout` of the workers.
const TIMEOUT_MILLIS: u64 = 3000;
const LIGHT: usize = 9;

fn connect(world: &mut World, at: usize, client: usize) {
    world.send(at, client, &words("DYNO_CONFIG:CONN_CONSISTENCY dc_quorum"));
    world.run(2);
    assert_eq!(replies(world, client), "+OK\r\n");
}

/// Lets each of so many clients of a follower send a pipeline, beside a light client. Returns the milliseconds that it takes.
#[track_caller]
fn check(slowness: Slowness, clients: usize, pipeline: &[u8], expected: &str) -> u64 {
    let (mut world, leader, [follower, _]) = at_quorum();
    let term = status(&world, leader).term;
    for client in LIGHT..=LIGHT + clients {
        connect(&mut world, follower, client);
    }
    for node in &mut world.nodes {
        node.slowness = slowness;
    }
    for client in LIGHT + 1..=LIGHT + clients {
        world.send(follower, client, pipeline);
    }
    let (start, mut count) = (world.now, 0);
    let mut received = vec![String::new(); clients];
    while received.iter().any(|own| own != expected) {
        world.send(follower, LIGHT, &words("INCR light"));
        count += 1;
        while !world.replies.iter().any(|(client, _)| *client == LIGHT) {
            assert!(world.now < start + 60_000, "the load does not end");
            world.step();
        }
        assert_eq!(replies(&mut world, LIGHT), format!(":{count}\r\n"));
        for (own, client) in received.iter_mut().zip(LIGHT + 1..) {
            let more = replies(&mut world, client);
            assert!(expected[own.len()..].starts_with(&more), "client {client} gets {more:.300}");
            own.push_str(&more);
        }
    }
    let elapsed = world.now - start;
    world.run(3000);
    assert_eq!((world.leader(), status(&world, leader).term), (Some(leader), term));
    assert_eq!(values(&mut world, "light"), vec![count.to_string(); 3]);
    elapsed
}

fn counting(count: u64, reply: impl Fn(u64) -> String) -> String {
    (1..=count).map(reply).collect()
}

#[test]
fn a_pipeline_may_take_longer_than_the_timeout() {
    let slowness = Slowness { micros_per_command: 400, nanos_per_byte: 0 };
    let expected = counting(16_000, |count| format!(":{count}\r\n"));
    assert!(check(slowness, 1, &words("INCR n").repeat(16_000), &expected) > 2 * TIMEOUT_MILLIS);
}

#[test]
fn bulk_loaders_get_no_error() {
    let slowness = Slowness { micros_per_command: 0, nanos_per_byte: 100 };
    let pipeline = request(["SET", "large", &"v".repeat(100_000)]).repeat(100);
    assert!(check(slowness, 4, &pipeline, &"+OK\r\n".repeat(100)) > TIMEOUT_MILLIS);
}

#[test]
fn many_slow_reads_depose_no_leader() {
    let slowness = Slowness { micros_per_command: 6000, nanos_per_byte: 0 };
    assert!(check(slowness, 250, &words("STRLEN missing"), ":0\r\n") >= 1500);
}

#[test]
fn costly_requests_depose_no_leader() {
    for (millis, clients, depth, line, reply) in [
        (8, 1, 1000, "LRANGE missing 0 -1", "*0\r\n"),
        (8, 1, 1000, "LREM missing 0 a", ":0\r\n"),
        (8, 12, 16, "LRANGE missing 0 -1", "*0\r\n"),
        (20, 80, 1, "LRANGE missing 0 -1", "*0\r\n"),
    ] {
        let slowness = Slowness { micros_per_command: 1000 * millis, nanos_per_byte: 0 };
        check(slowness, clients, &words(line).repeat(depth), &reply.repeat(depth));
    }
}

#[test]
fn a_queue_longer_than_the_timeout_wastes_no_execution() {
    let (mut world, _, [follower, _]) = at_quorum();
    let clients = LIGHT..LIGHT + 600;
    for client in clients.clone() {
        connect(&mut world, follower, client);
    }
    for node in &mut world.nodes {
        node.slowness = Slowness { micros_per_command: 6000, nanos_per_byte: 0 };
    }
    for client in clients.clone() {
        world.send(follower, client, &words("STRLEN missing"));
    }
    world.run(TIMEOUT_MILLIS + 500);
    let (good, errors): (Vec<_>, Vec<_>) =
        clients.map(|client| replies(&mut world, client)).partition(|reply| reply == ":0\r\n");
    assert!(good.len() > 300 && !errors.is_empty(), "{} good replies", good.len());
    assert_eq!(errors.iter().find(|error| !error.ends_with("nothing is executed\r\n")), None);
}

#[test]
fn transactions_and_scripts_stay_in_their_pipeline() {
    const COUNT: u64 = 1000;
    let lines = |text: &str| text.split(';').flat_map(words).collect::<Vec<u8>>();
    for (step, reply) in [
        (lines("MULTI;INCR n;EXISTS missing;EXEC"), "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:#\r\n:0\r\n"),
        (lines("EVAL return(redis.call('INCR',KEYS[1])) 1 n;SET k v"), ":#\r\n+OK\r\n"),
    ] {
        let expected = counting(COUNT, |count| reply.replace('#', &count.to_string()));
        let millis = check(Slowness::default(), 1, &step.repeat(COUNT as usize), &expected);
        // A quorum round takes several milliseconds.
        assert!(millis < COUNT, "{millis} ms for {}", step.escape_ascii());
    }
}
