//! One node as users run it: the built binary, a configuration file, real sockets.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, OnceLock};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use crate::address::{CLIENT_PORT, DATASTORE_PORT, Host, PEER_PORT, STATS_PORT};
use crate::client::Client;
use crate::datastore::{Datastore, Kind};
use crate::init_cluster::{INIT_PEER_PORT, InitFiles};
use crate::need::target;
use crate::netns::{Netns, within};
use crate::process::Process;
use crate::resp::Value;
use crate::until::{TIMEOUT, until};

/// Of several lines with this option, the last one counts.
const REPLICATION: &str = "replication: ";

/// With this line, a member of a cluster has the defaults of `write_consistency` and `databases`, as a file of C Dynomite does.
/// Otherwise it has `dc_one` and all databases, so that a test means the same with any number of racks, and in both modes.
pub const AS_IN_C: &str = "# as in C Dynomite";

/// The configuration of a node. The defaults suit a single node.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    pub host: Host,
    /// The entry for `servers:`, including the weight.
    pub server: String,
    pub kind: Kind,
    pub embedded: bool,
    /// Additional lines of the pool, `key: value`.
    pub lines: Vec<String>,
    /// Additional command line options.
    pub options: Vec<String>,
    /// Environment variables.
    pub variables: Vec<(String, String)>,
    pub program: PathBuf,
    /// The program is a C Dynomite: options that it does not know are left out.
    pub of_c: bool,
    /// The network namespace in which it runs, if not that of the test.
    pub netns: Option<Arc<Netns>>,
    /// The node runs by these files instead of `yaml`.
    pub init: Option<InitFiles>,
}

impl NodeOptions {
    pub fn before(datastore: &Datastore) -> NodeOptions {
        NodeOptions {
            server: datastore.server(),
            kind: datastore.kind,
            embedded: false,
            netns: datastore.netns.clone(),
            ..NodeOptions::embedded(datastore.kind)
        }
    }

    /// A node with its embedded datastore.
    pub fn embedded(kind: Kind) -> NodeOptions {
        let host = Host::fresh();
        NodeOptions {
            host,
            server: format!("{}:1:1", host.0),
            kind,
            embedded: true,
            lines: Vec::new(),
            options: Vec::new(),
            variables: Vec::new(),
            program: dynomite(),
            of_c: false,
            netns: None,
            init: None,
        }
    }

    /// Settings for a C Dynomite.
    #[must_use]
    pub fn of_c(self, program: PathBuf) -> NodeOptions {
        NodeOptions { program, of_c: true, ..self }
    }

    /// Adds a line of configuration.
    #[must_use]
    pub fn line(mut self, line: &str) -> NodeOptions {
        self.lines.push(line.to_string());
        self
    }

    /// Adds an environment variable.
    #[must_use]
    pub fn variable(mut self, name: &str, value: &str) -> NodeOptions {
        self.variables.push((name.to_string(), value.to_string()));
        self
    }

    pub fn yaml(&self) -> String {
        let host = self.host.0;
        let data_store = u8::from(self.kind == Kind::Memcached);
        let mut yaml = format!(
            "dyn_o_mite:\n  dyn_listen: {host}:{PEER_PORT}\n  stats_listen: {host}:{STATS_PORT}\n  \
             data_store: {data_store}\n  servers:\n  - {}\n",
            self.server
        );
        let given = |key: &str| self.lines.iter().any(|line| line.starts_with(key));
        if !given("listen:") {
            yaml.push_str(&format!("  listen: {host}:{CLIENT_PORT}\n"));
        }
        if !given("tokens:") {
            yaml.push_str("  tokens: '0'\n");
        }
        // The fast path is off unless a test enables it. `DYNOMITE_KERNEL=auto` enables it for all tests.
        if !given("kernel:") && !self.of_c {
            let mode = std::env::var("DYNOMITE_KERNEL").unwrap_or_else(|_| "off".into());
            yaml.push_str(&format!("  kernel: {{mode: {mode}}}\n"));
        }
        // Tests count the connections and commands that a datastore gets.
        if !given("prefer_unix_socket:") && !self.of_c {
            yaml.push_str("  prefer_unix_socket: false\n");
        }
        // The default gives a cluster the log wherever that is possible. `cargo xtask test --plain` sets the variable.
        let chosen = self.lines.iter().rev().find_map(|line| line.strip_prefix(REPLICATION)).map(str::to_owned);
        if let Some(replication) = chosen.or_else(|| std::env::var("DYNOMITE_REPLICATION").ok()).filter(|_| !self.of_c)
        {
            yaml.push_str(&format!("  {REPLICATION}{replication}\n"));
        }
        // Several workers even where the default is one, so that data shared between workers is always tested.
        if !given("workers:") && !self.of_c {
            yaml.push_str("  workers: 2\n");
        }
        if given("rack:") && !given(AS_IN_C) && !self.of_c {
            if !given("write_consistency:") {
                yaml.push_str("  write_consistency: dc_one\n");
            }
            if !given("database") && self.kind == Kind::Redis && !self.embedded {
                yaml.push_str("  databases: 15\n");
            }
        }
        for line in self.lines.iter().filter(|line| !line.starts_with(REPLICATION)) {
            yaml.push_str(&format!("  {}\n", line.replace("{host}", &host.to_string())));
        }
        yaml
    }
}

