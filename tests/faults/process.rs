//! A node or a datastore: a program with a log and a small disk, which a schedule starts, signals and restarts.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::waitpid;
use nix::unistd::Pid;

use crate::network::Namespace;
use crate::sandbox;

/// The time after which something that a healthy cluster does at once counts as not happening.
pub const CONDITION_TIMEOUT: Duration = Duration::from_secs(60);
const DISK_BYTES: usize = 64 << 20;

/// Polls a condition. Returns false if it does not hold within `CONDITION_TIMEOUT`.
pub fn wait_for(condition: impl FnMut() -> bool) -> bool {
    wait_at_most(CONDITION_TIMEOUT, condition)
}

pub fn wait_at_most(timeout: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let deadline = Instant::now() + timeout;
    while !condition() {
        if Instant::now() > deadline {
            return false;
        }
        thread::sleep(Duration::from_millis(25));
    }
    true
}

pub struct Process {
    pub command: Command,
    pub disk: PathBuf,
    /// How often the program was started.
    pub starts: usize,
    log: PathBuf,
    namespace: Namespace,
    child: Option<Child>,
    /// The processes that have taken over by hot restarts. The child stays as their parent.
    successors: Vec<Pid>,
    is_paused: bool,
}

impl Process {
    /// Mounts the disk `NAME.disk` in the directory. The output goes to `NAME.log`, which is not on that disk.
    pub fn new(program: &Path, name: &str, directory: &Path, namespace: Namespace) -> Result<Process> {
        let (disk, log) = (directory.join(format!("{name}.disk")), directory.join(format!("{name}.log")));
        sandbox::mount_disk(&disk, DISK_BYTES)?;
        let mut command = Command::new(program);
        command.stdin(Stdio::null()).current_dir(directory);
        Ok(Process { command, disk, starts: 0, log, namespace, child: None, successors: Vec::new(), is_paused: false })
    }

    pub fn is_up(&self) -> bool {
        self.child.is_some() && !self.is_paused
    }

    /// Starts the program unless it runs.
    pub fn start(&mut self) -> Result<()> {
        if self.child.is_none() {
            let log = File::options().create(true).append(true).open(&self.log)?;
            let command = self.command.stdout(log.try_clone()?).stderr(log);
            let child = self.namespace.run(|| command.spawn());
            self.child = Some(child.with_context(|| format!("cannot start {}", command.get_program().display()))?);
            self.starts += 1;
        }
        Ok(())
    }

    /// Returns the exit status if the program has ended by itself since the last call.
    pub fn take_exit(&mut self) -> Option<ExitStatus> {
        let status = self.child.as_mut()?.try_wait().expect("a child can be waited for")?;
        self.child = None;
        self.kill();
        Some(status)
    }

    pub fn kill(&mut self) {
        self.signal_all(Signal::SIGKILL);
        if let Some(mut child) = self.child.take() {
            child.wait().expect("a child can be waited for");
        }
        // Orphans become children of the sandbox's first process. Their ports are free when they have ended.
        for successor in self.successors.drain(..) {
            let _ = waitpid(successor, None);
        }
        self.is_paused = false;
    }

    /// Asks the program to end. Returns an error unless it ends in time and with success.
    pub fn stop(&mut self) -> Result<(), String> {
        if self.child.is_none() {
            return Ok(());
        }
        self.signal(Signal::SIGTERM);
        let mut exit = None;
        wait_for(|| {
            exit = self.take_exit();
            exit.is_some()
        });
        self.kill();
        match exit {
            // A program that was just started may not have its signal handlers yet.
            Some(status) if status.success() || status.signal() == Some(Signal::SIGTERM as i32) => Ok(()),
            Some(status) => Err(format!("ended with {status} after SIGTERM")),
            None => Err("did not end after SIGTERM".into()),
        }
    }

    pub fn set_paused(&mut self, is_paused: bool) {
        self.signal_all(if is_paused { Signal::SIGSTOP } else { Signal::SIGCONT });
        self.is_paused = is_paused;
    }

    /// Signals the process that was started, as a supervisor does.
    pub fn signal(&self, signal: Signal) {
        if let Some(child) = &self.child {
            kill(Pid::from_raw(child.id() as i32), signal).expect("a child exists until it was waited for");
        }
    }

    pub fn add_successor(&mut self, successor: Pid) {
        self.successors.push(successor);
    }

    fn signal_all(&self, signal: Signal) {
        self.signal(signal);
        for successor in &self.successors {
            // A successor ends when it is replaced in turn.
            let _ = kill(*successor, signal);
        }
    }

    /// Returns all that the program has printed, in all its starts.
    pub fn output(&self) -> io::Result<String> {
        let bytes = if self.starts == 0 { Vec::new() } else { fs::read(&self.log)? };
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Copies the disk. The program must not be writing.
    pub fn save_disk(&self) -> Result<()> {
        let copy = self.disk.with_extension("snapshot");
        if copy.exists() {
            fs::remove_dir_all(&copy)?;
        }
        copy_files(&self.disk, &copy)
    }

    /// Kills the program, and gives its disk the content of the last copy.
    pub fn restore_disk(&mut self) -> Result<()> {
        self.kill();
        self.empty_disk()?;
        copy_files(&self.disk.with_extension("snapshot"), &self.disk)
    }

    pub fn empty_disk(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.disk)? {
            let path = entry?.path();
            if path.is_dir() { fs::remove_dir_all(path)? } else { fs::remove_file(path)? }
        }
        Ok(())
    }

    pub fn fill_disk(&self) -> Result<()> {
        let mut ballast = File::options().create(true).append(true).open(self.disk.join("ballast"))?;
        match io::copy(&mut File::open("/dev/zero")?.take(2 * DISK_BYTES as u64), &mut ballast) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(()),
            other => bail!("{} did not become full: {other:?}", self.disk.display()),
        }
    }

    pub fn free_disk(&self) -> Result<()> {
        match fs::remove_file(self.disk.join("ballast")) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }
}

/// The copies keep the times of the files, as in the snapshot of a volume.
fn copy_files(from: &Path, to: &Path) -> Result<()> {
    sandbox::run_tool(Command::new("cp").args(["--archive", "--no-target-directory"]).args([from, to]))
}
