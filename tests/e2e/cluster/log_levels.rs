//! Which replica answers a read in a cluster with the log, and which node leads.

use std::sync::atomic::{AtomicBool, Ordering};

use dynomite_tests::resp::words;
use dynomite_tests::{Client, Cluster, SetOnDrop, Shape, Value, until};
use nix::sys::signal::Signal;

use super::log_rings::at_quorum;

/// Returns three racks that the first one leads. Each datastore has its own number as the value of these keys.
fn with_marked_keys(shape: Shape, keys: &[&str]) -> Option<Cluster> {
    let cluster = Cluster::start(shape)?;
    until("the first node leads", || cluster.until_led() == 0);
    for (number, mut datastore) in cluster.datastores().into_iter().enumerate() {
        keys.iter().for_each(|key| assert_eq!(datastore.ask(&format!("SET {key} {number}")), Value::ok()));
    }
    Some(cluster)
}

/// Sends a pipeline, and returns the texts of its replies.
fn texts(client: &mut Client, lines: &str) -> String {
    client.send(&lines.split(';').flat_map(words).collect::<Vec<u8>>());
    let text = |reply: Value| match reply {
        Value::Array(all) => all.iter().map(Value::text).collect(),
        reply => reply.text(),
    };
    lines.split(';').map(|_| text(client.reply())).collect::<Vec<String>>().join(" ")
}

#[test]
fn a_prefix_has_its_own_read_level_unless_the_connection_has_one() {
    let shape = at_quorum(Shape::log(1, 3, 1)).line("read_consistency_by_prefix: ['c:=dc_one', 'c:lock=dc_quorum']");
    let Some(mut cluster) = with_marked_keys(shape, &["c:1", "c:2", "c:lock", "k"]) else { return };
    let mut client = cluster.client(2);
    for (lines, replicas) in [
        ("GET c:1", "2"),
        ("GET k", "0"),
        ("GET c:lock", "0"),
        ("MGET c:1 c:2", "22"),
        ("MGET c:1 k", "00"),
        ("GET c:1;GET c:2;GET k;GET c:lock", "2 2 0 0"),
        ("DYNO_CONFIG:CONN_CONSISTENCY dc_quorum;GET c:1", "OK 0"),
        ("DYNO_CONFIG:CONN_CONSISTENCY dc_one;GET c:lock", "OK 2"),
        ("RESET;GET c:1;GET k", "RESET 2 0"),
        ("SET c:3 own;GET c:3", "OK own"),
    ] {
        assert_eq!(texts(&mut client, lines), replicas, "{lines}");
    }
    let node = &mut cluster.members[2].node;
    node.settings.lines.retain(|line| !line.starts_with("read_consistency_by_prefix"));
    node.settings.lines.push("read_consistency_by_prefix: k=dc_one".to_owned());
    node.write_configuration();
    node.process().signal(Signal::SIGHUP);
    // The node writes this line when it has told all workers. A reply would show only that one of them has the new levels.
    until("the node has reloaded", || node.log().contains("reload: read_consistency_by_prefix"));
    assert_eq!(["GET k", "GET c:1"].map(|line| texts(&mut node.client(), line)), ["2", "0"]);
}

#[test]
fn pipelined_reads_at_dc_one_go_to_another_rack_when_their_datastore_hangs_or_dies() {
    for is_killed in [false, true] {
        let Some(mut cluster) = with_marked_keys(Shape::log(1, 3, 1).line("workers: 1"), &["a", "b"]) else { return };
        let (mut client, mut other) = (cluster.client(2), cluster.client(2));
        assert_eq!(texts(&mut other, "SELECT 1;SET a other;RPUSH list e;SELECT 0"), "OK OK 1 OK");
        assert_eq!(texts(&mut client, "GET a;GET b;STRLEN a"), "2 2 1");
        assert!(texts(&mut other, "SELECT 1;GET a;GET list;GET a").starts_with("OK other WRONGTYPE"));
        let datastore = cluster.members[2].datastore.as_mut().unwrap();
        datastore.pause();
        client.send(&"GET a;GET b;SELECT 1;GET a".split(';').flat_map(words).collect::<Vec<u8>>());
        if is_killed {
            datastore.kill();
        }
        let replies = [(); 4].map(|()| client.reply().text());
        assert!(replies[..2].iter().all(|reply| ["0", "1"].contains(&&reply[..])), "{replies:?}");
        assert_eq!(replies[2..], ["OK", "other"]);
    }
}

#[test]
fn a_client_that_writes_without_a_pause_sees_its_writes_in_its_own_datastore() {
    let Some(cluster) = with_marked_keys(at_quorum(Shape::log(1, 3, 1)), &[]) else { return };
    let mut client = cluster.client(2);
    for round in 1..=10 {
        (0..100).for_each(|_| assert!(!client.ask("INCR n").is_error()));
        assert_eq!(client.ask("DYNO_CONFIG:CONN_CONSISTENCY dc_one"), Value::ok());
        assert_eq!(client.ask("GET n").text(), (100 * round).to_string());
        assert_eq!(client.ask("DYNO_CONFIG:CONN_CONSISTENCY dc_quorum"), Value::ok());
        (0..100).for_each(|_| assert!(!client.ask("XADD s * f v").is_error()));
        assert_eq!(client.ask("XREAD BLOCK 10 STREAMS s $"), Value::Null);
    }
}

#[test]
fn an_operator_moves_the_leaders_away_and_back_and_no_request_fails() {
    let Some(cluster) = Cluster::start(at_quorum(Shape::log(1, 3, 3))) else { return };
    let led_by_rack = || -> Vec<u64> {
        cluster.members.chunks(3).map(|rack| rack.iter().map(|member| member.node.stat("shards_led")).sum()).collect()
    };
    until("each rack leads a shard", || led_by_rack() == [1, 1, 1]);
    let (is_over, mut client) = (AtomicBool::new(false), cluster.client(8));
    std::thread::scope(|scope| {
        let _end = SetOnDrop(&is_over);
        scope.spawn(|| {
            for count in (1..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                (0..8).for_each(|key| assert_eq!(client.ask(&format!("INCR k{key}")).integer(), Some(count)));
            }
        });
        for member in &cluster.members[..3] {
            assert!(member.node.post("/v1/leadership?mode=off").contains("\"shards_led\":0"));
        }
        until("two racks lead all shards", || matches!(led_by_rack()[..], [0, 1, 2] | [0, 2, 1]));
        cluster.members[..3].iter().for_each(|member| _ = member.node.post("/v1/leadership?mode=on"));
        until("the leaders are back", || led_by_rack() == [1, 1, 1]);
    });
}
