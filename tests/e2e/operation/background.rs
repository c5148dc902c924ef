//! `-d` and `-p`: what the command returns, and whose id is in the pid file.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use dynomite_tests::address::CLIENT_PORT;
use dynomite_tests::node::{dynomite, serves};
use dynomite_tests::until::{TIMEOUT, holds_within};
use dynomite_tests::{Datastore, Kind, Node, NodeOptions, until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

fn start(configuration: &Path, pid_file: &Path, options: &[&str]) -> Output {
    let mut command = Command::new(dynomite());
    command.arg("--embedded-datastore").arg("-c").arg(configuration).arg("-p").arg(pid_file).args(options);
    command.output().expect("it runs")
}

#[test]
fn a_second_start_fails_and_leaves_the_pid_file_to_the_running_node() {
    let directory = tempfile::tempdir().expect("a directory");
    let pid_file = directory.path().join("pid");
    let mut options = NodeOptions::embedded(Kind::Redis);
    options.options.extend(["-p".to_owned(), pid_file.display().to_string()]);
    let node = Node::start(options);
    for options in [&["-d"][..], &[]] {
        let output = start(&node.write_configuration(), &pid_file, options);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(1) && errors.contains("Address already in use"), "{output:?}");
        assert_eq!(fs::read_to_string(&pid_file).ok(), Some(node.process().pid().to_string()), "{options:?}");
    }
    let output = start(&node.write_configuration(), &directory.path().join("missing/pid"), &["-d"]);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && errors.contains("opening pid file"), "{output:?}");
}

#[test]
fn only_its_user_may_read_the_state_of_a_daemon() {
    let (directory, Some(datastore)) = (tempfile::tempdir().expect("a directory"), Datastore::redis()) else { return };
    let [configuration, pid_file, state] = ["node.yml", "pid", "state"].map(|name| directory.path().join(name));
    let options =
        NodeOptions::before(&datastore).line("replication: log").line(&format!("state_directory: {}", state.display()));
    fs::write(&configuration, options.yaml()).expect("written");
    assert!(
        Command::new(dynomite()).arg("-dc").arg(&configuration).arg("-p").arg(&pid_file).status().unwrap().success()
    );
    let list = || Command::new("find").arg(&state).args(["-printf", "%m %P\\n"]).output().expect("it runs").stdout;
    let has_log = holds_within(TIMEOUT, || String::from_utf8_lossy(&list()).contains(".log"));
    kill(Pid::from_raw(fs::read_to_string(&pid_file).unwrap().parse().unwrap()), Signal::SIGTERM).expect("signalled");
    until("the node has ended", || !pid_file.exists());
    let files = String::from_utf8(list()).unwrap();
    assert!(has_log && files.lines().all(|line| line.starts_with("600 ") || line.starts_with("700 ")), "{files}");
}

#[test]
fn the_command_returns_when_the_node_serves() {
    let directory = tempfile::tempdir().expect("a directory");
    let (configuration, pid_file) = (directory.path().join("node.yml"), directory.path().join("pid"));
    let options = NodeOptions::embedded(Kind::Redis);
    fs::write(&configuration, options.yaml()).expect("written");
    // After a crash the id in the file may be that of another program.
    fs::write(&pid_file, std::process::id().to_string()).expect("written");
    assert!(start(&configuration, &pid_file, &["-d"]).status.success());
    let written = || fs::read_to_string(&pid_file).ok()?.parse::<i32>().ok().filter(|pid| *pid != Pid::this().as_raw());
    let at_return = (written().is_some(), serves(options.host.port(CLIENT_PORT), Kind::Redis));
    until("the node has written its id", || written().is_some());
    kill(Pid::from_raw(written().expect("an id")), Signal::SIGTERM).expect("signalled");
    until("the node has ended", || !pid_file.exists());
    assert_eq!(at_return, (true, true), "the pid file and the first request");
}
