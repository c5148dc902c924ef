//! Performs the writer's orders for its checkpoints: fetches RDB files from the datastore, and has `reloads` give them back.
//! Owns: the thread for that, and the conditions under which a datastore can have a checkpoint.

use std::fs::{self, File};
use std::io::{self, BufReader, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use dynomite_log::checkpoint::{Answer, Order, RdbFile};
use dynomite_mode::ModeEnvironment as _;
use dynomite_protocol::Databases;
use dynomite_protocol::resp::info_fields::value_of;
use dynomite_protocol::resp::notifications::OWN_KEYS;
use dynomite_replication::Conversation;
use dynomite_replication::healing::required_commands::names_denial;

use super::reloads::{self, Reload};
use crate::daemon::cluster::Cluster;
use crate::daemon::{conversation, rdb, state_file};
use crate::log_writer::{Checkpointer, rdb_path};
use crate::private_files;

const PERIOD: Duration = Duration::from_secs(1);
/// A file is synced after so many bytes, so that no sync of the log waits for much of it.
const SYNC_BYTES: u64 = 4 << 20;
/// A checkpoint leaves a sixteenth of its disk to the log, and at most so much.
const RESERVE_BYTES_MAX: u64 = 64 << 20;

/// A reason that will not pass by itself.
#[derive(Debug)]
struct Impossible(String);

impl std::fmt::Display for Impossible {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(&self.0)
    }
}

impl std::error::Error for Impossible {}

struct Worker {
    cluster: Arc<Cluster>,
    directory: PathBuf,
    is_wanted: Weak<()>,
    reload: Option<Reload>,
    /// A reload that was cut short may have left the datastore a replica.
    may_be_replica: bool,
}

pub fn start(cluster: Arc<Cluster>) -> Checkpointer {
    let ((orders, received), (answer, answers), is_wanted) = (channel(), channel(), Arc::new(()));
    let directory = state_file::path(&cluster.config, "log");
    let worker =
        Worker { cluster, directory, is_wanted: Arc::downgrade(&is_wanted), reload: None, may_be_replica: true };
    let thread = std::thread::Builder::new().name("checkpoints".to_owned());
    thread.spawn(move || worker.run(&received, &answer)).expect("the thread of the checkpoints can be started");
    Checkpointer { orders, answers, is_wanted }
}

/// Returns true for an error that the datastore will not repeat when it is back or idle.
fn is_passing(error: &io::Error) -> bool {
    error.kind() != io::ErrorKind::Other || ["LOADING", "BUSY"].iter().any(|word| error.to_string().contains(word))
}

impl Worker {
    fn run(mut self, orders: &Receiver<Order>, answers: &Sender<Answer>) {
        while self.is_wanted.strong_count() > 0 {
            if self.may_be_replica && self.reload.is_none() {
                let ended = self.connect().and_then(|mut datastore| reloads::end_abandoned(&mut datastore));
                self.may_be_replica = ended.is_err_and(|error| is_passing(&error));
            }
            let answer = match orders.recv_timeout(PERIOD) {
                Ok(order) if self.is_wanted.strong_count() > 0 => self.perform(order),
                Err(RecvTimeoutError::Timeout) => {
                    self.reload.iter_mut().for_each(Reload::keep_alive);
                    continue;
                }
                _ => return,
            };
            answer.into_iter().for_each(|answer| _ = answers.send(answer));
        }
    }

    fn perform(&mut self, order: Order) -> Option<Answer> {
        match order {
            Order::Take { number } => Some(self.attempt(|worker, datastore| worker.take(datastore, number))),
            Order::Discard { number } => fs::remove_file(rdb_path(&self.directory, number)).ok().and(None),
            Order::Load(file) => Some(self.attempt(|worker, datastore| worker.load(datastore, file))),
            Order::Revive(revivals) => {
                let databases = self.databases();
                self.reload.iter_mut().for_each(|reload| reload.revive(&revivals, databases));
                None
            }
            Order::Promote => {
                let Some(mut reload) = self.reload.take() else { return Some(Answer::Interrupted) };
                let has_all = reload.await_datastore();
                let ended = self.connect().and_then(|mut datastore| reload.end(&mut datastore));
                self.may_be_replica = ended.is_err();
                Some(if has_all.and(ended).is_ok() { Answer::Done } else { Answer::Interrupted })
            }
        }
    }

