//! A cluster with TLS that runs by the files of `dynomite init`, and the commands of its operator.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::address::{CLIENT_PORT, DATASTORE_PORT, Host, STATS_PORT};
use crate::node::dynomite;
use crate::process::Process;
use crate::{Client, Datastore, Kind, until};

/// Returns a command of `dynomite` with the configuration of a node.
pub fn command(file: &Path, line: &str) -> Command {
    let mut command = Command::new(dynomite());
    command.args(line.split(' ')).arg("-c").arg(file).stdin(Stdio::null());
    // As for a `Node` with this file.
    command.env("XDG_STATE_HOME", file.with_file_name("state"));
    command
}

/// Runs a command with the configuration of a node, checks its exit code, and returns all its output.
#[track_caller]
pub fn run(file: &Path, line: &str, code: i32) -> String {
    let output = command(file, line).output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(code), "{line}: {text}");
    // Whether `check --wait` shows its progress depends on the machine's speed.
    text.split_inclusive('\n').filter(|line| !line.starts_with("waiting: ")).collect()
}

pub struct Site {
    directory: PathBuf,
    pub running: Vec<(Process, Datastore)>,
}

impl Site {
    pub fn new(directory: PathBuf) -> Site {
        Site { directory, running: Vec::new() }
    }

    /// Adds so many nodes to each of three racks.
    pub fn init(&self, nodes: usize) -> Vec<Host> {
        let hosts: Vec<Host> = (0..3 * nodes).map(|_| Host::fresh()).collect();
        let mut line = format!(
            "--set kernel.mode=off --set listen={{host}}:{CLIENT_PORT} \
             --set stats_listen={{host}}:{STATS_PORT} --set servers={{host}}:{DATASTORE_PORT}:1"
        );
        hosts.iter().enumerate().for_each(|(at, host)| line.extend([format!(" dc/r{}={}", at / nodes, host.0)]));
        self.init_with(&line, 0);
        hosts
    }

    /// Runs `init`, and returns its output. The running nodes keep their seed files, as on hosts to which nobody copies them.
    #[track_caller]
    pub fn init_with(&self, arguments: &str, code: i32) -> String {
        let files = self.running.iter().map(|(_, datastore)| self.file(datastore.host).with_file_name("seeds"));
        let seeds: Vec<(Vec<u8>, PathBuf)> = files.map(|file| (fs::read(&file).unwrap(), file)).collect();
        let output = run(Path::new("unused"), &format!("init {} {arguments}", self.directory.display()), code);
        seeds.into_iter().for_each(|(text, file)| fs::write(file, text).unwrap());
        output
    }

    /// Returns the content of a file in the cluster's directory.
    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.directory.join(name)).unwrap().trim().to_owned()
    }

    /// Takes a node and its datastore off the list. Both are killed when they are dropped.
    pub fn take(&mut self, host: Host) -> (Process, Datastore) {
        self.running.remove(self.running.iter().position(|(_, datastore)| datastore.host == host).unwrap())
    }

    pub fn file(&self, host: Host) -> PathBuf {
        self.directory.join(host.0.to_string()).join("dynomite.yml")
    }

    fn password(&self) -> String {
        self.read("password")
    }

    /// Starts nodes together, each with an empty datastore. `None`: Redis is not installed.
    pub fn start(&mut self, hosts: &[Host]) -> Option<()> {
        for host in hosts {
            let options = ["--requirepass", &self.password(), "--repl-diskless-sync-delay", "0"];
            let datastore = Datastore::start_at(Kind::Redis, &options, *host, None)?;
            self.running.push((self.start_node(*host), datastore));
        }
        Some(())
    }

    /// The same, and waits until the cluster is healthy.
    pub fn start_healthy(&mut self, hosts: &[Host]) -> Option<()> {
        self.start(hosts)?;
        run(&self.file(hosts[0]), "admin check --wait", 0);
        Some(())
    }

    pub fn start_node(&self, host: Host) -> Process {
        let file = self.file(host);
        Process::start(Command::new(dynomite()).arg("-c").arg(&file), &file.with_extension("log")).unwrap()
    }

    /// Returns the members in `admin status --json`.
    pub fn status(&self, host: Host) -> Vec<serde_json::Value> {
        serde_json::from_str(&run(&self.file(host), "admin status --json", 0)).unwrap()
    }

    pub fn client(&self, host: Host) -> Client {
        let mut client = None;
        until("the node listens", || {
            client = Client::try_connect(host.port(CLIENT_PORT)).ok();
            client.is_some()
        });
        client.expect("it is connected").logged_in(Some(&self.password()))
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for (at, (node, _)) in self.running.iter().enumerate().filter(|_| std::thread::panicking()) {
            eprintln!("node {at} said:\n{}", node.log());
        }
    }
}
