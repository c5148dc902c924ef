//! The counters of each peer, and `/metrics` of a cluster.

use dynomite_tests::{Cluster, Shape, Value, address, exposition, until};

/// A counter that one member of a cluster keeps for another.
fn of(cluster: &Cluster, member: usize, peer: usize, name: &str) -> u64 {
    let address = cluster.members[peer].place.host.port(address::PEER_PORT);
    cluster.members[member].node.stat(&format!("{name}_{address}"))
}

#[test]
fn each_peer_is_counted_by_itself() {
    let Some(mut cluster) = Cluster::start(Shape::embedded(1, 3, 1).line("timeout: 3000")) else { return };
    let mut client = cluster.client(0);
    let mut write = |count: usize| (0..count).for_each(|_| assert_eq!(client.ask("SET k v"), Value::ok()));
    write(100);
    // After a start each worker asks every datastore for its time once.
    let is_right = |count: u64, writes: u64| (writes..writes + 9).contains(&count);
    for peer in [1, 2] {
        until("all is answered", || {
            let [requests, replies] = ["requests", "replies"].map(|name| of(&cluster, 0, peer, name));
            requests == replies && is_right(replies, 100)
        });
        let names = ["errors", "timeouts", "missed_writes", "in_queue", "out_queue"];
        assert_eq!(names.map(|name| of(&cluster, 0, peer, name)), [0; 5]);
        let latency = ["latency_mean", "latency_max"].map(|name| of(&cluster, 0, peer, name));
        assert!(latency[0] > 0 && latency[0] <= latency[1] * 2 && latency[1] < 60_000_000, "{latency:?}");
    }
    cluster.members[2].node.kill();
    until("it is known to be away", || of(&cluster, 0, 2, "reachable") == 0);
    write(30);
    until("all is answered", || is_right(of(&cluster, 0, 1, "replies"), 130));
    let [requests, replies] = ["requests", "replies"].map(|name| of(&cluster, 0, 2, name));
    // A replica that does not answer is probed, too: that is a request and an error, but no write.
    let is_lost = |count: u64| (30..36).contains(&count);
    assert!(is_lost(requests - replies) && is_right(replies, 100), "{requests} requests, {replies} replies");
    assert!(is_lost(of(&cluster, 0, 2, "errors")));
    assert_eq!(of(&cluster, 0, 2, "missed_writes"), 30);
    assert_eq!(cluster.members[0].node.stat("writes_missed"), 30);
    cluster.members[1].node.process().pause();
    write(5);
    until("nobody waits for it any more", || of(&cluster, 0, 1, "missed_writes") == 5);
    cluster.members[1].node.process().resume();
}

#[test]
fn scrapers_can_read_what_a_cluster_says() {
    let Some(cluster) = Cluster::start(Shape::embedded(2, 2, 1)) else { return };
    cluster.client(0).ask("SET k v");
    let metrics = cluster.members[0].node.get("/metrics");
    let samples = exposition::samples(&metrics);
    for (number, member) in cluster.members.iter().enumerate().skip(1) {
        let (host, datacenter, rack) = (member.place.host.port(address::PEER_PORT), number / 2, number % 2);
        let of = |name: &str, more: &str| {
            let series = format!("dynomite_peers_{name}{{peer=\"{host}\"{more}}}");
            *samples.get(&series).unwrap_or_else(|| panic!("no {series}\n{metrics}"))
        };
        let place = format!(",peer_datacenter=\"dc{datacenter}\",peer_rack=\"rack{rack}\"");
        // One of two workers keeps a permanent link, the other has one if it had requests.
        assert!(of("reachable", &place) == 1.0 && (1.0..=2.0).contains(&of("links", "")));
        for name in ["requests_total", "timeouts_total", "latency_seconds_sum"] {
            of(name, "");
        }
    }
}