    fn connect(&self) -> io::Result<Conversation> {
        conversation::with_server(&self.cluster.config, &self.cluster.config.datastore.address, rdb::TIMEOUT)
    }

    fn databases(&self) -> Databases {
        self.cluster.control.replication.mode.served(self.cluster.config.served_databases())
    }

    /// An error counts as a failure only if the datastore's process has outlived it.
    fn attempt(&mut self, work: impl FnOnce(&mut Worker, &mut Conversation) -> anyhow::Result<Answer>) -> Answer {
        let greet = |worker: &Worker| {
            let mut datastore = worker.connect()?;
            // A datastore that loads its own file answers INFO, and refuses PING.
            let process =
                value_of(&datastore.ask(&["PING"]).and_then(|_| datastore.ask(&["INFO", "server"]))?, "run_id");
            io::Result::Ok((datastore, process))
        };
        let (mut datastore, process) = match greet(self) {
            Ok(greeted) => greeted,
            Err(error) if is_passing(&error) => return Answer::Interrupted,
            Err(error) => return Answer::Failed(format!("the datastore refuses the connection: {error}")),
        };
        match work(self, &mut datastore).map_err(anyhow::Error::downcast) {
            Ok(answer) => answer,
            Err(Ok(Impossible(why))) => Answer::Impossible(why),
            Err(Err(error)) if greet(self).is_ok_and(|(_, now)| now == process) => Answer::Failed(format!("{error:#}")),
            Err(Err(_)) => Answer::Interrupted,
        }
    }

    fn take(&self, datastore: &mut Conversation, number: u64) -> anyhow::Result<Answer> {
        self.prepare_reload(datastore)?;
        // A datastore may give a new replica the file that it is writing for another one, and that file is too old.
        while value_of(&datastore.ask(&["INFO", "persistence"])?, "rdb_bgsave_in_progress").as_deref() == Some("1") {
            ensure!(self.is_wanted.strong_count() > 0, "the node has closed its log");
            std::thread::sleep(PERIOD / 10);
        }
        let (config, path) = (&self.cluster.config, rdb_path(&self.directory, number));
        let fetch = || {
            let mut sink =
                Sink { file: private_files::create(&path)?, worker: self, crc32: Default::default(), bytes: 0 };
            sink.check_room()?;
            let stream = conversation::datastore_stream(config, &config.datastore.address, rdb::TIMEOUT)?;
            rdb::fetch(config, BufReader::new(stream), &mut sink)?;
            sink.file.sync_data()?;
            Ok(Answer::Taken(RdbFile { number, bytes: sink.bytes, crc32: sink.crc32.finalize() }))
        };
        fetch().map_err(|error: anyhow::Error| {
            _ = fs::remove_file(&path);
            if names_denial(&format!("{error:#}")) { Impossible(format!("{error:#}")).into() } else { error }
        })
    }

    fn load(&mut self, datastore: &mut Conversation, file: RdbFile) -> anyhow::Result<Answer> {
        // The checkpoint stays, because the operator can remove these causes.
        let listener = self.prepare_reload(datastore).map_err(|error| anyhow!("{error:#}"))?;
        let path = rdb_path(&self.directory, file.number);
        // A Redis exits when its master sends a damaged file.
        if reloads::checksum(&path).ok() != Some((file.bytes, file.crc32)) {
            bail!(Impossible(format!("{} is damaged or missing", path.display())));
        }
        self.may_be_replica = true;
        let mut reload = Reload::prepare(datastore, self.databases())?;
        match reload.load(datastore, &listener, &path, &self.is_wanted) {
            Ok(()) => self.reload = Some(reload),
            // The next process may have begun its own reload.
            Err(error) if self.is_wanted.strong_count() == 0 => return Err(error),
            Err(error) => {
                _ = self.connect().and_then(|mut datastore| reload.end(&mut datastore));
                return Err(error);
            }
        }
        Ok(Answer::Done)
    }

