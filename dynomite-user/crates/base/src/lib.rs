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
pub fn hex(bytes: &[u8]) -> String {
    bytes
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 15])
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect()
}

/// The version, as shown by `-V` and in the stats document.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
