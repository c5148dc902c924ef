//! The behaviour of a node that cannot use the fast path, or not yet.

mod panics;
pub mod wrapper;

use std::fs;
use std::sync::Arc;

use dynomite_tests::netns::Netns;
use dynomite_tests::{Client, Datastore, Host, Kind, Node, NodeOptions, Value, until};

use crate::{adopted, count};

/// A node in front of `datastore` with these lines, and `mode` for the fast path.
fn start(datastore: &Datastore, mode: &str, lines: &[&str]) -> Node {
    let settings = NodeOptions::before(datastore).line(&format!("kernel: {{mode: {mode}}}"));
    Node::start_unchecked(lines.iter().fold(settings, |settings, line| settings.line(line)))
}

#[test]
fn an_idle_node_gives_back_the_memory_of_the_loader() {
    let _alone = crate::alone();
    let (Some(_), Some(datastore)) = (crate::cgroup(), Datastore::redis()) else { return };
    // A thread's stack takes 2 MB if it happens to be aligned to a huge page. The node inherits this setting.
    nix::sys::prctl::set_thp_disable(true).expect("Linux has it");
    let node = start(&datastore, "auto", &["workers: 1"]);
    until("the fast path is on", || node.log().contains("fast path: on"));
    let status = format!("/proc/{}/status", node.process().pid());
    until("the heaps take under 6 MB", || crate::leaks::kilobytes(&status, "RssAnon") < 6000);
}

#[test]
fn an_unroutable_configuration_is_logged_and_fails_in_required_mode() {
    let _alone = crate::alone();
    let (Some(_), Some(datastore)) = (crate::cgroup(), Datastore::redis()) else { return };
    let of_two = ["hash: md5", "rack: r", "datacenter: d", "dyn_seeds:\n  - 127.0.0.2:8101:r:d:7"];
    for (options, lines, why) in [
        ("", &of_two[..], "the hash md5 is not computed in the kernel"),
        (", flows_max: 0", &[], "kernel.flows_max is 0"),
    ] {
        let node = start(&datastore, &format!("auto{options}"), lines);
        until("it says so", || node.log().contains(&format!("fast path: off, {why}\n")));
        drop(node);
        let mut node = start(&datastore, &format!("required{options}"), lines);
        let code = node.ended();
        let log = node.log();
        assert_eq!(code, Some(1), "{log}");
        let line = format!("kernel.mode is required, but the fast path is not available: {why}\n");
        assert!(log.contains(&line), "{log}");
    }
}

#[test]
fn a_second_node_takes_over() {
    let _alone = crate::alone();
    let (Some(_), Some(datastore)) = (crate::cgroup(), Datastore::redis()) else { return };
    let node = || Node::start(NodeOptions::before(&datastore).line("kernel: {busy_clients_max: 1000000}"));
    let taken = |pid: i32| format!("process {pid} routes for the datastore");
    let mut first = node();
    until("the first has it", || count(&first, "route_on") == 1);
    let mut second = node();
    until("the second says who has it", || second.log().contains(&taken(first.process().pid())));
    assert_eq!(count(&second, "route_on"), 0);
    first.kill();
    until("the second has taken over", || count(&second, "route_on") == 1);
    assert!(second.log().contains("fast path: on, "), "{}", second.log());
    adopted(&second);

    let third = node();
    until("the third says who has it", || third.get("/v1/kernel").contains(&taken(second.process().pid())));
    second.kill();
    third.post("/v1/kernel?mode=on");
    until("the third has taken over", || count(&third, "route_on") == 1);
    adopted(&third);
}

/// The self-test takes a quarter of a second on an idle machine, and half a minute on a busy one.
#[test]
fn a_node_serves_before_the_fast_path_is_proven() {
    let _alone = crate::alone();
    let (Some(_), Some(datastore)) = (crate::cgroup(), Datastore::redis()) else { return };
    let node = Node::start_unchecked(NodeOptions::before(&datastore).line("kernel: {mode: auto}"));
    let (mut is_proven, mut serves) = (false, false);
    until("one of both", || {
        // In this order: a fast path that is logged by then was available when the node served.
        is_proven = node.log().contains("fast path: on, ");
        serves = Client::try_connect(node.address()).is_ok();
        is_proven || serves
    });
    assert!(!is_proven, "{}", node.log());
    let mut client = node.client();
    until("it is proven", || {
        assert_eq!(client.ask("GET k"), Value::Null);
        count(&node, "route_on") == 1
    });
    adopted(&node);
}

/// With one local port the self-test fails. When there are more, it is repeated.
#[test]
fn a_failed_self_test_is_repeated() {
    let _alone = crate::alone();
    let (Some(_), Some(netns)) = (crate::cgroup(), Netns::new().map(Arc::new)) else { return };
    let allow_ports = |range: &str| {
        netns
            .within(|| fs::write("/proc/sys/net/ipv4/ip_local_port_range", range))
            .expect("a setting of the namespace");
    };
    let Some(datastore) = Datastore::start_at(Kind::Redis, &[], Host::fresh(), Some(netns.clone())) else { return };
    allow_ports("40000 40000");
    // With the local route, the self-test runs before the node's own connections take the port.
    let node = Node::start_unchecked(NodeOptions::before(&datastore).line("kernel: {local_clients: auto}"));
    let says_why = |line: &str| line.contains("fast path: off") && line.contains("ip_local_port_range must have room");
    until("it says why", || node.log().lines().any(says_why));
    allow_ports("32768 60999");
    until("it serves", || node.serves());
    node.post("/v1/kernel?mode=on");
    until("the fast path is on", || count(&node, "route_on") == 1);
}
