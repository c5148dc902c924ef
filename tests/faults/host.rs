//! One host: a node and its datastore in a network namespace, with their configuration, program and clock.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use crate::disk::StallableDisk;
use crate::network::Namespace;
use crate::process::{Process, wait_for};
use crate::resp;
use crate::ring::peer_address;
use crate::scenario::{Scenario, Step, Store};
use crate::store::Connection;

/// The addresses within a host's namespace.
pub const NODE: SocketAddr = local(8102);
const DATASTORE: SocketAddr = local(6379);
const STATS: SocketAddr = local(22222);
/// The state of a node that is no longer a member.
const LEFT: &str = "LEFT";

/// Longer than a node's default `timeout`, so that a client sees the node's own verdict on a request.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(8);

const fn local(port: u16) -> SocketAddr {
    SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, port))
}

/// The programs under test, and their settings.
#[derive(clap::Args, Clone)]
pub struct Programs {
    /// The daemon under test [default: that of this checkout]
    #[arg(long)]
    pub daemon: PathBuf,
    /// The daemon of the last release, for the scenarios that upgrade a cluster
    #[arg(long)]
    pub previous: Option<PathBuf>,
    /// The datastore for the scenarios of Redis
    #[arg(long, default_value = "redis-server")]
    pub datastore: PathBuf,
    /// The datastore for the scenarios of memcached, 1.6.27 or later [default: that of `cargo xtask test`]
    #[arg(long, default_value = "memcached", hide_default_value = true)]
    pub memcached: PathBuf,
    /// An option for the configuration of every node, such as compare_percent=0; an empty value removes the option
    #[arg(long = "option", value_name = "KEY=VALUE")]
    pub options: Vec<String>,
}

impl Programs {
    /// Returns the daemon under test, or that of the last release.
    pub fn of(&self, is_upgraded: bool) -> Result<&Path> {
        if is_upgraded { Ok(&self.daemon) } else { self.previous.as_deref().context("this upgrade needs --previous") }
    }

    /// Returns each daemon that was given, with the name of its option.
    pub fn daemons(&self) -> impl Iterator<Item = (&'static str, &Path)> {
        let previous = self.previous.as_deref().map(|path| ("previous", path));
        [("daemon", self.daemon.as_path())].into_iter().chain(previous)
    }

    /// Returns the program of a datastore, with the name of its option.
    pub fn datastore_for(&self, store: Store) -> (&'static str, &Path) {
        match store {
            Store::Redis => ("datastore", &self.datastore),
            Store::Memcached => ("memcached", &self.memcached),
        }
    }

    pub fn has_earlier_release(&self) -> bool {
        self.daemons().count() > 1
    }
}

/// An entry of `/v1/ring`.
#[derive(serde::Deserialize)]
struct KnownNode {
    address: String,
    state: String,
    tokens: Vec<u32>,
}

pub struct Host {
    pub node: Process,
    pub datastore: Process,
    pub namespace: Namespace,
    /// The schedule has stopped or paused one of the two processes. Clients note that in the history.
    pub is_down: Arc<AtomicBool>,
    /// The node's disk, if the schedule stalls it.
    pub stallable_disk: Option<StallableDisk>,
    /// The daemon under test is at the node's path.
    is_upgraded: bool,
    store: Store,
    directory: PathBuf,
}

