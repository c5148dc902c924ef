//! Sockets: listeners, streams and their encryption, and a relay between two streams.
//! Knows nothing of: workers, the coordinator, the kernel's programs.

mod c_encryption;
pub mod listener;
pub(crate) mod low_memory;
pub mod open_files;
pub mod relay;
pub mod stream;
mod tls;
