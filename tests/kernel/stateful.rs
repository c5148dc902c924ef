//! Clients of the kernel that begin to send what only the daemon can handle.

use dynomite_tests::{Datastore, random, stateful};

#[test]
fn an_adopted_client_gets_the_same_replies_as_from_redis() {
    let _alone = crate::alone();
    let (Some((behind, node)), Some(alone)) = (crate::node(&[]), Datastore::redis()) else { return };
    stateful::run(&node, &behind, &alone, random::seconds(5), |node| crate::adopted(node));
}
