//! The daemon as `cargo install` leaves it: one file, without a checkout beside it.

use std::fs;
use std::process::Command;

use dynomite_tests::address::CLIENT_PORT;
use dynomite_tests::node::{dynomite, serves};
use dynomite_tests::process::Process;
use dynomite_tests::{Datastore, Kind, Node, NodeOptions, Value, need, until};

/// Hides the directories that exist among the arguments before `--`, and runs the rest with an empty environment.
const HIDE: &str = r#"while [ "$1" != -- ]; do [ ! -d "$1" ] || mount -t tmpfs hidden "$1"; shift; done; shift
exec env -i "$@""#;

#[test]
fn the_fast_path_needs_no_file_of_the_checkout() {
    let _alone = crate::alone();
    let (Some(_), Some(unshare), Some(datastore)) = (crate::cgroup(), need("unshare"), Datastore::redis()) else {
        return;
    };
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (program, conf) = (directory.path().join("dynomite"), directory.path().join("node.yml"));
    fs::hard_link(dynomite(), &program).or_else(|_| fs::copy(dynomite(), &program).map(drop)).expect("copied");
    let settings = NodeOptions::before(&datastore).line(crate::FORCED);
    fs::write(&conf, settings.yaml()).expect("written");

    let mut command = Command::new(unshare);
    command.args(["--mount", "sh", "-ec", HIDE, "sh"]).arg(need::target());
    command.args([concat!(env!("CARGO_MANIFEST_DIR"), "/.."), "--"]).arg(&program).arg("-c").arg(&conf);
    let mut process = Process::start(command.current_dir("/"), &directory.path().join("log")).expect("started");
    until("the node serves with the fast path", || {
        assert!(process.ended().is_none(), "{}", process.log());
        process.log().contains("fast path: on, ") && serves(settings.host.port(CLIENT_PORT), Kind::Redis)
    });
}

/// A machine without Redis sees the fast path at work, too.
#[test]
fn the_kernel_serves_the_reads_of_the_built_in_datastore() {
    let (_alone, Some(_)) = (crate::alone(), crate::cgroup()) else { return };
    let (_datastore, settings) = Node::built_in_datastore(NodeOptions::embedded(Kind::Redis).line(crate::FORCED));
    let node = Node::start(settings);
    let mut client = crate::adopted(&node);
    assert_eq!(client.ask("SET k v"), Value::ok());
    let before = crate::verdicts(&node, "routed");
    (0..100).for_each(|_| assert_eq!(client.ask("GET k"), Value::bulk("v")));
    assert!(crate::verdicts(&node, "routed") >= before + 90);
}
