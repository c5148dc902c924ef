//! More load than a cluster can take slows its clients down, and fails no request.

mod memory;

use std::thread;

use dynomite_tests::resp::{request, words};
use dynomite_tests::{Cluster, Node, Shape, Value, until};

use super::log_rings::at_quorum;

/// Returns three racks at `dc_quorum`, and one of the followers.
fn three_racks(shape: Shape) -> Option<(Cluster, usize)> {
    let cluster = Cluster::start(at_quorum(shape))?;
    let follower = (cluster.until_led() + 1) % 3;
    Some((cluster, follower))
}

/// Returns the most memory that a node has had so far.
fn peak_megabytes(node: &Node) -> usize {
    node.process().peak_rss() >> 20
}

/// Returns how far a node's peak has risen above `before`. The kernel's figure is approximate, and can also fall.
fn growth_megabytes(node: &Node, before: usize) -> usize {
    peak_megabytes(node).saturating_sub(before)
}

#[test]
fn a_bulk_load_waits_in_its_socket() {
    const COUNT: usize = 3000;
    let Some((cluster, follower)) = three_racks(Shape::log(1, 3, 1).line("log_bytes_max: 33554432")) else { return };
    let node = &cluster.members[follower].node;
    let before = peak_megabytes(node);
    let (mut loader, mut light) = (node.client(), node.client());
    thread::scope(|scope| {
        let load = scope.spawn(move || {
            let set = request(["SET", "large", &"v".repeat(100_000)]);
            // The client writes its whole pipeline before it reads.
            for _ in 0..COUNT {
                loader.send(&set);
            }
            for _ in 0..COUNT {
                assert_eq!(loader.reply(), Value::ok());
            }
        });
        for count in (1..).take_while(|_| !load.is_finished()) {
            assert_eq!(light.ask("INCR light"), Value::Integer(count));
        }
    });
    let grown = growth_megabytes(node, before);
    assert!(grown < 150, "a load of 300 MB has added {grown} MB");
}

#[test]
fn a_bulk_load_without_replies_is_read_to_its_end() {
    let Some((cluster, follower)) = three_racks(Shape::memcached_log(1, 3, 1)) else { return };
    let mut loader = cluster.client(follower);
    loader.send(format!("set large 0 0 100000 noreply\r\n{}\r\n", "v".repeat(100_000)).repeat(100).as_bytes());
    assert_eq!(loader.memcache("delete large"), "DELETED\r\n");
}

#[test]
fn many_slow_reads_are_executed_once() {
    const CLIENTS: usize = 400;
    let Some((cluster, follower)) = three_racks(Shape::log(1, 3, 1).line("timeout: 20000")) else { return };
    let script = "local function now() local time = redis.call('TIME') return time[1] * 1e6 + time[2] end \
                  local start = now() while now() < start + 4000 do end return redis.call('BITCOUNT', KEYS[1])";
    let mut clients: Vec<_> = (0..CLIENTS).map(|_| cluster.client(follower)).collect();
    for client in &mut clients {
        client.send(&request(["EVAL_RO", script, "1", "key"]));
    }
    for client in &mut clients {
        assert_eq!(client.reply(), Value::Integer(0));
    }
    let executions = cluster.datastores().into_iter().filter_map(|mut datastore| {
        let info = datastore.ask("INFO commandstats").text();
        info.split_once("cmdstat_bitcount:calls=")?.1.split(',').next()?.parse::<usize>().ok()
    });
    assert_eq!(executions.sum::<usize>(), CLIENTS);
}

#[test]
fn a_pipeline_of_large_reads_is_not_held_at_once() {
    const COUNT: usize = 600;
    let Some((cluster, follower)) = three_racks(Shape::log(1, 3, 1)) else { return };
    let leader = &cluster.members[cluster.until_led()].node;
    let before = peak_megabytes(leader);
    let (mut client, value) = (cluster.client(follower), "v".repeat(256 << 10));
    assert_eq!(client.call(["SET", "large", &value]), Value::ok());
    client.send(&words("GET large").repeat(COUNT));
    let value = Value::bulk(value);
    assert_eq!((0..COUNT).filter(|_| client.reply() == value).count(), COUNT);
    let grown = growth_megabytes(leader, before);
    assert!(grown < 150, "replies of 150 MB have added {grown} MB");
}

#[test]
fn pipelined_transactions_share_their_quorum_rounds() {
    const COUNT: i64 = 3000;
    let Some((cluster, follower)) = three_racks(Shape::log(1, 3, 1)) else { return };
    let mut client = cluster.client(follower);
    let lines = ["MULTI", "INCR hits", "EXPIRE hits 600", "EXEC", "SET other 1"];
    client.send(&lines.map(words).concat().repeat(COUNT as usize));
    for count in 1..=COUNT {
        let replies = lines.map(|_| client.reply());
        assert_eq!(replies[3].elements(), [Value::Integer(count), Value::Integer(1)]);
        assert_eq!(replies[4], Value::ok());
    }
    cluster.until_equal();
    let node = &cluster.members[follower].node;
    until("the calls are counted", || node.stat("calls_forwarded") > 0);
    assert!(node.stat("calls_forwarded") < 300, "{} calls", node.stat("calls_forwarded"));
}

