//! The file of the hints: they survive the end of this process.
//! Owns: the file, and when it is written. A new record reaches the system within milliseconds and the disk within a second.
//!
//! If hints are lost, replicas that are down are rebuilt before they serve reads, and the others compare their keys at
//! once. A deleted file looks like a first start, so that loss goes unnoticed.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use dynomite_base::{Stat, Stats, lock};
use dynomite_protocol::Protocol;
use dynomite_ring::Place;
use dynomite_state::hints::hint_log::{self, HintRecord};
use dynomite_state::{HintLimits, Hints, ReplicationState};

use crate::config::Config;
use crate::daemon::state_file;

/// Records are collected for so long, so that this thread does not wake up for each write of a client.
const WRITE_PERIOD: Duration = Duration::from_millis(2);
const SYNC_PERIOD: Duration = Duration::from_secs(1);
/// After a failure, until it is tried again.
const RETRY: Duration = Duration::from_secs(10);
/// The file is rewritten if most of it is about keys that are healed.
const BYTES_MIN: u64 = 1 << 20;
const BYTES_PER_HINT_BYTE: u64 = 4;
/// Workers cannot use the hints while these are encoded for a new file. Below this size it waits until almost all are healed.
const BYTES_LARGE: u64 = 64 << 20;
const FEW_HINT_BYTES: u64 = 64 << 10;

pub struct HintFile {
    config: Config,
    shared: Arc<ReplicationState>,
    stats: Arc<Stats>,
    /// The thread that writes the file.
    saver: Mutex<Option<JoinHandle<()>>>,
}

impl HintFile {
    pub fn new(config: Config, shared: Arc<ReplicationState>, stats: Arc<Stats>) -> HintFile {
        HintFile { config, shared, stats, saver: Mutex::default() }
    }

    pub fn keep(&self) -> io::Result<()> {
        *lock(&self.saver) = keep(&self.config, &self.shared, self.stats.clone())?;
        Ok(())
    }

    pub fn take_saver(&self) -> Option<JoinHandle<()>> {
        lock(&self.saver).take()
    }
}

/// Loads what was saved, and saves what is added from now on. A file that is damaged, or
/// could not be written before the node was killed, has lost hints: `Hints::is_damaged`.
/// Returns the thread that saves them, which ends with this process or when another one replaces it.
fn keep(config: &Config, shared: &Arc<ReplicationState>, stats: Arc<Stats>) -> io::Result<Option<JoinHandle<()>>> {
    let hints = &shared.hints;
    hints.set_limits(HintLimits { bytes_max: config.hints_bytes_max, age_max: config.hints_age_max });
    let path = state_file::path(config, "hints");
    match fs::read(&path) {
        Ok(saved) => {
            if !hints.load(&saved) {
                tracing::warn!("hints in {} are lost: all replicas will be compared", path.display());
            }
            if let Some(version) = hint_log::newer_version(&saved) {
                let path = path.display();
                tracing::error!(
                    "hints are only in memory: {path} has version {version} of a newer release, and is left as it is"
                );
                hints.keep_in_memory();
                return Ok(None);
            }
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let advice = match config.protocol {
                Protocol::Resp => ", and 'dynomite admin repair' finds what replicas lack",
                Protocol::Memcache => "",
            };
            let path = path.display();
            tracing::info!("{path} is created. If it replaces an earlier file, replicas may differ{advice}");
        }
        Err(error) => tracing::warn!("{}: {error}: it is not known which writes replicas have missed", path.display()),
    }
    let mut file = Saved::rewrite_file(&path, hints);
    let shared = shared.clone();
    let run = move || {
        let mut is_failing = false;
        loop {
            let is_last = shared.node.is_leaving();
            let saved = match &mut file {
                Ok(file) => file.save(&shared.hints),
                Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
            };
            match saved {
                Ok(()) if is_failing => {
                    is_failing = false;
                    tracing::info!("hints are saved again in {}", path.display());
                }
                Ok(()) => {}
                Err(error) => {
                    stats.bump(Stat::hint_file_failures);
                    if !is_failing {
                        tracing::warn!("hints are only in memory: {}: {error}", path.display());
                    }
                    is_failing = true;
                    // If the node is killed now, an empty file says that hints were lost. That needs no space.
                    let _ = OpenOptions::new().write(true).truncate(true).open(&path);
                    std::thread::sleep(if is_last { Duration::ZERO } else { RETRY });
                    // Hints that could not be written are part of the next file.
                    file = Saved::rewrite_file(&path, &shared.hints);
                }
            }
            if is_last {
                return;
            }
        }
    };
    std::thread::Builder::new().name("hints".to_owned()).spawn(run).map(Some)
}

/// Returns the first bytes of the file. Its record has no effect, but the last release may give up its log if it finds none.
fn header() -> Vec<u8> {
    let mut header = hint_log::MAGIC.to_vec();
    hint_log::write(&Place::default(), HintRecord::AllHealed, &mut header);
    header
}

struct Saved {
    path: PathBuf,
    file: File,
    bytes: u64,
    synced: Instant,
    is_synced: bool,
}

impl Saved {
    /// Replaces the file by one with all hints.
    fn rewrite_file(path: &Path, hints: &Hints) -> io::Result<Saved> {
        let all = [header(), hints.snapshot()].concat();
        let file = state_file::replace(path, ".new", &all)?;
        Ok(Saved { path: path.to_owned(), file, bytes: all.len() as u64, synced: Instant::now(), is_synced: true })
    }

    /// Waits for something to save, and saves it.
    fn save(&mut self, hints: &Hints) -> io::Result<()> {
        let unsaved = hints.unsaved(SYNC_PERIOD);
        if !unsaved.is_empty() {
            self.file.write_all(&unsaved)?;
            self.bytes += unsaved.len() as u64;
            self.is_synced = false;
            std::thread::sleep(WRITE_PERIOD);
        }
        if !self.is_synced && self.synced.elapsed() >= SYNC_PERIOD {
            self.file.sync_data()?;
            (self.synced, self.is_synced) = (Instant::now(), true);
        }
        let bytes_max = match hints.bytes() as u64 {
            ..FEW_HINT_BYTES => BYTES_MIN,
            hint_bytes => BYTES_LARGE.max(hint_bytes * BYTES_PER_HINT_BYTE),
        };
        if self.bytes > bytes_max {
            *self = Saved::rewrite_file(&self.path, hints)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use dynomite_ring::Token;
    use dynomite_state::Missed;

    use super::*;

    #[test]
    fn the_file_is_written_anew_when_most_of_it_is_healed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("hints");
        let (hints, place) = (Hints::default(), Arc::new(Place { token: Token(1), ..Place::default() }));
        let mut saved = Saved::rewrite_file(&path, &hints).unwrap();
        let keys: Vec<Vec<u8>> =
            (0..9000).map(|number| format!("a rather long key {number:0100}").into_bytes()).collect();
        let missed = |key: &[u8]| (place.clone(), Missed::Key { key: key.into(), is_certain: true });
        hints.add(keys.iter().map(|key| missed(key)), 1);
        saved.save(&hints).unwrap();
        assert!(saved.bytes > BYTES_MIN);
        hints.remove(&place, keys[1..].iter().map(Vec::as_slice));
        saved.save(&hints).unwrap();
        assert!(saved.bytes < 1000);
        hints.add([missed(b"last")], 2);
        saved.save(&hints).unwrap();
        let loaded = Hints::default();
        loaded.load(&fs::read(&path).unwrap());
        assert_eq!((loaded.backlog(&place).keys, fs::metadata(&path).unwrap().len()), (2, saved.bytes));
    }
}
