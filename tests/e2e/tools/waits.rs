//! Commands wait for the end of a condition that passes by itself.

use std::path::Path;
use std::time::Duration;

use dynomite_tests::process::Process;
use dynomite_tests::site::Site;
use dynomite_tests::{Cluster, Host, TIMEOUT, Value, until};

use super::{command, run};

/// Starts a command, checks that it waits, and calls `remedy`. Returns the output of the command, which must then succeed.
#[track_caller]
fn assert_waits(file: &Path, line: &str, remedy: impl FnOnce()) -> String {
    let log = tempfile::NamedTempFile::new().unwrap();
    let mut process = Process::start(&command(file, line), log.path()).unwrap();
    assert_eq!(process.wait(Duration::from_secs(4)), None, "{line}: {}", process.log());
    remedy();
    assert!(process.wait(4 * TIMEOUT).is_some_and(|status| status.success()), "{line}: {}", process.log());
    process.log()
}

#[test]
fn a_check_waits_for_an_expected_node() {
    let root = tempfile::tempdir().unwrap();
    let mut site = Site::new(root.path().join("c"));
    let (hosts, new) = (site.init(1), Host::fresh());
    let Some(()) = site.start_healthy(&hosts) else { return };
    let file = site.file(hosts[0]);
    run(&file, &format!("init {} dc/r3={}", root.path().join("c").display(), new.0), 0);
    let verdict = assert_waits(&file, "admin check --wait", || _ = site.start(&[new]));
    assert!(verdict.contains("healthy: 4 members"), "{verdict}");
}

/// Runs a command while a member that it needs is behind.
fn check_with_late_member(line: &str) {
    let Some(cluster) = Cluster::from_init() else { return };
    let file = cluster.members[0].node.write_configuration();
    let mut datastore = cluster.datastores().remove(2);
    assert_eq!(datastore.ask("CLIENT PAUSE 600000 WRITE"), Value::ok());
    until("the member is behind", || {
        cluster.client(0).ask("MSET a 1 b 2 c 3 d 4 foo 5 bar 6");
        !command(&file, "admin check").output().unwrap().status.success()
    });
    assert_waits(&file, line, || assert_eq!(datastore.ask("CLIENT UNPAUSE"), Value::ok()));
}

#[test]
fn a_decommission_waits_for_a_member_that_is_behind() {
    check_with_late_member("admin decommission dc/r2");
}

#[test]
fn a_rolling_restart_waits_for_a_member_that_is_behind() {
    check_with_late_member("admin rolling-restart");
}
