//! A node under valgrind, with which `cargo xtask bench instructions` counts.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use dynomite_tests::{Cluster, Shape, Value, need, until};

#[test]
fn a_node_with_the_log_serves_under_valgrind() {
    let (Some(valgrind), Some(mut cluster)) = (need("valgrind"), Cluster::start(Shape::log(1, 2, 1))) else { return };
    let directory = tempfile::tempdir().unwrap();
    let script = directory.path().join("dynomite");
    let node = &mut cluster.members[0].node;
    let command = format!("'{}' --tool=none '{}'", valgrind.display(), node.settings.program.display());
    fs::write(&script, format!("#!/bin/sh\nexec {command} \"$@\"\n")).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    node.settings.program = script;
    node.restart();
    until("the node takes a write", || cluster.client(0).ask("SET key value") == Value::ok());
    until("the other node has it", || cluster.client(1).ask("EXISTS key") == Value::Integer(1));
}
