//! A container, a supervisor or a shell waits for the end of the process that it started, so that process survives restarts.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use dynomite_tests::need::{need, skip};
use dynomite_tests::{Datastore, Node, NodeOptions, until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// The id of the process that serves, in its own namespace.
fn serving(node: &Node) -> i32 {
    let server: serde_json::Value = serde_json::from_str(&node.get("/v1/server")).expect("JSON");
    server["pid"].as_i64().expect("a number") as i32
}

fn signal(pid: i32, signal: Signal) {
    kill(Pid::from_raw(pid), signal).expect("the process is ours");
}

#[test]
fn a_container_outlives_restarts() {
    let (Some(datastore), Some(unshare)) = (Datastore::redis(), need("unshare")) else { return };
    let directory = tempfile::tempdir().expect("a directory");
    let mut settings = NodeOptions::before(&datastore).line("handover_seconds: 60");
    let program = directory.path().join("container");
    let line = format!("exec {} --pid --fork --mount-proc --kill-child", unshare.display());
    std::fs::write(&program, format!("#!/bin/sh\n{line} {} \"$@\"\n", settings.program.display())).expect("written");
    std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755)).expect("made executable");
    if !std::process::Command::new(unshare)
        .args(["--pid", "--fork", "--mount-proc", "true"])
        .status()
        .is_ok_and(|s| s.success())
    {
        return skip("no process namespace can be made");
    }
    settings.program = program;
    let mut node = Node::start(settings);
    let container = node.process().pid();
    let children = std::fs::read_to_string(format!("/proc/{container}/task/{container}/children")).expect("it runs");
    let first: i32 = children.trim().parse().expect("one child");
    assert_eq!(serving(&node), 1);
    let mut client = node.client();
    node.replace().expect("another process serves");
    let second = serving(&node);
    signal(first, Signal::SIGUSR2);
    until("the signal was passed on", || ![1, second].contains(&serving(&node)));
    assert_eq!(client.ask("PING").text(), "PONG", "clients of the first process stay");
    until("it is counted", || node.get("/v1/server").contains("\"clients_of_replaced\":1,"));
    drop(client);
    let threads = || std::fs::read_dir(format!("/proc/{first}/task")).map_or(0, Iterator::count);
    until("process 1 is only the parent", || threads() == 1);
    assert!(node.serves() && Path::new(&format!("/proc/{container}")).exists());
    let third = serving(&node);
    node.replace().expect("another process serves");
    assert_ne!(serving(&node), third);
    signal(first, Signal::SIGTERM);
    assert_eq!(node.ended(), Some(0));
    assert!(!node.serves());
}

#[test]
fn a_supervisor_learns_how_the_node_has_ended() {
    let Some(datastore) = Datastore::redis() else { return };
    let mut node = Node::before(&datastore);
    let pid = node.replace().expect("another process serves");
    until("the first process has handed over", || node.log().contains("it stays until the node ends"));
    signal(pid, Signal::SIGKILL);
    assert_eq!(node.ended(), Some(128 + Signal::SIGKILL as i32));
    // The supervisor kills the process that it knows.
    let mut node = Node::before(&datastore);
    node.replace().expect("another process serves");
    until("the first process has handed over", || node.log().contains("it stays until the node ends"));
    signal(node.process().pid(), Signal::SIGKILL);
    until("the node has ended", || !node.serves());
}

/// systemd watches the process that it is told, which must be its own child.
#[test]
fn a_service_manager_gets_the_new_process() {
    let Some(datastore) = Datastore::redis() else { return };
    let mut node = Node::start(NodeOptions::before(&datastore).variable("NOTIFY_SOCKET", "@nobody-listens-here"));
    let pid = node.replace().expect("another process serves");
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("it runs");
    let parent = stat.rsplit(") ").next().and_then(|fields| fields.split(' ').nth(1)).expect("a parent");
    assert_ne!(parent, node.process().pid().to_string());
    assert_eq!(node.ended(), Some(0));
    assert!(node.serves());
}
