//! A child process of a test.
//! Owns: its log file and its life. It is killed when its value is dropped, and by the kernel if the test process dies
//! first.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use anyhow::{Context, Result};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::need::find;
use crate::until::{holds_within, until};

#[derive(Debug)]
pub struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Starts `command` with its output and errors written to the file `log`.
    pub fn start(command: &Command, log: &Path) -> Result<Process> {
        let file = File::options().create(true).append(true).open(log)?;
        let mut tied = tied(command);
        tied.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        let child = spawn(tied).with_context(|| format!("cannot start {command:?}"))?;
        Ok(Process { child, log: log.to_path_buf() })
    }

    pub fn pid(&self) -> i32 {
        self.child.id().cast_signed()
    }

    /// Returns the output so far.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    pub fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.pid()), signal).expect("the process is ours");
    }

    /// Suspends the process: connections stay open and nothing answers.
    pub fn pause(&self) {
        self.signal(Signal::SIGSTOP);
        // Its threads go on for a moment.
        let is_stopped = |stat: String| stat.rsplit(") ").next().is_some_and(|fields| fields.starts_with('T'));
        until("every thread has stopped", || {
            let mut tasks = fs::read_dir(format!("/proc/{}/task", self.pid())).into_iter().flatten().flatten();
            tasks.all(|task| fs::read_to_string(task.path().join("stat")).map_or(true, is_stopped))
        });
    }

    pub fn resume(&self) {
        self.signal(Signal::SIGCONT);
    }

    /// Kills the process.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Waits until the process has ended by itself.
    pub fn wait(&mut self, limit: Duration) -> Option<ExitStatus> {
        let mut status = None;
        holds_within(limit, || {
            status = self.ended();
            status.is_some()
        });
        status
    }

    /// Returns the resident memory in bytes.
    pub fn rss(&self) -> usize {
        self.memory("VmRSS:")
    }

    /// Returns the most resident memory that it has had so far.
    pub fn peak_rss(&self) -> usize {
        self.memory("VmHWM:")
    }

    fn memory(&self, field: &str) -> usize {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid())).expect("the process runs");
        let line = status.lines().find_map(|line| line.strip_prefix(field)).expect("every process has the field");
        line.trim().trim_end_matches("kB").trim().parse::<usize>().expect("it is a number") * 1024
    }

    /// Returns the number of open file descriptors.
    pub fn descriptors(&self) -> usize {
        fs::read_dir(format!("/proc/{}/fd", self.pid())).map_or(0, Iterator::count)
    }

    /// Returns how often its threads went to sleep.
    pub fn sleeps(&self) -> u64 {
        let tasks = fs::read_dir(format!("/proc/{}/task", self.pid())).into_iter().flatten().flatten();
        let statuses = tasks.filter_map(|task| fs::read_to_string(task.path().join("status")).ok());
        let count = |status: String| -> Option<u64> {
            status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")?.trim().parse().ok())
        };
        statuses.filter_map(count).sum::<u64>()
    }

    /// Returns the processor time used by all its threads.
    pub fn cpu(&self) -> Duration {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.pid())).expect("the process runs");
        let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
        let ticks: u64 = fields[11].parse::<u64>().unwrap_or(0) + fields[12].parse::<u64>().unwrap_or(0);
        Duration::from_millis(ticks * 10) // a tick is 10 ms on every Linux that matters here
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Makes the kernel kill the program when the thread that started it ends.
fn tied(command: &Command) -> Command {
    let mut tied = match find("setpriv") {
        Some(setpriv) => {
            let mut tied = Command::new(setpriv);
            tied.args(["--pdeathsig", "KILL", "--"]).arg(command.get_program());
            tied
        }
        None => Command::new(command.get_program()),
    };
    tied.args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => tied.env(name, value),
            None => tied.env_remove(name),
        };
    }
    if let Some(directory) = command.get_current_dir() {
        tied.current_dir(directory);
    }
    tied
}

type Errand = (Command, Sender<std::io::Result<Child>>);

/// Starts a program on a thread that lives as long as the test process. A test's own thread may end while other tests
/// still use the program.
fn spawn(command: Command) -> std::io::Result<Child> {
    static STARTER: OnceLock<Mutex<Sender<Errand>>> = OnceLock::new();
    let starter = STARTER.get_or_init(|| {
        let (sender, errands) = channel::<Errand>();
        std::thread::spawn(move || {
            for (mut command, answer) in errands {
                let _ = answer.send(command.spawn());
            }
        });
        Mutex::new(sender)
    });
    let (sender, answer) = channel();
    starter.lock().expect("the starter never panics").send((command, sender)).expect("the starter lives");
    answer.recv().expect("the starter answers")
}