impl Host {
    /// Prepares the host's files in the directory. No process runs yet.
    pub fn new(
        index: usize,
        scenario: &Scenario,
        programs: &Programs,
        directory: PathBuf,
        namespace: Namespace,
    ) -> Result<Host> {
        let mut node = Process::new(&directory.join("dynomite"), "node", &directory, namespace.clone())?;
        if scenario.schedule().iter().any(|step| matches!(step, Step::Overload(..))) {
            // The usual disk is smaller than the log that such a load makes.
            crate::sandbox::mount_disk(&node.disk, 512 << 20)?;
        }
        fs::write(directory.join("node.yml"), configuration(index, scenario, &programs.options)?)?;
        node.command.args(["-c", "node.yml", "-p"]).arg(directory.join("node.pid"));

        let (store, port) = (scenario.store, DATASTORE.port().to_string());
        let mut datastore = Process::new(programs.datastore_for(store).1, "datastore", &directory, namespace.clone())?;
        match store {
            Store::Redis => {
                datastore.command.args(["--port", &port, "--protected-mode", "no", "--save", ""]);
                datastore.command.args(["--appendonly", if scenario.has_aof { "yes" } else { "no" }]);
                datastore.command.arg("--dir").arg(&datastore.disk);
            }
            // -I: the largest item, for `Step::LargeWrite`.
            Store::Memcached => _ = datastore.command.args(["-u", "root", "-p", &port, "-t", "2", "-I", "4m"]),
        }

        if scenario.has_skew(index) {
            fs::write(directory.join("clock"), "+0")?;
            // libfaketime allocates while it starts, and jemalloc reads the clock while it starts. With the C library
            // before jemalloc, Redis uses the ordinary allocator, and neither waits for the other.
            let preload = format!("{}:libc.so.6", faketime_library()?.display());
            for command in [&mut node.command, &mut datastore.command] {
                command.env("LD_PRELOAD", &preload).env("FAKETIME_TIMESTAMP_FILE", directory.join("clock"));
                command.env("FAKETIME_CACHE_DURATION", "1").env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
                command.env("FAKETIME_FORCE_MONOTONIC_FIX", "0");
            }
        }
        let is_stalled = scenario.schedule().contains(&Step::StallDisk(index));
        let stallable_disk = is_stalled.then(|| StallableDisk::mount(&node.disk)).transpose()?;
        let is_down = Arc::default();
        let mut host =
            Host { node, datastore, namespace, is_down, stallable_disk, is_upgraded: false, store, directory };
        host.install(programs, !scenario.is_upgrade)?;
        Ok(host)
    }

    /// Puts the last release or the daemon under test at the node's path, as a package manager does. A running node is
    /// not affected.
    pub fn install(&mut self, programs: &Programs, is_upgraded: bool) -> Result<()> {
        let program = programs.of(is_upgraded)?;
        self.is_upgraded = is_upgraded;
        let path = self.directory.join("dynomite");
        let _ = fs::remove_file(&path);
        let placed = fs::hard_link(program, &path).or_else(|_| fs::copy(program, &path).map(drop));
        placed.with_context(|| format!("cannot install {}", program.display()))
    }

    /// Returns true if the process that serves runs the program that is installed.
    pub fn runs_installed_program(&self) -> bool {
        let inode = |path: PathBuf| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
        let running = self.serving_process().and_then(|pid| inode(format!("/proc/{pid}/exe").into()));
        running.is_some() && running == inode(self.directory.join("dynomite"))
    }

    pub fn runs_upgraded_program(&self) -> bool {
        self.is_upgraded && self.runs_installed_program()
    }

    /// Returns false if no new process takes over.
    pub fn hot_restart(&mut self) -> bool {
        let predecessor = self.serving_process();
        self.node.signal(Signal::SIGUSR2);
        let mut successor = None;
        wait_for(|| {
            successor = self.serving_process().filter(|pid| Some(*pid) != predecessor);
            successor.is_some()
        });
        successor.map(|successor| self.node.add_successor(successor)).is_some()
    }

    /// Kills both processes and empties their disks.
    pub fn destroy(&mut self) -> Result<()> {
        self.is_down.store(true, Ordering::Relaxed);
        self.node.kill();
        self.datastore.kill();
        self.node.empty_disk()?;
        Ok(self.datastore.empty_disk()?)
    }

    /// Copies the node's state directory and the datastore's files.
    pub fn save_snapshot(&self, has_aof: bool) -> Result<()> {
        ensure!(!self.node.is_up(), "a snapshot needs a node that is stopped");
        let saves = || self.ask_redis(&["SAVE"]).is_ok();
        ensure!(has_aof || self.store == Store::Memcached || wait_for(saves), "the datastore does not save its keys");
        self.node.save_disk()?;
        self.datastore.save_disk()?;
        // Until the snapshot is restored, a datastore without an append-only file still restarts empty.
        if !has_aof {
            self.datastore.empty_disk()?;
        }
        Ok(())
    }

