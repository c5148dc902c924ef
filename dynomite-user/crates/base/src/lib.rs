//! The values and services that every other crate uses: time, addresses, the log, counters, text files, and an HTTP client.

pub mod address;
pub mod heap;
pub mod http;
mod lock;
pub mod log;
#[expect(clippy::disallowed_methods, reason = "shell: it asks the clock")]
pub mod moment;
#[cfg(feature = "testing")]
pub mod random;
pub mod stats;
pub mod text_file;
mod value_error;

pub use address::{Address, ConfiguredAddress, HostPort};
pub use lock::lock;
pub use moment::{Clock, Moment, epoch_micros, epoch_millis};
pub use stats::{DaemonReason, Histogram, MissedWrite, PeerStat, PeerStats, Registry, Stage, StageTimes, Stat, Stats};
pub use value_error::ValueError;

/// Returns the bytes as lowercase hexadecimal digits.
pub use base16ct::lower::encode_string as hex;

/// The version, as shown by `-V` and in the stats document.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
