//! The pid file (`-p`): the id of this process, without a line end.
//! Owns: when the file is written and removed. A start that fails leaves the file of a running node as it is.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process;

use anyhow::Context as _;
use dynomite_base::text_file;
use nix::errno::Errno;
use nix::sys::signal::kill;
use nix::unistd::Pid;

const BYTES_MAX: usize = 64;

/// Removes the file when it is dropped, if the file names this process.
pub struct PidFile {
    path: PathBuf,
}

impl PidFile {
    /// Writes the file, unless it names a running process. That may be a node that keeps running because this one cannot
    /// start, so the caller calls `write` when this node serves.
    pub fn prepare(path: &Path) -> anyhow::Result<PidFile> {
        // The working directory may change, so the path must be absolute.
        let file = PidFile { path: open(path).and_then(|_| fs::canonicalize(path)).with_context(|| failed(path))? };
        if file.owner().is_none_or(|owner| kill(owner, None) == Err(Errno::ESRCH)) {
            file.write()?;
        }
        Ok(file)
    }

    pub fn write(&self) -> anyhow::Result<()> {
        if self.owner() == Some(Pid::this()) {
            return Ok(());
        }
        let write = |mut file: File| {
            if file.metadata()?.is_file() {
                file.set_len(0)?;
            }
            file.write_all(process::id().to_string().as_bytes())
        };
        open(&self.path).and_then(write).with_context(|| failed(&self.path))
    }

    fn owner(&self) -> Option<Pid> {
        // Reading a terminal or a pipe would block.
        let text = self.path.is_file().then(|| text_file::read(&self.path, BYTES_MAX))?.ok()?;
        let number: i32 = text.trim().parse().ok()?;
        (number > 0).then(|| Pid::from_raw(number))
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        if self.owner() == Some(Pid::this()) {
            let _ = fs::remove_file(&self.path);
        }
    }
}

fn open(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(false).mode(0o644).open(path)
}

fn failed(path: &Path) -> String {
    format!("opening pid file '{}' failed", path.display())
}
