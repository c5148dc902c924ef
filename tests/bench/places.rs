//! The servers that are measured: the datastore itself, this node, and others in front of the same datastore.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use dynomite_tests::address::{CLIENT_PORT, Host};
use dynomite_tests::node::serves;
use dynomite_tests::process::Process;
use dynomite_tests::until::{TIMEOUT, holds_within};
use dynomite_tests::{Datastore, Kind, Node, NodeOptions};
use rustls::ClientConfig;
use tempfile::TempDir;

use crate::load::KeyFilter;

/// A server that answers requests.
pub struct Server {
    pub name: &'static str,
    pub address: SocketAddr,
    /// `None`: plaintext.
    pub tls: Option<Arc<ClientConfig>>,
    /// Each connection begins with AUTH.
    pub password: Option<String>,
    /// For a client that asks the owner of each key: the nodes with their keys. Empty: `address` is asked for all.
    pub owners: Vec<(SocketAddr, KeyFilter)>,
    runs: Runs,
    /// Processes that work for it, too.
    helpers: Vec<i32>,
}

enum Runs {
    Elsewhere,
    Node(Box<Node>),
    Other(Process, #[expect(dead_code, reason = "its configuration lies there")] TempDir),
}

impl Server {
    pub fn direct(datastore: &Datastore) -> Server {
        Server::at("direct", datastore.address(), None).with_help_of(vec![datastore.process().pid()])
    }

    /// Counts the processor time of these processes, too.
    pub fn with_help_of(self, helpers: Vec<i32>) -> Server {
        Server { helpers, ..self }
    }

    /// All processes that work on its requests, as far as they are known.
    pub fn processes(&self) -> Vec<i32> {
        self.helpers.iter().copied().chain(self.pid()).collect()
    }

    /// The process that clients connect to, if it was started for this server.
    pub fn pid(&self) -> Option<i32> {
        self.process().map(Process::pid)
    }

    /// Another port of a server that is measured in plaintext, too, or that the caller keeps running.
    pub fn with_tls(name: &'static str, address: SocketAddr, config: Arc<ClientConfig>) -> Server {
        Server::at(name, address, Some(config))
    }

    /// A node that asks for a password. The caller keeps it running.
    pub fn with_password(name: &'static str, address: SocketAddr, password: String) -> Server {
        Server { password: Some(password), ..Server::at(name, address, None) }
    }

    /// The nodes of a cluster, for a client that knows the owners of the keys. The caller keeps the nodes running.
    pub fn owners(name: &'static str, owners: Vec<(SocketAddr, KeyFilter)>) -> Server {
        Server { owners: owners.clone(), ..Server::at(name, owners[0].0, None) }
    }

    fn at(name: &'static str, address: SocketAddr, tls: Option<Arc<ClientConfig>>) -> Server {
        Server { name, address, tls, password: None, owners: Vec::new(), runs: Runs::Elsewhere, helpers: Vec::new() }
    }

    /// A Dynomite, ours or the C one.
    pub fn node(name: &'static str, settings: NodeOptions) -> Server {
        Server::of(name, Node::start(settings))
    }

    /// A node that is already running.
    pub fn of(name: &'static str, node: Node) -> Server {
        let place = Server::at(name, node.address(), None);
        Server { runs: Runs::Node(Box::new(node)), ..place }
    }

    pub fn nutcracker(program: &Path, datastore: &Datastore) -> Result<Server> {
        let directory = tempfile::tempdir()?;
        let address = Host::fresh().port(CLIENT_PORT);
        let conf = directory.path().join("nutcracker.yml");
        let yaml = format!(
            "pool:\n  listen: {address}\n  hash: fnv1a_64\n  distribution: ketama\n  redis: true\n  preconnect: true\n  auto_eject_hosts: false\n  \
             server_connections: 1\n  servers:\n  - {}\n",
            datastore.server()
        );
        std::fs::write(&conf, yaml)?;
        let mut command = Command::new(program);
        let stats = Host::fresh();
        command
            .arg("-c")
            .arg(&conf)
            // Debian's build logs to a directory that only its installed package has.
            .args(["-a", &stats.0.to_string(), "-s", "18222", "-m", "16384", "-o", "nutcracker.log"])
            .current_dir(directory.path());
        Server::start("nutcracker", &command, address, directory)
    }

    /// The proxy of `--other`.
    pub fn other(script: &str, datastore: &Datastore) -> Result<Server> {
        let address = Host::fresh().port(CLIENT_PORT);
        let mut command = Command::new("sh");
        command
            .args(["-c", script])
            .env("LISTEN", address.to_string())
            .env("DATASTORE", datastore.address().to_string());
        Server::start("other", &command, address, tempfile::tempdir()?)
    }

    fn start(name: &'static str, command: &Command, address: SocketAddr, directory: TempDir) -> Result<Server> {
        let process = Process::start(command, &directory.path().join("log"))?;
        holds_within(TIMEOUT, || serves_get(address))
            .then_some(())
            .with_context(|| format!("{name} does not serve"))?;
        Ok(Server { runs: Runs::Other(process, directory), ..Server::at(name, address, None) })
    }

    fn process(&self) -> Option<&Process> {
        match &self.runs {
            Runs::Elsewhere => None,
            Runs::Node(node) => Some(node.process()),
            Runs::Other(process, _) => Some(process),
        }
    }

    /// Returns the node, if this server is one.
    pub fn as_node(&self) -> Option<&Node> {
        match &self.runs {
            Runs::Node(node) => Some(node),
            _ => None,
        }
    }

    /// Processor time used by the server process itself.
    pub fn cpu(&self) -> Option<Duration> {
        self.process().map(Process::cpu)
    }

    /// Resident memory in bytes, if the server is a process of its own.
    pub fn rss(&self) -> Option<usize> {
        self.process().map(Process::rss)
    }
}

/// Old versions of nutcracker do not answer PING.
fn serves_get(address: SocketAddr) -> bool {
    serves(address, Kind::Redis)
        || dynomite_tests::Client::try_connect(address).is_ok_and(|mut client| {
            client.try_send(b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n").is_ok() && client.try_reply().is_ok()
        })
}

/// Returns the absolute path of a program that will be started in another directory.
pub fn absolute(program: &Path) -> PathBuf {
    std::path::absolute(program).unwrap_or_else(|_| program.to_path_buf())
}
