//! The values and services that every other crate uses: time, addresses, the log, counters, text files, and an HTTP client.

pub mod address;
pub mod http;
mod lock;
pub mod log;
#[expect(clippy::disallowed_methods, reason = "shell: it asks the clock")]
pub mod moment;
#[cfg(feature = "testing")]
pub mod random;
pub mod stats;
pub mod text_file;
pub mod value_error;

pub use lock::lock;

/// The version, as shown by `-V` and in the stats document.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