pub struct Node {
    pub settings: NodeOptions,
    directory: TempDir,
    process: Option<Process>,
    /// Another process has taken over, or may have.
    is_replaced: bool,
}

impl Node {
    /// Starts a node and waits until it serves clients.
    #[track_caller]
    pub fn start(settings: NodeOptions) -> Node {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut node = Node { settings, directory, process: None, is_replaced: false };
        node.restart();
        node
    }

    /// Starts a node without waiting until it serves clients.
    pub fn start_unchecked(settings: NodeOptions) -> Node {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut node = Node { settings, directory, process: None, is_replaced: false };
        node.launch();
        node
    }

    /// Starts a node with default settings in front of this datastore.
    #[track_caller]
    pub fn before(datastore: &Datastore) -> Node {
        Node::start(NodeOptions::before(datastore))
    }

    /// Starts `dynomite datastore` for a node with these settings. Returns that process, and the settings of the node.
    #[track_caller]
    pub fn built_in_datastore(settings: NodeOptions) -> (Node, NodeOptions) {
        let address = settings.host.port(DATASTORE_PORT);
        let settings = NodeOptions { server: format!("{address}:1"), embedded: false, ..settings };
        let datastore = Node::start_unchecked(NodeOptions { options: vec!["datastore".into()], ..settings.clone() });
        until("the datastore answers", || Client::try_connect(address).is_ok());
        (datastore, settings)
    }

    /// Restarts it with the current `settings`.
    #[track_caller]
    pub fn restart(&mut self) {
        self.launch();
        let (address, kind) = (self.address(), self.settings.kind);
        until("the node serves", || {
            let process = self.process.as_mut().expect("just started");
            if let Some(status) = process.ended() {
                panic!("the node ended ({status}):\n{}\n{}", process.log(), self.settings.yaml());
            }
            within(self.settings.netns.as_deref(), || serves(address, kind))
        });
    }

    /// Writes the current `settings` to the file, which the running node does not notice.
    pub fn write_configuration(&self) -> PathBuf {
        if let Some(files) = &self.settings.init {
            return files.configuration.clone();
        }
        let conf = self.directory.path().join("node.yml");
        std::fs::write(&conf, self.settings.yaml()).expect("the configuration is written");
        conf
    }

    /// Starts the process without waiting.
    pub fn launch(&mut self) {
        self.process = None;
        let conf = self.write_configuration();
        let mut command = match &self.settings.netns {
            Some(netns) => netns.command(&self.settings.program),
            None => Command::new(&self.settings.program),
        };
        command.arg("-c").arg(&conf).args(&self.settings.options).current_dir(self.directory.path());
        command.env("XDG_STATE_HOME", self.state_home());
        command.envs(self.settings.variables.iter().map(|(name, value)| (name, value)));
        if self.settings.embedded {
            command.arg("--embedded-datastore");
        }
        self.process = Some(Process::start(&command, &self.directory.path().join("log")).expect("the node starts"));
    }

    /// Returns the parent of the node's default state directory.
    pub fn state_home(&self) -> PathBuf {
        self.directory.path().join("state")
    }

    /// Deletes the default state directory of a node that does not run, as if its disk were new.
    pub fn lose_state(&self) {
        std::fs::remove_dir_all(self.state_home()).expect("the node has made the directory");
    }

