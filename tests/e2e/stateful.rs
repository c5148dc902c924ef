//! Replies to requests that depend on earlier ones of the same client.

use dynomite_tests::{Datastore, Node, random, stateful};

#[test]
fn a_client_gets_the_same_replies_as_from_redis() {
    let (Some(behind), Some(alone)) = (Datastore::redis(), Datastore::redis()) else { return };
    let node = Node::before(&behind);
    stateful::run(&node, &behind, &alone, random::seconds(5), Node::client);
}
