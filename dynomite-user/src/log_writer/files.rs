//! The files of the log: one directory for each shard, with numbered files of which the last one is appended to.
//! A file that is kept only for a restart of the datastore or for an absent replica ends in `.old` instead of `.log`, and a start does not read it.
//! A shard that comes from a division or a merge has hard links to the files of the previous shards as such files.
//! Owns: their names, and the thread that syncs and deletes them. `dynomite_log::record` has their content.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use dynomite_log::record::{InheritedFile, Recovered, Segment};
use dynomite_log::{FileChange, FilePiece, Vector};

use super::original;
use super::pipe::write_chain;
use crate::private_files;

const SYNC_PERIOD: Duration = Duration::from_secs(1);
/// A log is opened only if so much can be written and synced.
const ROOM_BYTES: usize = 256 << 10;

pub struct Files {
    directory: PathBuf,
    /// The lock on the directory.
    _lock: File,
    shards: BTreeMap<u64, ShardFiles>,
    syncer: Sender<SyncOrder>,
    sync_failure: Receiver<io::Error>,
    has_new_tag: bool,
    room: u64,
}

#[derive(Default)]
struct ShardFiles {
    current: Option<Arc<File>>,
    number: u64,
    /// The files before the current one, each with the entries up to its end.
    older: Vec<(u64, Vector)>,
    /// The files before those, which end in `.old`.
    retired: Vec<u64>,
}

enum SyncOrder {
    /// A shard has a new current file. Once that is synced, the files of `retired` are renamed, and then those of `needless` deleted.
    Begin {
        shard: u64,
        file: Arc<File>,
        retired: Vec<u64>,
        needless: Vec<u64>,
    },
    Delete {
        shard: u64,
        directory: PathBuf,
    },
}

fn directory_of(directory: &Path, shard: u64) -> PathBuf {
    directory.join(format!("{shard:016x}"))
}

fn path_of(directory: &Path, shard: u64, number: u64) -> PathBuf {
    directory_of(directory, shard).join(format!("{number:010}.log"))
}

fn retired_path_of(directory: &Path, shard: u64, number: u64) -> PathBuf {
    path_of(directory, shard, number).with_extension("old")
}

