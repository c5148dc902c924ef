//! Replies arrive complete, in the order of the requests, and at the client that sent them, whatever other clients do.

use dynomite_tests::order::{Workload, run};
use dynomite_tests::{Datastore, Kind, Node, NodeOptions, random};

fn check(settings: NodeOptions) {
    let node = Node::start(settings);
    let workload = Workload { time: random::seconds(4), ..Workload::new(random::seed()) };
    let checked = run(&workload, |_| node.address());
    assert!(checked > 1_000, "only {checked} replies were checked");
}

#[test]
fn many_clients_get_their_own_replies_in_order() {
    let Some(datastore) = Datastore::redis() else { return };
    check(NodeOptions::before(&datastore));
}

#[test]
fn order_holds_with_several_datastore_connections_and_workers() {
    let Some(datastore) = Datastore::redis() else { return };
    check(NodeOptions::before(&datastore).line("datastore_connections: 3").line("workers: 3"));
}

#[test]
fn order_holds_with_the_embedded_datastore() {
    let node = Node::start(NodeOptions::embedded(Kind::Redis));
    // The embedded datastore has no scripts.
    let workload = Workload { time: random::seconds(2), scripts: false, ..Workload::new(random::seed()) };
    assert!(run(&workload, |_| node.address()) > 1_000);
}
