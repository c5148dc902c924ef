//! Healthy clusters with more load than they can take. Overload excuses no error and no election.

use dynomite_log::rules::Rule;
use dynomite_log::{Limits, REPLY_BYTES};
use dynomite_ring::ConsistencyLevel;
use dynomite_tests::resp::{request, words};

use crate::histories::{status, values, with_and_without};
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
        // Together these take longer than the timeout.
        (15, 600, 1, "LRANGE missing 0 -1", "*0\r\n"),
        (15, 600, 1, "LREM missing 0 a", ":0\r\n"),
        (45, 100, 1, "LRANGE missing 0 -1", "*0\r\n"),
        // The first batch has only a few requests, and takes over a second.
        (45, 100, 1, "LREM missing 0 a", ":0\r\n"),
    ] {
        let slowness = Slowness { micros_per_command: 1000 * millis, nanos_per_byte: 0 };
        println!("{clients} clients send {line}, and each command takes {millis} ms");
        check(slowness, clients, &words(line).repeat(depth), &reply.repeat(depth));
    }
}

#[test]
fn a_command_that_suddenly_becomes_slow_deposes_no_leader() {
    let (mut world, leader, [follower, _]) = at_quorum();
    let (term, clients) = (status(&world, leader).term, LIGHT..LIGHT + 100);
    for client in clients.clone() {
        connect(&mut world, follower, client);
    }
    for (micros_per_command, millis) in [(0, 100), (0, 100), (0, 100), (60_000, 2 * TIMEOUT_MILLIS)] {
        world.replies.clear();
        for node in &mut world.nodes {
            node.slowness = Slowness { micros_per_command, nanos_per_byte: 0 };
        }
        for client in clients.clone() {
            world.send(follower, client, &words("LRANGE missing 0 -1"));
        }
        world.run(millis);
    }
    assert_eq!((world.leader(), status(&world, leader).term), (Some(leader), term));
    assert!(clients.filter(|client| replies(&mut world, *client) == "*0\r\n").count() >= 16);
}

