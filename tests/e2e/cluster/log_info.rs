//! INFO, keyspace notifications and the metrics of peers and of the datastore show the work of clients, and not that of the log.

use dynomite_tests::cluster::Member;
use dynomite_tests::exposition::samples;
use dynomite_tests::resp::words;
use dynomite_tests::{Node, Shape, Value, until};

use super::log_choice::start;
use super::log_clients::{at_level, info};

#[test]
fn info_counts_the_hits_and_the_clients_of_the_node() {
    for level in ["dc_one", "dc_quorum"] {
        let Some(cluster) = start(at_level(Shape::log(1, 3, 1), level)) else { return };
        let mut client = cluster.client(1);
        for number in 0..100 {
            assert_eq!(client.ask(&format!("GET k{number}")), Value::Null);
            assert_eq!(client.ask(&format!("SET k{number} v EX 100")), Value::ok());
        }
        let mut counts = || ["keyspace_hits", "keyspace_misses"].map(|field| info(&mut client, field));
        // The kernel's counters are read a few times a second.
        until("all reads have missed", || counts() == [0, 100]);
        ["MGET k1 k2 none", "GET k3", "HGETALL none"].iter().for_each(|line| _ = cluster.client(1).ask(line));
        until("the hits are counted", || counts() == [3, 102]);

        let (mut waiter, mut subscriber) = (cluster.client(1), cluster.client(1));
        assert_eq!(info(&mut client, "blocked_clients"), 0);
        waiter.send(&words("BLPOP list 0"));
        subscriber.ask("SUBSCRIBE news");
        until("the client is blocked", || info(&mut client, "blocked_clients") == 1);
        assert_eq!([info(&mut client, "pubsub_clients"), info(&mut client, "tracking_clients")], [1, 0]);
        assert!(info(&mut client, "maxclients") > 0 && client.ask("CLIENT LIST").text().contains("flags=b"));
        client.ask("RPUSH list e");
        waiter.reply();
        assert_eq!(info(&mut client, "blocked_clients"), 0);

        assert_eq!(client.ask("CLIENT PAUSE 60000 WRITE"), Value::ok());
        waiter.send(&words("SET k v"));
        until("a paused client counts as blocked", || info(&mut client, "blocked_clients") == 1);
        assert_eq!([client.ask("CLIENT UNPAUSE"), waiter.reply()], [Value::ok(), Value::ok()]);
        assert_eq!(info(&mut client, "blocked_clients"), 0);
    }
}

#[test]
fn keyspace_notifications_name_only_the_keys_of_clients() {
    let Some(cluster) = start(Shape::log(1, 3, 1)) else { return };
    cluster.datastores().iter_mut().for_each(|one| _ = one.ask("CONFIG SET notify-keyspace-events KEA"));
    let mut subscribers = [(0, 2), (1, 3), (2, 2)].map(|(member, version)| {
        let mut subscriber = cluster.client(member);
        [&format!("HELLO {version}"), "PSUBSCRIBE __key*@*__:*"].iter().for_each(|line| _ = subscriber.ask(line));
        subscriber
    });
    let mut client = cluster.client(0);
    for _ in 0..20 {
        assert_eq!(client.ask("SET k v"), Value::ok());
        assert_eq!(client.call(["EVAL", "return redis.call('SET', KEYS[1], 'v')", "1", "k"]), Value::ok());
    }
    assert_eq!(client.ask("SET end v"), Value::ok());
    for subscriber in &mut subscribers {
        let channels = std::iter::repeat_with(|| subscriber.reply().elements()[2].text());
        let channels: Vec<String> = channels.take_while(|channel| channel != "__keyspace@0__:end").collect();
        assert_eq!(channels, ["__keyspace@0__:k", "__keyevent@0__:set"].repeat(40));
    }
}

fn sum(node: &Node, metric: &str) -> f64 {
    let all = samples(&node.get("/metrics"));
    all.iter().filter(|(name, _)| name.split('{').next() == Some(metric)).map(|(_, value)| value).sum()
}

#[test]
fn the_metrics_of_peers_and_of_the_datastore_keep_their_meaning() {
    let Some(mut cluster) = start(at_level(Shape::log(1, 3, 1), "dc_quorum")) else { return };
    let leader = cluster.until_led();
    let (follower, absent) = ((leader + 1) % 3, (leader + 2) % 3);
    let mut client = cluster.client(follower);
    let mut write = || (0..100).for_each(|_| assert!(client.ask("INCR n").integer().is_some()));
    write();
    cluster.until_equal();
    let missed = |members: &[Member]| {
        [leader, follower].map(|at| sum(&members[at].node, "dynomite_peers_missed_writes_total")).iter().sum::<f64>()
    };
    assert!(missed(&cluster.members) < 0.5);
    cluster
        .members
        .iter()
        .for_each(|member| until("the writes are counted", || member.node.stat("write_requests") == 100));
    let node = &cluster.members[follower].node;
    assert!(node.stat("peer_requests") >= 100 && node.stat("peer_responses") >= 100);
    assert!(sum(node, "dynomite_datastore_latency_seconds_count") >= 100.0);

    assert_eq!(cluster.members[absent].node.stop(), Some(0));
    write();
    until("each write is missed once", || missed(&cluster.members) as u64 == 100);
}
