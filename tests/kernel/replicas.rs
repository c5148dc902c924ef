//! A read that the kernel has sent to a datastore that does not answer: other racks have the key, and answer it.
//! And a read of a key that has got another owner.

use std::time::{Duration, Instant};

use dynomite_common::token::murmur;
use dynomite_tests::cluster::{Cluster, Member, Placement, Shape, settings};
use dynomite_tests::{Client, Datastore, Host, Node, until};

use crate::{FORCED, adopted_by, count, verdicts};

/// Less than the timeout of a request, more than a busy machine needs to ask another rack.
const PROMPT: Duration = Duration::from_secs(10);

/// `write` stores the value that `read` returns, each with this reply.
fn check(shape: Shape, write: [&str; 2], read: [&str; 2]) {
    let _alone = crate::alone();
    let shape = shape.line(FORCED).line("timeout: 20000").line("workers: 1");
    let (Some(_), Some(mut cluster)) = (crate::cgroup(), Cluster::start(shape)) else { return };
    let ask = |client: &mut Client, [request, reply]: [&str; 2]| {
        client.send(request.as_bytes());
        assert_eq!(String::from_utf8_lossy(&client.bytes(reply.len())), reply);
    };
    // Every rack has it, without waiting for copies.
    cluster.datastores().iter_mut().for_each(|datastore| ask(datastore, write));
    let Member { node, datastore, .. } = &mut cluster.members[0];
    let (node, datastore) = (&*node, datastore.as_mut().expect("its own"));
    // One late reply on a busy machine makes the node take all of its clients back from the kernel for a while.
    let served_by_kernel = |count: u64| {
        let mut readers: Vec<Client> = (0..count).map(|_| adopted_by(node, read[0], read[1])).collect();
        until("the kernel serves all readers", || {
            let replied = verdicts(node, "replied");
            readers.iter_mut().for_each(|reader| ask(reader, read));
            verdicts(node, "replied") >= replied + count
        });
        readers
    };
    let mut readers = served_by_kernel(3);
    let prompt = |readers: &mut [Client], what: &str| {
        let start = Instant::now();
        for reader in readers.iter_mut() {
            assert_eq!(String::from_utf8_lossy(&reader.bytes(read[1].len())), read[1], "{what}");
        }
        assert!(start.elapsed() < PROMPT, "{what}: {:?}", start.elapsed());
    };
    let routed = verdicts(node, "routed");
    // The daemon must not see the first read hang before the last one is sent.
    node.process().pause();
    datastore.pause();
    readers.iter_mut().for_each(|reader| reader.send(read[0].as_bytes()));
    node.process().resume();
    prompt(&mut readers, "the datastore hangs");
    assert!(verdicts(node, "routed") >= routed + 3, "the kernel had none of them");
    // From now on others are asked at once, until it answers again.
    readers.iter_mut().for_each(|reader| reader.send(read[0].as_bytes()));
    prompt(&mut readers, "it still hangs");
    datastore.resume();
    drop(readers);

    let mut readers = served_by_kernel(1);
    let routed = verdicts(node, "routed");
    datastore.pause();
    readers[0].send(read[0].as_bytes());
    until("it is with the datastore", || verdicts(node, "routed") > routed);
    datastore.kill();
    prompt(&mut readers, "the datastore dies");
    assert_eq!((count(node, "flows_spoiled"), count(node, "watchdog_trips")), (0, 0), "{}", node.log());
}

#[test]
fn another_rack_answers_when_redis_does_not() {
    check(
        Shape::redis(1, 3, 1),
        ["*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$5\r\nvalue\r\n", "+OK\r\n"],
        ["*2\r\n$3\r\nGET\r\n$1\r\nk\r\n", "$5\r\nvalue\r\n"],
    );
}

#[test]
fn another_rack_answers_for_the_kernel_in_a_cluster_with_the_log() {
    check(
        Shape::log(1, 3, 1),
        ["*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$5\r\nvalue\r\n", "+OK\r\n"],
        ["*2\r\n$3\r\nGET\r\n$1\r\nk\r\n", "$5\r\nvalue\r\n"],
    );
}

#[test]
fn the_kernel_reads_what_its_client_has_written_through_the_log() {
    let _alone = crate::alone();
    let shape = Shape::log(1, 3, 1).line(FORCED).line("workers: 1");
    let (Some(_), Some(cluster)) = (crate::cgroup(), Cluster::start(shape)) else { return };
    let node = &cluster.members[(cluster.until_led() + 1) % 3].node;
    let mut client = adopted_by(node, "*2\r\n$3\r\nGET\r\n$1\r\nk\r\n", "$-1\r\n");
    let routed = verdicts(node, "routed");
    // The leader executes APPEND, and this node's datastore gets it afterwards.
    let rounds = crate::real_or_emulated(200, 40);
    for length in 1..=rounds {
        assert_eq!(client.ask("APPEND k x").integer(), Some(length));
        (0..5).for_each(|_| assert_eq!(client.ask("GET k").text().len(), length as usize));
    }
    let (routed, reads) = (verdicts(node, "routed") - routed, 5 * rounds as u64);
    assert!(routed > reads / 2, "{routed} of {reads} reads");
    cluster.until_equal();
}

#[test]
fn another_rack_answers_when_memcached_does_not() {
    check(
        Shape::plain_memcached(1, 3, 1),
        ["set k 0 0 5\r\nvalue\r\n", "STORED\r\n"],
        ["get k\r\n", "VALUE k 0 5\r\nvalue\r\nEND\r\n"],
    );
}

/// The whole way from gossip to the kernel's tables. `owners` has the race between tables and requests.
#[test]
fn a_key_that_has_moved_is_not_answered_by_its_old_owner() {
    let _alone = crate::alone();
    let shape = Shape::redis(1, 1, 1).line("enable_gossip: true").line("workers: 1");
    let (Some(_), Some(cluster)) = (crate::cgroup(), Cluster::start(shape.clone().line(FORCED))) else { return };
    let (old, Some(datastore)) = (&cluster.members[0], Datastore::redis()) else { return };
    let mut keys = ["a", "b"];
    keys.sort_by_key(|key| murmur(key.as_bytes()));
    let [moves, stays] = keys.map(|key| format!("GET {key}"));
    cluster.datastores()[0].ask("MSET a old b old");
    datastore.client().ask("MSET a new b new");
    let mut reader = adopted_by(&old.node, "*2\r\n$3\r\nGET\r\n$1\r\na\r\n", "$3\r\nold\r\n");
    let until_routed = |reader: &mut Client, line: &str| {
        let routed = verdicts(&old.node, "routed");
        until("the kernel routes it", || reader.ask(line).text() == "old" && verdicts(&old.node, "routed") > routed);
    };
    until_routed(&mut reader, &moves);

    let place = Placement { host: Host::fresh(), token: murmur(keys[0].as_bytes()).0, ..old.place.clone() };
    let _new = Node::start_unchecked(settings(&shape, &place, &[place.clone(), old.place.clone()], Some(&datastore)));
    // The first request of a connection is routed by a worker.
    until("a worker knows the new owner", || old.node.client().ask(&moves).text() == "new");
    for _ in 0..5 {
        assert_eq!(reader.ask(&moves).text(), "new");
        until_routed(&mut reader, &stays);
    }
}
