//! The names of the log's files: one directory for each shard, with numbered files of which the last one is appended to.

use std::path::{Path, PathBuf};
use std::{fs, io};

/// The endings that a file has in the course of its life, in this order.
#[derive(Clone, Copy)]
pub enum Ending {
    /// The disk may lack the start of the file, or the end of the previous one. A start after a reboot deletes such a file.
    New,
    Log,
    /// The file is kept only for a restart of the datastore or for an absent replica, and a start does not read it.
    Old,
}

impl Ending {
    pub const ALL: [Ending; 3] = [Ending::New, Ending::Log, Ending::Old];

    fn text(self) -> &'static str {
        match self {
            Ending::New => ".new",
            Ending::Log => ".log",
            Ending::Old => ".old",
        }
    }

    pub fn path(self, directory: &Path, shard: u64, number: u64) -> PathBuf {
        directory_of(directory, shard).join(format!("{number:010}{}", self.text()))
    }

    /// Returns the numbers of a shard's files with this ending, in ascending order.
    pub fn numbers(self, directory: &Path, shard: u64) -> io::Result<Vec<u64>> {
        numbers_in(&directory_of(directory, shard), |name| name.strip_suffix(self.text())?.parse().ok())
    }
}

pub fn directory_of(directory: &Path, shard: u64) -> PathBuf {
    directory.join(format!("{shard:016x}"))
}

/// Returns the numbers that `parse` finds among the names in a directory, in ascending order.
pub fn numbers_in(directory: &Path, parse: impl Fn(&str) -> Option<u64>) -> io::Result<Vec<u64>> {
    let entries = fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()?;
    let mut numbers: Vec<u64> = entries.iter().filter_map(|entry| parse(entry.file_name().to_str()?)).collect();
    numbers.sort_unstable();
    Ok(numbers)
}
