//! More load than a cluster can take slows its clients down, and fails no request.

use std::thread;

use dynomite_tests::resp::request;
use dynomite_tests::{Cluster, Node, Shape, Value};

use super::log_rings::at_quorum;

/// Returns three racks at `dc_quorum`, and one of the followers.
fn three_racks(shape: Shape) -> Option<(Cluster, usize)> {
    let cluster = Cluster::start(at_quorum(shape))?;
    let follower = (cluster.until_led() + 1) % 3;
    Some((cluster, follower))
}

/// Returns the most memory that a node has had so far.
fn peak_megabytes(node: &Node) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.processes()[0])).unwrap();
    let kilobytes = status.split_once("VmHWM:").unwrap().1.split_whitespace().next().unwrap();
    kilobytes.parse::<u64>().unwrap() >> 10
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
    let grown = peak_megabytes(node) - before;
    assert!(grown < 150, "a load of 300 MB has added {grown} MB");
}

#[test]
fn a_bulk_load_without_replies_is_read_to_its_end() {
    let Some((cluster, follower)) = three_racks(Shape::memcached_log(1, 3, 1)) else { return };
    let mut loader = cluster.client(follower);
    loader.send(format!("set large 0 0 100000 noreply\r\n{}\r\n", "v".repeat(100_000)).repeat(100).as_bytes());
    assert_eq!(loader.memcache("delete large"), "DELETED\r\n");
}
