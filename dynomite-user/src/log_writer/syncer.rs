//! The thread that syncs the log's files, so that the writer goes on meanwhile. It also gives each file its later names.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use dynomite_log::checkpoint::Manifest;

use super::paths::{Ending, directory_of};
use super::{manifest, original};

/// The files of a relaxed replica are synced so often, and a deleted file is noticed within this time.
const PERIOD: Duration = Duration::from_secs(1);

/// Takes the shard and the ticket of each `Order::Ticket` that has succeeded.
pub type OnSynced = Box<dyn Fn(u64, u64) + Send>;

pub enum Order {
    /// A shard has a new current file. Once that is synced, the files of `retired` are renamed, and then those of `needless` deleted.
    Begin {
        shard: u64,
        number: u64,
        file: Arc<File>,
        retired: Vec<u64>,
        needless: Vec<u64>,
    },
    Ticket {
        shard: u64,
        ticket: u64,
    },
    /// Sync the files of all shards, and answer.
    All(Sender<()>),
    Delete {
        shard: u64,
        directory: PathBuf,
    },
    /// Sync the files of all shards, store the manifest, and delete the RDB file with this number.
    Checkpoint(Option<Arc<Manifest>>, Option<u64>),
}

pub struct Syncer {
    orders: Sender<Order>,
    failure: Receiver<io::Error>,
}

impl Syncer {
    /// The thread runs until this value is dropped, or until its first failure. It never repeats a sync that has failed, because
    /// the kernel may have dropped the records, and would not report that again.
    pub fn start(directory: &Path, on_synced: OnSynced) -> io::Result<Syncer> {
        let ((orders, received), (failed, failure), directory) = (channel(), channel(), directory.to_owned());
        let run = move || {
            if let Err(error) = sync_until_closed(&directory, &received, &on_synced) {
                original::forget(&directory);
                let _ = failed.send(io::Error::new(error.kind(), format!("a file cannot be synced: {error}")));
            }
        };
        std::thread::Builder::new().name("log-sync".to_owned()).spawn(run)?;
        Ok(Syncer { orders, failure })
    }

    pub fn send(&self, order: Order) {
        // A thread that has ended has left its error.
        let _ = self.orders.send(order);
    }

    pub fn check(&self) -> io::Result<()> {
        self.failure.try_recv().ok().map_or(Ok(()), Err)
    }

    /// Returns when the disk has everything that was written and ordered so far.
    pub fn sync_all(&self) -> io::Result<()> {
        let (answer, answered) = channel();
        self.send(Order::All(answer));
        answered.recv().map_err(|_| self.failure.recv().unwrap_or_else(io::Error::other))
    }
}

