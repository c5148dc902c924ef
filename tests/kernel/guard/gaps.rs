//! `guard: enforce` keeps non-members out at every moment: during a restart, and while the program is not attached.

use std::io::Read as _;
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use dynomite_common::guard::Mode;
use dynomite_tests::address::{CLIENT_PORT, PEER_PORT};
use dynomite_tests::need::need;
use dynomite_tests::{Datastore, Kind, Node, NodeOptions, SetOnDrop, TIMEOUT, until};

use super::{Cable, DROPPED, MEMBER, STRANGER, guard, is_taken, node};
use crate::starts::wrapper::Wrapper;

const ENFORCE: &str = "mode: off, interface: eth0, guard: enforce";

/// Starts a node that can be restarted: its datastore is not embedded.
fn start(cable: &Cable, kernel: &str) -> Option<(Datastore, Node)> {
    // Its only peer never answers, so a log would not begin.
    let mut settings = node(cable, kernel).line("handover_seconds: 600").line("replication: plain");
    let datastore = Datastore::start_at(Kind::Redis, &[], settings.host, Some(cable.near.clone()))?;
    (settings.server, settings.embedded) = (datastore.server(), false);
    let node = Node::start(settings);
    connect_member(cable, &node);
    Some((datastore, node))
}

#[track_caller]
fn connect_member(cable: &Cable, node: &Node) -> TcpStream {
    cable.connect(MEMBER[0], node.peer_address(), TIMEOUT).expect("a member is let in")
}

/// Restarts the node with other options of `kernel:`.
#[track_caller]
fn restart_with(node: &mut Node, kernel: &str) {
    node.settings.lines.retain(|line| !line.starts_with("kernel:"));
    node.settings.lines.push(format!("kernel: {{{kernel}}}"));
    node.write_configuration();
    node.replace().expect("another process serves");
}

/// Returns the number of packets of non-members that the program of the serving process has dropped.
fn dropped(node: &Node) -> u64 {
    node.try_stat("guard_packets_eth0_peer_drop_stranger").unwrap_or(0)
}

fn check_restarts(xdp: &str) {
    let Some(cable) = Cable::new() else { return };
    let Some((_datastore, mut node)) = start(&cable, &format!("{ENFORCE}, xdp: {xdp}")) else { return };
    let (peer_port, is_over, connected) = (node.peer_address(), AtomicBool::new(false), AtomicU64::new(0));
    std::thread::scope(|scope| {
        let _over = SetOnDrop(&is_over);
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                let attempt = cable.connect(STRANGER[0], peer_port, Duration::from_millis(10));
                connected.fetch_add(attempt.is_ok().into(), Ordering::Relaxed);
            }
        });
        // This successor has the link already when it fails.
        node.settings.lines.push(format!("listen: {}:{CLIENT_PORT}", MEMBER[0]));
        node.write_configuration();
        node.replace().expect_err("the address belongs to another machine");
        let before = dropped(&node);
        until("the first program still drops", || dropped(&node) > before);
        node.settings.lines.pop();
        node.write_configuration();
        for _ in 0..2 {
            node.replace().expect("another process serves");
            until("the program of the successor drops", || dropped(&node) > 0);
            assert!(node.get("/v1/kernel").contains(&format!("\"xdp\": \"{xdp}\"")), "{}", node.get("/v1/kernel"));
        }
    });
    assert_eq!(connected.into_inner(), 0, "connections of a non-member");
    connect_member(&cable, &node);
}

#[test]
fn no_non_member_connects_during_restarts_in_native_mode() {
    check_restarts("native");
}

#[test]
fn no_non_member_connects_during_restarts_in_generic_mode() {
    check_restarts("generic");
}

#[test]
fn a_restart_changes_the_guard_while_the_old_process_has_clients() {
    let Some(cable) = Cable::new() else { return };
    let Some((_datastore, mut node)) = start(&cable, ENFORCE) else { return };
    let mut client = node.client();
    client.ask("PING");
    restart_with(&mut node, "mode: off, interface: eth0, guard: observe");
    cable.connect(STRANGER[0], node.peer_address(), TIMEOUT).expect("the guard only observes");
    // A link keeps its mode, so this successor waits for the interface like one that was given no link.
    restart_with(&mut node, &format!("{ENFORCE}, xdp: generic"));
    until("the mode has changed", || node.get("/v1/kernel").contains("\"xdp\": \"generic\""));
    cable.connect(STRANGER[0], node.peer_address(), DROPPED).expect_err("the guard enforces");
    restart_with(&mut node, "mode: off");
    until("the program is detached", || !is_taken(&cable));
    client.ask("PING");
}

#[test]
fn the_node_refuses_non_members_while_an_interface_is_missing() {
    let Some(cable) = Cable::new() else { return };
    let node = Node::start(node(&cable, "mode: off, interface: eht0, guard: enforce"));
    let _member = connect_member(&cable, &node);
    until("the member is accepted", || node.stat("dnode_client_connections") == 1);
    let mut stranger = cable.connect(STRANGER[0], node.peer_address(), TIMEOUT).expect("no program drops it");
    stranger.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    assert_eq!(stranger.read(&mut [0]).map_err(|error| error.kind()), Ok(0), "the node closes the connection");
    assert_eq!((node.stat("peer_strangers_refused"), node.stat("dnode_client_connections")), (1, 1));
}

#[test]
fn a_member_without_an_address_does_not_open_the_port() {
    let Some(cable) = Cable::new() else { return };
    let mut settings = node(&cable, ENFORCE);
    settings.lines[0].push_str(&format!("\n  - member.invalid:{PEER_PORT}:localrack3:localdc:0"));
    let node = Node::start(settings);
    assert!(node.get("/v1/kernel").contains("\"members_known\": false"));
    connect_member(&cable, &node);
    cable.connect(STRANGER[0], node.peer_address(), DROPPED).expect_err("a stranger is not");
}

#[track_caller]
fn check_refused_start(settings: NodeOptions, reason: &str) {
    let mut node = Node::start_unchecked(settings);
    assert_eq!(node.ended(), Some(1));
    let line = format!("kernel.guard is enforce, but the guard is not available: {reason}");
    assert!(node.log().contains(&line), "{}", node.log());
}

#[test]
fn an_enforcing_node_does_not_start_beside_a_foreign_program() {
    let Some(cable) = Cable::new() else { return };
    let foreign = guard(Mode::Observe, 0);
    cable.attach(&foreign, None).unwrap_or_else(|error| panic!("{error}"));
    check_refused_start(node(&cable, ENFORCE), "eth0: another XDP program");
}

#[test]
fn an_enforcing_node_does_not_start_without_capabilities() {
    let Some(cable) = Cable::new() else { return };
    let Some(setpriv) = need("setpriv") else { return };
    let wrapper = Wrapper::new(&format!("{} --bounding-set -net_admin --inh-caps -net_admin --", setpriv.display()));
    check_refused_start(NodeOptions { program: wrapper.path(), ..node(&cable, ENFORCE) }, "missing CAP_NET_ADMIN");
}
