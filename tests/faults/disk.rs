//! A disk that can hang. `bindfs` is mounted over the directory and passes every call on to it, so all calls wait while
//! `bindfs` is paused. A frozen block device would outlive a sandbox that is killed, and this does not.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::process::wait_for;

pub struct StallableDisk(Child);

impl StallableDisk {
    pub fn mount(directory: &Path) -> Result<StallableDisk> {
        let device = || fs::metadata(directory).map(|metadata| metadata.dev());
        let (before, mut command) = (device()?, Command::new("bindfs"));
        command.arg("-f").args([directory, directory]).stdin(Stdio::null());
        let mut server = command.spawn().context("a stalled disk needs bindfs")?;
        let is_mounted = || device().is_ok_and(|device| device != before);
        wait_for(|| is_mounted() || !matches!(server.try_wait(), Ok(None)));
        ensure!(is_mounted(), "bindfs does not mount {}: it needs /dev/fuse", directory.display());
        Ok(StallableDisk(server))
    }

    pub fn set_stalled(&self, is_stalled: bool) {
        let signal = if is_stalled { Signal::SIGSTOP } else { Signal::SIGCONT };
        kill(Pid::from_raw(self.0.id() as i32), signal).expect("a child exists until it was waited for");
    }
}