    /// Returns the port from which the datastore could get a checkpoint, or says why it cannot get one.
    fn prepare_reload(&self, datastore: &mut Conversation) -> anyhow::Result<TcpListener> {
        // These arguments are invalid, so a datastore that has the commands changes nothing.
        for words in [&["REPLICAOF", "-", "-"][..], &["CONFIG", "SET", "-", "-"], &["CONFIG", "GET", "-"]] {
            if datastore.ask(words).is_err_and(|error| names_denial(&error.to_string())) {
                bail!(Impossible(format!("the datastore denies {}", words.join(" ").trim_end_matches([' ', '-']))));
            }
        }
        if let Some(number) = self.foreign_database(datastore)? {
            bail!(Impossible(format!("the datastore has keys of another program in database {number}")));
        }
        let client = datastore.ask(&["CLIENT", "INFO"]).context("the datastore refuses CLIENT INFO")?;
        let seen = client.split(' ').find_map(|field| field.strip_prefix("addr=")?.parse::<SocketAddr>().ok());
        // A datastore behind a unix socket is on this host.
        let address = seen.map_or(IpAddr::V4(Ipv4Addr::LOCALHOST), |seen| seen.ip());
        if self.cluster.config.has_datastore_tls() && !address.is_loopback() {
            bail!(Impossible("the datastore is on another host and has TLS, which a reload would lack".to_owned()));
        }
        let why =
            |_| Impossible(format!("the datastore knows this node as {address}, which is no address of its host"));
        Ok(TcpListener::bind((address, 0)).map_err(why)?)
    }

    /// Returns a database with keys that a reload would take from their owner.
    fn foreign_database(&self, datastore: &mut Conversation) -> anyhow::Result<Option<u32>> {
        let settings = self.cluster.log_settings();
        let (own, own_keys) = (settings.own_database(), settings.own_key(""));
        if let Some(number) = settings.foreign_database(&datastore.ask(&["INFO", "keyspace"])?) {
            return Ok(Some(number));
        }
        let is_own = |key: &Vec<u8>| {
            key.starts_with(own_keys.as_bytes())
                || key.starts_with(b"dyn_o_mite:") && !key.starts_with(OWN_KEYS.as_bytes())
        };
        datastore.ask(&["SELECT", &own.to_string()])?;
        let mut cursor = b"0".to_vec();
        loop {
            let (next, keys) = datastore.scan(&cursor, "1000")?;
            if next == b"0" || !keys.iter().all(is_own) {
                return Ok((!keys.iter().all(is_own)).then_some(own));
            }
            cursor = next;
        }
    }
}

/// The file of a new checkpoint.
struct Sink<'a> {
    file: File,
    worker: &'a Worker,
    crc32: crc32fast::Hasher,
    bytes: u64,
}

impl Sink<'_> {
    fn check_room(&self) -> anyhow::Result<()> {
        let disk = rustix::fs::fstatvfs(&self.file)?;
        let reserve = (disk.f_blocks.saturating_mul(disk.f_frsize) / 16).min(RESERVE_BYTES_MAX);
        let (directory, megabytes) = (self.worker.directory.display(), (self.bytes + reserve) >> 20);
        ensure!(
            disk.f_bavail.saturating_mul(disk.f_frsize) >= reserve,
            "{directory} needs over {megabytes} MB of free room"
        );
        Ok(())
    }
}

impl Write for Sink<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.worker.is_wanted.upgrade().ok_or(io::ErrorKind::BrokenPipe)?;
        self.file.write_all(bytes)?;
        self.crc32.update(bytes);
        let before = self.bytes;
        self.bytes += bytes.len() as u64;
        if before / SYNC_BYTES != self.bytes / SYNC_BYTES {
            self.file.sync_data()?;
            self.check_room().map_err(io::Error::other)?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
