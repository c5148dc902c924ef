//! A real datastore: redis-server or memcached on its own address. It can be paused, killed and restarted.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use tempfile::TempDir;

use crate::address::{DATASTORE_PORT, Host};
use crate::client::Client;
use crate::need::{find, need, skip, tools};
use crate::netns::{Netns, within};
use crate::process::Process;
use crate::until::until;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Redis,
    Memcached,
}

pub struct Datastore {
    pub kind: Kind,
    pub host: Host,
    /// The network namespace in which it runs, if not that of the test.
    pub netns: Option<Arc<Netns>>,
    /// The password with which `client` logs in.
    pub password: Option<String>,
    program: PathBuf,
    options: Vec<String>,
    directory: TempDir,
    process: Option<Process>,
}

thread_local! {
    /// The program that this test starts in place of the system's Redis.
    static NEWER: RefCell<Option<PathBuf>> = const { RefCell::new(None) };
}

/// Runs a test with Valkey 9 and with Redis 8, which `cargo xtask test` installs.
pub fn with_newer(test: impl Fn()) {
    for program in ["valkey-server", "redis-server"].into_iter().filter_map(newer) {
        println!("with {}", program.display());
        NEWER.set(Some(program));
        test();
        NEWER.set(None);
    }
}

/// Returns one of these programs, or reports that it is missing.
pub fn newer(package: &str) -> Option<PathBuf> {
    installed(tools().join(package).join("bin").join(package))
}

/// Returns a memcached that can have the log, which `cargo xtask test` installs, or reports that it is missing.
pub fn newer_memcached() -> Option<PathBuf> {
    installed(tools().join("bin/memcached"))
}

fn installed(program: PathBuf) -> Option<PathBuf> {
    if !program.is_file() {
        skip(&format!("{} is missing", program.display()));
    }
    Some(program).filter(|program| program.is_file())
}

impl Datastore {
    /// Starts a datastore, or reports that the test is skipped.
    pub fn start(kind: Kind) -> Option<Datastore> {
        Datastore::start_with(kind, &[])
    }

    /// Starts a datastore with additional options.
    pub fn start_with(kind: Kind, options: &[&str]) -> Option<Datastore> {
        Datastore::start_at(kind, options, Host::fresh(), None)
    }

    /// Starts a datastore at a given address, possibly in another network namespace.
    pub fn start_at(kind: Kind, options: &[&str], host: Host, netns: Option<Arc<Netns>>) -> Option<Datastore> {
        let program = match kind {
            Kind::Redis => NEWER
                .with_borrow(Clone::clone)
                .or_else(|| find("redis-server"))
                .or_else(|| find("valkey-server"))
                .or_else(|| need("redis-server"))?,
            Kind::Memcached => need("memcached")?,
        };
        Some(Datastore::start_program(kind, program, options, host, netns))
    }

    /// The same with a given program.
    pub fn start_program(
        kind: Kind,
        program: PathBuf,
        options: &[&str],
        host: Host,
        netns: Option<Arc<Netns>>,
    ) -> Datastore {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let options = options.iter().map(ToString::to_string).collect();
        let mut datastore = Datastore { kind, host, netns, password: None, program, options, directory, process: None };
        datastore.restart();
        datastore
    }

    pub fn redis() -> Option<Datastore> {
        Datastore::start(Kind::Redis)
    }

    pub fn memcached() -> Option<Datastore> {
        Datastore::start(Kind::Memcached)
    }

    /// Starts a memcached that can have the log, with additional options.
    pub fn newer_memcached(options: &[&str]) -> Option<Datastore> {
        Some(Datastore::start_program(Kind::Memcached, newer_memcached()?, options, Host::fresh(), None))
    }

    pub fn address(&self) -> SocketAddr {
        self.host.port(DATASTORE_PORT)
    }

    /// Returns the entry for `servers:`, including the weight.
    pub fn server(&self) -> String {
        format!("{}:1", self.address())
    }

    /// Opens a connection that bypasses the node.
    #[track_caller]
    pub fn client(&self) -> Client {
        within(self.netns.as_deref(), || Client::connect(self.address())).logged_in(self.password.as_deref())
    }

    pub fn process(&self) -> &Process {
        self.process.as_ref().expect("the datastore runs")
    }

    /// Kills it. Its connections are reset or closed.
    pub fn kill(&mut self) {
        self.process = None;
    }

    pub fn program(&self) -> &Path {
        &self.program
    }

    pub fn restart_as(&mut self, program: PathBuf) {
        self.program = program;
        self.restart();
    }

    /// Restarts it with further options, without data.
    pub fn restart_with(&mut self, options: &[&str]) {
        self.options.extend(options.iter().map(ToString::to_string));
        self.restart();
    }

    /// Restarts it without the RDB file that SAVE or a reload has left.
    pub fn restart_empty(&mut self) {
        self.kill();
        let _ = std::fs::remove_file(self.directory.path().join("dump.rdb"));
        self.restart();
    }

    /// Restarts it at the same address, with only the data of its RDB file.
    pub fn restart(&mut self) {
        self.kill();
        let mut command = match &self.netns {
            Some(netns) => netns.command(&self.program),
            None => Command::new(&self.program),
        };
        let (host, port) = (self.host.0.to_string(), DATASTORE_PORT.to_string());
        match self.kind {
            Kind::Redis => {
                command.args([
                    "--bind",
                    &host,
                    "--port",
                    &port,
                    "--save",
                    "",
                    "--appendonly",
                    "no",
                    // A node's first checkpoint would otherwise come five seconds after its start.
                    "--repl-diskless-sync-delay",
                    "0",
                    "--maxclients",
                    "20000",
                    // Clients in a separate network namespace do not come from loopback.
                    "--protected-mode",
                    "no",
                ]);
                command.args(["--dir"]).arg(self.directory.path());
            }
            // With another user than root it would no longer end with the test, because changing the user resets
            // PR_SET_PDEATHSIG. One thread is fast enough for tests. -c: one test opens many clients.
            Kind::Memcached => {
                command.args(["-u", "root", "-l", &host, "-p", &port, "-U", "0", "-t", "1", "-c", "4096"]);
            }
        }
        command.args(&self.options);
        let process = Process::start(&command, &self.directory.path().join("log")).expect("the datastore starts");
        self.process = Some(process);
        let (netns, address) = (self.netns.as_deref(), self.address());
        until("the datastore answers", || within(netns, || Client::try_connect(address).is_ok()));
    }

    /// Suspends the process. Its connections stay open, but nothing is answered.
    pub fn pause(&self) {
        self.process().pause();
    }

    pub fn resume(&self) {
        self.process().resume();
    }
}
