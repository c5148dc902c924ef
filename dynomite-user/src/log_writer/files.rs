//! Reads and writes the files of the log. `paths` has their names, `syncer` syncs them, and `dynomite_log::record` has their content.
//! A shard that comes from a division or a merge has hard links to the files of the previous shards.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dynomite_log::checkpoint::Manifest;
use dynomite_log::record::{InheritedFile, Recovered, Segment};
use dynomite_log::{FileChange, FilePiece, Vector};

use super::paths::{Ending, directory_of, numbers_in};
use super::pipe::write_chain;
use super::syncer::{OnSynced, Order, Syncer, name_file};
use super::{manifest, original};
use crate::private_files;

/// A log is opened only if so much can be written and synced.
const ROOM_BYTES: usize = 256 << 10;

pub struct Files {
    directory: PathBuf,
    /// The lock on the directory.
    _lock: File,
    shards: BTreeMap<u64, ShardFiles>,
    syncer: Syncer,
    manifest: Option<Arc<Manifest>>,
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

/// Returns the numbers of the files that a start reads. It first deletes the last files if they are empty or all zeros,
/// as a power failure leaves a file that had its name before its first sync. Their predecessor still has the state.
fn recover_file_numbers(directory: &Path, shard: u64) -> io::Result<Vec<u64>> {
    let mut numbers = Ending::Log.numbers(directory, shard)?;
    while let [_, .., last] = numbers[..] {
        let path = Ending::Log.path(directory, shard, last);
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

/// Reads the files of a shard, and syncs them, because a process that was killed has not synced its last records.
fn recover(directory: &Path, shard: u64, boot: &str) -> io::Result<(ShardFiles, Recovered)> {
    let (mut recovered, mut files) = (Recovered::in_boot(boot), ShardFiles::default());
    let named = recover_file_numbers(directory, shard)?.into_iter().map(|number| (number, Ending::Log));
    let new = Ending::New.numbers(directory, shard)?.into_iter().map(|number| (number, Ending::New));
    for (number, ending) in named.chain(new) {
        let (path, is_new) = (ending.path(directory, shard, number), matches!(ending, Ending::New));
        // A failed sync makes the directory a copy, and may have dropped the pages of such a file.
        if is_new && (!recovered.is_of_this_boot() || original::is_copy(directory)) {
            fs::remove_file(path)?;
            continue;
        }
        let logged = recovered.read(&fs::read(&path)?);
        let logged = logged.map_err(|_| io::Error::other("a newer release has written it, and it is left as it is"))?;
        File::open(path)?.sync_data()?;
        if is_new {
            name_file(directory, shard, number, true)?;
        }
        files.older.push((number, logged));
        files.number = number;
    }
    if let Some(length) = recovered.torn_at() {
        let file = File::options().write(true).open(Ending::Log.path(directory, shard, files.number))?;
        file.set_len(length as u64).and_then(|()| file.sync_data())?;
    }
    files.retired = Ending::Old.numbers(directory, shard)?;
    files.number = files.retired.iter().copied().fold(files.number, u64::max);
    Ok((files, recovered))
}

impl Files {
    /// Reads all files. The first change of each shard must begin a file, or delete all.
    pub fn open(directory: &Path, boot: &str, on_synced: OnSynced) -> io::Result<(Files, Vec<Recovered>)> {
        private_files::create_directory(directory)?;
        // The log's directory may be new.
        File::open(directory.join(".."))?.sync_all()?;
        let lock = File::open(directory)?;
        rustix::fs::flock(&lock, rustix::fs::FlockOperation::NonBlockingLockExclusive)
            .map_err(|_| io::Error::other("another process has it"))?;
        for shard in numbers_in(directory, |name| u64::from_str_radix(name.strip_suffix(".deleted")?, 16).ok())? {
            let _ = fs::remove_dir_all(directory_of(directory, shard).with_extension("deleted"));
        }
        let manifest = manifest::open(directory)?.map(Arc::new);
        let room = private_files::create(directory.join("new"))
            .and_then(|mut file| file.write_all(&vec![0; ROOM_BYTES]).and_then(|()| file.sync_data()));
        fs::remove_file(directory.join("new")).and(room)?;
        let (mut shards, mut contents) = (BTreeMap::new(), Vec::new());
        for shard in numbers_in(directory, |name| u64::from_str_radix(name, 16).ok().filter(|_| name.len() == 16))? {
            let (files, recovered) = recover(directory, shard, boot)?;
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
        Ok((
            Files {
                directory: directory.to_owned(),
                _lock: lock,
                shards,
                syncer: Syncer::start(directory, on_synced)?,
                manifest,
                has_new_tag: false,
                room: room_for(directory).unwrap_or(u64::MAX),
            },
            contents,
        ))
    }

    pub fn manifest(&self) -> Option<&Manifest> {
        self.manifest.as_deref()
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
        let [new, log, old] = Ending::ALL.map(|ending| ending.path(&self.directory, shard, number));
        act(new).or_else(|_| act(log)).or_else(|_| act(old))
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

    /// Returns the error of a sync that has failed.
    pub fn check(&self) -> io::Result<()> {
        self.syncer.check()
    }

    pub fn apply(&mut self, changes: &mut Vec<(u64, FileChange)>) -> io::Result<()> {
        self.check()?;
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
            FileChange::SyncAside(ticket) => {
                self.syncer.send(Order::Ticket { shard, ticket });
                Ok(())
            }
            FileChange::Sync => self.sync(),
            FileChange::DeleteAll => self.delete(shard),
            FileChange::Checkpoint(next) => {
                let before = std::mem::replace(&mut self.manifest, next.clone()).map(|one| one.file.number);
                let needless = before.filter(|number| next.as_ref().is_none_or(|one| one.file.number != *number));
                self.syncer.send(Order::Checkpoint(next, needless));
                Ok(())
            }
        }
    }

    /// A file that cannot be linked leaves a gap, which the writer notices.
    fn inherit(&mut self, shard: u64, inherited: &[InheritedFile]) {
        let mut failure = None;
        for file in inherited {
            let files = self.shards.entry(shard).or_default();
            files.number += 1;
            files.retired.push(files.number);
            let link = Ending::Old.path(&self.directory, shard, files.number);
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

    /// A file gets its number when its start is complete, because the start replaces the state of earlier files.
    #[cold]
    fn begin(&mut self, shard: u64, segment: Segment) -> io::Result<()> {
        let new = self.directory.join("new");
        let mut file = private_files::create(&new)?;
        file.write_all(&segment.start)?;
        private_files::create_directory(&directory_of(&self.directory, shard))?;
        self.inherit(shard, &segment.inherited);
        let files = self.shards.entry(shard).or_default();
        fs::rename(&new, Ending::New.path(&self.directory, shard, files.number + 1))?;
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
        self.syncer.send(Order::Begin { shard, number: files.number, file, retired, needless });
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
            self.syncer.send(Order::Delete { shard, directory: deleted });
        }
        Ok(())
    }

    /// Syncs all files.
    pub fn sync(&self) -> io::Result<()> {
        self.syncer.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(directory: &Path) -> (Files, Vec<Recovered>) {
        Files::open(directory, "boot", Box::new(|_, _| {})).unwrap()
    }

    #[test]
    fn inherited_files_outlast_their_shards_and_a_restart() {
        let begin = |start: &str, inherited: &[(u64, u64)]| {
            let inherited: Vec<_> = inherited.iter().map(|&(shard, age)| InheritedFile { shard, age }).collect();
            let (logged, floor) = Default::default();
            FileChange::Begin(Segment { start: start.into(), logged, floor, files_kept: 9, inherited })
        };
        let directory = tempfile::tempdir().unwrap();
        let (mut files, _) = open(directory.path());
        let mut changes = vec![(1, begin("a", &[])), (1, begin("b", &[])), (2, begin("c", &[]))];
        changes.extend([(3, begin("d", &[(1, 1), (1, 0), (2, 7), (2, 0)])), (3, FileChange::Sync)]);
        changes.extend([(1, FileChange::DeleteAll), (2, FileChange::DeleteAll)]);
        files.apply(&mut changes).unwrap();
        drop(files);
        let (files, contents) = open(directory.path());
        let read = |age| files.open_by_age(3, age).and_then(io::read_to_string).unwrap_or_default();
        assert_eq!([4, 3, 2, 1, 0].map(read), ["a", "b", "", "c", "d"]);
        assert_eq!(contents.len(), 1);
    }

    #[test]
    fn a_file_that_was_never_synced_counts_only_in_its_boot() {
        let first_file = |boot: &str| {
            let settings = dynomite_log::Settings { boot: boot.to_owned(), ..Default::default() };
            let mut writer = dynomite_log::Writer::new(settings, dynomite_log::NodeId(1), 0);
            writer.set_ring(dynomite_log::Ring::new(&dynomite_ring::topology::sketch("a/r1:0"), true, |_| writer.id()));
            writer.open(Vec::new());
            let start = |(_, change)| if let FileChange::Begin(segment) = change { Some(segment.start) } else { None };
            writer.advance().files.into_iter().find_map(start).unwrap()
        };
        for (boot, kept) in [("boot", &[1, 2][..]), ("earlier boot", &[1])] {
            let directory = tempfile::tempdir().unwrap();
            fs::create_dir(directory_of(directory.path(), 0)).unwrap();
            fs::write(Ending::Log.path(directory.path(), 0, 1), first_file(boot)).unwrap();
            fs::write(Ending::New.path(directory.path(), 0, 2), first_file(boot)).unwrap();
            assert!(!open(directory.path()).1[0].is_damaged());
            assert_eq!(Ending::Log.numbers(directory.path(), 0).unwrap(), kept);
            assert_eq!(Ending::New.numbers(directory.path(), 0).unwrap(), [0; 0]);
        }
    }
}
