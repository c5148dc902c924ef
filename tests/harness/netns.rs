//! Network namespaces, for tests that need separate machines instead of loopback addresses.
//! Owns: a process in each namespace, which keeps the namespace alive. Nothing needs to be cleaned up when a test dies.

use std::fs::File;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use nix::sched::{CloneFlags, setns};
use tempfile::TempDir;

use crate::address::Host;
use crate::need::{need, skip};
use crate::process::Process;
use crate::until::until;

/// One namespace. At first it has only a loopback interface.
#[derive(Debug)]
pub struct Netns {
    holder: Process,
    _directory: TempDir,
}

impl Netns {
    /// Returns `None` if namespaces are not allowed here, which is reported.
    pub fn new() -> Option<Netns> {
        for program in ["unshare", "nsenter", "ip"] {
            need(program)?;
        }
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut command = Command::new("unshare");
        command.args(["--net", "sleep", "infinity"]);
        let mut holder = Process::start(&command, &directory.path().join("log")).expect("unshare starts");
        let ours = file_of("self");
        let mut is_made = false;
        until("the namespace is made", || {
            // A process that has ended has no such file.
            is_made = file_of(&holder.pid().to_string()).is_some_and(|file| Some(file) != ours);
            is_made || holder.ended().is_some()
        });
        if !is_made {
            skip(&format!("no network namespace can be made: {}", holder.log().trim()));
            return None;
        }
        let netns = Netns { holder, _directory: directory };
        netns.ip("link set lo up");
        Some(netns)
    }

    /// Returns a command that runs the program in the namespace.
    pub fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/proc/{}/ns/net", self.holder.pid())).arg("--").arg(program);
        command
    }

    /// Runs `ip` with these arguments in the namespace.
    #[track_caller]
    pub fn ip(&self, arguments: &str) {
        if let Err(error) = self.try_ip(arguments) {
            panic!("ip {arguments}: {error}");
        }
    }

    /// The same, but returns errors.
    pub fn try_ip(&self, arguments: &str) -> Result<(), String> {
        let mut command = self.command(Path::new("ip"));
        let output = command.args(arguments.split(' ')).output().expect("nsenter starts");
        output.status.success().then_some(()).ok_or_else(|| String::from_utf8_lossy(&output.stderr).into_owned())
    }

    /// Id of the process that keeps the namespace alive.
    pub fn pid(&self) -> i32 {
        self.holder.pid()
    }

    /// Runs a function in the namespace. Sockets created there stay in the namespace.
    pub fn within<T: Send>(&self, act: impl FnOnce() -> T + Send) -> T {
        let file = File::open(format!("/proc/{}/ns/net", self.holder.pid())).expect("the namespace is there");
        let run = move || {
            setns(file, CloneFlags::CLONE_NEWNET).expect("the namespace may be entered");
            act()
        };
        std::thread::scope(|scope| scope.spawn(run).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

/// Runs a function in the given namespace, or directly without one.
pub fn within<T: Send>(netns: Option<&Netns>, act: impl FnOnce() -> T + Send) -> T {
    match netns {
        Some(netns) => netns.within(act),
        None => act(),
    }
}

fn file_of(process: &str) -> Option<std::path::PathBuf> {
    std::fs::read_link(format!("/proc/{process}/ns/net")).ok()
}

/// Machines connected to a switch, each with an address in 10.77/16. The switch can be split into parts: packets
/// between them are then lost without an error.
pub struct Lan {
    switch: Netns,
    machines: Vec<(Host, Arc<Netns>)>,
}

impl Lan {
    /// Returns `None` if namespaces are not available, which is reported.
    pub fn new(machines: usize) -> Option<Lan> {
        let switch = Netns::new()?;
        for part in PARTS {
            switch.ip(&format!("link add {part} type bridge"));
            switch.ip(&format!("link set {part} up"));
        }
        let mut lan = Lan { switch, machines: Vec::new() };
        for number in 0..machines {
            let machine = Netns::new()?;
            let host = Host(Ipv4Addr::new(10, 77, 0, 1 + number as u8));
            machine.ip("link add eth0 type veth peer name cable");
            machine.ip(&format!("link set cable netns {} name {}", lan.switch.holder.pid(), port(number)));
            machine.ip(&format!("address add {}/16 dev eth0", host.0));
            machine.ip("link set eth0 up");
            lan.switch.ip(&format!("link set {} up master {}", port(number), PARTS[0]));
            lan.machines.push((host, Arc::new(machine)));
        }
        Some(lan)
    }

    pub fn machines(&self) -> &[(Host, Arc<Netns>)] {
        &self.machines
    }

    /// Separates these machines from the others.
    pub fn split(&self, machines: &[usize]) {
        for machine in machines {
            self.switch.ip(&format!("link set {} master {}", port(*machine), PARTS[1]));
        }
    }

    /// Lets the packets from one machine to another get lost for good.
    pub fn drop_packets(&self, from: usize, to: usize) {
        let ((_, sender), (Host(receiver), _)) = (&self.machines[from], &self.machines[to]);
        sender.ip(&format!("neighbour replace {receiver} lladdr 02:00:00:00:00:01 dev eth0 nud permanent"));
    }

    /// Ends every `split`.
    pub fn heal(&self) {
        for machine in 0..self.machines.len() {
            self.switch.ip(&format!("link set {} master {}", port(machine), PARTS[0]));
        }
    }
}

const PARTS: [&str; 2] = ["whole", "apart"];

fn port(machine: usize) -> String {
    format!("port{machine}")
}