/// Returns the numbers that `parse` finds among the names in a directory, in ascending order.
fn numbers_in(directory: &Path, parse: impl Fn(&str) -> Option<u64>) -> io::Result<Vec<u64>> {
    let entries = fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()?;
    let mut numbers: Vec<u64> = entries.iter().filter_map(|entry| parse(entry.file_name().to_str()?)).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// Returns the numbers of the files that a start reads. It first deletes the last files if a power failure has left them
/// empty or all zeros. Their predecessor is retired only after their first sync, so it still has the state.
fn recover_file_numbers(directory: &Path, shard: u64) -> io::Result<Vec<u64>> {
    let mut numbers = numbers_in(&directory_of(directory, shard), |name| name.strip_suffix(".log")?.parse().ok())?;
    while let [_, .., last] = numbers[..] {
        let path = path_of(directory, shard, last);
        if !io::BufReader::new(File::open(&path)?).bytes().all(|byte| matches!(byte, Ok(0))) {
            break;
        }
        original::forget(directory);
        fs::remove_file(path)?;
        numbers.pop();
    }
    Ok(numbers)
}

/// Returns half of the bytes that the log has on its file system, or could still get there.
fn room_for(directory: &Path) -> io::Result<u64> {
    let system = rustix::fs::statvfs(directory)?;
    let shards = fs::read_dir(directory)?.flatten().filter_map(|shard| fs::read_dir(shard.path()).ok());
    let files = shards.flatten().filter_map(|file| file.ok()?.metadata().ok());
    let used: u64 = files.map(|file| file.len() / file.nlink().max(1)).sum();
    Ok(system.f_bavail.saturating_mul(system.f_frsize).saturating_add(used) / 2)
}

/// Runs until the sender is dropped. The first failure goes to `failed`, and ends the thread: after it the kernel may have
/// dropped records that a later sync would not report.
fn keep_synced(directory: &Path, orders: &Receiver<SyncOrder>, failed: &Sender<io::Error>) {
    if let Err(error) = sync_until_closed(directory, orders) {
        original::forget(directory);
        let _ = failed.send(io::Error::new(error.kind(), format!("a file cannot be synced: {error}")));
    }
}

#[expect(clippy::disallowed_methods, reason = "the period of the syncs is real time")]
fn sync_until_closed(directory: &Path, orders: &Receiver<SyncOrder>) -> io::Result<()> {
    let (mut current, mut synced_at) = (BTreeMap::<u64, Arc<File>>::new(), Instant::now());
    // The directory of a shard may have been deleted since the order.
    let sync = |path: &Path| File::open(path).ok().map_or(Ok(false), |file| file.sync_all().map(|()| true));
    loop {
        match orders.recv_timeout(SYNC_PERIOD.saturating_sub(synced_at.elapsed())) {
            Ok(SyncOrder::Begin { shard, file, retired, needless }) => {
                current.insert(shard, file.clone()).into_iter().chain([file]).try_for_each(|file| file.sync_data())?;
                if sync(&directory_of(directory, shard))? && sync(directory)? {
                    let old = |number| retired_path_of(directory, shard, number);
                    retired
                        .into_iter()
                        .for_each(|number| _ = fs::rename(path_of(directory, shard, number), old(number)));
                    needless.into_iter().for_each(|number| _ = fs::remove_file(old(number)));
                }
            }
            Ok(SyncOrder::Delete { shard, directory }) => {
                // Another shard may have inherited the file.
                if let Some(file) = current.remove(&shard) {
                    file.sync_data()?;
                }
                let _ = fs::remove_dir_all(directory);
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return current.values().try_for_each(|file| file.sync_data()),
        }
        if synced_at.elapsed() >= SYNC_PERIOD {
            synced_at = Instant::now();
            current.values().try_for_each(|file| sync_if_named(file))?;
        }
    }
}

/// The kernel syncs a deleted file without an error.
fn sync_if_named(file: &File) -> io::Result<()> {
    if file.metadata()?.nlink() == 0 { Err(io::Error::other("somebody has deleted it")) } else { file.sync_data() }
}

impl Files {
    /// Reads all files. The first change of each shard must begin a file, or delete all.
    pub fn open(directory: &Path) -> io::Result<(Files, Vec<Recovered>)> {
        private_files::create_directory(directory)?;
        let lock = File::open(directory)?;
        rustix::fs::flock(&lock, rustix::fs::FlockOperation::NonBlockingLockExclusive)
            .map_err(|_| io::Error::other("another process has it"))?;
        for shard in numbers_in(directory, |name| u64::from_str_radix(name.strip_suffix(".deleted")?, 16).ok())? {
            let _ = fs::remove_dir_all(directory_of(directory, shard).with_extension("deleted"));
        }
        let room = private_files::create(directory.join("new"))
            .and_then(|mut file| file.write_all(&vec![0; ROOM_BYTES]).and_then(|()| file.sync_data()));
        fs::remove_file(directory.join("new")).and(room)?;
        let (mut shards, mut contents) = (BTreeMap::new(), Vec::new());
        for shard in numbers_in(directory, |name| u64::from_str_radix(name, 16).ok().filter(|_| name.len() == 16))? {
            let (mut recovered, mut files) = (Recovered::default(), ShardFiles::default());
            for number in recover_file_numbers(directory, shard)? {
                let logged = recovered.read(&fs::read(path_of(directory, shard, number))?);
                let logged =
                    logged.map_err(|_| io::Error::other("a newer release has written it, and it is left as it is"))?;
                files.older.push((number, logged));
                files.number = number;
            }
            files.retired =
                numbers_in(&directory_of(directory, shard), |name| name.strip_suffix(".old")?.parse().ok())?;
            files.number = files.retired.iter().copied().fold(files.number, u64::max);
            shards.insert(shard, files);
            contents.push(recovered);
        }
        if original::is_copy(directory) {
            tracing::warn!(
                "the log in {} is a copy or was not synced, and may lack records: this node votes as a new replica",
                directory.display()
            );
            contents.iter_mut().for_each(Recovered::mark_as_copy);
        }
        let ((syncer, orders), (failed, sync_failure), synced) = (channel(), channel(), directory.to_owned());
        std::thread::Builder::new()
            .name("log-sync".to_owned())
            .spawn(move || keep_synced(&synced, &orders, &failed))?;
        Ok((
            Files {
                directory: directory.to_owned(),
                _lock: lock,
                shards,
                syncer,
                sync_failure,
                has_new_tag: false,
                room: room_for(directory).unwrap_or(u64::MAX),
            },
            contents,
        ))
    }

    /// Returns how large the files may become without endangering their file system.
    pub fn room(&self) -> u64 {
        self.room
    }

    /// Opens the file of a shard that has so many later ones.
    fn open_by_age(&self, shard: u64, age: u64) -> io::Result<File> {
        self.with_path(shard, age, File::open)
    }

    fn with_path<T>(&self, shard: u64, age: u64, act: impl Fn(PathBuf) -> io::Result<T>) -> io::Result<T> {
        let number = self.shards.get(&shard).and_then(|files| files.number.checked_sub(age));
        let number = number.ok_or(io::ErrorKind::NotFound)?;
        // The other thread may rename the file meanwhile.
        act(path_of(&self.directory, shard, number)).or_else(|_| act(retired_path_of(&self.directory, shard, number)))
    }

    /// Reads the last files of a shard, also retired ones. A file that cannot be read leaves a gap, which the writer notices.
    pub fn read_last(&self, shard: u64, count: usize) -> Recovered {
        let mut recovered = Recovered::default();
        for age in (0..count as u64).rev() {
            let mut bytes = Vec::new();
            match self.open_by_age(shard, age).and_then(|mut file| file.read_to_end(&mut bytes)) {
                Ok(_) => _ = recovered.read(&bytes),
                Err(error) => tracing::warn!("a file of the log in {} is not read: {error}", self.directory.display()),
            }
        }
        recovered
    }

    pub fn read_piece(&self, shard: u64, piece: FilePiece) -> io::Result<Vec<u8>> {
        let (mut file, mut bytes) = (self.open_by_age(shard, piece.age)?, Vec::with_capacity(piece.bytes_max));
        file.seek(io::SeekFrom::Start(piece.offset))?;
        file.take(piece.bytes_max as u64).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    pub fn apply(&mut self, changes: &mut Vec<(u64, FileChange)>) -> io::Result<()> {
        self.sync_failure.try_recv().ok().map_or(Ok(()), Err)?;
        let has_changes = !changes.is_empty();
        changes.drain(..).try_for_each(|(shard, change)| self.change(shard, change))?;
        // The first changes have the new incarnations, so the files need not be known as a copy any longer.
        if has_changes && !std::mem::replace(&mut self.has_new_tag, true) {
            original::tag(&self.directory)?;
        }
        Ok(())
    }

    fn change(&mut self, shard: u64, change: FileChange) -> io::Result<()> {
        match change {
            FileChange::Append(mut records) => {
                let current = self.shards.get(&shard).and_then(|files| files.current.as_deref());
                current.map_or(Ok(()), |mut file| write_chain(&mut records, &mut file))
            }
            FileChange::Begin(segment) => self.begin(shard, segment),
            FileChange::Sync => self.sync(),
            FileChange::DeleteAll => self.delete(shard),
        }
    }

    /// A file that cannot be linked leaves a gap, which the writer notices.
    fn inherit(&mut self, shard: u64, inherited: &[InheritedFile]) {
        let mut failure = None;
        for file in inherited {
            let files = self.shards.entry(shard).or_default();
            files.number += 1;
            files.retired.push(files.number);
            let link = retired_path_of(&self.directory, shard, files.number);
            failure = self.with_path(file.shard, file.age, |path| fs::hard_link(path, &link)).err().or(failure);
        }
        if let Some(error) = failure {
            tracing::warn!(
                "a file of the log in {} cannot be linked: {error}; run BGSAVE if the datastore has no AOF, because the log \
                 cannot replay onto its last snapshot",
                self.directory.display()
            );
        }
    }

    /// A file gets its name when its start is complete, because the start replaces the state of earlier files.
    #[cold]
    fn begin(&mut self, shard: u64, segment: Segment) -> io::Result<()> {
        let new = self.directory.join("new");
        let mut file = private_files::create(&new)?;
        file.write_all(&segment.start)?;
        private_files::create_directory(&directory_of(&self.directory, shard))?;
        self.inherit(shard, &segment.inherited);
        let files = self.shards.entry(shard).or_default();
        fs::rename(&new, path_of(&self.directory, shard, files.number + 1))?;
        let file = Arc::new(file);
        if files.current.replace(file.clone()).is_some() {
            files.older.push((files.number, segment.logged));
        }
        files.number += 1;
        self.room = room_for(&self.directory).unwrap_or(self.room);
        let retired = files.older.iter().take_while(|(_, logged)| segment.floor.includes(logged)).count();
        let retired: Vec<u64> = files.older.drain(..retired).map(|(number, _)| number).collect();
        files.retired.extend(&retired);
        let first_kept = files.number.saturating_sub(segment.files_kept as u64);
        let needless = files.retired.extract_if(.., |number| *number < first_kept).collect();
        // A thread that has ended has left its error.
        let _ = self.syncer.send(SyncOrder::Begin { shard, file, retired, needless });
        Ok(())
    }

    /// The directory is renamed first, so that a process that dies leaves all its files or none.
    #[cold]
    fn delete(&mut self, shard: u64) -> io::Result<()> {
        if self.shards.remove(&shard).is_some() {
            let directory = directory_of(&self.directory, shard);
            let deleted = directory.with_extension("deleted");
            let _ = fs::remove_dir_all(&deleted);
            fs::rename(directory, &deleted)?;
            let _ = self.syncer.send(SyncOrder::Delete { shard, directory: deleted });
        }
        Ok(())
    }

    /// Syncs all files.
    pub fn sync(&self) -> io::Result<()> {
        for (shard, files) in &self.shards {
            let numbers = files.older.iter().map(|(number, _)| *number).chain([files.number]);
            numbers
                .filter_map(|number| File::open(path_of(&self.directory, *shard, number)).ok())
                .try_for_each(|file| file.sync_data())?;
            File::open(directory_of(&self.directory, *shard))?.sync_all()?;
        }
        File::open(&self.directory)?.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next_error(files: &mut Files) -> Option<io::Error> {
        (0..30_000).find_map(|_| {
            std::thread::sleep(Duration::from_millis(1));
            files.apply(&mut Vec::new()).err()
        })
    }

    #[test]
    fn a_failed_sync_fails_the_next_change_and_makes_the_files_a_copy() {
        let directory = tempfile::tempdir().unwrap();
        let (mut files, _) = Files::open(directory.path()).unwrap();
        // The kernel refuses to sync a device.
        let file = Arc::new(File::open("/dev/null").unwrap());
        files.syncer.send(SyncOrder::Begin { shard: 0, file, retired: Vec::new(), needless: Vec::new() }).unwrap();
        assert!(next_error(&mut files).is_some_and(|error| error.to_string().contains("cannot be synced")));
        assert!(original::is_copy(directory.path()));
    }

    #[test]
    fn inherited_files_outlast_their_shards_and_a_restart() {
        let begin = |start: &str, inherited: &[(u64, u64)]| {
            let inherited: Vec<_> = inherited.iter().map(|&(shard, age)| InheritedFile { shard, age }).collect();
            let (logged, floor) = Default::default();
            FileChange::Begin(Segment { start: start.into(), logged, floor, files_kept: 9, inherited })
        };
        let directory = tempfile::tempdir().unwrap();
        let (mut files, _) = Files::open(directory.path()).unwrap();
        let mut changes = vec![(1, begin("a", &[])), (1, begin("b", &[])), (2, begin("c", &[]))];
        changes.extend([(3, begin("d", &[(1, 1), (1, 0), (2, 7), (2, 0)])), (3, FileChange::Sync)]);
        changes.extend([(1, FileChange::DeleteAll), (2, FileChange::DeleteAll)]);
        files.apply(&mut changes).unwrap();
        drop(files);
        let (files, contents) = Files::open(directory.path()).unwrap();
        let read = |age| files.open_by_age(3, age).and_then(io::read_to_string).unwrap_or_default();
        assert_eq!([4, 3, 2, 1, 0].map(read), ["a", "b", "", "c", "d"]);
        assert_eq!(contents.len(), 1);
    }

    #[test]
    fn a_deleted_file_fails_the_next_change() {
        let directory = tempfile::tempdir().unwrap();
        let (mut files, _) = Files::open(directory.path()).unwrap();
        let file = Arc::new(tempfile::tempfile().unwrap());
        files.syncer.send(SyncOrder::Begin { shard: 0, file, retired: Vec::new(), needless: Vec::new() }).unwrap();
        assert!(next_error(&mut files).is_some_and(|error| error.to_string().contains("has deleted")));
    }
}
