//! Containers on one machine have the same loopback addresses and ports. A datastore's socket in another network
//! namespace must never be taken for this node's: its tenant would read and write foreign data.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd;

use dynomite_fastpath::{Flow, FlowProgress};
use dynomite_tests::resp::request;
use dynomite_tests::{Netns, until};
use socket2::{Domain, SockRef, Socket, Type};

use crate::rig::{Line, Rig};

/// Another node's container, with a datastore at the address of this node's datastore. Contains both ends of a
/// connection to it.
struct Tenant {
    _client: Socket,
    store: TcpStream,
}

/// The tenant's client has the same port as the node's flow here.
fn tenant(netns: &Netns, rig: &Rig, flow: &Flow) -> Tenant {
    let from = SockRef::from(flow).local_addr().unwrap();
    let at = rig.store.local_addr().unwrap();
    let (client, store) = netns.within(|| {
        let listener = TcpListener::bind(at).unwrap();
        let client = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        client.bind(&from).unwrap();
        client.connect(&at.into()).unwrap();
        (client, listener.accept().unwrap().0)
    });
    store.set_nonblocking(true).unwrap();
    Tenant { _client: client, store }
}

impl Tenant {
    fn was_asked(&self) -> bool {
        let nothing = (&self.store).read(&mut [0; 64]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        !nothing
    }
}

#[test]
fn a_datastore_of_another_namespace_is_not_taken_while_ours_is_awaited() {
    let _alone = crate::alone();
    let (Some(cgroup), Some(netns)) = (crate::cgroup(), Netns::new()) else { return };
    // Accepts one connection, and no other before that.
    let listener = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    listener.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    listener.listen(0).unwrap();
    let rig = Rig::before(cgroup, listener.into(), 8);
    let first = TcpStream::connect(rig.store.local_addr().unwrap()).unwrap();
    let mut flow = rig.dial();
    let tenant = tenant(&netns, &rig, &flow);
    let _first = (rig.store.accept().unwrap(), first);
    // The node's TCP tries again after a second.
    let (mut store, _) = rig.store.accept().unwrap();
    until("the flow is ready", || match flow.on_event() {
        FlowProgress::Ready => true,
        FlowProgress::Same => false,
        other => panic!("{other:?}"),
    });
    let (mut client, node) = rig.pair();
    flow.adopt(node.as_fd(), 0).unwrap();
    flow.answered();
    let asked = request(["GET", "key"]);
    client.write_all(&asked).unwrap();
    let mut heard = vec![0; asked.len()];
    store.read_exact(&mut heard).unwrap();
    assert_eq!(heard, asked);
    assert!(!tenant.was_asked());
}

#[test]
fn a_datastore_of_another_namespace_is_not_taken_when_ours_is_gone() {
    let _alone = crate::alone();
    let (Some(cgroup), Some(netns)) = (crate::cgroup(), Netns::new()) else { return };
    let rig = Rig::new(cgroup, 8);
    let Line { mut client, mut node, flow, store } = rig.line();
    drop(store);
    let tenant = tenant(&netns, &rig, &flow);
    let asked = request(["GET", "key"]);
    client.write_all(&asked).unwrap();
    until("the kernel has looked at it", || flow.view().passed + flow.view().sent > 0);
    assert!(flow.view().sent == 0 && !tenant.was_asked(), "the tenant's datastore was asked: {:?}", flow.view());
    let mut heard = vec![0; asked.len()];
    node.read_exact(&mut heard).unwrap();
    assert_eq!(heard, asked);
}
