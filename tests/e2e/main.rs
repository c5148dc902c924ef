//! One node between real clients and real datastores, over real sockets.

mod access;
mod bad_input;
mod blocked;
mod clients;
mod cluster;
mod descriptors;
mod differential;
mod encryption;
mod failover;
mod failures;
mod hot_keys;
mod limits;
mod logged;
mod manual;
mod memcached;
mod monitoring;
mod operation;
mod order;
mod page;
mod private;
mod session;
mod stateful;
mod stats;
mod traces;
mod unix_socket;