#[expect(clippy::disallowed_methods, reason = "the period of the syncs is real time")]
fn sync_until_closed(directory: &Path, orders: &Receiver<Order>, on_synced: &OnSynced) -> io::Result<()> {
    let (mut current, mut synced_at) = (BTreeMap::<u64, Arc<File>>::new(), Instant::now());
    loop {
        match orders.recv_timeout(PERIOD.saturating_sub(synced_at.elapsed())) {
            Ok(Order::Ticket { shard, ticket }) => {
                current.get(&shard).map_or(Ok(()), |file| file.sync_data())?;
                on_synced(shard, ticket);
            }
            Ok(Order::Begin { shard, number, file, retired, needless }) => {
                let previous = current.insert(shard, file.clone());
                previous.iter().chain([&file]).try_for_each(|file| file.sync_data())?;
                match name_file(directory, shard, number, previous.is_none()) {
                    // The directory of the shard has been deleted since the order.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    result => result?,
                }
                let path = |ending: Ending, number| ending.path(directory, shard, number);
                retired.into_iter().for_each(|one| _ = fs::rename(path(Ending::Log, one), path(Ending::Old, one)));
                delete_aside(needless.into_iter().map(|one| path(Ending::Old, one)).collect());
            }
            Ok(Order::All(answer)) => {
                current.values().try_for_each(|file| file.sync_data())?;
                let _ = answer.send(());
            }
            Ok(Order::Delete { shard, directory }) => {
                // Another shard may have inherited the file.
                current.remove(&shard).map_or(Ok(()), |file| file.sync_data())?;
                delete_aside(vec![directory]);
            }
            Ok(Order::Checkpoint(next, needless)) => {
                current.values().try_for_each(|file| file.sync_data())?;
                manifest::store(directory, next.as_deref())?;
                delete_aside(needless.into_iter().map(|number| manifest::rdb_path(directory, number)).collect());
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return current.values().try_for_each(|file| file.sync_data()),
        }
        if synced_at.elapsed() >= PERIOD {
            synced_at = Instant::now();
            current.values().try_for_each(|file| sync_if_named(file))?;
        }
    }
}

/// Gives a synced file the name under which each start reads it. `is_first`: the shard's directory may be new, too.
pub fn name_file(directory: &Path, shard: u64, number: u64, is_first: bool) -> io::Result<()> {
    fs::rename(Ending::New.path(directory, shard, number), Ending::Log.path(directory, shard, number))?;
    File::open(directory_of(directory, shard))?.sync_all()?;
    if is_first { File::open(directory)?.sync_all() } else { Ok(()) }
}

/// The deletion of a large file takes longer than many syncs. The next start deletes what a failure leaves.
fn delete_aside(paths: Vec<PathBuf>) {
    if !paths.is_empty() {
        let delete = |path: &PathBuf| _ = fs::remove_file(path).or_else(|_| fs::remove_dir_all(path));
        let _ = std::thread::Builder::new().name("log-delete".to_owned()).spawn(move || paths.iter().for_each(delete));
    }
}

/// The kernel syncs a deleted file without an error.
fn sync_if_named(file: &File) -> io::Result<()> {
    if file.metadata()?.nlink() == 0 { Err(io::Error::other("somebody has deleted it")) } else { file.sync_data() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a syncer whose shard 0 has this file, and the tickets that it confirms.
    fn with_file(directory: &Path, file: File) -> (Syncer, Receiver<(u64, u64)>) {
        let (sender, tickets) = channel();
        let syncer = Syncer::start(directory, Box::new(move |shard, ticket| _ = sender.send((shard, ticket)))).unwrap();
        syncer.send(Order::Begin { shard: 0, number: 1, file: file.into(), retired: Vec::new(), needless: Vec::new() });
        syncer.send(Order::Ticket { shard: 0, ticket: 7 });
        (syncer, tickets)
    }

    #[test]
    fn a_ticket_is_confirmed_when_its_file_has_its_name() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory_of(directory.path(), 0)).unwrap();
        let (_syncer, tickets) =
            with_file(directory.path(), File::create(Ending::New.path(directory.path(), 0, 1)).unwrap());
        assert_eq!(tickets.recv(), Ok((0, 7)));
        assert_eq!(Ending::Log.numbers(directory.path(), 0).unwrap(), [1]);
    }

    #[test]
    fn a_failed_sync_confirms_nothing_and_makes_the_files_a_copy() {
        let directory = tempfile::tempdir().unwrap();
        // The kernel refuses to sync a device.
        let (syncer, tickets) = with_file(directory.path(), File::open("/dev/null").unwrap());
        assert!(syncer.sync_all().unwrap_err().to_string().contains("cannot be synced"));
        assert!(tickets.recv().is_err() && original::is_copy(directory.path()));
    }

    #[test]
    fn a_deleted_file_is_a_failure() {
        let directory = tempfile::tempdir().unwrap();
        let (syncer, _tickets) = with_file(directory.path(), tempfile::tempfile().unwrap());
        assert!(syncer.failure.recv().unwrap().to_string().contains("has deleted"));
    }
}
