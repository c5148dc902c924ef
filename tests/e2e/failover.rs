//! The datastore's name leads to another server: a failover by DNS.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use dynomite_tests::need::skip;
use dynomite_tests::{Datastore, Node, NodeOptions, Value, until};
use tempfile::TempDir;

/// A program that runs the node with a hosts file of its own, in which the name `datastore.test` can be moved.
struct Names {
    directory: TempDir,
    program: PathBuf,
}

impl Names {
    /// `None`: this machine does not let a process have mounts of its own.
    fn new(settings: &NodeOptions, address: SocketAddr) -> Option<Names> {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let names = Names { program: directory.path().join("dynomite"), directory };
        names.lead_to(address);
        let mount = format!("mount --bind {} /etc/hosts", names.hosts().display());
        let script = format!(
            "#!/bin/sh\nexec unshare --mount sh -c '{mount} && exec {} \"$@\"' sh \"$@\"\n",
            settings.program.display()
        );
        fs::write(&names.program, script).expect("written");
        fs::set_permissions(&names.program, fs::Permissions::from_mode(0o755)).expect("executable");
        let can = Command::new("unshare").args(["--mount", "sh", "-c", &mount]).output();
        if !can.is_ok_and(|output| output.status.success()) {
            skip("a hosts file for one process needs the right to mount");
            return None;
        }
        Some(names)
    }

    fn hosts(&self) -> PathBuf {
        self.directory.path().join("hosts")
    }

    fn lead_to(&self, address: SocketAddr) {
        fs::write(self.hosts(), format!("{} datastore.test\n", address.ip())).expect("written");
    }
}

#[test]
fn the_datastore_s_name_is_followed() {
    let (Some(mut first), Some(second)) = (Datastore::redis(), Datastore::redis()) else { return };
    let mut settings = NodeOptions::before(&first);
    let Some(names) = Names::new(&settings, first.address()) else { return };
    settings.program.clone_from(&names.program);
    settings.server = format!("datastore.test:{}:1", first.address().port());
    let node = Node::start(settings);
    let mut client = node.client();
    assert_eq!(client.ask("SET k first"), Value::ok());
    assert_eq!(first.client().ask("GET k").text(), "first");

    // The old one is still there, as a replica that refuses writes.
    assert_eq!(second.client().ask("SET k second"), Value::ok());
    names.lead_to(second.address());
    until("the node has moved to the second one", || client.ask("GET k").text() == "second");
    assert_eq!(client.ask("SET k new"), Value::ok());
    assert_eq!(
        (first.client().ask("GET k").text(), second.client().ask("GET k").text()),
        ("first".into(), "new".into())
    );

    // And back, to one that had died meanwhile.
    first.restart();
    drop(second);
    names.lead_to(first.address());
    until("the node is back at the first one", || client.ask("SET k again") == Value::ok());
    assert_eq!(first.client().ask("GET k").text(), "again");
    assert!(node.log().contains("the datastore's name datastore.test leads to"), "{}", node.log());
}
