//! Sockets: listeners, streams and their encryption, and the event loop of a worker. `connection` decides what is done with them.

mod c_encryption;
pub mod embedded;
pub mod listener;
pub mod open_files;
pub mod peer_registry;
pub mod relay;
pub mod stream;
mod tls;
mod transport;
pub mod worker;
