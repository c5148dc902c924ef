//! The files of the log: numbered files in one directory, of which the last one is appended to.
//! Owns: their names, and the thread that syncs and deletes them. `dynomite_log::record` has their content.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

use dynomite_log::Vector;
use dynomite_log::record::{Recovered, Segment};

use crate::private_files;

const SYNC_PERIOD: Duration = Duration::from_secs(1);
/// A log is opened only if so much can be written.
const ROOM_BYTES: usize = 256 << 10;

pub struct Files {
    directory: PathBuf,
    /// The lock on the directory.
    _lock: File,
    current: Option<Arc<File>>,
    number: u64,
    /// The files before the current one, each with the entries up to its end.
    older: Vec<(u64, Vector)>,
    /// Takes a new current file, and the files that it makes needless.
    syncer: Sender<(Arc<File>, Vec<PathBuf>)>,
}

fn path_of(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:010}.log"))
}

impl Files {
    /// Reads all files. The next call must be `begin`.
    pub fn open(directory: &Path) -> io::Result<(Files, Recovered)> {
        private_files::create_directory(directory)?;
        let lock = File::open(directory)?;
        rustix::fs::flock(&lock, rustix::fs::FlockOperation::NonBlockingLockExclusive)
            .map_err(|_| io::Error::other("another process has it"))?;
        let room =
            private_files::create(directory.join("new")).and_then(|mut file| file.write_all(&vec![0; ROOM_BYTES]));
        fs::remove_file(directory.join("new")).and(room)?;
        let number = |entry: fs::DirEntry| entry.file_name().to_str()?.strip_suffix(".log")?.parse().ok();
        let mut numbers: Vec<u64> =
            fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()?.into_iter().filter_map(number).collect();
        numbers.sort_unstable();
        let (mut recovered, mut older) = (Recovered::default(), Vec::new());
        for number in &numbers {
            let logged = recovered.read(&fs::read(path_of(directory, *number))?);
            older.push((
                *number,
                logged.map_err(|_| io::Error::other("a newer release has written it, and it is left as it is"))?,
            ));
        }
        let (syncer, changes) = channel::<(Arc<File>, Vec<PathBuf>)>();
        let synced = lock.try_clone().and_then(|_| File::open(directory))?;
        let sync = move || {
            let mut current: Option<Arc<File>> = None;
            loop {
                let change = changes.recv_timeout(SYNC_PERIOD);
                // A failure shows in the next write, or as a missing tail after the next boot.
                current.iter().for_each(|file| _ = file.sync_data());
                match change {
                    Ok((file, needless)) => {
                        if file.sync_data().and_then(|()| synced.sync_all()).is_ok() {
                            needless.iter().for_each(|path| _ = fs::remove_file(path));
                        }
                        current = Some(file);
                    }
                    Err(RecvTimeoutError::Timeout) => {}
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }
        };
        std::thread::Builder::new().name("log-sync".to_owned()).spawn(sync)?;
        let number = numbers.last().copied().unwrap_or(0);
        Ok((Files { directory: directory.to_owned(), _lock: lock, current: None, number, older, syncer }, recovered))
    }

    pub fn append(&mut self, records: &[u8]) -> io::Result<()> {
        self.current.as_deref().map_or(Ok(()), |mut file| file.write_all(records))
    }

    /// A file gets its name when its start is complete, because the start replaces the state of earlier files.
    pub fn begin(&mut self, segment: Segment) -> io::Result<()> {
        let new = self.directory.join("new");
        let mut file = private_files::create(&new)?;
        file.write_all(&segment.start)?;
        fs::rename(&new, path_of(&self.directory, self.number + 1))?;
        let file = Arc::new(file);
        if self.current.replace(file.clone()).is_some() {
            self.older.push((self.number, segment.logged));
        }
        self.number += 1;
        let needless = self.older.iter().take_while(|(_, logged)| segment.floor.includes(logged)).count();
        let needless = self.older.drain(..needless).map(|(number, _)| path_of(&self.directory, number)).collect();
        // The thread ends only when this value is dropped.
        let _ = self.syncer.send((file, needless));
        Ok(())
    }

    /// Syncs all files.
    pub fn sync(&self) -> io::Result<()> {
        let numbers = self.older.iter().map(|(number, _)| *number).chain([self.number]);
        numbers
            .filter_map(|number| File::open(path_of(&self.directory, number)).ok())
            .try_for_each(|file| file.sync_data())?;
        File::open(&self.directory)?.sync_all()
    }
}
