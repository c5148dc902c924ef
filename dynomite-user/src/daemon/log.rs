//! Gives `dynomite_mode`, which decides how the node replicates, its thread, the log's files and the writer's thread.

mod checkpoints;
pub mod lone_note;
mod metrics;
pub mod misplaced;
mod node;
mod own_calls;
pub mod own_keys;
mod reloads;
pub mod resolution;
pub mod room;
mod saved_scripts;
mod shown;
mod snapshots;

use std::path::PathBuf;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;
use std::{fs, io};

use anyhow::Context as _;
use dynomite_base::lock;
use dynomite_log::{Limits, Settings};
use dynomite_mode::{Follower, LogView, ModeEnvironment, NodeOfLog, Note, Start, WriterThread, must_have_log};
use dynomite_proxy::connection::perform::IoSettings;
use dynomite_replication::{ClusterEnvironment as _, Duplex, MemberJobs};
use dynomite_state::{Phase, WriteTracker};

use super::cluster::Cluster;
use super::{conversation, state_file};
use crate::config::{ByteLimits, Config, Durability, Replication};
use crate::log_writer::{Command, Options, Prepared};
use node::{ConnectedNode, answer};
use saved_scripts::SavedScripts;
pub use shown::ShownLog;
use snapshots::Snapshots;

pub const NEVER_LEFT: &str = "the cluster has the log, and never leaves it; start this node with `replication: auto`, or \
                              stop all nodes, run `dynomite detach` for each one, and give the others `auto` or `plain`";
/// A plain node looks so often for the log of its cluster: while its first links come up, and later.
const FIRST_LOOKS: (Duration, Duration) = (Duration::from_millis(2), Duration::from_secs(1));
const LOOK_PERIOD: Duration = Duration::from_millis(250);

/// The inputs of `LogThread::start` from the stages of the start.
pub struct LogStart {
    pub prepared: Prepared,
    pub io: IoSettings,
    pub jobs: Arc<MemberJobs>,
    /// Plain replication would fill an empty datastore.
    pub fills: bool,
    pub start: Start,
}

pub struct LogThread {
    /// `None` until the log is chosen.
    writer: Arc<Mutex<Option<JoinHandle<()>>>>,
    scripts: Option<SavedScripts>,
    pub shown: Arc<ShownLog>,
    /// The node has started without a mode. If it chooses plain replication, this thread examines the datastore.
    pub chooses: bool,
}

pub fn has_files(config: &Config) -> bool {
    state_file::path(config, "log").exists()
}

/// A note is an empty file in the log's directory.
fn note_path(config: &Config, note: Note) -> PathBuf {
    state_file::path(config, "log").join(note.name())
}

pub fn has_note(config: &Config, note: Note) -> bool {
    note_path(config, note).exists()
}

/// Stops a node whose configuration rules out the log, when its cluster turns out to have the log.
pub async fn stop_beside_log(cluster: Arc<Cluster>) {
    let ((period, time), started) = (FIRST_LOOKS, tokio::time::Instant::now());
    loop {
        let is_starting = started.elapsed() < time;
        // A member that is not reached yet may show that the log is outvoted.
        if (cluster.has_tried_links() || !is_starting) && must_have_log(&*cluster) {
            tracing::error!("this node has plain replication and stops: {NEVER_LEFT}");
            cluster.control.fence.change(|fence| fence.is_excluded = true);
            return cluster.refuse();
        }
        tokio::time::sleep(if is_starting { period } else { LOOK_PERIOD }).await;
    }
}

fn limits(config: &Config) -> Limits {
    let memory = config.byte_limits().log;
    let disk = config.log_disk_bytes_max;
    // A batch has the replies of many clients, so a low limit for one reply does not apply to it.
    let defaults = ByteLimits::of_budget(config.memory_budget());
    let (replies, calls) = (config.byte_limits().reply.max(defaults.reply), defaults.request);
    // The files have all that the memory has.
    Limits { memory: memory.min(disk.try_into().unwrap_or(usize::MAX)), disk, room: u64::MAX, replies, calls }
}

impl Cluster {
    pub fn log_limits(&self) -> Limits {
        lock(&self.news.log_limits).unwrap_or_else(|| limits(&self.config))
    }

    pub fn reload_log_limits(&self, config: &Config) {
        *lock(&self.news.log_limits) = Some(limits(config));
    }
}

impl ModeEnvironment for Cluster {
    fn log_settings(&self) -> Settings {
        let config = &self.config;
        Settings {
            cluster: crc32fast::hash(config.cluster_name.as_deref().unwrap_or_default().as_bytes()),
            protocol: config.protocol,
            databases: config.served_databases(),
            has_default_databases: config.databases.is_none() && config.served_databases().count > 1,
            partitioner: config.partitioner.clone(),
            refuses_foreign_keys: config.strict_script_keys,
            limits: self.log_limits(),
            keys_per_second: config.heal_keys_per_second.unwrap_or(Settings::default().keys_per_second),
            adopts_keys: config.replication == Replication::Log,
            takes_checkpoints: !self.has_memcached(),
            syncs: config.durability == Durability::Sync,
            ..Settings::default()
        }
    }

    fn datastore_stream(&self) -> io::Result<Box<dyn Duplex>> {
        // memcached says nothing while it passes over expired items.
        conversation::datastore_stream(&self.config, &self.config.datastore.address, Duration::from_secs(60))
    }

    fn workers(&self) -> usize {
        self.workers.len()
    }

    fn has_tried_links(&self) -> bool {
        self.peer_registry.is_settled()
    }