    /// Kills both processes, and puts the files of the last snapshot on their disks.
    pub fn restore_snapshot(&mut self) -> Result<()> {
        self.is_down.store(true, Ordering::Relaxed);
        self.node.restore_disk()?;
        self.datastore.restore_disk()
    }

    pub fn open_log_directory(&self) -> Result<File> {
        let mut entries = fs::read_dir(&self.node.disk)?.flatten();
        let log = entries.find(|entry| entry.file_name().to_string_lossy().starts_with("log-"));
        Ok(File::open(log.context("a node has no log on its disk")?.path())?)
    }

    fn serving_process(&self) -> Option<Pid> {
        fs::read_to_string(self.directory.join("node.pid")).ok()?.trim().parse().ok().map(Pid::from_raw)
    }

    /// Sets the clock, and waits until a running process shows it: a skew without effect would pass any check.
    pub fn skew(&self, seconds: i64) -> Result<()> {
        let next = self.directory.join("clock.next");
        fs::write(&next, format!("{seconds:+}"))?;
        fs::rename(next, self.directory.join("clock"))?;
        let (process, time): (_, fn(&Host) -> Option<i64>) = match self.store {
            Store::Redis => (&self.datastore, Host::time_of_redis),
            // memcached reads the wall clock only when it starts.
            Store::Memcached => (&self.node, Host::time_of_node),
        };
        let offset = || Some(time(self)? - SystemTime::UNIX_EPOCH.elapsed().ok()?.as_secs() as i64);
        let has_effect = || offset().is_some_and(|offset| (offset - seconds).abs() <= 1);
        ensure!(!process.is_up() || wait_for(has_effect), "libfaketime does not change the host's clock");
        Ok(())
    }

    fn time_of_redis(&self) -> Option<i64> {
        self.ask_redis(&["TIME"]).ok()?.texts().first()?.parse().ok()
    }

    fn time_of_node(&self) -> Option<i64> {
        let reply = self.request("GET", "/info").ok()?;
        serde_json::from_str::<serde_json::Value>(reply.split_once("\r\n\r\n")?.1).ok()?["timestamp"].as_i64()
    }

    pub fn ask_redis(&self, words: &[&str]) -> io::Result<resp::Reply> {
        self.namespace.run(|| resp::Connection::open(DATASTORE, REPLY_TIMEOUT))?.query(words)
    }

    pub fn connect_node(&self) -> io::Result<Connection> {
        self.namespace.run(|| Connection::open(self.store, NODE))
    }

    pub fn connect_datastore(&self) -> io::Result<Connection> {
        self.namespace.run(|| Connection::open(self.store, DATASTORE))
    }

    pub fn is_ready(&self) -> bool {
        self.request("GET", "/readyz").is_ok_and(|reply| reply.starts_with("HTTP/1.1 200"))
    }

    /// A node that does not answer is neither ready nor unready.
    pub fn is_unready(&self) -> bool {
        self.request("GET", "/readyz").is_ok_and(|reply| reply.starts_with("HTTP/1.1 503"))
    }

    pub fn has_log(&self) -> Option<bool> {
        let is_on = |line: &str| line.starts_with("dynomite_log_enabled") && line.ends_with(" 1");
        self.request("GET", "/metrics").ok().map(|reply| reply.lines().any(is_on))
    }

    pub fn metric(&self, name: &str) -> Option<u64> {
        let reply = self.request("GET", "/metrics").ok()?;
        reply.lines().find(|line| line.split([' ', '{']).next() == Some(name))?.rsplit(' ').next()?.parse().ok()
    }

