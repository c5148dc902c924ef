//! Notices that a release without the log has run the node since the log was last open.
//!
//! This release marks the hints file, and then the identity file. An earlier release drops the mark of each file that it
//! rewrites at its start: 0.1.0 rewrites only the hints file, and the releases with a log rewrite both.

use std::fs::{self, File};
use std::io::{self, Read as _};

use dynomite_ring::Place;
use dynomite_state::hints::hint_log::{self, HintRecord};

use crate::config::Config;
use crate::daemon::state_file;

/// Returns the first bytes of a hints file. The mark is a record that has no effect in any release.
pub fn hints_header() -> Vec<u8> {
    let mut header = hint_log::MAGIC.to_vec();
    hint_log::write(&Place::default(), HintRecord::AllHealed, &mut header);
    header
}

/// The line names the hints file, because the nodes of a rack may share one identity file.
fn identity_line(config: &Config) -> Option<String> {
    Some(format!("marked {}\n", state_file::path(config, "hints")?.file_name()?.display()))
}

/// Returns the last line for the identity file, or `None` while the hints file has no mark.
pub fn identity_mark(config: &Config) -> Option<String> {
    let header = hints_header();
    let mut found = vec![0; header.len()];
    File::open(state_file::path(config, "hints")?).ok()?.read_exact(&mut found).ok()?;
    if found == header { identity_line(config) } else { None }
}

/// `identity` is the text of the identity file. Call this before the hints file is opened.
pub fn is_stale(config: &Config, identity: &str) -> bool {
    if !super::has_files(config) || !identity_line(config).is_some_and(|line| identity.ends_with(&line)) {
        return false;
    }
    let hints = state_file::path(config, "hints").and_then(|path| fs::read(path).ok()).unwrap_or_default();
    // A missing or damaged file does not show which release has written it.
    let is_readable = |records: &[u8]| records.is_empty() || hint_log::read(records, |_, _| {}) > 0;
    !hints.starts_with(&hints_header()) && hints.strip_prefix(hint_log::MAGIC).is_some_and(is_readable)
}

/// Releases 0.2.0 and 0.3.0 discard a log whose directory is older than the hints file. Call this after each write to that
/// file, so that the log survives a downgrade.
pub fn keep_fresh(config: &Config) {
    let (Some(hints), Some(log)) = (state_file::path(config, "hints"), state_file::path(config, "log")) else { return };
    let touch = || -> io::Result<()> {
        let time = fs::metadata(&hints)?.modified()?;
        if time > fs::metadata(&log)?.modified()? {
            File::open(&log)?.set_modified(time)?;
        }
        Ok(())
    };
    // A node with plain replication has no such directory.
    let _ = touch();
}
