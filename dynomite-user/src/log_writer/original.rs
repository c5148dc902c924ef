//! Notices that the log's directory was restored from a copy of its files. Each process leaves a new file there that holds
//! its own inode and time of creation, and no tool copies those. A snapshot of the whole disk is not noticed.

use std::fs::{self, Metadata};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::UNIX_EPOCH;

use crate::private_files;

const TAG: &str = "original";

fn describe(file: &Metadata) -> String {
    let created = file.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
    format!("{} {}\n", file.ino(), created.as_nanos())
}

/// A directory without the file counts as the original.
pub fn is_copy(directory: &Path) -> bool {
    let path = directory.join(TAG);
    fs::metadata(&path).is_ok_and(|file| fs::read(&path).ok() != Some(describe(&file).into_bytes()))
}

/// The directory may lack records, so it counts as a copy.
pub fn forget(directory: &Path) {
    let _ = private_files::create(directory.join(TAG));
}

pub fn tag(directory: &Path) -> io::Result<()> {
    let new = directory.join(TAG).with_extension("new");
    let _ = fs::remove_file(&new);
    let mut file = private_files::create(&new)?;
    let description = describe(&file.metadata()?);
    file.write_all(description.as_bytes())?;
    file.sync_data()?;
    fs::rename(new, directory.join(TAG))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_noticed_in_a_new_directory_and_over_the_old_files() {
        let [first, copy] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        assert!(!is_copy(first.path()));
        tag(first.path()).unwrap();
        fs::copy(first.path().join(TAG), copy.path().join(TAG)).unwrap();
        assert_eq!([is_copy(first.path()), is_copy(copy.path())], [false, true]);
        tag(first.path()).unwrap();
        assert!(!is_copy(first.path()));
        forget(first.path());
        assert!(is_copy(first.path()));
        tag(first.path()).unwrap();
        fs::copy(copy.path().join(TAG), first.path().join(TAG)).unwrap();
        assert!(is_copy(first.path()));
    }
}
