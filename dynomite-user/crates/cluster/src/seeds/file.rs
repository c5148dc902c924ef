//! `file_provider`: a file with the entries of dyn_seeds, which may change while the node runs.
//! Owns: when the file is read. A file that is being written must not be read: a seed stays a member, also one whose token was
//! cut. So a file counts when two looks at it, or its age, say that it is no longer written.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use dynomite_base::text_file;

use super::SeedReply;
use super::list::{self, SeedList};

/// Between two looks.
pub const PERIOD: Duration = Duration::from_secs(1);

/// The attributes that change when a file is written or replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SeedFileStamp {
    device: u64,
    inode: u64,
    bytes: u64,
    written_at: (i64, i64),
}

impl SeedFileStamp {
    fn of(found: &Metadata) -> SeedFileStamp {
        SeedFileStamp {
            device: found.dev(),
            inode: found.ino(),
            bytes: found.len(),
            written_at: (found.mtime(), found.mtime_nsec()),
        }
    }
}

#[derive(Clone, Debug)]
pub struct File {
    path: PathBuf,
    seen: Option<SeedFileStamp>,
    /// Of the version that was read.
    read: Option<SeedFileStamp>,
    is_missing: bool,
}

impl File {
    pub fn new(path: &Path) -> File {
        File { path: path.to_owned(), seen: None, read: None, is_missing: false }
    }

    /// Returns the list of a file that has changed, or what is wrong with it, each once. `None`: nothing new, or not yet.
    #[expect(clippy::disallowed_methods, reason = "the age of a file is measured by the clock of the machine")]
    pub async fn ask(&mut self) -> Result<Option<SeedReply>, String> {
        // A file on a network may take its time.
        let mut file = self.clone();
        let looked = tokio::task::spawn_blocking(move || {
            let found = file.look(SystemTime::now());
            (file, found)
        });
        let (file, found) = looked.await.map_err(|error| error.to_string())?;
        *self = file;
        found.map_err(|why| format!("{}: {why}", self.path.display()))
    }

    fn look(&mut self, now: SystemTime) -> Result<Option<SeedReply>, String> {
        let found = match fs::metadata(&self.path) {
            Ok(found) => found,
            Err(_) if self.is_missing => return Ok(None),
            Err(error) => {
                (self.is_missing, self.read) = (true, None);
                return Err(error.to_string());
            }
        };
        self.is_missing = false;
        let stamp = SeedFileStamp::of(&found);
        let before = self.seen.replace(stamp);
        let age = found.modified().ok().and_then(|written| now.duration_since(written).ok());
        let is_settled = before == Some(stamp) || age.is_some_and(|age| age >= PERIOD);
        if self.read == Some(stamp) || !is_settled {
            return Ok(None);
        }
        self.read = Some(stamp);
        read(&self.path).map(|list| Some(SeedReply::complete(list)))
    }
}

impl File {
    /// Reads the file as it is now.
    pub fn check(&self) -> Result<SeedList, String> {
        read(&self.path).map_err(|why| format!("{}: {why}", self.path.display()))
    }
}

/// Returns how long a running node may still need to notice the last change of this file.
#[expect(clippy::disallowed_methods, reason = "the age of a file is measured by the clock of the machine")]
pub fn time_until_noticed(path: &Path) -> Duration {
    let written = fs::metadata(path).and_then(|found| found.modified()).ok();
    let age = written.and_then(|written| SystemTime::now().duration_since(written).ok());
    // The node needs two looks, and then time to show the new seeds.
    age.map_or(Duration::ZERO, |age| (3 * PERIOD).saturating_sub(age))
}

/// Reads a list without errors. One bad line makes the whole file bad: an operator writes it, and can correct it.
fn read(path: &Path) -> Result<SeedList, String> {
    let list = list::parse(text_file::read(path, list::BYTES_MAX)?.as_bytes())?;
    match list.refused.as_slice() {
        [] => Ok(list),
        [only] => Err(only.clone()),
        [first, others @ ..] => Err(format!("{first}, and {} more errors", others.len())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seeds(looked: Result<Option<SeedReply>, String>) -> Option<usize> {
        looked.expect("a good file").map(|answer| answer.list.seeds.len())
    }

    #[test]
    fn a_file_is_read_when_it_is_no_longer_written() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("seeds");
        let mut file = File::new(&path);
        assert!(file.look(SystemTime::UNIX_EPOCH).is_err(), "it is not there");
        assert_eq!(seeds(file.look(SystemTime::UNIX_EPOCH)), None, "that was said");
        let written_at = || fs::metadata(&path).and_then(|found| found.modified()).expect("it is there");

        fs::write(&path, "a:1:r:d:1").expect("written");
        assert_eq!(seeds(file.look(written_at())), None, "more may follow");
        fs::write(&path, "a:1:r:d:17\nb:1:r:d:8\n").expect("written");
        assert_eq!(seeds(file.look(written_at())), None, "it has changed");
        assert_eq!(seeds(file.look(written_at())), Some(2));
        assert_eq!(seeds(file.look(written_at())), None, "it was read");

        fs::write(&path, "c:1:r:d:9").expect("written");
        assert_eq!(seeds(file.look(written_at() + PERIOD)), Some(1), "it is old");
        fs::write(&path, "c:1:r:d:9\nnonsense").expect("written");
        assert!(file.look(written_at() + PERIOD).is_err());
        assert_eq!(seeds(file.look(written_at() + PERIOD)), None, "its errors were said");
        let other = directory.path().join("other");
        fs::write(&other, "c:1:r:d:9\n").expect("written");
        fs::rename(&other, &path).expect("replaced");
        assert_eq!(seeds(file.look(written_at() + PERIOD)), Some(1));
    }
}