#[test]
fn replies_do_not_pile_up_before_a_slower_link() {
    const REPLIES_BYTES_MAX: usize = 2 << 20;
    let (mut world, leader) = with_large_log();
    let (follower, value, clients) = ((leader + 1) % 3, "v".repeat(100_000), LIGHT..LIGHT + 300);
    world.send(leader, leader, &request(["SET", "large", &value]));
    for client in clients.clone() {
        connect(&mut world, follower, client);
    }
    let writer = world.nodes[leader].writer.as_mut().unwrap();
    writer.set_limits(Limits { replies: REPLIES_BYTES_MAX, ..writer.limits() });
    world.nodes[leader].bandwidth = Some(20_000_000);
    for client in clients.clone() {
        world.send(follower, client, &words("GET large"));
    }
    for _ in 0..TIMEOUT_MILLIS {
        world.step();
        let unsent = world.nodes[leader].links[&follower].unsent();
        // A second batch is in progress when the replies of the first one reach the link.
        assert!(unsent < REPLIES_BYTES_MAX + 2 * REPLY_BYTES, "{unsent} bytes wait");
    }
    let expected = format!("$100000\r\n{value}\r\n");
    assert_eq!(clients.filter(|client| replies(&mut world, *client) != expected).count(), 0);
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

#[test]
fn writers_that_lack_a_processor_serve_a_pipeline_without_an_election() {
    const COUNT: u64 = 3000;
    let (mut world, leader, [follower, _]) = at_quorum();
    let term = status(&world, leader).term;
    world.send(follower, follower, &words("INCR n").repeat(COUNT as usize));
    for _ in 0..20_000 {
        for node in world.nodes.iter_mut().filter(|node| node.paused_until <= world.now) {
            node.paused_until = world.now + 1 + world.random.u64(..450);
        }
        world.step();
    }
    assert_eq!(replies(&mut world, follower), counting(COUNT, |count| format!(":{count}\r\n")));
    assert_eq!(status(&world, leader).term, term);
}

/// The leader stalls twice for half a second, while its followers or its datastore are late. Returns true if it still leads.
fn survives_stalls(is_datastore_late: bool) -> bool {
    let (mut world, leader, followers) = at_quorum();
    let start = world.now;
    if is_datastore_late {
        world.nodes[leader].datastore_paused_until = u64::MAX;
    }
    world.send(leader, leader, &words("INCR n"));
    world.run(10);
    world.nodes[leader].paused_until = start + 600;
    world.run(110);
    if !is_datastore_late {
        for follower in followers {
            world.nodes[follower].paused_until = u64::MAX;
        }
    }
    world.run(480);
    world.nodes[leader].paused_until = start + 1100;
    world.run(800);
    let still_leads = world.leader() == Some(leader);
    // Real silence still ends the lead.
    world.run(1000);
    assert_ne!(world.leader(), Some(leader));
    still_leads
}

#[test]
fn the_stalls_of_a_leader_are_not_the_silence_of_others() {
    for is_datastore_late in [true, false] {
        let results = with_and_without(Rule::Stall, || survives_stalls(is_datastore_late));
        assert_eq!(results, [true, false], "{is_datastore_late}");
    }
}

/// The leader's memcached takes two seconds to send a reply. Returns true if the leader stays.
fn survives_long_reply() -> bool {
    let mut world = World::new(fastrand::Rng::with_seed(1), &[3]);
    world.use_memcached(ConsistencyLevel::DcQuorum);
    world.run(4000);
    let (leader, value) = (world.leader().unwrap(), "v".repeat(20_000));
    let term = status(&world, leader).term;
    world.send(leader, 0, format!("set k 0 0 20000\r\n{value}\r\n").as_bytes());
    world.run(200);
    world.send(leader, 0, b"get k\r\n");
    let mut unsent = Vec::new();
    world.nodes[leader].datastore_paused_until = u64::MAX;
    for _ in 0..2900 {
        unsent.extend(world.run_memcached(leader, false));
        let node = &mut world.nodes[leader];
        node.from_datastore.extend(unsent.drain(..unsent.len().min(10)));
        node.has_partial_reply = !unsent.is_empty();
        world.step();
    }
    assert_eq!(replies(&mut world, 0), format!("STORED\r\nVALUE k 0 20000\r\n{value}\r\nEND\r\n"));
    status(&world, leader).term == term
}

#[test]
fn a_memcached_that_sends_a_long_reply_is_not_silent() {
    assert_eq!(with_and_without(Rule::Progress, survives_long_reply), [true, false]);
}

/// Returns three racks and their leader.
fn with_large_log() -> (World, usize) {
    let mut world = World::new(fastrand::Rng::with_seed(1), &[3]);
    world.bytes_max = 256 << 20;
    world.restart_all(|_| {});
    // The preferred replica leads by then, so only a fault changes the term.
    world.run(8000);
    let leader = world.leader().unwrap();
    (world, leader)
}

/// The leader's datastore takes over a second for a value that a follower has written. Returns true if the leader stays.
fn survives_large_value() -> bool {
    let (mut world, leader) = with_large_log();
    let (follower, term) = ((leader + 1) % 3, status(&world, leader).term);
    world.nodes[leader].slowness.nanos_per_byte = 50;
    world.send(follower, LIGHT, &request(["SET", "large", &"v".repeat(25_000_000)]));
    for _ in 0..30 {
        world.send(follower, LIGHT, &words("SET small v"));
        world.run(100);
    }
    assert_eq!(replies(&mut world, LIGHT), "+OK\r\n".repeat(31));
    status(&world, leader).term == term
}

#[test]
fn a_leader_that_applies_a_large_value_does_not_lag() {
    assert_eq!(with_and_without(Rule::Progress, survives_large_value), [true, false]);
}

/// These nodes, counted from the leader, stall for two seconds over a value that the client of `origin` writes.
/// Returns true if the write succeeds in the same term.
fn survives_stall_over_value(origin: usize, stalled: &[usize]) -> bool {
    let (mut world, leader) = with_large_log();
    let (origin, term) = ((leader + origin) % 3, status(&world, leader).term);
    connect(&mut world, origin, LIGHT);
    world.nodes[leader].datastore_paused_until = world.now + 300;
    world.send(origin, LIGHT, &request(["SET", "large", &"v".repeat(32 << 20)]));
    world.run(250);
    for step in stalled {
        world.nodes[(leader + step) % 3].paused_until = world.now + 2000;
    }
    world.run(4000);
    let survives = replies(&mut world, LIGHT) == "+OK\r\n" && status(&world, leader).term == term;
    // The extension ends, so a silent leader is then replaced as soon as ever.
    world.run(26_000);
    let leader = world.leader().unwrap();
    world.nodes[leader].paused_until = u64::MAX;
    world.run(1500);
    let follower = (leader + 1) % 3;
    assert!(status(&world, follower).leader.is_some_and(|id| id != world.id(leader)));
    survives
}

#[test]
fn large_values_in_a_queue_may_take_longer_than_the_timeout() {
    let (mut world, leader) = with_large_log();
    world.nodes[leader].slowness.nanos_per_byte = 80;
    let clients = LIGHT..LIGHT + 3;
    for client in clients.clone() {
        connect(&mut world, client % 3, client);
    }
    for client in clients.clone() {
        world.send(client % 3, client, &request(["SET", "large", &"v".repeat(20 << 20)]));
    }
    world.run(TIMEOUT_MILLIS);
    assert!(world.replies.len() < 3);
    world.run(TIMEOUT_MILLIS);
    assert_eq!(clients.map(|client| replies(&mut world, client)).collect::<String>(), "+OK\r\n".repeat(3));
}

/// Each follower of five racks writes a value at once. Returns the world while the leader's datastore still pauses.
fn write_at_all_followers(value_bytes: usize, call_bytes_max: usize) -> (World, Vec<usize>) {
    let mut world = World::new(fastrand::Rng::with_seed(1), &[5]);
    (world.bytes_max, world.call_bytes_max) = (256 << 20, call_bytes_max);
    world.restart_all(|_| {});
    world.run(4000);
    let leader = world.leader().unwrap();
    let followers: Vec<usize> = (0..5).filter(|at| *at != leader).collect();
    for at in followers.iter().copied() {
        connect(&mut world, at, at);
    }
    world.nodes[leader].datastore_paused_until = world.now + 500;
    for at in followers.iter().copied() {
        world.send(at, at, &request(["SET", "large", &"v".repeat(value_bytes)]));
    }
    world.run(400);
    (world, followers)
}

#[test]
fn a_leader_gets_only_the_large_calls_for_which_it_has_room() {
    for (value_bytes, call_bytes_max, expected) in [(1000, 10_000, 4), (4000, 10_000, 2), (40_000, 10_000, 1)] {
        let (mut world, followers) = write_at_all_followers(value_bytes, call_bytes_max);
        let forwarded: u64 = followers.iter().map(|at| status(&world, *at).counts.calls_forwarded).sum();
        assert_eq!(forwarded, expected, "{value_bytes} bytes");
        world.run(600);
        assert_eq!(followers.iter().map(|at| replies(&mut world, *at)).collect::<String>(), "+OK\r\n".repeat(4));
    }
}

#[test]
fn a_node_that_ends_or_freezes_keeps_no_room_at_the_leader() {
    for is_restarted in [false, true] {
        let (mut world, mut followers) = write_at_all_followers(40_000, 10_000);
        let first = followers.iter().position(|at| status(&world, *at).counts.calls_forwarded == 1).unwrap();
        let first = followers.remove(first);
        if is_restarted {
            world.kill(first, true);
            world.start(first);
        } else {
            world.nodes[first].paused_until = u64::MAX;
        }
        world.run(TIMEOUT_MILLIS);
        let received: String = followers.iter().map(|at| replies(&mut world, *at)).collect();
        assert_eq!(received, "+OK\r\n".repeat(3), "{is_restarted}");
    }
}

#[test]
fn nodes_that_copy_a_large_value_cause_no_election() {
    for (origin, stalled) in [(0, &[0][..]), (1, &[0]), (0, &[1, 2])] {
        let results = with_and_without(Rule::Progress, || survives_stall_over_value(origin, stalled));
        assert_eq!(results, [true, false], "{origin} {stalled:?}");
    }
}

/// Stops the other nodes for so long in the middle of a pipeline. Returns the errors, and the milliseconds to the last reply.
fn interrupt_pipeline(millis: u64) -> (usize, u64) {
    const COUNT: usize = 5000;
    let (mut world, leader, [follower, other]) = at_quorum();
    world.send(follower, follower, &words("INCR n").repeat(COUNT));
    let mut received = String::new();
    while received.lines().count() < 1000 {
        world.step();
        received += &replies(&mut world, follower);
    }
    let start = world.now;
    for at in [leader, other] {
        world.nodes[at].paused_until = start + millis;
    }
    while received.lines().count() < COUNT && world.now < start + 20_000 {
        world.run(100);
        received += &replies(&mut world, follower);
    }
    (received.lines().filter(|line| line.starts_with('-')).count(), world.now - start)
}

#[test]
fn one_late_call_does_not_fail_the_rest_of_its_pipeline() {
    let (errors, _) = interrupt_pipeline(TIMEOUT_MILLIS + 500);
    assert!((1..=512).contains(&errors), "{errors} errors");
    let (errors, millis) = interrupt_pipeline(60_000);
    assert!(errors > 3000 && millis < 2 * TIMEOUT_MILLIS + 500, "{errors} errors in {millis} ms");
}
