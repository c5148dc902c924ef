//! One node between real clients and real datastores, over real sockets.

mod access;
mod bad_input;
mod blocked;
mod clients;
mod cluster;
mod descriptors;
mod differential;
mod digests;
mod encryption;
mod failover;
mod failures;
mod hot_keys;
mod limits;
mod logged;
mod manual;
mod memcached;
mod monitor;
mod monitoring;
mod newer_datastores;
mod operation;
mod order;
mod page;
mod private;
#[cfg(target_arch = "aarch64")]
mod processor;
mod references;
mod sentinel;
mod session;
mod stateful;
mod stats;
mod tools;
mod traces;
mod unix_socket;

/// Checks the reply to a request that starts a join or a departure.
#[track_caller]
fn assert_started(reply: &str) {
    assert!(reply.contains(r#""started":true"#), "{reply}");
}