    pub fn address(&self) -> SocketAddr {
        self.settings.host.port(CLIENT_PORT)
    }

    pub fn peer_address(&self) -> SocketAddr {
        self.settings.host.port(if self.settings.init.is_some() { INIT_PEER_PORT } else { PEER_PORT })
    }

    pub fn stats_address(&self) -> SocketAddr {
        self.settings.host.port(STATS_PORT)
    }

    #[track_caller]
    pub fn client(&self) -> Client {
        self.connect(self.address()).logged_in(self.password())
    }

    pub fn password(&self) -> Option<&str> {
        self.settings.init.as_ref().map(|files| files.password.as_str())
    }

    /// Connects to one of its ports.
    #[track_caller]
    pub fn connect(&self, address: SocketAddr) -> Client {
        within(self.settings.netns.as_deref(), || Client::connect(address))
    }

    /// Returns true if a client gets a reply.
    pub fn serves(&self) -> bool {
        let password = self.settings.lines.iter().find_map(|line| line.strip_prefix("requirepass: "));
        within(self.settings.netns.as_deref(), || match password {
            Some(_) => Client::try_connect(self.address())
                .is_ok_and(|client| client.logged_in(password).ask("PING").text() == "PONG"),
            None => serves(self.address(), self.settings.kind),
        })
    }

    pub fn process(&self) -> &Process {
        self.process.as_ref().expect("the node runs")
    }

    pub fn log(&self) -> String {
        self.process().log()
    }

    /// Returns the body of the stats port's reply to `GET path`.
    #[track_caller]
    pub fn get(&self, path: &str) -> String {
        self.http("GET", path, &self.operator_headers()).1
    }

    /// The same for `POST path`.
    #[track_caller]
    pub fn post(&self, path: &str) -> String {
        self.http("POST", path, &(self.operator_headers() + "Content-Length: 0\r\n")).1
    }

    /// A node from `init` needs its token for changes, and for the names of keys.
    fn operator_headers(&self) -> String {
        let Some(files) = &self.settings.init else { return "Host: stats\r\n".to_owned() };
        let token = std::fs::read_to_string(files.configuration.with_file_name("admin_token")).expect("the token");
        format!("Host: stats\r\nAuthorization: Bearer {}\r\n", token.trim())
    }

    /// Returns the status and the body of the stats port's reply. `headers`: lines with their ends.
    #[track_caller]
    pub fn http(&self, method: &str, path: &str, headers: &str) -> (u16, String) {
        http(self.connect(self.stats_address()), method, path, headers)
    }

    /// Returns the first sample of a metric, whatever its labels are.
    pub fn metric(&self, name: &str) -> Option<u64> {
        let page = self.get("/metrics");
        let line = page.lines().find(|line| line.split(['{', ' ']).next() == Some(name))?;
        line.rsplit(' ').next()?.parse().ok()
    }

    pub fn has_log(&self) -> bool {
        self.log_figures()["enabled"] == 1
    }

    /// Returns the section `log` of the stats document.
    #[track_caller]
    pub fn log_figures(&self) -> serde_json::Value {
        serde_json::from_str::<serde_json::Value>(&self.get("/info")).expect("it is JSON")["log"].take()
    }

    /// Returns a number from the stats document, at any position in it.
    #[track_caller]
    pub fn stat(&self, name: &str) -> u64 {
        let info = self.get("/info");
        number(&info, name).unwrap_or_else(|| panic!("no number {name} in {info}"))
    }

    /// The same, for a node that may not serve yet.
    pub fn try_stat(&self, name: &str) -> Option<u64> {
        within(self.settings.netns.as_deref(), || Client::try_connect(self.stats_address())).ok()?;
        number(&self.get("/info"), name)
    }

    /// Lets another process take over the listening sockets. Returns its id, or what the node says.
    pub fn replace(&mut self) -> Result<i32, String> {
        self.is_replaced = true;
        let answer = self.post("/v1/restart");
        let pid = answer.strip_prefix("{\"pid\":").and_then(|rest| rest.trim_end().strip_suffix('}')?.parse().ok());
        pid.ok_or(answer)
    }

