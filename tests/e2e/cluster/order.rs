//! Replies arrive in the order of the requests, and at the client that sent them, even if other nodes answer them.

use dynomite_tests::order::{Workload, run};
use dynomite_tests::{Cluster, Shape, Value, random, until};

fn check(shape: Shape) {
    let Some(cluster) = Cluster::start(shape) else { return };
    check_replies(&cluster);
}

pub fn check_replies(cluster: &Cluster) {
    let nodes = cluster.members.len();
    let password = cluster.members[0].node.password().map(str::to_owned);
    let workload = Workload { time: random::seconds(3), password, private: false, ..Workload::new(random::seed()) };
    let checked = run(&workload, |client| cluster.members[client % nodes].node.address());
    assert!(checked > 1_000, "only {checked} replies were checked");
}

#[test]
fn one_rack_of_three_nodes() {
    check(Shape::redis(1, 1, 3));
}

#[test]
fn three_racks_of_two_nodes_at_quorum() {
    // After a reconnect the client may have another worker, with other connections to the peers. Its write could then
    // overtake an acknowledged one that is still on its way to the third replica.
    let shape = Shape::redis(1, 3, 2).line("workers: 1");
    check(shape.line("read_consistency: dc_quorum").line("write_consistency: dc_quorum"));
}

/// Two racks acknowledge the writes, while the node's own datastore is stalled before a script.
#[test]
fn no_write_overtakes_an_acknowledged_script_at_a_slow_datastore() {
    let shape = Shape::plain(1, 3, 1).line("workers: 1").line("write_consistency: dc_quorum");
    let Some(cluster) = Cluster::start(shape) else { return };
    let datastore = cluster.members[0].datastore.as_ref().unwrap();
    let script = "redis.call('RPUSH', KEYS[1], ARGV[1]) return redis.status_reply('OK')";
    // Redis reads only so much from one connection before it turns to the next one.
    let padding = "x".repeat(100_000);
    for reconnects in [false, true] {
        let (key, mut client) = (format!("list:{reconnects}"), cluster.client(0));
        datastore.pause();
        assert_eq!(client.call(["EVAL", script, "1", &key, "first", &padding]), Value::ok());
        // The node takes a script for a long one after 10 ms.
        assert!(client.is_silent(std::time::Duration::from_millis(30)));
        if reconnects {
            client = cluster.client(0);
        }
        assert_eq!(client.call(["EVAL", script, "1", &key, "second"]), Value::ok());
        datastore.resume();
        let mut direct = datastore.client();
        until("the datastore has both writes", || direct.call(["LLEN", &key]) == Value::Integer(2));
        assert_eq!(direct.call(["LINDEX", &key, "0"]).text(), "first", "{key}");
    }
}

#[test]
fn two_datacenters_all_of_whose_racks_must_agree() {
    let level = "dc_each_safe_quorum";
    let shape = Shape::redis(2, 2, 1).line("workers: 2");
    check(shape.line(&format!("read_consistency: {level}")).line(&format!("write_consistency: {level}")));
}

#[test]
fn several_workers_and_links() {
    // At `dc_one` the other rack may answer for a slow one, and it may not have the last write yet. So both have to
    // acknowledge each write.
    let shape = Shape::redis(1, 2, 2).line("write_consistency: dc_safe_quorum");
    let shape = shape.line("workers: 2").line("datastore_connections: 2");
    check(shape.line("local_peer_connections: 3").line("remote_peer_connections: 2"));
}

#[test]
fn a_pipeline_that_exceeds_a_link_waits_instead_of_failing() {
    const REQUESTS: usize = 18_000;
    let Some(cluster) = Cluster::start(Shape::redis(1, 1, 2).line("timeout: 30000")) else { return };
    let owner = cluster.owners("n")[0];
    let (mut client, datastore) = (cluster.client(1 - owner), cluster.members[owner].datastore.as_ref().unwrap());
    let (mut writer, node) = (client.writer(), &cluster.members[1 - owner].node);
    datastore.pause();
    std::thread::scope(|scope| {
        scope.spawn(move || writer.send_cut(&dynomite_tests::resp::words("INCR n").repeat(REQUESTS), &[]).unwrap());
        until("the link fills", || node.stat("peer_requests") >= 8_000);
        assert!(client.is_silent(std::time::Duration::from_millis(500)));
        datastore.resume();
        (1..=REQUESTS).for_each(|count| assert_eq!(client.reply().integer(), Some(count as i64)));
    });
}