#[test]
fn pipelined_messages_follow_their_writes_and_take_no_quorum_round_each() {
    const COUNT: i64 = 1000;
    let script = request(["EVAL", "return redis.call('INCR', KEYS[1])", "1", "hits"]);
    for (nodes, write) in [(1, words("INCR hits")), (2, words("INCR hits")), (1, script)] {
        let Some(cluster) = Cluster::start(at_quorum(Shape::log(1, 3, nodes))) else { return };
        let at = cluster.owners("hits")[2];
        let (mut client, mut datastore) = (cluster.client(at), cluster.datastores().swap_remove(at));
        let mut subscribers = [at, 0].map(|member| cluster.client(member));
        for subscriber in &mut subscribers {
            subscriber.ask("SUBSCRIBE news");
        }
        let pairs = (1..=COUNT).flat_map(|count| [write.clone(), words(&format!("PUBLISH news {count}"))].concat());
        // The blocked client must not keep its last messages back.
        client.send(&pairs.chain(words("BLPOP answer 0")).collect::<Vec<_>>());
        for count in 1..=COUNT {
            for subscriber in &mut subscribers {
                assert_eq!(subscriber.reply().elements()[2].text(), count.to_string());
            }
            let hits: i64 = datastore.ask("GET hits").text().parse().unwrap();
            assert!(hits >= count, "message {count} has overtaken its write");
            assert_eq!([client.reply(), client.reply()], [Value::Integer(count), Value::Integer(1)]);
        }
        let batches = datastore.ask("INFO commandstats").text();
        let batches: i64 =
            batches.split_once("cmdstat_exec:calls=").unwrap().1.split(',').next().unwrap().parse().unwrap();
        assert!(batches < COUNT / 2, "{batches} batches");
    }
}

#[test]
fn the_message_of_a_script_follows_the_pipelined_ones_before_it() {
    const COUNT: usize = 20;
    let Some((cluster, follower)) = three_racks(Shape::log(1, 3, 1)) else { return };
    let (mut client, mut subscriber) = (cluster.client(follower), cluster.client(follower));
    subscriber.ask("SUBSCRIBE news");
    let script = request(["EVAL", "return redis.call('PUBLISH', 'news', 'second')", "1", "hits"]);
    client.send(&[words("INCR hits"), words("PUBLISH news first"), script].concat().repeat(COUNT));
    for expected in ["first", "second"].repeat(COUNT) {
        assert_eq!(subscriber.reply().elements()[2].text(), expected);
    }
}

#[test]
fn pipelined_transactions_publish_each_message_once() {
    const COUNT: usize = 1000;
    for (nodes, lines) in [
        (1, "MULTI;INCR hits;PUBLISH news #;EXEC"),
        (2, "MULTI;INCR hits;PUBLISH news #;EXEC;INCR hits"),
        (2, "MULTI;INCR hits;EXEC;PUBLISH news #"),
    ] {
        let Some(cluster) = Cluster::start(at_quorum(Shape::log(1, 3, nodes))) else { return };
        let mut subscribers: Vec<_> = cluster.members.iter().map(|member| member.node.client()).collect();
        for subscriber in &mut subscribers {
            subscriber.ask("SUBSCRIBE news");
        }
        let at = if nodes == 1 { (cluster.until_led() + 1) % 3 } else { cluster.owners("hits")[0] ^ 1 };
        let step = |count: usize| lines.replace('#', &count.to_string()).split(';').flat_map(words).collect::<Vec<_>>();
        let mut client = cluster.client(at);
        client.send(&(0..COUNT).flat_map(step).collect::<Vec<_>>());
        for subscriber in &mut subscribers {
            for count in 0..COUNT {
                assert_eq!(subscriber.reply().elements()[2].text(), count.to_string(), "{lines}");
            }
        }
        let node = &cluster.members[at].node;
        until("the calls are counted", || node.stat("calls_forwarded") > 0);
        assert!(node.stat("calls_forwarded") < 100, "{} calls for {lines}", node.stat("calls_forwarded"));
    }
}

#[test]
fn a_message_that_waits_for_a_write_outlives_its_client() {
    let Some((cluster, follower)) = three_racks(Shape::log(1, 3, 1)) else { return };
    let node = &cluster.members[follower].node;
    let (mut client, mut subscriber) = (node.client(), node.client());
    subscriber.ask("SUBSCRIBE news");
    let others = [1, 2].map(|step| cluster.members[(follower + step) % 3].node.process());
    for other in others {
        other.pause();
    }
    client.send(&["PING", "INCR hits", "PUBLISH news last"].map(words).concat());
    client.reply();
    client.reset();
    until("the client is gone", || node.stat("client_connections") == 1);
    for other in others {
        other.resume();
    }
    assert_eq!(subscriber.reply().elements()[2].text(), "last");
}