    /// Returns the address and the tokens of each member that the node knows.
    pub fn ring(&self) -> Option<BTreeSet<(String, Vec<u32>)>> {
        let members = self.known_nodes()?.into_iter().filter(|node| node.state != LEFT);
        Some(members.map(|node| (node.address, node.tokens)).collect())
    }

    pub fn has_left(&self) -> bool {
        self.request("GET", "/v1/state").is_ok_and(|reply| reply.contains(&format!("\"{LEFT}\"")))
    }

    fn known_nodes(&self) -> Option<Vec<KnownNode>> {
        serde_json::from_str(self.request("GET", "/v1/ring").ok()?.split_once("\r\n\r\n")?.1).ok()
    }

    pub fn request(&self, method: &str, path: &str) -> io::Result<String> {
        self.namespace.run(|| {
            let mut stream = TcpStream::connect_timeout(&STATS, REPLY_TIMEOUT)?;
            stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
            write!(stream, "{method} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n")?;
            let mut reply = String::new();
            stream.read_to_string(&mut reply)?;
            Ok(reply)
        })
    }

    /// Runs `dynomite admin` on the host.
    pub fn admin(&self, arguments: &[&str]) -> io::Result<Output> {
        let mut command = Command::new(self.directory.join("dynomite"));
        command.args(["admin", "-a", &STATS.to_string()]).args(arguments);
        self.namespace.run(|| command.output())
    }

    /// Changes the node's file. A running node is not affected.
    pub fn set_option(&self, key: &str, value: &str) -> io::Result<()> {
        let (path, start) = (self.directory.join("node.yml"), format!("  {key}: "));
        let text = fs::read_to_string(&path)?;
        let kept: Vec<&str> = text.lines().filter(|line| !line.starts_with(&start)).collect();
        fs::write(path, format!("{}\n{start}{value}\n", kept.join("\n")))
    }
}

/// Returns a node's configuration file. Timeouts and the settings of replication are the defaults.
fn configuration(index: usize, scenario: &Scenario, options: &[String]) -> Result<String> {
    let ring = scenario.ring();
    let place = ring.places[index];
    let mut settings = BTreeMap::from([
        ("datacenter", format!("dc{}", place.datacenter)),
        ("rack", format!("rack{}", place.rack)),
        ("tokens", place.token().to_string()),
        ("listen", NODE.to_string()),
        ("stats_listen", STATS.to_string()),
        ("dyn_listen", peer_address(index)),
        ("dyn_seeds", ring.seeds(index)),
        ("servers", format!("['{DATASTORE}:1']")),
        ("read_consistency", scenario.level.name().into()),
        ("write_consistency", scenario.level.name().into()),
        ("state_directory", "node.disk".into()),
        // Two workers on every machine, so that a scenario means the same everywhere.
        ("workers", "2".into()),
        // The clients move to the new process within a scenario.
        ("handover_seconds", "1".into()),
        // The fast path attaches to cgroups, which the sandbox shares with the machine.
        ("kernel", "{mode: 'off'}".into()),
    ]);
    if scenario.store == Store::Memcached {
        settings.insert("data_store", "1".into());
    }
    if scenario.changes_members() {
        settings.insert("enable_gossip", "true".into());
    }
    for option in scenario.options.iter().copied().chain(options.iter().map(String::as_str)) {
        let (key, value) = option.split_once('=').with_context(|| format!("--option {option}: expected KEY=VALUE"))?;
        settings.insert(key, value.into());
    }
    settings.retain(|_, value| !value.is_empty());
    Ok(settings.iter().fold("dyn_o_mite:\n".into(), |text, (key, value)| format!("{text}  {key}: {value}\n")))
}

fn faketime_library() -> Result<PathBuf> {
    let multiarch = format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
    let directories = [&multiarch, "/usr/lib64", "/usr/lib", "/usr/local/lib"];
    let mut paths = directories.into_iter().map(|directory| Path::new(directory).join("faketime/libfaketimeMT.so.1"));
    paths.find(|path| path.exists()).context("clock skew needs libfaketime, which is not installed")
}
