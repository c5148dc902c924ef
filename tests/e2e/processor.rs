//! A node on Arm has no fast path, and says why. `cargo xtask test --arm` runs these tests.

use std::process::Command;

use dynomite_tests::node::dynomite;
use dynomite_tests::{Datastore, Kind, Node, NodeOptions, Value, until};

const REASON: &str = "not proven on aarch64";

#[test]
fn a_node_serves_without_the_fast_path() {
    let Some(datastore) = Datastore::start(Kind::Redis) else { return };
    let node = Node::start(NodeOptions::before(&datastore).line("kernel: {mode: auto}"));
    assert_eq!(node.client().ask("SET key value"), Value::ok());
    until("the log has the reason", || node.log().contains(&format!("fast path: off, {REASON}")));
    until("the stats port has the reason", || node.get("/v1/kernel").contains(REASON));
}

#[test]
fn the_kernel_check_gives_the_reason() {
    let output = Command::new(dynomite()).arg("kernel-check").output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains(&format!("route: no, {REASON}")), "{text}");
    assert_eq!(output.status.code(), Some(1));
}
