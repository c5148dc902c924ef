//! Notices that an earlier release has run the node since the log was last open. Such a release ignores the log, but it writes
//! the hints file. This release keeps the log's directory at least as new as that file.

use std::fs::{self, File};
use std::time::SystemTime;

use crate::config::Config;
use crate::daemon::state_file;

fn modified(config: &Config, prefix: &str) -> Option<SystemTime> {
    fs::metadata(state_file::path(config, prefix)?).ok()?.modified().ok()
}

/// Returns the time of the hints file if it is newer than the log.
fn newer_hints(config: &Config) -> Option<SystemTime> {
    let log = modified(config, "log")?;
    modified(config, "hints").filter(|hints| *hints > log)
}

/// Call this before the hints file is opened.
pub fn is_stale(config: &Config) -> bool {
    newer_hints(config).is_some()
}

/// Call this after each write to the hints file.
pub fn keep_fresh(config: &Config) {
    if let (Some(time), Some(directory)) = (newer_hints(config), state_file::path(config, "log")) {
        // After a failure the next start leaves the log, which loses no write.
        let _ = File::open(directory).and_then(|directory| directory.set_modified(time));
    }
}
