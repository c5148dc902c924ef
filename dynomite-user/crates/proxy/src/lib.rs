//! The request path of a worker, from a client's bytes to its reply. The crate is pure: it has no sockets and no clock, so the
//! simulation runs the same code as the daemon.
//!
//! `connection` reads and writes the connections of a worker. `coordinator` decides what happens to each request.

pub mod connection;
pub mod coordinator;