    /// Returns the processes that run in this node's directory. A command line would not do: it is empty during `execve`.
    pub fn processes(&self) -> Vec<i32> {
        let own = self.directory.path().canonicalize().expect("the directory exists");
        let pids = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = pids.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
        pids.filter(|pid| std::fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|cwd| cwd == own)).collect()
    }

    /// Returns false after `kill` and `stop`.
    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Waits until the process ends and returns its exit code.
    #[track_caller]
    pub fn ended(&mut self) -> Option<i32> {
        self.process.as_mut().expect("it was started").wait(TIMEOUT).expect("it ends").code()
    }

    /// Asks the process to stop and returns its exit code.
    #[track_caller]
    pub fn stop(&mut self) -> Option<i32> {
        let mut process = self.process.take().expect("the node runs");
        process.signal(Signal::SIGTERM);
        process.wait(TIMEOUT).expect("the node stops when asked").code()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if self.is_replaced {
            for pid in self.processes().into_iter().filter(|pid| Some(*pid) != self.process.as_ref().map(Process::pid))
            {
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
        }
        if let Some(process) = self.process.as_mut().filter(|_| std::thread::panicking()) {
            let log = process.log();
            let tail = log.len().saturating_sub(4000);
            eprintln!(
                "the node ({:?}) said last:\n{}",
                process.ended(),
                String::from_utf8_lossy(&log.as_bytes()[tail..])
            );
        }
    }
}

fn number(info: &str, name: &str) -> Option<u64> {
    let (_, rest) = info.split_once(&format!("\"{name}\":"))?;
    rest.split([',', '}', '\n']).next()?.trim().parse().ok()
}

#[track_caller]
fn http(mut client: Client, method: &str, path: &str, headers: &str) -> (u16, String) {
    client.send(format!("{method} {path} HTTP/1.1\r\n{headers}Connection: close\r\n\r\n").as_bytes());
    let answer = String::from_utf8_lossy(&client.rest()).into_owned();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or_else(|| panic!("no body: {answer:?}"));
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
    (status, body.to_string())
}

/// Returns true if the log of the node with this stats port is ready.
pub fn has_ready_log(stats: SocketAddr) -> bool {
    let Ok(client) = Client::try_connect(stats) else { return false };
    let info = http(client, "GET", "/info", "Host: stats\r\n").1;
    serde_json::from_str::<serde_json::Value>(&info).expect("JSON")["log"]["ready"] == 1
}

/// Returns true if a client gets a reply at this address.
pub fn serves(address: SocketAddr, kind: Kind) -> bool {
    let Ok(mut client) = Client::try_connect(address) else { return false };
    match kind {
        Kind::Redis => {
            client.try_send(b"*1\r\n$4\r\nPING\r\n").is_ok()
                && client.try_reply().is_ok_and(|reply| reply == Value::Simple("PONG".into()))
        }
        Kind::Memcached => {
            client.try_send(b"delete no-such-key\r\n").is_ok()
                && client.try_line().is_ok_and(|line| line == "NOT_FOUND")
        }
    }
}

/// Returns the daemon to test: `DYNOMITE_BINARY`, or one built now with the same profile as the tests.
pub fn dynomite() -> PathBuf {
    DAEMON.get_or_init(|| std::env::var_os("DYNOMITE_BINARY").map_or_else(build, PathBuf::from)).clone()
}

/// Chooses the result of `dynomite`. Call this before any node starts.
pub fn use_daemon(path: PathBuf) {
    DAEMON.set(path).expect("no daemon has been used yet");
}

static DAEMON: OnceLock<PathBuf> = OnceLock::new();

fn build() -> PathBuf {
    let test = std::env::current_exe().expect("a test knows its own path");
    let directory = test
        .strip_prefix(target())
        .ok()
        .and_then(|path| path.iter().next())
        .and_then(|name| name.to_str())
        .unwrap_or("debug");
    let profile = if directory == "debug" { "dev" } else { directory };
    let cargo = std::env::var("CARGO").unwrap_or_else(|_| "cargo".into());
    let mut command = Command::new(cargo);
    command.args(["build", "--quiet", "--package", "dynomite-user", "--bin", "dynomite", "--profile", profile]);
    let status = command.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/..")).status().expect("cargo runs");
    assert!(status.success(), "the daemon does not build");
    target().join(directory).join("dynomite")
}