    fn await_entering(&self, time: Duration) {
        self.control.replication.mode.await_entering(time);
    }

    fn has_log_files(&self) -> bool {
        has_files(&self.config)
    }

    fn try_log_files(&self) -> io::Result<()> {
        let files = state_file::path(&self.config, "log");
        if files.is_dir() { Ok(()) } else { fs::create_dir(&files).and_then(|()| fs::remove_dir(&files)) }
    }

    fn shortage_of_room(&self) -> Option<String> {
        room::shortage(&self.config)
    }

    fn delete_log_files(&self) -> io::Result<()> {
        if self.has_log_files() { fs::remove_dir_all(state_file::path(&self.config, "log")) } else { Ok(()) }
    }

    fn has_note(&self, note: Note) -> bool {
        has_note(&self.config, note)
    }

    fn save_note(&self, note: Note, holds: bool) -> io::Result<()> {
        match self.has_log_files().then(|| note_path(&self.config, note)) {
            Some(path) if holds => state_file::replace(&path, ".new", b"").map(drop),
            Some(path) => state_file::remove(&path),
            None => Ok(()),
        }
    }
}

struct Writers {
    cluster: Arc<Cluster>,
    io: IoSettings,
    view: LogView,
    snapshots: Arc<Snapshots>,
    /// `None` while a writer runs.
    prepared: Option<Prepared>,
    ended: Option<Receiver<Prepared>>,
    thread: Arc<Mutex<Option<JoinHandle<()>>>>,
}

impl WriterThread for Writers {
    fn start(&mut self, settings: Settings, begin: impl FnOnce() -> NodeOfLog) -> Option<()> {
        let (cluster, control) = (&self.cluster, &self.cluster.control);
        // Without it every start counts as one after a power failure.
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id")
            .unwrap_or_else(|_| format!("{:?}", std::time::SystemTime::now()));
        // `stop` must either find the writer, or prevent its start.
        let mut thread = lock(&self.thread);
        if control.node.is_draining() {
            return None;
        }
        let (prepared, node, (sender, ended)) = (self.prepared.take()?, begin(), channel());
        let options = Options {
            settings: Settings { greeting: self.io.greeting.clone(), boot, ..settings },
            id: node.id(),
            directory: state_file::path(&cluster.config, "log"),
            name: format!("dynomite-log-{:08x}", crc32fast::hash(cluster.config.dyn_listen.to_string().as_bytes())),
            clock: cluster.clock,
            writes: WriteTracker::new(control.requests.versions()),
            stats: cluster.registry.log(),
        };
        let node = Box::new(ConnectedNode::new(cluster.clone(), node, self.io.clone(), self.snapshots.clone()));
        *thread = Some(prepared.start(options, node, sender).expect("the thread of the log can be started"));
        self.ended = Some(ended);
        Some(())
    }

    fn await_end(&mut self) -> Option<()> {
        self.prepared = Some(self.ended.take()?.recv().ok()?);
        Some(())
    }

    fn refuse_calls(&mut self) {
        self.prepared.iter().for_each(|prepared| answer(&self.cluster, &mut prepared.refuse_commands()));
    }

    fn merge_own_keys(&mut self, is_certain: bool) {
        if !self.cluster.has_memcached() {
            own_keys::merge(self.cluster.clone(), self.view.clone(), is_certain);
        }
    }

    fn begin_alone(&mut self) {
        if !self.cluster.has_memcached() {
            lone_note::begin(&self.cluster);
        }
    }

    fn has_begun_alone(&mut self) -> Option<bool> {
        if self.cluster.has_memcached() { Some(false) } else { lone_note::has_begun_alone(&self.cluster) }
    }

    fn end_alone(&mut self) {
        lone_note::end(&self.cluster);
    }
}

impl LogThread {
    pub fn start(cluster: Arc<Cluster>, start: LogStart) -> anyhow::Result<LogThread> {
        let LogStart { prepared, io, jobs, fills, start } = start;
        let (chooses, view) = (cluster.control.replication.mode.phase() == Phase::Undecided, LogView::default());
        let snapshots = Snapshots::start(cluster.clone()).context("cannot start the thread that takes snapshots")?;
        let (snapshots, status, nodes) = (Arc::new(snapshots), view.status.clone(), view.nodes.clone());
        let shown = ShownLog { cluster: cluster.clone(), status, nodes, snapshots: snapshots.clone() };
        let scripts = (!cluster.has_memcached()).then(|| SavedScripts::start(cluster.clone()));
        let scripts = scripts.transpose().context("cannot start the thread that saves scripts")?;
        let log = LogThread { writer: Arc::default(), scripts, shown: Arc::new(shown), chooses };
        let follower = Follower::new(cluster.clone(), jobs, view.clone(), start, fills);
        let mut writers =
            Writers { cluster, io, view, snapshots, prepared: Some(prepared), ended: None, thread: log.writer.clone() };
        std::thread::Builder::new()
            .name("log-choice".to_owned())
            .spawn(move || follower.run(&mut writers))
            .context("cannot start the thread of the log")?;
        Ok(log)
    }

    /// Hands over the lead, and closes the log. The workers must have ended.
    pub fn stop(self) {
        self.shown.cluster.log.iter().for_each(|inbox| inbox.send(Command::Stop));
        lock(&self.writer).take().into_iter().for_each(|thread| _ = thread.join());
        let control = &self.shown.cluster.control;
        if control.replication.mode.has_log() && control.requests.scripts().has_changes() {
            self.scripts.iter().for_each(|scripts| _ = scripts.save());
        }
    }
}
