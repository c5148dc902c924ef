//! The fast path on a machine that panics when its kernel warns. The nodes read the sysctl from a file that is mounted
//! over it in a private mount namespace; the real sysctl is never changed.

use std::fs;
use std::path::Path;
use std::process::Command;

use dynomite_tests::need::need;
use dynomite_tests::{Datastore, Node, NodeOptions, until};

use super::wrapper::Wrapper;
use crate::{FORCED, adopted};

const PANICS: &str = "the fast path can cause a kernel warning, and the sysctl kernel.panic_on_warn makes that a panic";
const AUTO: &str = "kernel: {mode: auto}";

/// Runs a test with nodes that read `kernel.panic_on_warn` from the file that the test is given.
fn with_panic_on_warn(value: &str, test: impl FnOnce(NodeOptions, &Path)) {
    let _alone = crate::alone();
    let (Some(_), Some(_)) = (crate::cgroup(), need("unshare")) else { return };
    let Some(datastore) = Datastore::redis() else { return };
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    fs::write(&file, value).expect("written");
    let script = "mount --bind \"$0\" /proc/sys/kernel/panic_on_warn && exec \"$@\"";
    let wrapper = Wrapper::new(&format!("unshare --mount sh -c '{script}' '{}'", file.path().display()));
    test(NodeOptions { program: wrapper.path(), ..NodeOptions::before(&datastore) }, file.path());
}

fn route(node: &Node) -> serde_json::Value {
    serde_json::from_str::<serde_json::Value>(&node.get("/v1/kernel")).expect("JSON")["route"].take()
}

#[test]
fn auto_stays_off_and_says_why() {
    with_panic_on_warn("1\n", |settings, _| {
        let node = Node::start(settings.line(AUTO));
        assert_eq!(route(&node)["why"], PANICS);
        assert!(node.log().contains(&format!("fast path: off, {PANICS}\n")), "{}", node.log());
        assert!(node.post("/v1/kernel?mode=on").contains(PANICS));
        let conf = node.write_configuration();
        let check = Command::new(&node.settings.program).args(["kernel-check", "-c"]).arg(conf).output();
        let said = String::from_utf8(check.expect("started").stdout).expect("UTF-8");
        assert!(said.contains(&format!("route: no, {PANICS}\n")), "{said}");
    });
}

#[test]
fn required_is_used_with_a_warning_also_after_a_restart() {
    with_panic_on_warn("1\n", |settings, _| {
        let mut node = Node::start(settings.line(FORCED));
        assert!(node.log().contains(&format!("{PANICS}; it is used because")), "{}", node.log());
        node.replace().expect("another process serves");
        until("the successor has the fast path", || route(&node)["on"] == true);
        adopted(&node);
    });
}

#[test]
fn the_fast_path_stops_when_the_sysctl_is_set_later() {
    with_panic_on_warn("0\n", |settings, sysctl| {
        let node = Node::start(settings.line(AUTO));
        until("the fast path is on", || route(&node)["on"] == true);
        let mut client = adopted(&node);
        fs::write(sysctl, "1\n").expect("written");
        until("the fast path is off", || route(&node)["why"] == PANICS);
        let routed = crate::verdicts(&node, "routed");
        (0..50).for_each(|_| _ = client.ask("GET a"));
        assert_eq!(crate::verdicts(&node, "routed"), routed);
    });
}
