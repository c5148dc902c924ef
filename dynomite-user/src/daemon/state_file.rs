//! The files in which a node keeps its state, in `state_directory`.
//! Owns: their names, how they are replaced, and the form of the text files.
//!
//! A text file begins with `# <CRC-32 of the rest>` and ends with `# version <number>`.
//!
//! A node reports a damaged `identity`, `members` or `ring` file, and asks its peers instead.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use dynomite_common::token::Token;

use super::state_directory;
use crate::config::Config;

/// The version of all text files.
const VERSION: u32 = 2;
const VERSION_LINE: &str = "# version ";

/// Returns the path of a file. The name has the node's place, so several nodes may share a directory.
pub fn path(config: &Config, prefix: &str) -> PathBuf {
    path_of(config, prefix, config.file_token.as_ref().map_or(&config.tokens, std::slice::from_ref))
}

/// The same for a configuration with other tokens.
pub fn path_of(config: &Config, prefix: &str, tokens: &[Token]) -> PathBuf {
    // The default directory has one node, which keeps its log after an edit of its tokens.
    if state_directory::is_default(config) {
        return path_of_rack(config, prefix);
    }
    let mut path = path_of_rack(config, prefix).into_os_string();
    path.push(format!("-{}", tokens.first().copied().unwrap_or_default().0));
    path.into()
}

/// The same for a file that stays with the node when its tokens change.
pub fn path_of_rack(config: &Config, prefix: &str) -> PathBuf {
    state_directory::of(config).join(format!("{prefix}-{}-{}", config.datacenter, config.rack).replace('/', "_"))
}

/// Returns the content of a text file. `None`: there is no file. The error says why it cannot be used.
pub fn load(path: &Path) -> Result<Option<String>, String> {
    let Some(all) = read(path).map_err(|error| format!("{}: {error}", path.display()))? else { return Ok(None) };
    let all = dynomite_stored::state_file::migrate(&path.file_name().unwrap_or_default().to_string_lossy(), all);
    let checked = all.split_once('\n').filter(|(first, rest)| *first == checksum(rest));
    match checked.and_then(|(_, rest)| rest.strip_suffix(&format!("{VERSION_LINE}{VERSION}\n"))) {
        Some(text) => Ok(Some(text.to_owned())),
        None => Err(format!("{} is damaged", path.display())),
    }
}

/// Replaces a text file, unless a newer release has written it. `text`: complete lines.
pub fn save(path: &Path, text: &str) -> io::Result<()> {
    read(path)?;
    let text = format!("{text}{VERSION_LINE}{VERSION}\n");
    // During a restart two processes write, and the nodes of a rack may share a file.
    let suffix = format!(".{}.new", std::process::id());
    replace(path, &suffix, format!("{}\n{text}", checksum(&text)).as_bytes()).map(drop)
}

/// Deletes a text file, unless a newer release has written it.
pub fn remove(path: &Path) -> io::Result<()> {
    if read(path)?.is_none() {
        return Ok(());
    }
    fs::remove_file(path)?;
    sync_directory(path)
}

/// Replaces a file, so that it is complete also after a power failure. Returns it, open for appending.
/// `suffix`: that of the temporary file.
pub fn replace(path: &Path, suffix: &str, bytes: &[u8]) -> io::Result<File> {
    let mut new = path.as_os_str().to_owned();
    new.push(suffix);
    let mut file = crate::private_files::create(&new)?;
    let renamed = file.write_all(bytes).and_then(|()| file.sync_data()).and_then(|()| fs::rename(&new, path));
    renamed.inspect_err(|_| drop(fs::remove_file(&new)))?;
    sync_directory(path).map(|()| file)
}

fn sync_directory(path: &Path) -> io::Result<()> {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    match File::open(directory)?.sync_all() {
        // Some network file systems cannot sync a directory.
        Err(error) if matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported) => Ok(()),
        synced => synced,
    }
}

/// `None`: there is no file. A file of a newer version is an error.
fn read(path: &Path) -> io::Result<Option<String>> {
    let all = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => String::from_utf8_lossy(&read?).into_owned(),
    };
    match all.lines().filter_map(version_of).find(|version| *version > VERSION) {
        Some(version) => Err(io::Error::other(format!(
            "the file has version {version} of a newer release, and this one knows {VERSION}: it is left as it is"
        ))),
        None => Ok(Some(all)),
    }
}

fn version_of(line: &str) -> Option<u32> {
    line.strip_prefix(VERSION_LINE)?.parse().ok()
}

fn checksum(text: &str) -> String {
    format!("# {:08x}", crc32fast::hash(text.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_cut_or_changed_anywhere_is_damaged() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state");
        assert_eq!(load(&path), Ok(None));
        save(&path, "a\nb\n").unwrap();
        assert_eq!(load(&path), Ok(Some("a\nb\n".to_owned())));
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
        let whole = fs::read(&path).unwrap();
        for at in 0..whole.len() {
            let mut changed = whole.clone();
            changed[at] ^= 2;
            for bytes in [&whole[..at], &changed] {
                fs::write(&path, bytes).unwrap();
                assert!(load(&path).is_err(), "{}", bytes.escape_ascii());
            }
        }
    }

    #[test]
    fn a_file_of_version_1_is_read_and_not_written() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "# 8101 member 5\n127.0.0.2:8101:r:a:7\n";
        let all = format!("{}\n{text}", checksum(text));
        fs::write(&file, &all).unwrap();
        assert_eq!(load(file.path()), Ok(Some(text.to_owned())));
        assert_eq!(fs::read_to_string(&file).unwrap(), all);
    }

    #[test]
    fn a_file_of_a_newer_version_is_neither_used_nor_changed() {
        let (file, newer) = (tempfile::NamedTempFile::new().unwrap(), "any form\n# version 3\n");
        fs::write(&file, newer).unwrap();
        assert!(load(file.path()).unwrap_err().contains("version 3 of a newer release"));
        assert!(save(file.path(), "a\n").is_err() && remove(file.path()).is_err());
        assert_eq!(fs::read_to_string(&file).unwrap(), newer);
    }
}
