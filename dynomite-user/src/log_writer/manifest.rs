//! The files of the node's checkpoint, in the log's directory: an RDB file, and the manifest that names it.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use dynomite_log::checkpoint::Manifest;

use super::paths::numbers_in;
use crate::private_files;

const NAME: &str = "checkpoint";

pub fn rdb_path(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{NAME}-{number:016x}.rdb"))
}

pub fn has_manifest(directory: &Path) -> bool {
    directory.join(NAME).exists()
}

/// Returns the manifest if its RDB file is there, and deletes all other RDB files.
pub fn open(directory: &Path) -> io::Result<Option<Manifest>> {
    let bytes = match fs::read(directory.join(NAME)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        bytes => Some(bytes?),
    };
    let has_file = |one: &Manifest| {
        fs::metadata(rdb_path(directory, one.file.number)).is_ok_and(|file| file.len() == one.file.bytes)
    };
    let manifest = bytes.as_deref().and_then(Manifest::decode).filter(has_file);
    if bytes.is_some() && manifest.is_none() {
        tracing::warn!(
            "the checkpoint in {} is damaged or incomplete, so the node takes a new one",
            directory.display()
        );
    }
    let number_of =
        |name: &str| u64::from_str_radix(name.strip_prefix(NAME)?.strip_prefix('-')?.strip_suffix(".rdb")?, 16).ok();
    for number in numbers_in(directory, number_of)? {
        if manifest.as_ref().is_none_or(|one| one.file.number != number) {
            fs::remove_file(rdb_path(directory, number))?;
        }
    }
    Ok(manifest)
}

/// Returns when the disk has this manifest and the name of its RDB file, or has no manifest.
pub fn store(directory: &Path, manifest: Option<&Manifest>) -> io::Result<()> {
    let (path, new) = (directory.join(NAME), directory.join(NAME).with_extension("new"));
    match manifest {
        Some(manifest) => {
            let mut file = private_files::create(&new)?;
            file.write_all(&manifest.encode())?;
            file.sync_data()?;
            fs::rename(new, path)?;
        }
        None => fs::remove_file(path)
            .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })?,
    }
    File::open(directory)?.sync_all()
}
