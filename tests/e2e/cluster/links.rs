//! The connections between peers: their rate limit, and that losing them causes errors only for a short time.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use dynomite_tests::exposition::samples;
use dynomite_tests::resp::words;
use dynomite_tests::{Client, Cluster, SetOnDrop, Shape, Value, until};

#[test]
fn a_link_to_another_datacenter_is_not_used_faster_than_it_may() {
    let shape = Shape::plain(2, 1, 1).line("conn_msg_rate: 200").line("workers: 1");
    let Some(cluster) = Cluster::start(shape) else { return };
    let mut client = cluster.client(0);
    let cpu = cluster.members[0].node.process().cpu();
    let start = Instant::now();
    client.send(&words("INCR n").repeat(500));
    for number in 1..=500 {
        assert_eq!(client.reply(), Value::Integer(number));
    }
    let answered = start.elapsed();
    let mut far = cluster.datastores().remove(1);
    until("all have arrived", || far.ask("GET n").text() == "500");
    // 200 at once, the others at 200 a second.
    assert!(start.elapsed() > Duration::from_millis(1400), "all arrived after {:?}", start.elapsed());
    assert!(answered < Duration::from_secs(1), "clients do not wait for it: {answered:?}");
    let used = cluster.members[0].node.process().cpu().checked_sub(cpu).unwrap();
    assert!(used < Duration::from_millis(700), "waiting took {used:?} of a processor");
}

#[test]
fn links_recover_from_repeated_resets() {
    let level = |kind: &str| format!("{kind}_consistency: dc_quorum");
    let shape = Shape::redis(1, 3, 1).line(&level("read")).line(&level("write")).line("timeout: 1000");
    let Some(cluster) = Cluster::start(shape) else { return };
    let mut client = cluster.client(0);
    let mut known = vec![Value::Null];
    for turn in 0..300 {
        if turn % 20 == 0 {
            cluster.members[turn / 20 % 3].node.get("/peer/reset/all");
        }
        let value = Value::bulk(turn.to_string());
        match client.ask(&format!("SET k {turn}")) {
            reply if reply.is_error() => known.push(value),
            reply => {
                assert_eq!(reply, Value::ok());
                known = vec![value];
            }
        }
        let reply = client.ask("GET k");
        assert!(reply.is_error() || known.contains(&reply), "{reply:?} is none of {known:?}");
    }
    cluster.until_connected();
    until("it has mended", || client.ask("SET k v") == Value::ok());
    assert_eq!(client.ask("GET k").text(), "v");
}

/// An operator does this on a running cluster, to let links begin with TLS.
#[test]
fn links_that_are_opened_anew_fail_no_request() {
    let shape =
        Shape::redis(1, 3, 1).line("read_consistency: dc_safe_quorum").line("write_consistency: dc_safe_quorum");
    let Some(cluster) = Cluster::start(shape) else { return };
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _end_all = SetOnDrop(&is_over);
        let writers: Vec<_> = (0..4).map(|number| (number, cluster.client(0))).collect();
        for (number, mut client) in writers {
            let is_over = &is_over;
            scope.spawn(move || {
                for count in 1.. {
                    assert_eq!(client.ask(&format!("INCR n{number}")), Value::Integer(count));
                    if is_over.load(Ordering::Relaxed) {
                        return;
                    }
                }
            });
        }
        let connects = cluster.members[0].node.stat("peer_connects");
        for turn in 1..=10 {
            cluster.members[0].node.post("/v1/peers?action=reset&peer=all");
            until("there are new links", || cluster.members[0].node.stat("peer_connects") >= connects + 2 * turn);
            // A reset leaves a link alone that still waits for its greeting.
            until("they are up", || {
                let all = samples(&cluster.members[0].node.get("/metrics"));
                all.iter().filter(|(name, links)| name.starts_with("dynomite_peers_links{") && **links > 0.0).count()
                    == 2
            });
        }
    });
}

/// Clients are waiting when a node starts. Their first writes must reach the other racks.
#[test]
fn the_first_writes_after_a_start_reach_every_rack() {
    let Some(mut cluster) = Cluster::start(Shape::redis(1, 2, 1)) else { return };
    let mut other = cluster.datastores().remove(1);
    for turn in 0..20 {
        let node = &mut cluster.members[0].node;
        node.launch();
        let set = words(&format!("SET k{turn} v"));
        until("it serves", || {
            let client = Client::try_connect(node.address());
            client.is_ok_and(|mut client| {
                client.try_send(&set).is_ok() && client.try_reply().is_ok_and(|reply| reply == Value::ok())
            })
        });
        until("the other rack has it", || other.ask(&format!("GET k{turn}")).text() == "v");
    }
}

#[test]
fn a_worker_has_links_only_while_it_uses_them() {
    let Some(cluster) = Cluster::start(Shape::plain(1, 2, 1).line("workers: 4")) else { return };
    let links = || {
        let metrics = cluster.members[0].node.get("/metrics");
        let line = metrics.lines().find(|line| line.starts_with("dynomite_peers_links{")).expect("a peer").to_owned();
        line.rsplit(' ').next().and_then(|number| number.parse::<u64>().ok())
    };
    assert_eq!(links(), Some(1));
    // They are distributed over all workers.
    let mut clients: Vec<Client> = (0..64).map(|_| cluster.client(0)).collect();
    for (number, client) in clients.iter_mut().enumerate() {
        assert_eq!(client.ask(&format!("SET k{number} v")), Value::ok());
    }
    until("every worker has one", || links() == Some(4));
    let mut other = cluster.datastores().remove(1);
    until("nothing was lost", || other.ask("DBSIZE").integer() == Some(64));
    assert_eq!(cluster.members[0].node.stat("writes_missed"), 0);
}

/// The node's socket is full, so the kernel at the other end would end the connection without a reset after a while.
#[test]
fn a_frozen_node_does_not_execute_later_what_its_peers_have_given_up() {
    let shape = Shape::plain(1, 2, 1).line("timeout: 2500").line("workers: 1");
    let Some(cluster) = Cluster::start(shape) else { return };
    let (mut client, mut frozen) = (cluster.client(0), cluster.datastores().remove(1));
    assert_eq!(client.ask("INCR n"), Value::Integer(1));
    until("the write has arrived", || frozen.ask("GET n").text() == "1");
    let process = cluster.members[1].node.process();
    process.pause();
    assert_eq!(client.ask("INCR n"), Value::Integer(2));
    let large = format!("SET large {}", "x".repeat(100_000));
    (0..40).for_each(|_| assert_eq!(client.ask(&large), Value::ok()));
    until("the node is given up", || cluster.members[0].node.stat("peers_down") == 1);
    process.resume();
    cluster.until_connected();
    until("the node has what it has missed", || frozen.ask("GET n").text() == "2");
    let commands = frozen.ask("INFO commandstats").text();
    assert!(commands.contains("cmdstat_incr:calls=1,"), "{commands}");
}
